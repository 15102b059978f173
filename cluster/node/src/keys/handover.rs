//! What a host needs from its node to hand a key to another host.

use std::sync::Arc;
use std::time::Instant;

use mobula_actors::carrier::{Carrier, Forwarded};
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::wire::{self, Schema};
use mobula_actors::{ActorRef, CallError, DeadLetter, Protocol, Why};

use super::hash_of;
use crate::Node;
use crate::access::code::{is_code_protocol, sender_denied};

use crate::routing::mail::Mail;

impl Mail {
    /// Lets `hand_over` bring `batch` to the node `to`, and returns whether that has taken it.
    ///
    /// # Errors
    /// Returns the error of `hand_over`, or why `to` cannot be reached.
    #[expect(clippy::ptr_arg, reason = "the signature is released")]
    pub async fn send<F: Future<Output = Result<bool, CallError>>>(
        node: &Node,
        (to, _): (NodeId, ActorId),
        schema: &Schema,
        batch: &mut Vec<Forwarded>,
        hand_over: impl FnOnce(Self) -> F,
    ) -> Result<bool, CallError> {
        let routing = &node.cluster().ok_or(CallError::Rejected(Why::NoRoute))?.routing;
        routing.send_mail(to, schema, batch, hand_over).await
    }

    /// Decodes the messages that `from` has sent, and returns each with its position and its deadline.
    /// Messages that cannot be read are refused.
    #[must_use]
    pub fn open<M: Protocol>(
        self,
        node: &Node,
        from: NodeId,
        actor: ActorId,
    ) -> Vec<(usize, M, Option<Instant>)> {
        let mut messages = Vec::new();
        let Some(routing) = node.cluster().map(|cluster| &cluster.routing) else { return messages };
        if is_code_protocol(M::NAME) && !routing.peers.has_code_right(from) {
            routing.refuse_mail(self, actor, &sender_denied());
            return messages;
        }
        let received = routing.receive_mail(from, self);
        routing.open_mail(received, (actor, Schema::of::<M>()), &mut |position, carrier, inbox| {
            let deadline = inbox.deadline;
            messages.push((position, wire::decode_passed_on(carrier, inbox)?, deadline));
            Ok(())
        });
        messages
    }
}

/// Returns the id that references to a key have.
#[must_use]
pub fn actor_of_key(label: &str, key: &str) -> ActorId {
    ActorId { origin: hash_of(label), number: hash_of(key) }
}

/// Returns the dead letter for messages to a key.
#[must_use]
pub fn dead_letter(label: &str, key: &str, why: Why, messages: u64) -> DeadLetter {
    DeadLetter::new(actor_of_key(label, key), format!("{label} {key:?}"), why, messages)
}

/// Returns the groups of the cluster that an actor has joined on this node.
#[must_use]
pub fn groups_of(node: &Node, actor: ActorId) -> Vec<String> {
    node.cluster().map_or_default(|cluster| cluster.groups.joined_by(actor))
}

/// Makes an actor of this node a member of the groups that it had on another one.
pub fn rejoin<M: Protocol>(node: &Node, actor: &ActorRef<M>, groups: &[String]) {
    let Some(cluster) = node.cluster().filter(|_| !groups.is_empty()) else { return };
    let carrier: Arc<dyn Carrier> = cluster.routing.clone();
    let exported = actor.address(&carrier).and_then(|_| cluster.peers.engine.exported(actor.id()));
    if let Some(control) = exported.map(|it| it.control()) {
        cluster.groups.rejoin(&*control, M::NAME, cluster.peers.id, groups);
    }
}
