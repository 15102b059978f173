//! Finds the files that a path or pattern names.
//!
//! - **FS-1** Below the folder or the fixed part of a pattern, nothing whose name begins with a dot is
//!   input.
//! - **FS-2** The output folder of a job is never part of its input, even through a symbolic link.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;

use arrow::datatypes::{DataType, SchemaRef};
use glob::{MatchOptions, Pattern};
use mobula_actors::Fault;

use super::{Block, Format, Outline, ReadOptions, unreadable};
use crate::control::{Control, on_all_cores};
use crate::error::{DataError, Result};
use crate::output::{BAD, is_marker};
use crate::rules::Rules;
use crate::storage::{self, Entry, OpenFile, Storage};

/// At least one file. The files of one pattern are in the order of their paths.
pub(super) struct Listing {
    pub(super) format: Format,
    pub(super) storage: Arc<dyn Storage>,
    pub(super) files: Vec<Entry>,
    /// The folders that were named, and the patterns up to their first wildcard.
    pub(super) bases: Vec<PathBuf>,
    /// Files that the user may have meant but that are not read. The report names them.
    pub(super) left_out: Vec<String>,
    /// What users should know about the files as a whole.
    pub(super) notes: Vec<String>,
    pub(super) rules: Rules,
    pub(super) guesses_encoding: bool,
    pub(super) rows_wanted: Option<u64>,
    /// Whether files or rows were dropped because they are not wanted.
    pub(super) is_partial: bool,
    pub(super) earlier_types: BTreeMap<String, DataType>,
    pub(super) control: Control,
}

impl Listing {
    /// There must be at least one pattern.
    pub(super) fn of(
        patterns: &[PathBuf],
        format: Format,
        options: &ReadOptions,
        control: &Control,
    ) -> Result<Self> {
        let first = &patterns[0];
        let storage =
            storage::of(first, &options.storage).map_err(|cause| DataError::input(first, cause))?;
        let mut listing = Self::given(format, storage, Vec::new(), options.rules, control);
        for pattern in patterns {
            control.check()?;
            if storage::root_of(pattern) != storage::root_of(first) {
                let cause = "the paths of a list must all be local or in one bucket; use `union`";
                return Err(DataError::input(pattern, cause));
            }
            listing.add(pattern, options)?;
        }
        if patterns.len() > 1 {
            listing.settle_overlaps(&options.storage)?;
        }
        if let Some(only) = &options.only_files {
            listing.files.retain(|file| only.contains(&file.name()));
            if listing.files.is_empty() {
                return Err(DataError::input(first, "the files of the unfinished job are gone"));
            }
        }
        listing.guesses_encoding = options.guesses_encoding;
        listing.rows_wanted = options.rows_wanted;
        listing.earlier_types = options.earlier_types.clone();
        Ok(listing)
    }

    /// Takes these files, and no partitions from their paths.
    pub(super) fn given(
        format: Format,
        storage: Arc<dyn Storage>,
        files: Vec<Entry>,
        rules: Rules,
        control: &Control,
    ) -> Self {
        Self {
            format,
            storage,
            files,
            bases: Vec::new(),
            left_out: Vec::new(),
            notes: Vec::new(),
            rules,
            guesses_encoding: false,
            rows_wanted: None,
            is_partial: false,
            earlier_types: BTreeMap::new(),
            control: control.clone(),
        }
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
        on_all_cores(&self.files, one)
    }

    /// One block for each file, given their numbers of rows.
    pub(super) fn blocks(&self, rows: impl IntoIterator<Item = u64>) -> Vec<Block> {
        self.files.iter().zip(rows).map(|(file, rows)| Block { rows, bytes: file.bytes }).collect()
    }

    pub(super) fn outline(self, schema: SchemaRef, blocks: Vec<Block>) -> Outline {
        let is_sorted = self.files.is_sorted_by_key(|file| &file.path);
        let order = || super::digest_of(&Vec::from_iter(self.files.iter().map(Entry::name)));
        Outline {
            order: (!is_sorted).then(order),
            files: self.files,
            left_out: self.left_out,
            notes: self.notes,
            is_partial: self.is_partial,
            ..Outline::new(self.format.name().into(), schema, blocks)
        }
    }

