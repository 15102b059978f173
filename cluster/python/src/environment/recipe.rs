//! An environment as a user describes it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use mobula_node::Node;
use serde::Deserialize;

use super::archive::Archive;
use super::error::{At, EnvError, Result, blocking};
use super::folder::{self, Findings};
use super::includes::add_requirements;
use super::packages::UV_LOCK;
use super::{Contents, Environment, KEEP_INSTALLED, Packages};

/// The description of an environment, with paths on this machine.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Recipe {
    /// Requirements as for `pip install`, or paths of wheels.
    pub packages: Vec<String>,
    /// A `uv.lock` beside its `pyproject.toml`, a `pylock.toml`, or a file of requirements.
    pub lock: Option<PathBuf>,
    /// Environment variables.
    pub variables: BTreeMap<String, String>,
    /// A folder, of which a copy becomes the working directory.
    pub folder: Option<PathBuf>,
}

/// How a [`Recipe`] is packed.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PackOptions {
    /// Patterns as in `.gitignore`, for what the folder is sent without.
    pub exclude: Vec<String>,
    /// Whether to leave out what Git ignores: what the `.gitignore` files in the folder name, and the
    /// lists of the repository around it. With `None`, that is sent, and is among the [`Findings`].
    pub gitignore: Option<bool>,
    /// The names of other files in the folder whose patterns are left out, such as `.rayignore`.
    pub ignore_files: Vec<String>,
    /// Whether the packages add to those of the node, instead of replacing them.
    pub keep_installed: bool,
}

/// The contents of an environment, with the archives of its packages and its folder.
type Files = (Contents, [Option<Vec<u8>>; 2]);

impl Recipe {
    /// Reads the files, and stores them as objects of `node`. The [`Findings`] are logged.
    ///
    /// # Errors
    /// Fails if a file is missing, or if the files are too large.
    pub async fn pack(self, node: &Node) -> Result<Environment> {
        let (environment, findings) = self.pack_with(node, PackOptions::default()).await?;
        for warning in findings.warnings("`PackOptions::gitignore`") {
            tracing::warn!(target: "mobula::environments", "{warning}");
        }
        Ok(environment)
    }

    /// Like [`pack`](Self::pack), with options. The caller shows the findings to the user.
    ///
    /// # Errors
    /// Also fails if an option has no folder or no packages to act on.
    pub async fn pack_with(
        self,
        node: &Node,
        options: PackOptions,
    ) -> Result<(Environment, Findings)> {
        let ((contents, archives), findings) = blocking(move || self.read(&options)).await?;
        let mut environment = Environment { contents, ..Environment::default() };
        let objects = [&mut environment.package_files, &mut environment.folder_files];
        for (object, archive) in objects.into_iter().zip(archives) {
            if let Some(bytes) = archive {
                *object = Some(node.put(bytes).await?);
            }
        }
        Ok((environment, findings))
    }

    fn read(self, options: &PackOptions) -> Result<(Files, Findings)> {
        self.check(options)?;
        let packages = self.has_packages().then(|| self.read_packages(options));
        let (packages, files) = packages.transpose()?.unzip();
        let folder = self.folder.as_deref().map(|path| folder::read(path, options));
        let (folder, findings) = folder.transpose()?.unzip();
        let folder = folder.map(|archive| archive.encode());
        let digest = folder.as_ref().map(|bytes| blake3::hash(bytes).into());
        let contents = Contents { packages, variables: self.variables, folder: digest };
        Ok(((contents, [files, folder]), findings.unwrap_or_default()))
    }

    fn check(&self, options: &PackOptions) -> Result<()> {
        let PackOptions { exclude, gitignore, ignore_files, keep_installed } = options;
        let selects = !exclude.is_empty() || gitignore.is_some() || !ignore_files.is_empty();
        if selects && self.folder.is_none() {
            return Err(EnvError::Invalid("name a folder from which to leave out files".into()));
        }
        if *keep_installed && !self.has_packages() {
            return Err(EnvError::Invalid("name packages to add to the installed ones".into()));
        }
        Ok(())
    }

    fn has_packages(&self) -> bool {
        !self.packages.is_empty() || self.lock.is_some()
    }

    fn read_packages(&self, options: &PackOptions) -> Result<(Packages, Vec<u8>)> {
        let mut archive = Archive::default();
        let lock = self.lock.as_deref().map(|file| add_lock(&mut archive, file)).transpose()?;
        let mut requirements = Vec::new();
        for package in &self.packages {
            let is_path = package.ends_with(".whl") && !package.contains("://");
            let sent = is_path.then(|| add(&mut archive, Path::new(package))).transpose()?;
            requirements.push(sent.map_or_else(|| package.clone(), |name| format!("./{name}")));
        }
        requirements.extend(options.keep_installed.then(|| KEEP_INSTALLED.to_owned()));
        requirements.sort();
        let files = archive.encode();
        Ok((Packages { requirements, lock, files: blake3::hash(&files).into() }, files))
    }
}

/// Adds a lock file with the files that it needs, and returns its name.
fn add_lock(archive: &mut Archive, file: &Path) -> Result<String> {
    let name = name_of(file)?;
    if name == UV_LOCK {
        add(archive, file)?;
        add(archive, &file.with_file_name("pyproject.toml"))?;
    } else {
        // No line of a `pylock.toml` looks like an option, so that is sent as it is.
        add_requirements(archive, file, name)?;
    }
    Ok(name.to_owned())
}

/// Adds a file under its own name, and returns that.
fn add<'a>(archive: &mut Archive, file: &'a Path) -> Result<&'a str> {
    let name = name_of(file)?;
    archive.add_file(file, Path::new(name)).map(|()| name)
}

fn name_of(file: &Path) -> Result<&str> {
    file.file_name().and_then(|name| name.to_str()).ok_or("not a file").at(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_option_that_cannot_act_is_refused() {
        let exclude = PackOptions { exclude: vec!["*.bin".into()], ..PackOptions::default() };
        let keep = PackOptions { keep_installed: true, ..PackOptions::default() };
        assert!([exclude, keep].iter().all(|options| Recipe::default().read(options).is_err()));
    }

    #[test]
    fn only_the_packages_that_were_marked_add_to_those_of_the_node() {
        let with = |packages: &[&str], keep_installed| {
            let packages = packages.iter().map(|&it| it.into()).collect();
            let options = PackOptions { keep_installed, ..PackOptions::default() };
            let ((contents, _), _) =
                Recipe { packages, ..Recipe::default() }.read(&options).unwrap();
            Environment { contents, ..Environment::default() }
        };
        let keeps = |it: Environment| it.contents.packages.unwrap().keeps_installed();
        assert!(keeps(with(&[], false).over(with(&["a"], true))));
        assert!(!keeps(with(&["b"], false).over(with(&["a"], true))));
        assert!(!with(&["a"], false).is_same_as(&with(&["a"], true)));
    }
}
