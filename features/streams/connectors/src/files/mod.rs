//! Files of lines as a source, and a folder as a sink.

mod folder;
mod left_out;
mod lines;
mod sink;
mod source;
#[cfg(feature = "tables")]
mod widening;

use std::fs::{self, Metadata};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::{Duration, SystemTime};

use mobula_actors::Fault;

pub use self::sink::FileOutput;
pub use self::source::LinesInput;
use crate::periods_of;

/// Returns a function that names the path in an error, which is permanent if waiting will not help.
pub(crate) fn failed(path: &Path) -> impl Fn(io::Error) -> Fault {
    move |error| {
        let remedy = match error.kind() {
            ErrorKind::NotFound => "check the path, which every node of the stream must have",
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
                "give this process access to it"
            }
            ErrorKind::AlreadyExists | ErrorKind::NotADirectory => "name a folder, not a file",
            ErrorKind::InvalidInput | ErrorKind::InvalidFilename => "correct the path",
            _ => return Fault::new(format!("{}: {error}", path.display())),
        };
        Fault::permanent(format!("{}: {error}; {remedy}", path.display()))
    }
}

/// Returns `None` for a file that does not exist.
fn existing<T>(result: io::Result<T>, path: &Path) -> Result<Option<T>, Fault> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some).map_err(failed(path)),
    }
}

/// A URL would be taken for a folder such as `s3:`.
fn require_local(path: &Path) -> Result<(), Fault> {
    if path.as_os_str().is_empty() || path.to_string_lossy().contains("://") {
        return Err(Fault::permanent("this is no path: name one on a local or mounted disk"));
    }
    Ok(())
}

/// Implements [`Input::version`](crate::Input::version) for a file or a folder. A file or folder that has
/// changed within the last second may not be complete. What is neither, such as a pattern, is read again once a
/// minute.
pub(crate) fn content_version(path: &Path) -> Option<u64> {
    let Ok(own) = fs::metadata(path) else { return Some(periods_of(Duration::from_secs(60))) };
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let all = entries.filter_map(|entry| fs::metadata(entry.path()).ok()).chain([own]);
    let mut sum = 0_u64;
    for metadata in all {
        if metadata.modified().is_ok_and(|time| time.elapsed().is_ok_and(|age| age.as_secs() == 0))
        {
            return None;
        }
        let mut hasher = DefaultHasher::new();
        (version(&metadata), metadata.len()).hash(&mut hasher);
        sum = sum.wrapping_add(hasher.finish());
    }
    Some(sum)
}

/// Returns the inode of a file and the time of its last change, both of which survive renaming.
fn version(metadata: &Metadata) -> (u64, u64) {
    #[cfg(unix)]
    let inode = std::os::unix::fs::MetadataExt::ino(metadata);
    #[cfg(not(unix))]
    let inode = 0;
    (inode, modified_ns(metadata))
}

/// Returns when a file was last written, moved or given other rights. Unlike its timestamp, no copy keeps that.
fn changed_ns(metadata: &Metadata) -> u64 {
    #[cfg(unix)]
    let time = {
        use std::os::unix::fs::MetadataExt;
        metadata.ctime().saturating_mul(1_000_000_000).saturating_add(metadata.ctime_nsec()) as u64
    };
    #[cfg(not(unix))]
    let time = modified_ns(metadata);
    time
}

fn modified_ns(metadata: &Metadata) -> u64 {
    let time = metadata.modified().unwrap_or(SystemTime::UNIX_EPOCH);
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos() as u64
}
