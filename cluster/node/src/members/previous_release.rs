//! What serves the members of release 0.4.0. They can be replaced one at a time, but know nothing of the rule for
//! joining, the table of roots, or passing a tree on.
//!
//! Such a member counts as joined. While there is one, a root that leaves names no successor, and its council holds an
//! election as after a death.

use std::collections::BTreeSet;

use mobula_actors::id::{ActorId, NodeId};

use crate::members::peers::Peers;
use crate::routing::encodings::MORE_NAMES;
use crate::routing::protocol::RoutingMsg;
use crate::routing::roots::{Announcement, Founded, RootEntry, TreeKey};

impl Peers {
    /// Whether a connected member is of release 0.4.0.
    pub(crate) fn is_of_previous_release(&self, node: NodeId) -> bool {
        self.link(node).is_some_and(|link| link.terms().features & MORE_NAMES == 0)
    }

    pub(crate) fn has_member_of_previous_release(&self) -> bool {
        self.linked().into_iter().any(|node| self.is_of_previous_release(node))
    }

    /// Tells those members that the actors with these origins will get another home, so that they wait for it.
    pub(crate) fn announce_hand_over(&self, origins: &BTreeSet<u64>) {
        for node in self.linked().into_iter().filter(|node| self.is_of_previous_release(*node)) {
            self.tell(node, RoutingMsg::HandOver { origins: origins.iter().copied().collect() });
        }
    }
}

/// Turns the same announcement by such a member into one entry for all its trees.
pub(crate) fn entries_of_hand_over(origins: Vec<u64>) -> Announcement {
    let entry = RootEntry {
        founded: Founded { unix_ms: 0, id: ActorId { origin: 0, number: 0 } },
        term: 0,
        origins: origins.into_iter().collect(),
        has_successors: true,
        is_released: false,
    };
    vec![(TreeKey::default(), Some(entry))]
}
