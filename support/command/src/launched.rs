//! Finds a cluster through the state directory of a launcher.

use std::fs;
use std::path::{Path, PathBuf};

use mobula_net::ClusterKey;

/// The state directory that launchers use by default.
pub const STATE_DEFAULT: &str = ".mobula";
/// The file in the directory of a node by which Python programs know that it runs `mobula node`.
pub const PYTHON_MARK: &str = "python";
/// The file in the state directory of `mobula manifest`. It holds the name of the objects.
pub const MANIFEST_MARK: &str = "kubernetes";

/// A cluster that a launcher has started.
#[derive(Debug)]
pub struct Launched {
    /// The directory with the key of the cluster.
    pub state: PathBuf,
    /// The addresses of its nodes.
    pub addresses: Vec<String>,
}

impl Launched {
    /// Returns the cluster of this directory, or else that of its only subdirectory with one.
    ///
    /// # Errors
    /// Fails if there is none, or if several subdirectories have one.
    pub fn find(state: &Path) -> Result<Self, String> {
        if let Some(cluster) = Self::read(state.into()) {
            return Ok(cluster);
        }
        let all = entries(state).into_iter().filter_map(Self::read);
        // A manifest may never have been applied, so it counts only if there is nothing else.
        let (printed, started): (Vec<_>, Vec<_>) = all.partition(|it| it.manifest().is_some());
        let mut found = if started.is_empty() { printed } else { started }.into_iter();
        let at = state.display();
        match (found.next(), found.next()) {
            (Some(only), None) => Ok(only),
            (Some(_), Some(_)) => Err(format!("{at} has several clusters: pass --state {at}/NAME")),
            (None, _) => Err(format!(
                "found no cluster in {at}: start one with `mobula run`, or pass --state or an address"
            )),
        }
    }

    /// Reads the secret key of the cluster.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn key(&self) -> Result<ClusterKey, String> {
        let file = self.state.join("cluster.key");
        ClusterKey::load(&file).map_err(|error| format!("{}: {error}", file.display()))
    }

    /// Returns the name of its objects, if it is a cluster of `mobula manifest`.
    #[must_use]
    pub fn manifest(&self) -> Option<String> {
        fs::read_to_string(self.state.join(MANIFEST_MARK)).ok()
    }

    fn read(state: PathBuf) -> Option<Self> {
        let address = |node: PathBuf| {
            fs::read_to_string(node.join("address")).ok()?.lines().next().map(str::to_owned)
        };
        let mut addresses: Vec<_> =
            entries(&state.join("nodes")).into_iter().filter_map(address).collect();
        if addresses.is_empty() {
            // Other pods find the nodes through their Service.
            addresses.extend(fs::read_to_string(state.join(MANIFEST_MARK)).map(|it| it + ":7000"));
        }
        (!addresses.is_empty()).then_some(Self { state, addresses })
    }
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> =
        fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths
}
