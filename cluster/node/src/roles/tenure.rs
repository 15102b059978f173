//! Who holds a role and who stands by, and how these nodes are chosen. It has no clock or network.

use std::cmp::Reverse;

use mobula_actors::id::NodeId;
use mobula_decisions::machine::Rng;
use serde::{Deserialize, Serialize};

use crate::members::member::{Member, Standing};
use crate::members::peers::origin_of;

/// The nodes of a role. It travels with each copy of the record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tenure {
    pub(super) version: Version,
    pub(super) standbys: Vec<NodeId>,
    /// The earlier standbys that have not been told to drop their copies yet.
    pub(super) retired: Vec<NodeId>,
}

/// Orders the copies of a role. The newer is the greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Version {
    pub(super) term: u64,
    pub(super) holder: NodeId,
    /// Grows with each change of the record or of the standbys.
    pub(super) revision: u64,
}

/// The living members as one role sees them.
pub(super) struct Candidates<'a> {
    /// The members that can be given the role now, in its order of preference.
    pub(super) available: Vec<NodeId>,
    /// The members that may have a copy. A member whose kinds and labels are not known is one of them.
    pub(super) possible: Vec<&'a Member>,
    living: Vec<&'a Member>,
}

impl Version {
    pub(super) fn is_same_term(self, other: Self) -> bool {
        (self.term, self.holder) == (other.term, other.holder)
    }
}

impl Tenure {
    pub(super) fn first(holder: NodeId) -> Self {
        let version = Version { term: 0, holder, revision: 0 };
        Self { version, standbys: Vec::new(), retired: Vec::new() }
    }

    /// Returns the tenure in which the present holder stands by for `holder`.
    pub(super) fn next_term(&self, holder: NodeId) -> Self {
        let version = Version { term: self.version.term.saturating_add(1), holder, revision: 0 };
        let others =
            |nodes: &[NodeId]| Vec::from_iter(nodes.iter().copied().filter(|node| *node != holder));
        let standbys = others(&[&[self.version.holder], &self.standbys[..]].concat());
        Self { version, standbys, retired: others(&self.retired) }
    }

    pub(super) fn names(&self, node: NodeId) -> bool {
        self.version.holder == node || self.standbys.contains(&node) || self.retired.contains(&node)
    }

    /// Replaces the standbys. Returns whether anything has changed.
    pub(super) fn set_standbys(
        &mut self,
        standbys: Vec<NodeId>,
        candidates: &Candidates<'_>,
    ) -> bool {
        let mut retired = [&self.retired[..], &self.standbys[..]].concat();
        retired.retain(|node| !standbys.contains(node) && candidates.is_living(*node));
        let has_changed = (&standbys, &retired) != (&self.standbys, &self.retired);
        if standbys != self.standbys {
            self.version.revision = self.version.revision.saturating_add(1);
        }
        (self.standbys, self.retired) = (standbys, retired);
        has_changed
    }

    /// Returns how well a node with this tenure is suited to take over. The greatest does so (RL-2).
    pub(super) fn rank_of(&self, node: NodeId) -> impl Ord + use<> {
        let position = self.standbys.iter().position(|standby| *standby == node);
        (self.version, position.map(Reverse), node)
    }
}

impl<'a> Candidates<'a> {
    pub(super) fn new(
        name: &str,
        members: &'a [Member],
        may_hold: &dyn Fn(&Member) -> bool,
    ) -> Self {
        let living =
            Vec::from_iter(members.iter().filter(|member| member.standing != Standing::Gone));
        let is_unknown = |member: &Member| member.kinds.is_empty() && member.labels.is_empty();
        let mut possible = living.clone();
        possible.retain(|member| is_unknown(member) || may_hold(member));
        let available = living.iter().filter(|member| member.is_available() && may_hold(member));
        let mut available = Vec::from_iter(available.map(|member| member.node));
        // Each name has an order of its own, which spreads the copies over the nodes.
        let seed = name.bytes().fold(0, |seed, byte| Rng::new(seed ^ u64::from(byte)).next_u64());
        available.sort_by_cached_key(|node| Rng::new(seed ^ origin_of(*node)).next_u64());
        Self { available, possible, living }
    }

    pub(super) fn is_living(&self, node: NodeId) -> bool {
        self.living.iter().any(|member| member.node == node)
    }

    /// Whether a living member answers, or is at most suspected.
    pub(super) fn is_reachable(&self, node: NodeId) -> bool {
        self.living
            .iter()
            .any(|member| member.node == node && member.standing != Standing::Unreachable)
    }

    /// Returns up to `count` standbys. Standbys that stay are kept, so that a join moves no record. A node that has
    /// refused the record is chosen only for want of others.
    pub(super) fn choose_standbys(
        &self,
        tenure: &Tenure,
        count: usize,
        has_refused: impl Fn(&NodeId) -> bool,
    ) -> Vec<NodeId> {
        let stays =
            |node: NodeId| self.possible.iter().any(|member| member.node == node && member.stays());
        let mut standbys = tenure.standbys.clone();
        // If all nodes are leaving, these copies are better than none.
        standbys
            .retain(|node| self.is_reachable(*node) && (stays(*node) || self.available.is_empty()));
        let is_new =
            |node: &&NodeId| **node != tenure.version.holder && !tenure.standbys.contains(node);
        standbys.extend(self.available.iter().filter(is_new));
        standbys.sort_by_key(has_refused);
        standbys.truncate(count);
        standbys
    }
}
