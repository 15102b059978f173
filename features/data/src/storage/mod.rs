//! Files on a disk or in a bucket, behind one blocking interface.

#[cfg(feature = "s3")]
mod aws;
#[cfg(feature = "s3")]
mod bucket;
#[cfg(feature = "s3")]
pub(crate) mod clouds;
mod local;

use std::io::{self, BufReader, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parquet::errors::ParquetError;
use parquet::file::reader::{ChunkReader, Length};
use tempfile::NamedTempFile;

pub(crate) use self::local::evict;

/// The start of the name of a file that is still being written.
pub(crate) const DRAFT_PREFIX: &str = ".draft-";
pub(crate) const CHANGED: &str = "the file has changed while the job was running";

pub(crate) trait Storage: Send + Sync {
    /// The files up to `depth` levels below a folder; none if it does not exist.
    fn list(&self, folder: &Path, depth: usize) -> io::Result<Vec<Entry>>;

    /// `None` if there is no such file.
    fn find(&self, path: &Path) -> io::Result<Option<Entry>>;

    fn open(&self, file: &Entry) -> io::Result<OpenFile>;

    /// A local file that can later be published in `folder`.
    fn draft(&self, folder: &Path) -> io::Result<NamedTempFile>;

    /// Makes a draft appear atomically and durably. Returns false if `path` already exists.
    fn publish(&self, draft: NamedTempFile, path: &Path) -> io::Result<bool>;

    /// Like `publish`, but takes the place of the file that is there.
    fn replace(&self, draft: NamedTempFile, path: &Path) -> io::Result<()>;

    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes a folder with all that is in it. It need not exist.
    fn remove_folder(&self, folder: &Path) -> io::Result<()>;

    /// Fails if `publish` would replace files in `folder`.
    fn check(&self, _folder: &Path) -> io::Result<()> {
        Ok(())
    }
}

/// How a job reaches its files.
#[derive(Clone, Default)]
pub(crate) struct Settings {
    #[cfg_attr(not(feature = "s3"), expect(dead_code))]
    pub(crate) options: Vec<(String, String)>,
    /// Where relative paths begin, unless that is the working directory of this process.
    pub(crate) directory: Option<Arc<Path>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    /// The path as the job spells it, which is the same wherever the job runs.
    pub(crate) path: PathBuf,
    directory: Option<Arc<Path>>,
    pub(crate) bytes: u64,
    pub(crate) modified_us: i64,
    /// Identifies the content of an object in a bucket.
    #[cfg_attr(not(feature = "s3"), expect(dead_code))]
    e_tag: Option<String>,
}

impl Entry {
    pub(crate) fn name(&self) -> String {
        self.path.display().to_string()
    }

    /// The path under which this process finds a local file.
    pub(crate) fn location(&self) -> PathBuf {
        locate(self.directory.as_deref(), &self.path)
    }
}

impl Settings {
    /// The path under which this process finds a local file or folder.
    pub(crate) fn locate(&self, path: &Path) -> PathBuf {
        locate(self.directory.as_deref(), path)
    }
}

fn locate(directory: Option<&Path>, path: &Path) -> PathBuf {
    directory.map_or_else(|| path.into(), |directory| directory.join(path))
}

impl Settings {
    /// Spells a path in the one way that does not depend on the working directory.
    pub(crate) fn absolute(&self, path: &Path) -> PathBuf {
        if root_of(path).is_some() {
            return path.to_owned();
        }
        let located = locate(self.directory.as_deref(), path);
        std::path::absolute(&located).unwrap_or_else(|_| path.to_owned())
    }
}

/// The scheme and the bucket of a path, unless it is local.
pub(crate) fn root_of(path: &Path) -> Option<PathBuf> {
    path.to_string_lossy().contains("://").then(|| path.iter().take(2).collect())
}

/// The storage that holds `path`. Call it within the context of a runtime.
pub(crate) fn of(path: &Path, settings: &Settings) -> io::Result<Arc<dyn Storage>> {
    match path.to_string_lossy().split_once("://") {
        None if let Some(scheme) = ["s3:", "gs:", "az:"].iter().find(|it| path.starts_with(it)) => {
            Err(io::Error::other(format!(
                "one slash is missing after `{scheme}`; pass it as text, since `pathlib.Path` removes it"
            )))
        }
        None => Ok(Arc::new(local::Local { directory: settings.directory.clone() })),
        #[cfg(feature = "s3")]
        Some((scheme @ ("s3" | "gs" | "az"), rest)) => {
            Ok(Arc::new(bucket::Bucket::connect(scheme, rest, &settings.options)?))
        }
        Some(_) => Err(io::Error::other(
            "expected a local path or, with the feature `s3`, s3://, gs:// or az://",
        )),
    }
}

trait ReadAt: Send + Sync {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Announces that the file will be read at so many places in turn.
    fn expect_cursors(&self, _count: usize) {}
}

/// A file with a position of its own.
#[derive(Clone)]
pub(crate) struct OpenFile {
    content: Arc<dyn ReadAt>,
    bytes: u64,
    position: u64,
}

impl OpenFile {
    fn new(content: impl ReadAt + 'static, bytes: u64) -> Self {
        Self { content: Arc::new(content), bytes, position: 0 }
    }

    pub(crate) fn read_range(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        Self { position: range.start, ..self.clone() }.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    /// Announces that the file will be read at so many places in turn.
    pub(crate) fn expect_cursors(&self, count: usize) {
        self.content.expect_cursors(count);
    }
}

impl Read for OpenFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.bytes.saturating_sub(self.position).min(buffer.len() as u64) as usize;
        if length > 0 {
            self.content.read_exact_at(&mut buffer[..length], self.position)?;
        }
        self.position += length as u64;
        Ok(length)
    }
}

impl Length for OpenFile {
    fn len(&self) -> u64 {
        self.bytes
    }
}

impl ChunkReader for OpenFile {
    type T = BufReader<Self>;

    fn get_read(&self, position: u64) -> Result<Self::T, ParquetError> {
        Ok(BufReader::new(Self { position, ..self.clone() }))
    }

    fn get_bytes(&self, position: u64, length: usize) -> Result<Bytes, ParquetError> {
        if position.saturating_add(length as u64) > self.bytes {
            return Err(ParquetError::EOF("a page lies beyond the end of the file".into()));
        }
        Ok(self.read_range(position..position + length as u64)?.into())
    }
}
