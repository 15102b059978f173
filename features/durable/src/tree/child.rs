//! Stands between a supervisor and one run of its child.

use std::sync::{Arc, OnceLock};

use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::spawner::{Child, Notice, Watch};
use mobula_actors::{Control, Engine, Exit};

use super::state::TreeState;

/// Confirms a checkpoint only once the supervisor has accepted it and it is on disk.
pub(super) struct CheckpointWriter {
    pub(super) state: Arc<TreeState>,
    pub(super) path: String,
    pub(super) supervisor: Arc<dyn Watch>,
}

impl Watch for CheckpointWriter {
    fn notice(&self, notice: Notice) {
        let Notice::Checkpoint { actor, epoch, sequence, state, stored } = notice else {
            return self.supervisor.notice(notice);
        };
        let (tree, path, copy) = (self.state.clone(), self.path.clone(), state.to_vec());
        let stored = Box::new(move || tree.store_checkpoint(&path, epoch, copy, stored));
        self.supervisor.notice(Notice::Checkpoint { actor, epoch, sequence, state, stored });
    }
}

/// How a root leaves a tree that is to continue later.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Departure {
    /// All children stop with a last checkpoint.
    Suspend,
    /// The same, but children on other nodes keep running for the next root.
    HandOver,
}

/// A child that can outlive its root.
pub(super) struct DurableChild {
    pub(super) child: Arc<dyn Child>,
    pub(super) run: (ActorId, Epoch),
    pub(super) supervisor: Arc<dyn Watch>,
    pub(super) is_remote: bool,
    pub(super) departure: Arc<OnceLock<Departure>>,
    pub(super) engine: Engine,
}

impl DurableChild {
    fn stays(&self) -> bool {
        self.is_remote
            && (self.departure.get() == Some(&Departure::HandOver) || self.engine.is_stopping())
    }

    /// Lets the supervisor continue as if the run had ended.
    fn detach(&self) {
        let (actor, epoch) = self.run;
        self.supervisor.notice(Notice::Ended { actor, epoch, exit: Exit::Shutdown });
    }
}

impl Child for DurableChild {
    fn node(&self) -> Option<NodeId> {
        self.child.node()
    }

    fn stop(&self, exit: Exit) {
        if self.stays() {
            return self.detach();
        }
        self.child.stop(if self.departure.get().is_some() { Exit::Drained } else { exit });
    }

    fn drain(&self) {
        if self.stays() || self.departure.get().is_some() {
            self.stop(Exit::Shutdown)
        } else {
            self.child.drain()
        }
    }

    fn kill(&self) {
        if self.stays() { self.detach() } else { self.child.kill() }
    }

    fn retire(&self) {
        if !self.stays() {
            self.child.retire();
        }
    }

    fn forget(&self) {
        // If the next root continues the actor, other nodes must not learn that it has ended for good.
        if self.departure.get().is_none() && !self.engine.is_stopping() {
            self.child.forget();
        }
    }

    fn control(&self) -> Option<Arc<dyn Control>> {
        self.child.control()
    }
}
