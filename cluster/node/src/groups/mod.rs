//! Groups of actors: how to obtain them, and what they guarantee.
//!
//! A cluster-wide group has members on many nodes, and every node that uses it has the complete list. Only
//! the node on which a member joined announces it. The other nodes learn of it shortly afterwards, or after a network
//! failure as soon as they are connected again, and forget it when that node is dead. Since no two nodes
//! announce the same member, there are never conflicts to resolve.

#[cfg(feature = "net")]
pub(crate) mod exchange;
#[cfg(feature = "net")]
mod hearing;
#[cfg(feature = "net")]
mod moves;
#[cfg(feature = "net")]
mod partners;
#[cfg(feature = "net")]
pub(crate) mod protocol;
#[cfg(feature = "net")]
mod rendezvous;
#[cfg(feature = "net")]
pub(crate) mod roster;

use mobula_actors::{Group, NameError, Protocol};

use crate::Node;

impl Node {
    /// Returns the cluster-wide group with this name, which has no members if nobody has joined it. A
    /// member is the current run of an actor on any node. It stays when it moves, and leaves when that run ends
    /// otherwise, when
    /// [`Group::leave`] is called on the node where it joined, or when that node ends.
    ///
    /// A handle to a group is cheap. A group without handles and without members on this node takes no
    /// memory here beyond the list of its members.
    ///
    /// # Errors
    /// Returns [`NameError::OtherProtocol`] if the group uses a different protocol, and
    /// [`NameError::Unfit`] if the name is empty or too long.
    pub fn group<M: Protocol>(&self, name: &str) -> Result<Group<M>, NameError> {
        #[cfg(feature = "net")]
        if let Some(cluster) = self.cluster() {
            return cluster.groups.group(name);
        }
        self.group_here(name)
    }

    /// Returns the group with this name on this node only, or creates it without members. Its messages need
    /// no protocol.
    ///
    /// # Errors
    /// Returns [`NameError::OtherProtocol`] if the group has a different message type.
    pub fn group_here<M: Send + 'static>(&self, name: &str) -> Result<Group<M>, NameError> {
        self.0.engine.group(name)
    }
}
