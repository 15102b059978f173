//! References to the children of a tree by path. They can be looked up while the supervisor is
//! busy.

use std::any::Any;
use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::ActorRef;
use mobula_actors::carrier::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::giving_up::Pauses;
use crate::orphans::Orphans;
use crate::previous::{PreviousChild, PreviousChildren};

/// An `ActorRef` to a child, without its type.
pub(crate) type Reference = Arc<dyn Any + Send + Sync>;

#[derive(Default)]
pub struct Directory {
    entries: Mutex<HashMap<String, Reference>>,
    pub(crate) orphans: Orphans,
    pub(crate) previous_children: PreviousChildren,
    pub(crate) pauses: Pauses,
    /// The supervisors that are being drained, by their paths, and when their time is up.
    pub(crate) drains: Mutex<Vec<(String, Instant)>>,
    /// The id, the kind and the checkpoint of each child when the root ended after too many restarts.
    pub(crate) last_checkpoints: Mutex<Vec<(String, &'static str, Bytes)>>,
    /// Set if the tree outlives its node.
    pub(crate) replication: OnceLock<Box<dyn Replication>>,
}

/// The copies of a tree on other nodes. Internal: no promise of stability.
pub trait Replication: Send + Sync {
    /// Returns the number of living nodes that store the tree.
    fn replicas(&self) -> usize;

    /// Waits until the changes made so far would survive the loss of the root, or until a timeout.
    fn flush(&self) -> BoxFuture<'_, ()>;
}

impl Directory {
    /// Creates the directory of a tree that had these children in its previous incarnation.
    pub(crate) fn with(previous: Vec<PreviousChild>) -> Self {
        Self { previous_children: PreviousChildren::new(previous), ..Self::default() }
    }

    pub(crate) fn insert(&self, path: String, reference: Reference) {
        self.entries().insert(path, reference);
    }

    pub(crate) fn remove(&self, path: &str) {
        self.entries().remove(path);
    }

    pub(crate) fn get<M: Send + 'static>(&self, path: &str) -> Option<ActorRef<M>> {
        self.entries().get(path)?.downcast_ref::<ActorRef<M>>().cloned()
    }

    /// Returns how long the children of the supervisor with this path may still handle their messages.
    pub(crate) fn time_to_drain(&self, supervisor: &str) -> Option<Duration> {
        let drains = self.drains.lock();
        let above = drains.iter().filter(|(path, _)| supervisor.starts_with(path));
        let left = above.map(|(_, end)| end.saturating_duration_since(Instant::now())).max();
        left.filter(|left| !left.is_zero())
    }

    pub(crate) async fn flush(&self) {
        if let Some(replication) = self.replication.get() {
            replication.flush().await;
        }
    }

    /// Returns the number of nodes that store the tree; `None` if it cannot outlive its node.
    pub(crate) fn replicas(&self) -> Option<usize> {
        self.replication.get().map(|replication| replication.replicas())
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<String, Reference>> {
        self.entries.lock()
    }
}

impl fmt::Debug for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Directory({} children)", self.entries().len())
    }
}
