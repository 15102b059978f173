//! Decides which files of a folder are not read, and names those that a person may have meant.

use std::collections::BTreeMap;
use std::fs::DirEntry;
use std::path::Path;

/// A file with such an ending is usually about to be renamed.
const UNFINISHED_ENDINGS: [&str; 5] = [".tmp", ".temp", ".part", ".partial", ".crdownload"];
const BACKUP_ENDINGS: [&str; 3] = ["~", ".swp", ".bak"];
const SYSTEM_NAMES: [&str; 3] = ["thumbs.db", "desktop.ini", "lost+found"];
/// A reader remembers this many names, and a warning shows this many.
const KNOWN_MAX: usize = 1_000;
const NAMED_MAX: usize = 10;

/// The files that are left out, each with whether a warning has covered it.
#[derive(Default)]
pub(super) struct LeftOut {
    files: BTreeMap<String, bool>,
    has_news: bool,
}

impl LeftOut {
    /// Returns whether the file is left out.
    pub(super) fn takes(&mut self, name: &str, entry: &DirEntry) -> bool {
        let lower = name.to_ascii_lowercase();
        if lower.starts_with('.') || SYSTEM_NAMES.contains(&lower.as_str()) {
            return true;
        }
        let is_backup = BACKUP_ENDINGS.iter().any(|ending| lower.ends_with(ending));
        if !(lower.starts_with(['_', '#']) || is_backup || is_unfinished(name)) {
            return false;
        }
        // An empty file, such as `_SUCCESS`, has no events to miss.
        if self.files.len() < KNOWN_MAX
            && !self.files.contains_key(name)
            && entry.metadata().is_ok_and(|it| it.len() > 0)
        {
            self.files.insert(name.to_owned(), false);
            self.has_news = true;
        }
        true
    }

    /// Forgets the files that may still get their final names.
    pub(super) fn excuse_unfinished(&mut self) {
        if self.has_news {
            self.files.retain(|name, _| !is_unfinished(name));
        }
    }

    /// Names the files that have been found since the last call.
    pub(super) fn take_warning(&mut self, folder: &Path) -> Option<String> {
        std::mem::take(&mut self.has_news).then_some(())?;
        let mut paths = Vec::new();
        for (name, is_told) in self.files.iter_mut().filter(|(_, is_told)| !**is_told) {
            paths.push(folder.join(name).display().to_string());
            *is_told = true;
        }
        let names = paths[..paths.len().min(NAMED_MAX)].join(", ");
        let fact = match paths.len() {
            0 => return None,
            1 => format!("{names} is left out"),
            count @ ..=NAMED_MAX => format!("{count} files are left out: {names}"),
            count => format!("{count} files are left out, such as {names}"),
        };
        Some(format!("{fact}; to read a file that is named like a draft or a backup, rename it"))
    }
}

fn is_unfinished(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    UNFINISHED_ENDINGS.iter().any(|ending| name.ends_with(ending))
}
