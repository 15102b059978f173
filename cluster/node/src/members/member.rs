//! What a node tells its program about the members of its cluster.

use mobula_actors::id::NodeId;
use mobula_decisions::gossip::{FULL_MESH_LABEL, Record, State};
use serde::{Deserialize, Serialize};

/// The label of a node that was built with `NodeBuilder::visitor`.
pub(crate) const VISITOR_LABEL: &str = "mobula.visitor";
/// The prefix of the label that carries the name of a node.
pub(crate) const NAME_LABEL: &str = "node=";

/// A node as seen by another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The id of the node.
    pub node: NodeId,
    /// Its state in the view of the other node.
    pub standing: Standing,
    /// The kinds of actors that it hosts; empty until its record has arrived.
    pub kinds: Vec<String>,
    /// Its labels.
    pub labels: Vec<String>,
    /// CPU capacity in thousandths of a core: total and free. In a cluster beyond a full mesh, free
    /// capacity is known for a few nodes only, and zero for the others.
    pub cpu_milli: (u64, u64),
    /// Memory in bytes: total and free.
    pub memory_bytes: (u64, u64),
    /// The address at which it can be dialled.
    pub address: String,
    /// Whether the node is draining: it accepts no more actors, and moves the actors that it hosts to other
    /// nodes.
    pub draining: bool,
}

impl Member {
    /// Returns the name that the node was given, or else the first digits of its key.
    #[must_use]
    pub fn name(&self) -> String {
        name_in(self.node, &self.labels)
    }

    /// Whether it is a [visitor](crate::NodeBuilder::visitor). This is false until its record has arrived.
    #[must_use]
    pub fn is_visitor(&self) -> bool {
        has_visitor_label(&self.labels)
    }

    /// Whether it will still be there when the drains that have begun are over: it is neither gone, nor draining, nor a
    /// visitor. A member that is suspected stays until it is declared dead.
    #[must_use]
    pub fn stays(&self) -> bool {
        self.standing != Standing::Gone && !self.draining && !self.is_visitor()
    }

    /// Whether it can be given lasting work now: it [stays](Self::stays), and is not suspected.
    #[must_use]
    pub fn is_available(&self) -> bool {
        self.stays() && self.standing == Standing::Alive
    }
}

/// The state of a node in the view of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// The node responds.
    Alive,
    /// The node is suspected to have failed, because it has not responded.
    Suspect,
    /// The node does not respond, but may still be running.
    Unreachable,
    /// The node has been declared dead, or has left.
    Gone,
}

pub(crate) fn name_in(node: NodeId, labels: &[String]) -> String {
    let name = labels.iter().find_map(|label| label.strip_prefix(NAME_LABEL));
    name.map_or_else(|| node.key.to_string(), str::to_owned)
}

pub(super) fn member(
    node: NodeId,
    standing: Standing,
    address: &str,
    record: Option<&Record>,
) -> Member {
    let mut figures = record.cloned().unwrap_or_default();
    figures.labels.retain(|label| !label.starts_with(FULL_MESH_LABEL));
    Member {
        node,
        standing,
        kinds: figures.kinds,
        labels: figures.labels,
        cpu_milli: (figures.cpu_milli_total, figures.cpu_milli_free),
        memory_bytes: (figures.memory_bytes_total, figures.memory_bytes_free),
        address: if address.is_empty() { figures.address } else { address.to_owned() },
        draining: figures.draining,
    }
}

pub(crate) fn has_visitor_label(labels: &[String]) -> bool {
    labels.iter().any(|label| label == VISITOR_LABEL)
}

pub(super) fn standing(state: State) -> Standing {
    match state {
        State::Alive => Standing::Alive,
        State::Suspect => Standing::Suspect,
        State::Unreachable => Standing::Unreachable,
        State::Dead | State::Left => Standing::Gone,
    }
}
