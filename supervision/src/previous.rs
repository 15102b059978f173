//! The children of the previous incarnation of a tree.
//!
//! Invariant **FO-1**: a child that is found again keeps its actor id. A run that is still active
//! is adopted; every newly started run has a larger epoch than those before.

use std::collections::HashMap;

use bytes::Bytes;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use parking_lot::{Mutex, MutexGuard};

/// A child as the previous incarnation of its tree left it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreviousChild {
    /// The path of the child from the root of the tree.
    pub id: String,
    /// The actor of the child.
    pub actor: ActorId,
    /// The last epoch. New runs have larger ones.
    pub last: Epoch,
    /// The run that is still active, and its node.
    pub run: Option<(Epoch, NodeId)>,
    /// The newest checkpoint.
    pub state: Option<Bytes>,
}

/// The children that have not been added to the new tree yet.
#[derive(Default)]
pub(crate) struct PreviousChildren(Mutex<HashMap<String, PreviousChild>>);

impl PreviousChildren {
    pub(crate) fn new(all: Vec<PreviousChild>) -> Self {
        Self(Mutex::new(all.into_iter().map(|previous| (previous.id.clone(), previous)).collect()))
    }

    /// Returns the actor of a child and the epoch of its last run.
    pub(crate) fn find(&self, path: impl FnOnce() -> String) -> Option<(ActorId, Epoch)> {
        let all = self.all();
        // Most trees have none, so the path is only built if needed.
        let previous = if all.is_empty() { None } else { all.get(&path()) };
        previous.map(|previous| (previous.actor, previous.last))
    }

    /// Whether a child has a run that can be adopted.
    pub(crate) fn is_running(&self, path: impl FnOnce() -> String) -> bool {
        let all = self.all();
        !all.is_empty() && all.get(&path()).is_some_and(|previous| previous.run.is_some())
    }

    pub(crate) fn take(&self, path: impl FnOnce() -> String) -> Option<PreviousChild> {
        let mut all = self.all();
        if all.is_empty() { None } else { all.remove(&path()) }
    }

    /// Removes all children that the new tree did not add.
    pub(crate) fn clear(&self) {
        self.all().clear();
    }

    fn all(&self) -> MutexGuard<'_, HashMap<String, PreviousChild>> {
        self.0.lock()
    }
}
