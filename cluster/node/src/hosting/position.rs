//! The position of an actor in a named supervision tree.

use mobula_actors::id::{NodeId, PeerKey};
use serde::{Deserialize, Serialize};

use crate::routing::roots::TreeKey;

/// The identity of a named tree. It stays the same when the tree is started again.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TreeId {
    /// The node that the tree belongs to; `None` if the tree outlives its nodes.
    pub(crate) founder: Option<PeerKey>,
    pub(crate) name: String,
}

/// The position of an actor in a named tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TreePosition {
    pub(crate) tree: TreeId,
    /// The path from the root to the actor.
    pub(crate) child: String,
    /// The node incarnation that created the actor.
    pub(crate) made_by: NodeId,
}

impl TreeId {
    pub(crate) fn key(&self) -> TreeKey {
        TreeKey::of(&self.name)
    }
}

impl TreePosition {
    /// Whether another node takes the tree over when the node of its root is gone.
    pub(crate) fn is_on_cluster(&self) -> bool {
        self.tree.founder.is_none()
    }
}
