//! An environment on the node that runs its code.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use mobula_node::Node;

use super::archive::Archive;
use super::cache::{Cache, InUse, Scratch};
use super::error::{EnvError, Result, blocking};
use super::packages;
use super::{Environment, Packages, fetch};
use crate::extension::Python;

/// An environment that is ready for processes. Keep it for as long as they run.
#[derive(Debug)]
pub struct Installed {
    /// The Python with its packages; `None` on a node without one.
    pub interpreter: Option<PathBuf>,
    /// The variables that its processes get in addition to the variables of the node.
    pub variables: Vec<(OsString, OsString)>,
    /// The copy of its folder.
    pub folder: Option<PathBuf>,
    packages: Option<InUse>,
    _scratch: Option<Scratch>,
}

impl Environment {
    /// Installs the packages unless this host has them, and unpacks the folder `into` a directory or
    /// else into a temporary one.
    ///
    /// # Errors
    /// Returns [`EnvError`], which has the output of `uv` if that has failed.
    ///
    /// # Cancel safety
    /// Dropping the future ends a build. The next build starts over.
    pub async fn install(&self, node: &Node, into: Option<&Path>) -> Result<Installed> {
        let own = node.extension::<Python>().map(|python| python.interpreter().to_owned());
        let packages =
            match (self.contents.packages.as_ref().zip(self.package_files.as_ref()), &own) {
                (None, _) => None,
                (Some((wanted, files)), Some(own)) => {
                    Some(packages::install(node, own, wanted, files).await?)
                }
                (Some(_), None) => {
                    return Err(EnvError::Invalid("this node runs no Python".into()));
                }
            };
        let (folder, scratch) = self.unpack(into.map(Path::to_owned)).await?;
        let python = packages.as_ref().map(|venv| venv.path.join("bin/python"));
        let interpreter = python.or_else(|| own.clone());
        let mut installed =
            Installed { interpreter, variables: Vec::new(), folder, packages, _scratch: scratch };
        installed.variables = self.variables(&installed, own.as_deref());
        Ok(installed)
    }

    async fn unpack(&self, into: Option<PathBuf>) -> Result<(Option<PathBuf>, Option<Scratch>)> {
        let Some(files) = &self.folder_files else { return Ok((None, None)) };
        let files = fetch(files).await?;
        blocking(move || {
            let (folder, scratch) = match into {
                Some(folder) => (folder, None),
                None => Cache::of_user()?.scratch().map(|it| (it.path().to_owned(), Some(it)))?,
            };
            Archive::unpack(&files, &folder).map(|()| (Some(folder), scratch))
        })
        .await
    }

    /// `python/mobula/_runtime/environment.py` reads the variables whose names begin with
    /// `MOBULA_ENV_`.
    fn variables(&self, installed: &Installed, own: Option<&Path>) -> Vec<(OsString, OsString)> {
        let mut variables = Vec::new();
        if let Some(venv) = &installed.packages {
            variables.extend(
                ["VIRTUAL_ENV", "MOBULA_ENV_PACKAGES"]
                    .map(|it| (it.into(), venv.path.clone().into())),
            );
            let bin = venv.path.join("bin");
            let is_added = self.contents.packages.as_ref().is_some_and(Packages::keeps_installed);
            let programs = own.filter(|_| is_added).and_then(programs_beside);
            let path = path_with([bin.as_path()].into_iter().chain(programs));
            variables.extend([("PYTHONPATH".into(), OsString::new()), path]);
        }
        variables
            .extend(installed.folder.clone().map(|it| ("MOBULA_ENV_FOLDER".into(), it.into())));
        let own = &self.contents.variables;
        if !own.is_empty() {
            let names = Vec::from_iter(own.keys().map(String::as_str)).join("=");
            variables.push(("MOBULA_ENV_VARIABLES".into(), names.into()));
            variables.extend(own.iter().map(|(name, value)| (name.into(), value.into())));
        }
        variables
    }
}

impl Installed {
    /// Returns the variables of this process without the identity and the secrets of its node.
    pub fn inherited() -> impl Iterator<Item = (OsString, OsString)> {
        crate::process::launch::inherited()
    }

    /// Gives a command these variables, and this folder as its working directory.
    pub fn apply(&self, command: &mut Command) {
        command.envs(self.variables.iter().cloned());
        if let Some(folder) = &self.folder {
            command.current_dir(folder);
        }
    }

    /// Returns a `PATH` on which `python` is this interpreter, if that takes another one.
    #[must_use]
    pub fn path(&self) -> Option<(OsString, OsString)> {
        programs_beside(self.interpreter.as_deref()?).map(|folder| path_with([folder]))
    }
}

fn programs_beside(interpreter: &Path) -> Option<&Path> {
    interpreter.parent().filter(|folder| folder.is_absolute())
}

fn path_with<'a>(folders: impl IntoIterator<Item = &'a Path>) -> (OsString, OsString) {
    let folders = folders.into_iter().map(|folder| folder.as_os_str().to_owned());
    ("PATH".into(), Vec::from_iter(folders.chain(std::env::var_os("PATH"))).join(":".as_ref()))
}