    /// Takes the names of the columns of each file, and returns the number of the first file that has all.
    ///
    /// A column that files have gained is null in the others, which a note says. If no file has all, one may
    /// have been renamed, or the files may be of different tables.
    pub(super) fn widest(
        &mut self,
        columns: &[Option<BTreeSet<&String>>],
    ) -> Result<Option<usize>> {
        let files = || columns.iter().enumerate().filter_map(|(at, it)| Some((at, it.as_ref()?)));
        let Some((widest, all)) = files().rev().max_by_key(|(_, names)| names.len()) else {
            return Ok(None);
        };
        for (number, names) in files() {
            if let (Some(extra), Some(missing)) =
                (names.difference(all).next(), all.difference(names).next())
            {
                let other = self.files[widest].name();
                let cause = format!(
                    "it has the column `{extra}` and not `{missing}`, unlike {other}; read them separately, or combine them with `union`"
                );
                return Err(DataError::input(&self.files[number].path, cause));
            }
        }
        for name in all {
            let lacking: Vec<_> = files().filter(|(_, names)| !names.contains(name)).collect();
            let Some((first, _)) = lacking.first() else { continue };
            let mut paths = lacking.iter().map(|(number, _)| &self.files[*number].path);
            if let Some(path) = paths.find(|it| super::partitions::has(it, &self.bases, name)) {
                let cause = format!(
                    "`{name}` is in the name of its folder, but a column of other files; read them separately, and combine them with `union`"
                );
                return Err(DataError::input(path, cause));
            }
            let (count, first) = (lacking.len(), self.files[*first].name());
            self.notes.push(match count {
                1 => format!("the column `{name}` is null in {first}, which lacks it"),
                _ => format!(
                    "the column `{name}` is null in {count} files that lack it, such as {first}"
                ),
            });
        }
        Ok(Some(widest))
    }

    /// Refuses a file that two patterns match, and forgets that one pattern has left out what another reads.
    fn settle_overlaps(&mut self, settings: &storage::Settings) -> Result<()> {
        let mut places = BTreeSet::new();
        if let Some(twice) =
            self.files.iter().find(|it| !places.insert(settings.absolute(&it.path)))
        {
            let cause = "the list of paths names it twice; use `union` to repeat its rows";
            return Err(DataError::input(&twice.path, cause));
        }
        self.left_out.retain(|name| !places.contains(&settings.absolute(Path::new(name))));
        Ok(())
    }

    fn add(&mut self, pattern: &Path, options: &ReadOptions) -> Result<()> {
        let (settings, format, rules) = (&options.storage, self.format, self.rules);
        let mut found =
            Found { format, rules, base: PathBuf::new(), files: Vec::new(), left_out: Vec::new() };
        let others = found
            .find(pattern, &*self.storage, settings)
            .map_err(|cause| DataError::input(pattern, cause))?;
        if found.files.is_empty() {
            return Err(DataError::input(pattern, found.nothing_found()));
        }
        if let Some(output) = &options.excluded {
            found.exclude_folder(settings.locate(output));
        }
        if found.files.is_empty() {
            return Err(DataError::input(
                pattern,
                "it is inside the output folder; write elsewhere",
            ));
        }
        found.files.sort_by(|a, b| a.path.cmp(&b.path));
        found.left_out.sort_by(|a, b| a.path.cmp(&b.path));
        // A job that began before these checks existed must still be able to finish.
        let checked_since =
            if format == Format::Parquet { Rules::FORMAT_2 } else { Rules::FORMAT_3 };
        if rules >= checked_since {
            unreadable::check(&*self.storage, &found.base, &found.files, &others, format)?;
        }
        if format == Format::JsonLines && rules >= Rules::FORMAT_3 {
            found.drop_bad_rows_of_outputs();
        }
        if found.files.first().is_some_and(|file| file.path != found.base) {
            self.bases.push(found.base);
        }
        self.files.extend(found.files);
        self.left_out.extend(found.left_out.iter().map(Entry::name));
        Ok(())
    }
}

/// The files of one pattern.
struct Found {
    format: Format,
    rules: Rules,
    /// The pattern up to its first wildcard.
    base: PathBuf,
    files: Vec<Entry>,
    left_out: Vec<Entry>,
}

impl Found {
    /// Drops the files in a folder, whichever path leads to them (FS-2).
    fn exclude_folder(&mut self, folder: impl AsRef<Path>) {
        let Ok(folder) = resolved(folder) else { return };
        let is_outside =
            |file: &Entry| !resolved(file.location()).is_ok_and(|path| path.starts_with(&folder));
        self.files.retain(is_outside);
        self.left_out.retain(is_outside);
    }

