//! Information about the children of a supervisor.

use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::{Exit, Restart, Shutdown};

use crate::child_entry::ChildEntry;
use crate::strategy::{ChildState, Strategy};
use crate::supervisor::Supervisor;

/// The current state of a child.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChildInfo {
    /// The path of the child from the root of the tree.
    pub id: String,
    /// Whether the child is a supervisor.
    pub is_supervisor: bool,
    /// The kind of the child.
    pub kind: &'static str,
    /// The actor of the child, the same for all its runs.
    pub actor: ActorId,
    /// The current run, or the last one that was attempted.
    pub epoch: Epoch,
    /// The node of the current or last run; `None` if it is this one.
    pub node: Option<NodeId>,
    /// What the child is doing.
    pub state: ChildState,
    /// The number of restarts.
    pub restarts: u64,
    /// How the last run, or the last failed start, ended; `None` if there was none.
    pub last_exit: Option<Exit>,
    /// What the start is waiting for, if anything.
    pub waits: Option<String>,
    /// When the child is restarted.
    pub restart: Restart,
    /// How the child is stopped.
    pub shutdown: Shutdown,
    /// Whether the end of the child can end its supervisor.
    pub significant: bool,
}

/// The number of children of a supervisor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// All child specs, running or not; 1 for a dynamic supervisor.
    pub specs: usize,
    /// Running children.
    pub active: usize,
    /// Children that are being restarted.
    pub restarting: usize,
    /// Children that are supervisors, running or not.
    pub supervisors: usize,
    /// Children that are not supervisors.
    pub workers: usize,
}

/// A supervisor with all or some of its children.
#[derive(Debug)]
pub struct Snapshot {
    pub(crate) strategy: Strategy,
    pub(crate) counts: Counts,
    pub(crate) has_given_up: bool,
    pub(crate) children: Vec<ChildInfo>,
}

impl Supervisor {
    pub(crate) fn snapshot(&self, dynamic_max: usize) -> Snapshot {
        let max = if self.is_dynamic() { dynamic_max } else { usize::MAX };
        let children = self.entries.values().take(max).map(|entry| self.info(entry)).collect();
        let (strategy, has_given_up) = (self.args.spec.strategy, self.plan.is_paused());
        Snapshot { strategy, counts: self.counts(), has_given_up, children }
    }

    fn info(&self, entry: &ChildEntry) -> ChildInfo {
        let (_, restarts) = self.plan.runs(entry.key());
        let rules = self.plan.rules(entry.key());
        let state = self.plan.state(entry.key()).unwrap_or(ChildState::Stopped);
        let is_paused = self.plan.is_paused() && state == ChildState::Restarting;
        let pause =
            is_paused.then(|| "its tree has given up, and tries again after a pause".into());
        ChildInfo {
            id: self.args.name(entry),
            is_supervisor: entry.profile.is_supervisor,
            kind: entry.profile.kind,
            actor: entry.actor,
            epoch: entry.epoch,
            node: entry.handle.as_ref().and_then(|handle| handle.node()),
            state,
            restarts,
            last_exit: entry.last_exit.as_deref().cloned(),
            waits: entry.start.as_ref().and_then(|start| start.waits.clone()).or(pause),
            restart: rules.map_or(Restart::Temporary, |rules| rules.restart),
            shutdown: entry.profile.shutdown,
            significant: rules.is_some_and(|rules| rules.significant),
        }
    }

    pub(crate) fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        for entry in self.entries.values() {
            match self.plan.state(entry.key()) {
                Some(ChildState::Running) => counts.active += 1,
                Some(ChildState::Restarting) => counts.restarting += 1,
                _ => {}
            }
            counts.supervisors += usize::from(entry.profile.is_supervisor);
        }
        counts.workers = self.entries.len() - counts.supervisors;
        counts.specs = if self.is_dynamic() { 1 } else { self.entries.len() };
        counts
    }
}
