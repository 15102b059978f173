//! Files in one piece.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::error::{At, EnvError, Result};

/// The most bytes of an archive. Larger data belongs into storage that the nodes share.
pub(super) const BYTES_MAX: u64 = 256 << 20;

/// Equal files give equal bytes, whatever the order in which they were created.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Archive {
    entries: Vec<Entry>,
    #[serde(skip)]
    bytes: u64,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    #[serde(with = "serde_bytes")]
    path: Vec<u8>,
    is_executable: bool,
    /// Only the files of a folder keep their times, by which a pipeline knows its input.
    modified: Option<SystemTime>,
    /// `None` for a folder.
    #[serde(with = "serde_bytes")]
    content: Option<Vec<u8>>,
}

impl Archive {
    pub(crate) fn add_folder(&mut self, name: &Path) {
        let path = name.as_os_str().as_bytes().into();
        self.entries.push(Entry { path, is_executable: true, modified: None, content: None });
    }

    pub(crate) fn add_file(&mut self, file: &Path, name: &Path) -> Result<()> {
        self.add(file, name, None)
    }

    pub(crate) fn add_file_with_time(&mut self, file: &Path, name: &Path) -> Result<()> {
        let modified = fs::metadata(file).and_then(|it| it.modified()).at(file)?;
        // Earlier times cannot be encoded.
        self.add(file, name, Some(modified.max(UNIX_EPOCH)))
    }

    pub(crate) fn add_content(&mut self, content: Vec<u8>, name: &Path) -> Result<()> {
        self.count(content.len() as u64, name)?;
        let (path, content) = (name.as_os_str().as_bytes().into(), Some(content));
        self.entries.push(Entry { path, is_executable: false, modified: None, content });
        Ok(())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        // Encoding into a vector cannot fail.
        postcard::to_vec(self).unwrap_or_default()
    }

    /// Writes the files of an encoded archive into a folder that exists.
    pub(crate) fn unpack(bytes: &[u8], folder: &Path) -> Result<()> {
        let damaged = || EnvError::Invalid("the files of the environment are damaged".into());
        let archive: Self = postcard::from_bytes(bytes).map_err(|_| damaged())?;
        for Entry { path, is_executable, modified, content } in archive.entries {
            let name = Path::new(OsStr::from_bytes(&path));
            if !name.components().all(|part| matches!(part, Component::Normal(_))) {
                return Err(damaged());
            }
            let (path, mode) = (folder.join(name), if is_executable { 0o700 } else { 0o600 });
            match content {
                Some(content) => fs::write(&path, content).at(&path)?,
                None => fs::create_dir_all(&path).at(&path)?,
            }
            fs::set_permissions(&path, Permissions::from_mode(mode)).at(&path)?;
            if let Some(time) = modified {
                File::open(&path).and_then(|file| file.set_modified(time)).at(&path)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, file: &Path, name: &Path, modified: Option<SystemTime>) -> Result<()> {
        let metadata = fs::metadata(file).at(file)?;
        self.count(metadata.len(), file)?;
        let is_executable = metadata.permissions().mode() & 0o100 != 0;
        let (path, content) = (name.as_os_str().as_bytes().into(), Some(fs::read(file).at(file)?));
        self.entries.push(Entry { path, is_executable, modified, content });
        Ok(())
    }

    fn count(&mut self, bytes: u64, file: &Path) -> Result<()> {
        self.bytes += bytes;
        if self.bytes <= BYTES_MAX {
            return Ok(());
        }
        let limit = BYTES_MAX >> 20;
        let remedy = "exclude the data, and read it from shared storage";
        Err(format!("with this file, the environment exceeds {limit} MiB: {remedy}")).at(file)
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    impl Archive {
        pub(crate) fn names(&self) -> Vec<&str> {
            self.entries.iter().map(|entry| str::from_utf8(&entry.path).unwrap()).collect()
        }
    }

    #[test]
    fn no_entry_leaves_its_folder() {
        let folder = TempDir::new().unwrap();
        let inner = folder.path().join("inner");
        fs::create_dir(&inner).unwrap();
        let entry = Entry {
            path: b"../x".into(),
            is_executable: false,
            modified: None,
            content: Some(Vec::new()),
        };
        let archive = Archive { entries: vec![entry], bytes: 0 };
        assert!(Archive::unpack(&archive.encode(), &inner).is_err());
        assert!(!folder.path().join("x").exists());
    }
}
