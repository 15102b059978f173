//! Tells failed starts from nodes that may be working beyond a partition. Membership alone cannot:
//! each side declares the other dead.

use std::collections::BTreeSet;

use super::provider::Instance;
use super::snapshot::{Phase, Snapshot};

#[derive(Default)]
pub(super) struct Roster {
    /// The instances that this planner has added and has never seen as members.
    unjoined: BTreeSet<String>,
    /// The present and former members that are not known to have drained or ended.
    expected: BTreeSet<String>,
    listed: BTreeSet<String>,
}

impl Roster {
    pub(super) fn added(&mut self, name: String) {
        self.unjoined.insert(name);
    }

    pub(super) fn expect(&mut self, name: String) {
        self.expected.insert(name);
    }

    pub(super) fn observe(&mut self, snapshot: &Snapshot) {
        for (name, load) in &snapshot.members {
            let is_new = self.unjoined.remove(name);
            match load {
                Some(load) if load.phase != Phase::Active => self.expected.remove(name),
                // A node that is shutting down falls silent before it leaves.
                None if !is_new => continue,
                _ => self.expected.insert(name.clone()),
            };
        }
        if let Ok(instances) = &snapshot.instances {
            self.forget_ended(instances);
        }
    }

    /// While any member is missing, a new instance may have joined that member instead of us.
    pub(super) fn is_failed_start(&self, name: &str, snapshot: &Snapshot) -> bool {
        self.unjoined.contains(name)
            && self.expected.iter().all(|name| snapshot.load(name).is_some())
    }

    fn forget_ended(&mut self, instances: &[Instance]) {
        let listed = instances.iter().map(|instance| instance.name.clone()).collect();
        for ended in std::mem::replace(&mut self.listed, listed).difference(&self.listed) {
            self.unjoined.remove(ended);
            self.expected.remove(ended);
        }
    }
}
