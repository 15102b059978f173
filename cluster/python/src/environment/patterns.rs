//! Patterns in the syntax of `.gitignore`, during a walk through a folder.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use gix_ignore::Search;
use gix_ignore::glob::pattern::Case;
use gix_ignore::search::Ignore;

use super::error::{At, Result};

const GITIGNORE: &str = ".gitignore";

/// Patterns of one kind. As in Git, the last match of the innermost list decides.
pub(super) struct Patterns {
    /// The name of the files that have them, in any folder.
    file_name: Option<String>,
    /// The path of the root of the walk in its repository. It is empty if no outer list applies.
    root: PathBuf,
    /// Each list with the folder to which it is relative, from the outermost inwards.
    lists: Vec<(PathBuf, Search)>,
}

impl Patterns {
    /// Returns patterns that are relative to the root.
    pub(super) fn of(patterns: &[String]) -> Self {
        let list = Search::from_overrides(patterns, Ignore::default());
        Self { file_name: None, root: PathBuf::new(), lists: vec![(PathBuf::new(), list)] }
    }

    /// Returns the patterns of the files with this name in the folders that the walk enters.
    pub(super) fn in_files(file_name: &str) -> Self {
        Self { file_name: Some(file_name.to_owned()), root: PathBuf::new(), lists: Vec::new() }
    }

    /// Returns what Git ignores in a folder, also because of the lists of the repository around it.
    pub(super) fn of_git(folder: &Path) -> Result<Self> {
        let (mut patterns, real) = (Self::in_files(GITIGNORE), folder.canonicalize().at(folder)?);
        let Some(top) = real.ancestors().find(|it| it.join(".git").exists()) else {
            return Ok(patterns);
        };
        let mut root = PathBuf::new();
        personal_lists(top).try_for_each(|file| patterns.add(&file, &root))?;
        for part in real.strip_prefix(top).at(folder)? {
            patterns.enter(&top.join(&root), &root)?;
            root.push(part);
            // The repository ignores all of this folder, which the user nevertheless wants to send.
            if patterns.matches(&root, true) {
                return Ok(Self::in_files(GITIGNORE));
            }
        }
        Ok(Self { root, ..patterns })
    }

    /// Adds the patterns of a folder, whose path from the root is `name`.
    pub(super) fn enter(&mut self, folder: &Path, name: &Path) -> Result<()> {
        let file = self.file_name.as_ref().map(|file_name| folder.join(file_name));
        file.map_or(Ok(()), |file| self.add(&file, name))
    }

    /// Drops what [`enter`](Self::enter) has added.
    pub(super) fn leave(&mut self, name: &Path) {
        self.lists.pop_if(|(folder, _)| *folder == self.root.join(name));
    }

    /// Whether an entry of the current folder is named. `name` is its path from the root.
    pub(super) fn matches(&self, name: &Path, is_folder: bool) -> bool {
        let name = self.root.join(name);
        let decide = |(folder, list): &(PathBuf, Search)| {
            let path = name.strip_prefix(folder).ok()?.as_os_str().as_bytes().into();
            let found = list.pattern_matching_relative_path(path, Some(is_folder), Case::Sensitive);
            Some(!found?.pattern.is_negative())
        };
        self.lists.iter().rev().find_map(decide).unwrap_or(false)
    }

    /// Adds the patterns of a file, if it exists, for the folder whose path from the root is `name`.
    fn add(&mut self, file: &Path, name: &Path) -> Result<()> {
        if file.is_file() {
            let (mut list, bytes) = (Search::default(), fs::read(file).at(file)?);
            list.add_patterns_buffer(&bytes, file, None, Ignore::default()).at(file)?;
            self.lists.push((self.root.join(name), list));
        }
        Ok(())
    }
}

/// Returns the user's list for all repositories, and then the list for the repository at `top`.
///
/// Only Git knows where its settings and its work trees put them. Without it, the defaults apply.
fn personal_lists(top: &Path) -> impl Iterator<Item = PathBuf> {
    let ask_git = |args: &[&str]| {
        let output = Command::new("git").args(args).current_dir(top).output().ok()?;
        let path = OsStr::from_bytes(output.stdout.trim_ascii_end());
        output.status.success().then(|| top.join(path))
    };
    let settings = std::env::var_os("XDG_CONFIG_HOME").filter(|it| !it.is_empty());
    let settings =
        settings.map(PathBuf::from).or_else(|| Some(std::env::home_dir()?.join(".config")));
    let of_user = ask_git(&["config", "--path", "core.excludesFile"])
        .or_else(|| Some(settings?.join("git/ignore")));
    let of_repository = ask_git(&["rev-parse", "--git-path", "info/exclude"])
        .unwrap_or_else(|| top.join(".git/info/exclude"));
    of_user.into_iter().chain([of_repository])
}