    /// The output of a job in JSON lines has its bad rows beside its parts.
    fn drop_bad_rows_of_outputs(&mut self) {
        let is_part = |file: &&Entry| {
            file.path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"part-"))
        };
        let bad: BTreeSet<_> =
            self.files.iter().filter(is_part).map(|part| part.path.with_file_name(BAD)).collect();
        self.files.retain(|file| !file.path.parent().is_some_and(|folder| bad.contains(folder)));
    }

    /// Returns the paths of the markers and the metadata that it has seen. A path that exists is taken
    /// literally, even if it looks like a pattern.
    fn find(
        &mut self,
        path: &Path,
        storage: &dyn Storage,
        settings: &storage::Settings,
    ) -> io::Result<Vec<PathBuf>> {
        if let Some(file) = storage.find(path)? {
            self.base = file.path.clone();
            self.files = vec![file];
            return Ok(Vec::new());
        }
        let is_folder =
            |path: &Path| storage::root_of(path).is_none() && settings.locate(path).is_dir();
        // The name of a folder that exists may contain brackets, which are then no wildcards.
        let is_literal = |ancestor: &&Path| !has_wildcards(ancestor) || is_folder(ancestor);
        let Some(base) = path.ancestors().find(is_literal) else {
            return Ok(Vec::new());
        };
        let format = self.format;
        let rules = self.rules;
        let names_folder = base == path;
        let relative = |path: &Path| path.strip_prefix(base).map_or_default(PathBuf::from);
        let rest = relative(path);
        let pattern = Pattern::new(&rest.to_string_lossy()).map_err(io::Error::other)?;
        let is_recursive = names_folder || pattern.as_str().contains("**");
        // Cameras write extensions such as `.JPG`.
        let case_sensitive = !format.is_media();
        let options =
            MatchOptions { case_sensitive, require_literal_separator: true, ..MatchOptions::new() };
        let is_named = |file: &Path| {
            if names_folder {
                format.has_extension(file, rules)
            } else {
                pattern.matches_with(&file.to_string_lossy(), options)
            }
        };
        // A pattern that spells out a leading underscore asks for files that are otherwise skipped.
        let asks_for_skipped =
            rules >= Rules::FORMAT_2 && has_component(&rest, |part| part.starts_with('_'));
        let depth = if is_recursive { usize::MAX } else { rest.iter().count() };
        let mut others = Vec::new();
        for file in storage.list(base, depth)? {
            let name = relative(&file.path);
            if has_component(&name, |part| part.starts_with('.')) {
                // It is hidden (FS-1).
                continue;
            }
            let is_skipped =
                !asks_for_skipped && has_component(&name, |part| format.skips(part, rules));
            let matches = is_named(&name);
            // Before format 3, a marker that matched was input, and such a job has to see it again.
            if matches && !is_skipped && (rules < Rules::FORMAT_3 || !is_marker(&name)) {
                self.files.push(file);
            } else if is_marker(&name) {
                others.push(file.path);
            } else if matches || (names_folder && !is_skipped) {
                self.left_out.push(file);
            } else {
                others.push(file.path);
            }
        }
        base.clone_into(&mut self.base);
        Ok(others)
    }

    fn nothing_found(&self) -> String {
        let kinds = match self.format.extensions() {
            [] => String::new(),
            extensions => format!(" with files that end in .{}", extensions.join(", .")),
        };
        let other = self.left_out.first().map(|file| format!(" ({} is left out)", file.name()));
        let other = other.unwrap_or_default();
        format!("no file matches{other}; name a file, a pattern with `*`, or a folder{kinds}")
    }
}

pub(super) fn has_wildcards(path: impl AsRef<Path>) -> bool {
    path.as_ref().to_string_lossy().contains(['*', '?', '['])
}

fn has_component(path: &Path, is_wanted: impl Fn(&str) -> bool) -> bool {
    path.iter().any(|name| is_wanted(&name.to_string_lossy()))
}

/// The path without `..` and symbolic links, if it exists on this host.
fn resolved(path: impl AsRef<Path>) -> std::io::Result<PathBuf> {
    path.as_ref().canonicalize().or_else(|_| absolute(path))
}
