//! Recognizes the members of release 0.4.0. They can be replaced one at a time, but know nothing of the rule for
//! joining, the table of roots, or passing a tree on.
//!
//! Such a member counts as joined. While there is one, a root leaves without naming a successor, and its council
//! holds an election as after a death.

use mobula_actors::id::NodeId;

use crate::members::peers::Peers;
use crate::routing::encodings::MORE_NAMES;

impl Peers {
    /// Whether a connected member is of release 0.4.0.
    pub(crate) fn is_of_previous_release(&self, node: NodeId) -> bool {
        self.link(node).is_some_and(|link| link.terms().features & MORE_NAMES == 0)
    }
}
