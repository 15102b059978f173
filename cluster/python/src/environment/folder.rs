//! Chooses the files of a folder that are sent.
//!
//! - **EF-1**: A key file of Mobula is in no archive of a folder, and the user is told of it.
//! - **EF-2**: What is left out is not read, and does not count towards the size of the archive.
//! - **EF-3**: What Git ignores is sent unless an option says otherwise, and the user is told.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::{Path, PathBuf};

use super::archive::Archive;
use super::error::{At, Result};
use super::keys::is_key_file;
use super::patterns::Patterns;
use super::recipe::PackOptions;

/// Folders that no program on another node needs. `.mobula` holds the key of the cluster.
const SKIPPED: [&str; 5] = [".git", ".mobula", "__pycache__", ".ipynb_checkpoints", "node_modules"];
/// Files that mark their folder as a virtual environment, a cache, or the state of a launcher.
const SKIP_MARKS: [&str; 4] = ["pyvenv.cfg", "conda-meta", "CACHEDIR.TAG", "launcher.lock"];
/// How many files a warning names.
const NAMES_MAX: usize = 3;

/// What the user should know about a folder that was packed. The paths are relative to it.
#[derive(Debug, Default)]
pub struct Findings {
    /// What was sent although Git ignores it. A folder stands for its content.
    ignored: Vec<PathBuf>,
    /// Symbolic links whose targets were sent from outside the folder.
    links: Vec<PathBuf>,
    /// Key files, which were left out.
    keys: Vec<PathBuf>,
}

struct Walk {
    /// The real paths of the folders that lead to the current one, beginning with the root.
    above: Vec<PathBuf>,
    /// What any of these matches is left out. None can take back the match of another.
    excluded: Vec<Patterns>,
    /// What this matches is sent, and reported.
    reported: Option<Patterns>,
    archive: Archive,
    findings: Findings,
}

impl Findings {
    /// Returns a line for each kind of finding. `option` is how the user leaves out ignored files.
    #[must_use]
    pub fn warnings(&self, option: &str) -> Vec<String> {
        let ignored = listed(&self.ignored).map(|names| {
            format!("sending what .gitignore names ({names}): leave it out with {option}")
        });
        let links = listed(&self.links)
            .map(|names| format!("sending the targets of links that leave the folder ({names})"));
        let keys = listed(&self.keys).map(|names| {
            format!("not sending what looks like a key ({names}): name a checksum *.sha256")
        });
        [ignored, links, keys].into_iter().flatten().collect()
    }
}

/// Reads a folder. Symbolic links are replaced by what they point to.
pub(super) fn read(folder: &Path, options: &PackOptions) -> Result<(Archive, Findings)> {
    let of_git = |is_wanted: bool| is_wanted.then(|| Patterns::of_git(folder)).transpose();
    let mut excluded = vec![Patterns::of(&options.exclude)];
    excluded.extend(options.ignore_files.iter().map(|name| Patterns::in_files(name)));
    excluded.extend(of_git(options.gitignore == Some(true))?);
    let mut walk = Walk {
        above: Vec::new(),
        excluded,
        reported: of_git(options.gitignore.is_none())?,
        archive: Archive::default(),
        findings: Findings::default(),
    };
    walk.visit_folder(folder, Path::new(""))?;
    Ok((walk.archive, walk.findings))
}

impl Walk {
    fn visit_folder(&mut self, folder: &Path, name: &Path) -> Result<()> {
        let real = folder.canonicalize().at(folder)?;
        // A link back to one of these would never end.
        if self.above.contains(&real) {
            return Ok(());
        }
        self.above.push(real);
        self.patterns().try_for_each(|patterns| patterns.enter(folder, name))?;
        for entry in sorted_entries(folder)? {
            self.visit(&folder.join(&entry), &name.join(&entry))?;
        }
        self.patterns().for_each(|patterns| patterns.leave(name));
        self.above.pop();
        Ok(())
    }

