//! The input of the planner: what the nodes and the provider report in one round.

use std::collections::BTreeMap;

use mobula_decisions::placement::{Capacity, PENDING_MAX, PendingDemand, check};
use serde::{Deserialize, Serialize};

use super::provider::Instance;

/// What a node has room for.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Offer {
    pub(super) capacity: Capacity,
    pub(super) kinds: Vec<String>,
    pub(super) labels: Vec<String>,
}

/// What a node reports about itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct NodeLoad {
    pub(super) free: Offer,
    pub(super) total: Capacity,
    pub(super) pending: Vec<PendingDemand>,
    pub(super) has_work: bool,
    pub(super) phase: Phase,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    #[default]
    Active,
    Draining,
    Drained,
}

pub(super) struct Snapshot {
    /// The members by name, with `None` for those that did not answer.
    pub(super) members: BTreeMap<String, Option<NodeLoad>>,
    /// What the visitors, such as the nodes of scripts, wait for.
    pub(super) of_visitors: Vec<PendingDemand>,
    pub(super) instances: Result<Vec<Instance>, String>,
}

impl Offer {
    pub(super) fn fits(&self, group: &PendingDemand) -> bool {
        self.accepts(group) && self.capacity.fits(&group.demand)
    }

    /// Takes up to `actors` of the group, and returns how many are left.
    pub(super) fn fill(&mut self, group: &PendingDemand, mut actors: usize) -> usize {
        while actors > 0 && self.accepts(group) && self.capacity.take(&group.demand).is_ok() {
            actors -= 1;
        }
        actors
    }

    fn accepts(&self, group: &PendingDemand) -> bool {
        check(&group.kind, &group.demand, &self.kinds, &self.labels).is_ok()
    }
}

impl NodeLoad {
    /// Whether the node would have room for one such actor if it were empty.
    pub(super) fn could_hold(&self, group: &PendingDemand) -> bool {
        self.free.accepts(group) && self.total.fits(&group.demand)
    }
}

impl Snapshot {
    pub(super) fn load(&self, name: &str) -> Option<&NodeLoad> {
        self.members.get(name)?.as_ref()
    }

    pub(super) fn loads(&self) -> impl Iterator<Item = &NodeLoad> {
        self.members.values().flatten()
    }

    pub(super) fn active(&self) -> impl Iterator<Item = &NodeLoad> {
        self.loads().filter(|load| load.phase == Phase::Active)
    }

    pub(super) fn pending(&self) -> impl Iterator<Item = &PendingDemand> {
        let all = self.loads().flat_map(|load| &load.pending).chain(&self.of_visitors);
        // Another node makes no room in a bundle.
        all.filter(|group| group.demand.reservation().is_none())
    }

    /// Returns the number of actors of a group that need room. Refusals are reported for a minute
    /// and include retries, so they count as one actor, and only until a suitable node exists.
    pub(super) fn wanted(&self, group: &PendingDemand) -> usize {
        let is_refused = group.impossible > 0 && !self.active().any(|load| load.could_hold(group));
        group.waiting.clamp(usize::from(is_refused), PENDING_MAX)
    }
}
