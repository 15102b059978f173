//! Trees whose added children and restarts outlive their process.

use std::sync::Arc;
use std::time::Duration;

use crate::spec::{ChildParts, ChildSpec, SupervisorSpec};
use crate::strategy::{Decision, Plan};
use crate::supervisor::Supervisor;

/// Keeps what the supervisors of a tree know beyond their specs. The path of a supervisor is empty
/// or ends with a slash. No method may block. Internal: no promise of stability.
pub trait TreeStore: Send + Sync {
    /// Returns the children that were added to a supervisor whose spec has the ids `declared`.
    fn added_children(&self, supervisor: &str, declared: &[&str]) -> Vec<ChildParts>;

    /// Returns the ages of the restarts that count against a starting supervisor, oldest first.
    fn restarts(&self, supervisor: &str) -> Vec<Duration>;

    /// Records a restart, of which at most the last `max` matter.
    fn restarted(&self, supervisor: &str, max: u32);

    /// Records that the child with this path has been deleted.
    fn deleted(&self, child: &str);
}

impl SupervisorSpec {
    /// Connects the tree of this root to a store.
    #[doc(hidden)]
    #[must_use]
    pub fn stored_in(mut self, store: Arc<dyn TreeStore>) -> Self {
        self.store = Some(store);
        self
    }
}

impl Supervisor {
    /// Counts the stored restarts, and returns the stored children.
    pub(crate) fn restore(&mut self) -> Vec<ChildSpec> {
        let Some(store) = &self.args.store else { return Vec::new() };
        let ages = store.restarts(&self.args.path);
        self.clock_offset = ages.iter().copied().max().unwrap_or_default();
        for age in ages {
            self.plan.intensity.add(self.clock_offset - age);
        }
        let declared = Vec::from_iter(self.args.spec.children.iter().map(|child| &*child.id));
        let added = store.added_children(&self.args.path, &declared).into_iter();
        added.map(|child| ChildSpec::new(child.id, child.seed, child.settings)).collect()
    }

    /// Asks the plan, and stores the restart if it counts one.
    pub(crate) fn decide(&mut self, ask: impl FnOnce(&mut Plan) -> Vec<Decision>) -> Vec<Decision> {
        let before = self.plan.intensity.latest();
        let decisions = ask(&mut self.plan);
        if let Some(store) = &self.args.store
            && self.plan.intensity.latest() != before
        {
            store.restarted(&self.args.path, self.args.spec.intensity.0);
        }
        decisions
    }
}