    fn visit(&mut self, path: &Path, name: &Path) -> Result<()> {
        let is_folder = path.is_dir();
        let is_excluded = self.excluded.iter().any(|patterns| patterns.matches(name, is_folder));
        // Sockets, pipes and links that lead nowhere have no content.
        if is_excluded || is_skipped(path) || !(is_folder || path.is_file()) {
            return Ok(());
        }
        if !is_folder && is_key_file(path).at(path)? {
            self.findings.keys.push(name.to_owned());
            return Ok(());
        }
        self.report(path, name, is_folder)?;
        if is_folder {
            self.archive.add_folder(name);
            self.visit_folder(path, name)
        } else {
            self.archive.add_file_with_time(path, name)
        }
    }

    /// Notes what is surprising about an entry that is sent.
    fn report(&mut self, path: &Path, name: &Path, is_folder: bool) -> Result<()> {
        let Findings { ignored, links, .. } = &mut self.findings;
        let is_known = ignored.last().is_some_and(|folder| name.starts_with(folder));
        if !is_known && self.reported.as_ref().is_some_and(|it| it.matches(name, is_folder)) {
            ignored.push(name.to_owned());
        }
        if path.is_symlink() {
            let target = path.canonicalize().at(path)?;
            if self.above.first().is_some_and(|root| !target.starts_with(root)) {
                links.push(name.to_owned());
            }
        }
        Ok(())
    }

    fn patterns(&mut self) -> impl Iterator<Item = &mut Patterns> {
        self.excluded.iter_mut().chain(&mut self.reported)
    }
}

fn sorted_entries(folder: &Path) -> Result<Vec<OsString>> {
    let entries = fs::read_dir(folder).at(folder)?.map(|entry| Ok(entry.at(folder)?.file_name()));
    let mut entries = entries.collect::<Result<Vec<_>>>()?;
    entries.sort();
    Ok(entries)
}

fn is_skipped(path: &Path) -> bool {
    path.file_name().is_some_and(|name| SKIPPED.map(OsStr::new).contains(&name))
        || path.is_dir() && SKIP_MARKS.iter().any(|mark| path.join(mark).exists())
}

