//! The directory in which a launcher keeps the key of its cluster and the addresses of the nodes.
//!
//! ```text
//! cluster.key      signs the certificates of nodes and observers
//! launcher.lock    locked while a launcher uses the directory
//! journal.location the journal of the nodes, while `mobula run` runs
//! revoked          the revocation list of `mobula revoke --invitation`
//! kubernetes       the name of the objects of `mobula manifest`
//! POD.key          the key of a pod, and beside it POD.commands, the invitation for its commands
//! restart.*        the request of `mobula run --restart`, its lock and its answer
//! nodes/NAME/      address; python, if it runs `mobula node`; for a local node also node.key,
//!                  node.cert, log, pid, lock, replacement, and ready or problem and failed
//! ```

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mobula_net::ClusterKey;

use crate::error::{Context, Result};

/// The lifetime of the certificates that launchers issue.
pub(crate) const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(365 * 86_400);

#[derive(Clone, Debug)]
pub(crate) struct StateDir {
    pub(crate) path: PathBuf,
}

impl StateDir {
    pub(crate) fn at(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// Creates the directory and its key unless they exist. The returned file holds its lock.
    #[cfg(feature = "cli")]
    pub(crate) fn claim(path: &Path) -> Result<(Self, File)> {
        use std::os::unix::fs::DirBuilderExt;

        let at = path.display();
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path).context(&at)?;
        let state = Self::at(path.canonicalize().context(&at)?);
        state.check_unused()?;
        let lock = File::create(path.join("launcher.lock")).context(&at)?;
        let in_use = |_| "another command is using it: stop that one, or choose another --state";
        lock.try_lock().map_err(in_use).context(&at)?;
        if !path.join("cluster.key").exists() {
            fs::write(path.join(".gitignore"), "*\n").context(&at)?;
            ClusterKey::generate().save(path.join("cluster.key")).context(&at)?;
        }
        Ok((state, lock))
    }

    /// Launchers replace these files, which must therefore not be the user's.
    #[cfg(feature = "cli")]
    fn check_unused(&self) -> Result<()> {
        let has = |file| self.path.join(file).exists();
        if !has("launcher.lock") && (has("nodes") || has(".gitignore")) {
            return Err("this is not a state directory: choose a new one")
                .context(self.path.display());
        }
        Ok(())
    }

    /// Blocks until the launcher has ended, in whatever way.
    pub(crate) fn wait_for_launcher(&self) -> io::Result<()> {
        File::open(self.path.join("launcher.lock"))?.lock_shared()
    }

    pub(crate) fn cluster_key(&self) -> Result<ClusterKey> {
        let file = self.path.join("cluster.key");
        ClusterKey::load(&file).context(file.display())
    }

    pub(crate) fn node_dir(&self, name: &str) -> PathBuf {
        self.path.join("nodes").join(name)
    }

    pub(crate) fn node_names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.path.join("nodes")).into_iter().flatten().flatten();
        let mut names: Vec<_> =
            entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort();
        names
    }

    pub(crate) fn address(&self, name: &str) -> Option<String> {
        let addresses = fs::read_to_string(self.node_dir(name).join("address")).ok()?;
        addresses.lines().next().map(str::to_owned)
    }
}

/// Writes a file that other processes may read at any time.
pub(crate) fn write_atomically(file: &Path, text: &str) -> Result<()> {
    let partial = file.with_extension("partial");
    fs::write(&partial, text).and_then(|()| fs::rename(&partial, file)).context(file.display())
}
