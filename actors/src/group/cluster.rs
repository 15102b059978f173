//! Groups of the whole cluster: the interface between a group and its node.
//!
//! A node announces only the members that joined on it. Every node has a replica of the group with
//! the members of all nodes.

use std::sync::Arc;

use bytes::Bytes;

use crate::carrier::{Address, Carrier};
use crate::dead_letters::DeadLetter;
use crate::engine::Engine;
use crate::error::{NameError, Why};
use crate::group::watch::Watcher;
use crate::group::{Group, GroupError, Member, Shared};
use crate::id::{ActorId, NodeId};
use crate::reference::ActorRef;
use crate::wire::{
    Mode, Outgoing, PAYLOADS_PER_MESSAGE_MAX, Payloads, Protocol, Schema, decode, encode_message,
};

/// The number of other nodes up to which a message is sent to each member directly.
const DIRECT_NODES_MAX: usize = 8;
/// Larger messages are sent to each member directly.
const SPREAD_BYTES_MAX: usize = 32 << 10;

/// The node's side of groups of the whole cluster. The methods are called under the lock of the
/// group, so they must not use the group.
pub trait GroupCarrier: Send + Sync + 'static {
    /// Returns this node.
    fn node(&self) -> NodeId;

    /// Announces a member that joined on this node.
    ///
    /// # Errors
    /// Returns [`GroupError::TooMany`] if the member was not announced.
    fn joined(
        &self,
        group: &str,
        protocol: &'static str,
        member: Address,
    ) -> Result<(), GroupError>;

    /// Announces that a member has left on this node.
    fn left(&self, group: &str, member: ActorId);

    /// Sends a message to the members on many nodes, one copy per node. Not called under a lock.
    /// Returns the nodes that the message does not reach.
    fn spread(&self, message: GroupBroadcast) -> Vec<NodeId>;
}

/// A message for the members on several nodes.
#[derive(Debug)]
pub struct GroupBroadcast {
    /// The name of the group.
    pub group: String,
    /// The protocol of the members.
    pub schema: &'static Schema,
    /// The message, encoded with postcard.
    pub head: Vec<u8>,
    /// The payloads of the message.
    pub payloads: Payloads,
    /// The nodes that should get it.
    pub nodes: Vec<NodeId>,
}

/// The replica of a group on this node.
pub trait GroupReplica: Send + Sync + 'static {
    /// Returns the protocol of the members.
    fn schema(&self) -> &'static Schema;

    /// Adds a member that joined on another node.
    fn enter(&self, by: NodeId, member: Address);

    /// Removes a member that left on another node.
    fn exit(&self, by: NodeId, member: ActorId);

    /// Delivers a message to every member that joined on this node. Returns how many of them
    /// refused it.
    fn deliver(&self, from: NodeId, head: &[u8], payloads: &[Bytes]) -> usize;
}

/// Connects a group to the other nodes.
pub(super) struct ClusterLink<M> {
    pub(super) group_carrier: Arc<dyn GroupCarrier>,
    carrier: Arc<dyn Carrier>,
    schema: &'static Schema,
    encode: fn(&Arc<dyn Carrier>, &M, Mode) -> Result<Outgoing, Why>,
    address: fn(&ActorRef<M>, &Arc<dyn Carrier>) -> Option<Address>,
    refer: fn(&Engine, Arc<dyn Carrier>, Address) -> ActorRef<M>,
}

impl Engine {
    /// Returns the group of the whole cluster with this name, and its replica for the node.
    ///
    /// # Errors
    /// Returns [`NameError::OtherProtocol`] if the group takes other messages.
    pub fn shared_group<M: Protocol>(
        &self,
        name: &str,
        carrier: Arc<dyn Carrier>,
        group_carrier: Arc<dyn GroupCarrier>,
    ) -> Result<(Group<M>, Arc<dyn GroupReplica>), NameError> {
        let link = ClusterLink {
            group_carrier,
            carrier,
            schema: Schema::of::<M>(),
            encode: encode_message::<M>,
            address: ActorRef::<M>::address,
            refer: ActorRef::at,
        };
        let group = self.group_with(name, Some(link))?;
        let replica = group.0.clone();
        Ok((group, replica))
    }
}

impl<M: Send + 'static> ClusterLink<M> {
    /// Announces a new member.
    pub(super) fn joined(&self, group: &str, address: Address) -> Result<(), GroupError> {
        self.group_carrier.joined(group, self.schema.name(), address)
    }

    pub(super) fn address(&self, actor: &ActorRef<M>) -> Option<Address> {
        (self.address)(actor, &self.carrier)
    }

    /// Returns a reference that follows `actor` to other nodes.
    pub(super) fn movable(&self, actor: &ActorRef<M>) -> Option<ActorRef<M>> {
        Some((self.refer)(&self.carrier.engine(), self.carrier.clone(), self.address(actor)?))
    }

    /// Sends one copy of the message to each of many nodes. Returns the members that it does not
    /// reach.
    pub(super) fn spread(
        &self,
        group: &str,
        members: &[Member<M>],
        message: impl FnOnce() -> M,
    ) -> Option<Vec<Member<M>>> {
        let me = self.group_carrier.node();
        let mut nodes: Vec<NodeId> = members.iter().filter_map(Member::owner).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes.retain(|node| *node != me);
        if nodes.len() <= DIRECT_NODES_MAX {
            return None;
        }
        // A message that cannot be encoded or needs an answer is sent to each member directly.
        let mut outgoing = (self.encode)(&self.carrier, &message(), Mode::POSITIONAL).ok()?;
        // The message itself takes one more payload.
        let fits = outgoing.len() <= SPREAD_BYTES_MAX
            && outgoing.payloads.len() < PAYLOADS_PER_MESSAGE_MAX;
        if !outgoing.calls.is_empty() || outgoing.is_named || !fits {
            return None;
        }
        let (head, payloads) =
            (std::mem::take(&mut outgoing.head), std::mem::take(&mut outgoing.payloads));
        let (group, schema) = (group.to_owned(), self.schema);
        let unreached =
            self.group_carrier.spread(GroupBroadcast { group, schema, head, payloads, nodes });
        let direct = |member: &&Member<M>| {
            member.owner().is_none_or(|owner| owner == me || unreached.contains(&owner))
        };
        Some(members.iter().filter(direct).cloned().collect())
    }
}

impl<M: Protocol> GroupReplica for Shared<M> {
    fn schema(&self) -> &'static Schema {
        Schema::of::<M>()
    }

    fn enter(&self, by: NodeId, member: Address) {
        let Some(link) = &self.link else { return };
        let actor = ActorRef::at(&self.engine, link.carrier.clone(), member);
        let idle = self.state().add(&actor, by, None);
        idle.iter().for_each(Watcher::wake);
    }

    fn exit(&self, by: NodeId, member: ActorId) {
        self.take(member, by, |_| true);
    }

    fn deliver(&self, from: NodeId, head: &[u8], payloads: &[Bytes]) -> usize {
        let Some(link) = &self.link else { return 0 };
        let me = Some(link.group_carrier.node());
        let refuses = |member: &&Member<M>| {
            let message = decode::<M>(&link.carrier, from, head, payloads.into());
            let cast = |message| self.overflow.cast(&self.engine, &member.actor, message);
            let Err(why) = message.map_err(Why::Incompatible).and_then(cast) else { return false };
            self.engine.report_dead_letter(DeadLetter::new(member.actor.id(), M::NAME, why, 1));
            true
        };
        let members = self.members();
        members.iter().filter(|member| member.owner() == me).filter(refuses).count()
    }
}
