//! An environment in the form in which it travels.

mod archive;
mod authorities;
mod cache;
mod error;
mod folder;
mod includes;
mod indexes;
mod install;
mod keys;
mod node_packages;
mod packages;
mod patterns;
mod recipe;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use mobula_node::Node;
use mobula_resources::store::ObjectRef;
use serde::{Deserialize, Serialize};

pub use self::error::EnvError;
use self::error::Result;
pub use self::folder::Findings;
pub use self::install::Installed;
pub use self::recipe::{PackOptions, Recipe};

/// How long the files of an environment may take to reach a node.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);
/// The names of its parts among the files of a job. No file of a user has a slash in its name.
const FILE_NAMES: [&str; 3] =
    ["environment/contents", "environment/packages", "environment/folder"];
/// The requirement that marks packages as an addition to the packages of the node. Among the
/// requirements, it keeps the encoding and stays with its packages in [`Environment::over`]. It applies
/// to no Python, so a node of an earlier release skips it and installs only the others.
const KEEP_INSTALLED: &str = "mobula-keep-installed ; python_version < '0'";

/// Packages, variables and a folder. The default is the environment of the node itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Environment {
    pub(crate) contents: Contents,
    /// An archive with the lock file and the wheels that the packages name.
    pub(crate) package_files: Option<ObjectRef>,
    /// An archive of the folder.
    pub(crate) folder_files: Option<ObjectRef>,
}

/// What identifies an environment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Contents {
    pub(crate) packages: Option<Packages>,
    pub(crate) variables: BTreeMap<String, String>,
    /// The digest of the archive of the folder.
    pub(crate) folder: Option<[u8; 32]>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Packages {
    pub(crate) requirements: Vec<String>,
    /// The name of a file in the archive.
    pub(crate) lock: Option<String>,
    /// The digest of the archive.
    pub(crate) files: [u8; 32],
}

impl Environment {
    /// Whether it changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.contents == Contents::default()
    }

    /// Whether it needs a node that has [`Python`](crate::Python).
    #[must_use]
    pub fn has_packages(&self) -> bool {
        self.contents.packages.is_some()
    }

    /// Whether both have the same packages, variables and files.
    #[must_use]
    pub fn is_same_as(&self, other: &Self) -> bool {
        self.contents == other.contents
    }

    /// Takes the packages and the folder from `base` unless this has its own, and merges the variables.
    #[must_use]
    pub fn over(self, mut base: Self) -> Self {
        base.contents.variables.extend(self.contents.variables);
        let contents = Contents {
            packages: self.contents.packages.or(base.contents.packages),
            variables: base.contents.variables,
            folder: self.contents.folder.or(base.contents.folder),
        };
        Self {
            contents,
            package_files: self.package_files.or(base.package_files),
            folder_files: self.folder_files.or(base.folder_files),
        }
    }

    /// Adds a variable for its processes.
    pub fn set_variable(&mut self, name: impl Into<String>, value: impl Into<String>) {
        self.contents.variables.insert(name.into(), value.into());
    }

    /// Converts it into named objects, as which it travels among the files of a job.
    ///
    /// # Errors
    /// Fails if the store of the node is full.
    pub async fn into_files(self, node: &Node) -> Result<Vec<(String, ObjectRef)>> {
        // Encoding into a vector cannot fail.
        let contents = node.put(postcard::to_vec(&self.contents).unwrap_or_default()).await?;
        let parts =
            FILE_NAMES.into_iter().zip([Some(contents), self.package_files, self.folder_files]);
        Ok(parts.filter_map(|(name, part)| Some((name.to_owned(), part?))).collect())
    }

    /// Takes what [`into_files`](Self::into_files) has made out of `files`.
    ///
    /// # Errors
    /// Fails if the objects cannot be read.
    pub async fn take_from(files: &mut Vec<(String, ObjectRef)>) -> Result<Self> {
        let [contents, package_files, folder_files] = FILE_NAMES.map(|name| {
            files.iter().position(|file| file.0 == name).map(|index| files.remove(index).1)
        });
        let Some(contents) = contents else { return Ok(Self::default()) };
        let contents = postcard::from_bytes(&fetch(&contents).await?);
        let contents =
            contents.map_err(|_| EnvError::Invalid("the environment is damaged".into()))?;
        Ok(Self { contents, package_files, folder_files })
    }
}

impl Packages {
    fn keeps_installed(&self) -> bool {
        self.requirements.iter().any(|requirement| requirement == KEEP_INSTALLED)
    }
}

pub(crate) async fn fetch(object: &ObjectRef) -> Result<Bytes> {
    Ok(object.get().timeout(TRANSFER_TIMEOUT).await?)
}
