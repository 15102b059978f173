//! Sends a file of requirements together with the files that it includes.
//!
//! An included file may lie anywhere, so it gets a new name beside the others, and the line that
//! includes it is rewritten. A node of any release can install that.

use std::fs;
use std::path::{Path, PathBuf};

use super::archive::Archive;
use super::error::{At, Result};

/// The options that include a file, each before the options that it begins with.
const OPTIONS: [&str; 6] =
    ["--requirements", "--requirement", "--constraints", "--constraint", "-r", "-c"];

struct Includes<'a> {
    archive: &'a mut Archive,
    /// The real paths of the files so far, with their names in the archive.
    added: Vec<(PathBuf, String)>,
}

/// Adds a file of requirements under this name, and all that it includes.
pub(super) fn add_requirements(archive: &mut Archive, file: &Path, name: &str) -> Result<()> {
    Includes { archive, added: Vec::new() }.add(file, name.to_owned()).map(drop)
}

impl Includes<'_> {
    /// Returns the name under which the archive has the file.
    fn add(&mut self, file: &Path, name: String) -> Result<String> {
        let real = file.canonicalize().at(file)?;
        if let Some((_, known)) = self.added.iter().find(|(path, _)| *path == real) {
            return Ok(known.clone());
        }
        self.added.push((real, name.clone()));
        let content = match String::from_utf8(fs::read(file).at(file)?) {
            Ok(text) => {
                let lines = text.split_inclusive('\n').map(|line| self.rewrite(file, line));
                lines.collect::<Result<String>>()?.into_bytes()
            }
            // `uv` also reads UTF-16, as `pip freeze` writes it in PowerShell.
            Err(other) => other.into_bytes(),
        };
        self.archive.add_content(content, Path::new(&name))?;
        Ok(name)
    }

    fn rewrite(&mut self, file: &Path, line: &str) -> Result<String> {
        let Some((option, target)) = included_by(line) else { return Ok(line.to_owned()) };
        let included = file.with_file_name(target);
        // The node resolves URLs and variables, and may have a file that this machine lacks.
        let is_of_node = target.starts_with('/') && !included.exists();
        if is_of_node || target.contains("://") || target.contains("${") {
            return Ok(line.to_owned());
        }
        let own = included.file_name().unwrap_or_default().to_string_lossy();
        let own = own.replace(|it: char| !it.is_ascii_alphanumeric() && it != '.', "-");
        let name = self.add(&included, format!("included-{}-{own}", self.added.len()))?;
        Ok(format!("{option} {name}\n"))
    }
}

/// Returns the option and the path of a line that includes a file.
fn included_by(line: &str) -> Option<(&'static str, &str)> {
    let line = line.trim_start_matches('\u{feff}').trim();
    let split = |option| Some((option, line.strip_prefix(option)?));
    let (option, rest) = OPTIONS.into_iter().find_map(split)?;
    let target = rest.split(" #").next()?.split("\t#").next()?;
    let target = target.trim_start_matches('=').trim().trim_matches(['"', '\'']);
    (!target.is_empty()).then_some((option, target))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    #[test]
    fn included_files_arrive_once_wherever_they_lie() {
        let (from, to) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let (lock, mut archive) = (from.path().join("app/lock.txt"), Archive::default());
        fs::create_dir(from.path().join("app")).unwrap();
        let others = "-c https://example.invalid/c.txt\n--require-hashes\n";
        fs::write(&lock, format!("-r ../base.txt  # shared\n{others}")).unwrap();
        fs::write(from.path().join("base.txt"), "a\n--constraint=app/lock.txt\n").unwrap();
        add_requirements(&mut archive, &lock, "lock.txt").unwrap();
        Archive::unpack(&archive.encode(), to.path()).unwrap();
        let text = |name| fs::read_to_string(to.path().join(name)).unwrap();
        assert_eq!(text("lock.txt"), format!("-r included-1-base.txt\n{others}"));
        assert_eq!(text("included-1-base.txt"), "a\n--constraint lock.txt\n");

        fs::remove_file(from.path().join("base.txt")).unwrap();
        let error = add_requirements(&mut archive, &lock, "lock.txt").unwrap_err();
        assert!(error.to_string().contains("base.txt: No such file"), "{error}");
    }
}