/// Names the first paths on one line, and counts the others.
fn listed(paths: &[PathBuf]) -> Option<String> {
    let name = |path: &PathBuf| path.to_string_lossy().replace(char::is_control, "?");
    let names = Vec::from_iter(paths.iter().take(NAMES_MAX).map(name)).join(", ");
    match paths.len() {
        0 => None,
        1..=NAMES_MAX => Some(names),
        count => Some(format!("{names} and {} more", count - NAMES_MAX)),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{File, Permissions};
    use std::os::unix::fs::{PermissionsExt, symlink};

    use mobula_net::{ClusterKey, Identity};
    use tempfile::TempDir;

    use super::super::archive::BYTES_MAX;
    use super::*;

    fn folder_with(files: &[(&str, &str)]) -> TempDir {
        let folder = TempDir::new().unwrap();
        for (name, text) in files {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        folder
    }

    /// Returns the names that are sent, and the warnings.
    fn sent(folder: &TempDir, options: &PackOptions) -> (String, Vec<String>) {
        let (archive, findings) = read(folder.path(), options).unwrap();
        (archive.names().join(" "), findings.warnings("--gitignore"))
    }

    fn project() -> TempDir {
        folder_with(&[
            (".gitignore", ".env\n*.log\n/out/\n"),
            (".env", ""),
            ("a/.gitignore", "!kept.log\n/local\n"),
            ("a/kept.log", ""),
            ("a/local", ""),
            ("a/out/x", ""),
            ("b/kept.log", ""),
            ("b/local", ""),
            ("out/x.log", ""),
        ])
    }

    #[test]
    fn a_folder_arrives_without_caches_and_environments() {
        let names = ["a/config", "run", ".mobula/cluster.key", "env/pyvenv.cfg", "a/__pycache__/x"];
        let (from, to) = (folder_with(&names.map(|name| (name, name))), TempDir::new().unwrap());
        fs::set_permissions(from.path().join("run"), Permissions::from_mode(0o755)).unwrap();
        for (target, link) in [("..", "a/loop"), ("missing", "broken"), ("run", "link")] {
            symlink(target, from.path().join(link)).unwrap();
        }
        let (archive, findings) = read(from.path(), &PackOptions::default()).unwrap();
        assert_eq!(archive.names(), ["a", "a/config", "a/loop", "link", "run"]);
        assert!(findings.warnings("").is_empty());
        Archive::unpack(&archive.encode(), to.path()).unwrap();
        assert_eq!(fs::read_to_string(to.path().join("link")).unwrap(), "run");
        let [before, after] = [&from, &to].map(|it| fs::metadata(it.path().join("run")).unwrap());
        assert_eq!(after.modified().unwrap(), before.modified().unwrap());
        assert_eq!(after.permissions().mode() & 0o777, 0o700);
    }

    /// EF-3
    #[test]
    fn ignored_files_are_sent_with_a_warning_unless_the_user_has_decided() {
        let with = |gitignore| sent(&project(), &PackOptions { gitignore, ..Default::default() });
        let (all, warnings) = with(None);
        let names = "(.env, a/local, b/kept.log and 1 more): leave it out with --gitignore";
        assert!(matches!(&warnings[..], [only] if only.ends_with(names)), "{warnings:?}");
        assert!(all.starts_with(".env ") && all.ends_with(" out/x.log"), "{all}");
        assert_eq!(with(Some(false)), (all, vec![]));
        let tracked = ".gitignore a a/.gitignore a/kept.log a/out a/out/x b b/local";
        assert_eq!(with(Some(true)), (tracked.into(), vec![]));
    }

    #[test]
    fn no_kind_of_pattern_takes_back_the_match_of_another() {
        let folder = project();
        fs::write(folder.path().join(".rayignore"), "b/\n!.env\n").unwrap();
        let options = PackOptions {
            exclude: [".*ignore", "a/*", "!a/kept.log", "!/out"].map(String::from).into(),
            gitignore: Some(true),
            ignore_files: vec![".rayignore".into()],
            ..PackOptions::default()
        };
        assert_eq!(sent(&folder, &options).0, "a a/kept.log");
    }

    /// EF-2
    #[test]
    fn only_what_is_sent_counts_towards_the_limit() {
        let folder = folder_with(&[(".gitignore", "*.bin")]);
        File::create(folder.path().join("data.bin")).unwrap().set_len(BYTES_MAX + 1).unwrap();
        let error = read(folder.path(), &PackOptions::default()).err().unwrap().to_string();
        let expected = "data.bin: with this file, the environment exceeds 256 MiB";
        assert!(error.contains(expected), "{error}");
        let options = PackOptions { gitignore: Some(true), ..PackOptions::default() };
        assert_eq!(sent(&folder, &options).0, ".gitignore");
    }

    /// EF-1
    #[test]
    fn keys_stay_behind_and_checksums_do_not() {
        let (secret, invitation) = (Identity::generate().secret(), "mobula1:".to_owned());
        let folder = folder_with(&[
            ("hosts.yaml", "mobula1: 10.0.0.1"),
            ("invitation", &(invitation + &secret)),
            ("journal", &format!("{secret}\n")),
            ("model.sha256", &secret),
        ]);
        ClusterKey::generate().save(folder.path().join("cluster")).unwrap();
        let (names, warnings) = sent(&folder, &PackOptions::default());
        assert_eq!(names, "hosts.yaml model.sha256");
        assert!(warnings[0].contains("a key (cluster, invitation, journal)"), "{warnings:?}");
    }

    #[test]
    fn links_that_leave_the_folder_are_named() {
        let (folder, outside) = (folder_with(&[]), folder_with(&[("x", "")]));
        symlink(outside.path(), folder.path().join("data")).unwrap();
        let (names, warnings) = sent(&folder, &PackOptions::default());
        assert_eq!(names, "data data/x");
        assert_eq!(warnings, ["sending the targets of links that leave the folder (data)"]);
    }
}
