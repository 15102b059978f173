//! Finds the files that a path or pattern names.

use std::io;
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use glob::{MatchOptions, Pattern};
use mobula_actors::Fault;
use serde::Deserialize;

use super::{Block, Outline};
use crate::control::{Control, cores};
use crate::error::{DataError, Result};
use crate::output::PARQUET_EXTENSIONS;
use crate::storage::{self, Entry, OpenFile, Settings, Storage};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) enum Format {
    Parquet,
    Csv,
    JsonLines,
    Text,
    Files,
    Images,
}

impl Format {
    /// The name in the plan of a job.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Parquet => "Parquet",
            Self::Csv => "CSV",
            Self::JsonLines => "JSON lines",
            Self::Text => "text",
            Self::Files => "files",
            Self::Images => "images",
        }
    }

    /// The files that are taken from a folder. Images without a decoder become bad rows, so that they
    /// are not left out silently.
    fn extensions(self) -> &'static [&'static str] {
        match self {
            Self::Parquet => PARQUET_EXTENSIONS,
            Self::Csv => &["csv", "tsv"],
            Self::JsonLines => &["jsonl", "ndjson", "json"],
            Self::Text => &["txt", "md", "log"],
            Self::Files => &[],
            Self::Images => {
                &["jpg", "jpeg", "jfif", "png", "webp", "gif", "bmp", "tif", "tiff", "heic", "avif"]
            }
        }
    }

    fn has_extension(self, path: &Path) -> bool {
        let found = path.extension().unwrap_or_default();
        self == Self::Files || self.extensions().iter().any(|it| found.eq_ignore_ascii_case(it))
    }

    /// By convention, `_` marks the metadata of a Parquet dataset.
    fn hides(self, relative: &Path) -> bool {
        let marks: &[char] = if self == Self::Parquet { &['.', '_'] } else { &['.'] };
        relative.iter().any(|part| part.to_string_lossy().starts_with(marks))
    }
}

/// At least one file, in the order of their paths.
pub(super) struct Listing {
    pub(super) format: Format,
    pub(super) storage: Arc<dyn Storage>,
    pub(super) files: Vec<Entry>,
    pub(super) control: Control,
}

impl Listing {
    pub(super) fn of(
        pattern: &Path,
        format: Format,
        settings: &Settings,
        excluded: Option<&Path>,
        control: &Control,
    ) -> Result<Self> {
        let unreadable = |cause| DataError::input(pattern, cause);
        let storage = storage::of(pattern, settings).map_err(unreadable)?;
        let mut files = find(&*storage, settings, pattern, format).map_err(unreadable)?;
        if files.is_empty() {
            return Err(DataError::input(pattern, nothing_found(format)));
        }
        if let Some(excluded) = excluded.and_then(|folder| resolved(settings.locate(folder)).ok()) {
            files.retain(|file| {
                !resolved(file.location()).is_ok_and(|it| it.starts_with(&excluded))
            });
        }
        if files.is_empty() {
            return Err(DataError::input(
                pattern,
                "it is inside the output folder; write elsewhere",
            ));
        }
        files.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(Self { format, storage, files, control: control.clone() })
    }

    /// Inspects each file, on all cores.
    pub(super) fn scan<T: Send>(
        &self,
        inspect: impl Fn(OpenFile) -> Result<T, Fault> + Sync,
    ) -> Result<Vec<T>> {
        let one = |file: &Entry| {
            self.control.check()?;
            let inspected = self.storage.open(file).map_err(Fault::from).and_then(&inspect);
            inspected.map_err(|cause| DataError::input(&file.path, cause))
        };
        std::thread::scope(|scope| {
            let shares = self.files.chunks(self.files.len().div_ceil(cores()));
            let threads: Vec<_> = shares
                .map(|files| scope.spawn(|| files.iter().map(one).collect::<Result<Vec<T>>>()))
                .collect();
            let mut all = Vec::new();
            for thread in threads {
                all.extend(thread.join().unwrap_or_else(|it| std::panic::resume_unwind(it))?);
            }
            Ok(all)
        })
    }

    /// One block for each file, given their numbers of rows.
    pub(super) fn blocks(&self, rows: impl IntoIterator<Item = u64>) -> Vec<Block> {
        self.files.iter().zip(rows).map(|(file, rows)| Block { rows, bytes: file.bytes }).collect()
    }

    pub(super) fn outline(self, schema: SchemaRef, blocks: Vec<Block>) -> Outline {
        Outline { description: self.format.name().into(), files: self.files, schema, blocks }
    }
}

pub(super) fn has_wildcards(path: impl AsRef<Path>) -> bool {
    path.as_ref().to_string_lossy().contains(['*', '?', '['])
}

/// A path that exists is taken literally, even if it looks like a pattern.
fn find(
    storage: &dyn Storage,
    settings: &Settings,
    path: &Path,
    format: Format,
) -> io::Result<Vec<Entry>> {
    if let Some(file) = storage.find(path)? {
        return Ok(vec![file]);
    }
    let is_folder = |path: &Path| !storage::is_s3(path) && settings.locate(path).is_dir();
    let Some(base) = path.ancestors().find(|it| !has_wildcards(it) || is_folder(it)) else {
        return Ok(Vec::new());
    };
    let relative = |path: &Path| path.strip_prefix(base).map(PathBuf::from).unwrap_or_default();
    let rest = relative(path);
    let pattern = Pattern::new(&rest.to_string_lossy()).map_err(io::Error::other)?;
    let is_recursive = base == path || pattern.as_str().contains("**");
    let case_sensitive = format != Format::Images;
    let options =
        MatchOptions { case_sensitive, require_literal_separator: true, ..MatchOptions::new() };
    let is_named = |file: &Path| {
        if base == path {
            format.has_extension(file)
        } else {
            pattern.matches_with(&file.to_string_lossy(), options)
        }
    };
    let mut files =
        storage.list(base, if is_recursive { usize::MAX } else { rest.iter().count() })?;
    files.retain(|file| is_named(&relative(&file.path)) && !format.hides(&relative(&file.path)));
    Ok(files)
}

fn nothing_found(format: Format) -> String {
    let kinds = match format.extensions() {
        [] => String::new(),
        extensions => format!(" with files that end in .{}", extensions.join(", .")),
    };
    format!("no file matches; name a file, a pattern with `*`, or a folder{kinds}")
}

/// The path without `..` and symbolic links, if it exists on this host.
fn resolved(path: impl AsRef<Path>) -> std::io::Result<PathBuf> {
    path.as_ref().canonicalize().or_else(|_| absolute(path))
}
