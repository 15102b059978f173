//! Finds the journal of the `mobula run` in the working directory.

use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use mobula_command::{JournalFlags, STATE_DEFAULT};

/// Returns the journal and the key that the launcher has given to its nodes, as long as it runs.
pub(super) fn journal() -> Option<JournalFlags> {
    let mut file = File::open(Path::new(STATE_DEFAULT).join("journal.location")).ok()?;
    let Err(TryLockError::WouldBlock) = file.try_lock_shared() else { return None };
    let mut note = Vec::new();
    file.read_to_end(&mut note).ok()?;
    let mut parts = note.split(|byte| *byte == 0).map(OsStr::from_bytes);
    let (folder, location, key) = (Path::new(parts.next()?), parts.next()?, parts.next()?);
    // A file is relative to the folder of the launcher, and a URL is not.
    let file = Some(folder.join(location)).filter(|file| file.exists());
    Some(JournalFlags {
        journal: Some(file.map_or_else(|| location.into(), Into::into)),
        journal_key: (!key.is_empty()).then(|| folder.join(key)),
    })
}
