//! The inputs of a placement: the request, and the nodes that could satisfy it.

use std::time::Duration;

use mobula_actors::{
    demand::{Demand, Place, PlaceStrategy},
    id::NodeId,
};

use super::{capacity::Capacity, tags::Tags};

/// The kind of the actors that hold the bundles of reservations. No record lists it: every node that
/// hosts any kind hosts this one.
pub const BUNDLE_KIND: &str = "mobula.bundle";

/// Where an actor may be placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Where<N> {
    /// Any node that hosts its kind and has enough free resources.
    Anywhere,
    /// This node and no other.
    On(N),
}

impl Where<NodeId> {
    /// Converts `place`, as seen from the node `here`.
    #[must_use]
    pub fn new(place: Place, here: NodeId) -> Self {
        match place {
            Place::Here => Self::On(here),
            Place::Anywhere => Self::Anywhere,
            Place::On(node) => Self::On(node),
        }
    }
}

/// A request to place an actor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request<N> {
    /// The kind of the actor. Only nodes that host this kind are considered.
    pub kind: String,
    /// The resources that it needs.
    pub demand: Demand,
    /// Where it may be placed.
    pub place: Where<N>,
    /// How to choose among the nodes with enough free resources.
    pub strategy: PlaceStrategy,
    /// A preferred node, for example because an actor that it works with is there.
    pub near: Option<N>,
    /// Nodes to use only if no other node seems to have enough free resources.
    pub avoid: Vec<N>,
}

/// A node that could host an actor, as described by its last record. The driver omits nodes that
/// are not alive.
#[derive(Clone, Debug)]
pub struct Candidate<'a, N> {
    /// The node.
    pub node: N,
    /// The version of its record, which increases with each change.
    pub version: u64,
    /// Its total resources.
    pub total: Capacity,
    /// Its free resources when the record was written.
    pub free: Capacity,
    /// The kinds of actors it hosts.
    pub kinds: &'a [String],
    /// The labels it carries.
    pub labels: &'a [String],
    /// The tags of the actors that were there when the record was written.
    pub tags: Tags,
    /// It accepts no new actors at present, for example because it is draining.
    pub closed: bool,
    /// The time since this record was last known to be current.
    pub age: Duration,
}
