//! Receives frames from the network. Runs in the tasks of connections, so nothing here may block.
//!
//! Invariant **UW-1**: when a connection ends, calls in messages that were queued and never written fail
//! with `Rejected`, and those that were written with `Unknown`.

use std::sync::{Arc, Weak};
use std::time::Instant;

use mobula_actors::Why;
use mobula_actors::id::{NodeId, PeerKey};

use crate::access::authority::Violation;
use crate::objects::Objects;
use crate::routing::Routing;
use crate::routing::dispatch::Dispatcher;
use crate::routing::frames::{
    self, CANCEL, CHUNK, CREDIT, CreditHead, FITS, GONE, GOSSIP, GoneHead, HANDED, HandedHead,
    MESSAGE, MessageHead, NAMED, REFUSED, REPLY, ReplyHead, SHAPE, TRACED,
};
use mobula_decisions::gossip::Input;
use mobula_net::{DialOutcome, Inbound, Link, Message, MessageBatch, MessageRef, may_skip};

/// Handles the events of the network. The node may stop in the meantime.
pub(crate) struct NetworkHandler {
    routing: Weak<Routing>,
    objects: Weak<Objects>,
}

impl NetworkHandler {
    pub(crate) fn new(routing: &Arc<Routing>, objects: &Arc<Objects>) -> Self {
        Self { routing: Arc::downgrade(routing), objects: Arc::downgrade(objects) }
    }
}

impl Inbound for NetworkHandler {
    fn connected(&self, node: NodeId, link: Link, address: String) {
        let Some(routing) = self.routing.upgrade() else { return };
        let observer = link.terms().observer;
        routing.add_link(node, link);
        if observer {
            return; // Observers are not announced (OV-2).
        }
        routing.peers.gossip(Input::Connected { key: node.key, boot: node.boot, address });
        routing.peers.listeners().for_each(|listener| listener.connected(node));
        routing.peers.changed.notify_waiters();
    }

    fn disconnected(&self, node: NodeId, bye: bool, unwritten: Vec<Message>) {
        let Some(routing) = self.routing.upgrade() else { return };
        let link = routing.peers.remove_link(node);
        for message in unwritten {
            routing.refuse_unsent(message);
        }
        routing.peers.listeners().for_each(|listener| listener.disconnected(node));
        if !link.is_some_and(|link| link.terms().observer) {
            routing.peers.dials.broke(node.key);
            routing.peers.gossip(Input::ConnectionClosed { key: node.key, bye });
        }
        routing.peers.changed.notify_waiters();
    }

    fn retired(&self, node: NodeId) {
        let Some(routing) = self.routing.upgrade() else { return };
        routing.peers.remove_link(node);
        routing.peers.listeners().for_each(|listener| listener.retired(node));
        routing.peers.gossip(Input::ConnectionClosed { key: node.key, bye: true });
        routing.peers.changed.notify_waiters();
    }

    fn dial_outcome(&self, peer: PeerKey, outcome: DialOutcome) {
        let Some(routing) = self.routing.upgrade() else { return };
        tracing::debug!(target: "mobula::node", me = %routing.peers.id, %peer, ?outcome, "could not connect to a peer");
        routing.peers.dials.failed(peer);
        routing.peers.gossip(match outcome {
            DialOutcome::Refused => Input::DialRefused { key: peer },
            _ => Input::DialFailed { key: peer },
        });
    }

    fn replaced(&self, by: PeerKey, boot: u64) {
        let Some(routing) = self.routing.upgrade() else { return };
        let membership = &routing.peers.membership;
        if membership.is_fenced() {
            return;
        }
        routing.peers.gossip(Input::Replaced { by, boot });
        if membership.is_fenced() {
            tracing::error!(
                target: "mobula::node", me = %routing.peers.id,
                "another node was started with a copy of this node's key: give each node its own"
            );
        }
    }

    fn message(&self, from: NodeId, link: &Link, message: Message) {
        self.receive(from, link, std::iter::once((&message).into()));
    }

    fn batch(&self, from: NodeId, link: &Link, batch: &MessageBatch) {
        self.receive(from, link, batch.iter());
    }
}

impl NetworkHandler {
    fn receive<'a>(&self, from: NodeId, link: &Link, frames: impl Iterator<Item = MessageRef<'a>>) {
        let Some(routing) = self.routing.upgrade() else { return };
        let mut dispatcher = Dispatcher::new(&routing, from, link);
        for frame in frames {
            let understood = match frame.kind {
                MESSAGE => dispatcher.deliver(&frame, None),
                // An observer's query has timed out. Nothing is stored for observers.
                CANCEL if link.terms().observer => Some(()),
                _ if link.terms().observer => {
                    routing.peers.accuse(from, &Violation::Meddles);
                    Some(())
                }
                TRACED => dispatcher.deliver_traced(frame),
                REPLY => routing.answered(from, &frame),
                _ => self.handle_frame(&routing, from, link, frame.to_message()),
            };
            if understood.is_none() {
                routing.peers.accuse(from, &Violation::Malformed);
            }
        }
    }

    /// Handles a frame that is neither a message nor an answer. Returns `None` if it is malformed.
    fn handle_frame(
        &self,
        routing: &Routing,
        from: NodeId,
        link: &Link,
        message: Message,
    ) -> Option<()> {
        match message.kind {
            CREDIT => routing.credit_received(from, &message),
            GONE => routing.not_there(from, &message),
            HANDED => routing.handed(from, &message),
            CANCEL => routing.cancel_received(from, &message),
            REFUSED => routing.refused_there(from, &message),
            SHAPE => routing.said(link, &message),
            FITS => routing.compared(link, &message),
            CHUNK => self.objects.upgrade().and_then(|objects| objects.chunk_came(from, &message)),
            GOSSIP if !routing.peers.limiter.allows(from.key, Instant::now()) => {
                routing.peers.accuse(from, &Violation::Flood);
                Some(())
            }
            GOSSIP => {
                routing.peers.gossip(Input::Frame { from: from.key, bytes: message.payload });
                Some(())
            }
            kind if may_skip(kind) => Some(()),
            kind => {
                let terms = link.terms();
                tracing::warn!(
                    target: "mobula::node", %from, kind, %terms,
                    "received a frame of an unknown kind: the member may run a newer version"
                );
                None
            }
        }
    }
}

impl Routing {
    pub(crate) fn answered(&self, from: NodeId, frame: &MessageRef<'_>) -> Option<()> {
        let ((head, behind), payload) = (frames::split::<ReplyHead>(frame.head)?, frame.payload());
        match head.outcome {
            Ok(()) => {
                let (large, payloads) = head.parts.cut(behind, payload)?;
                let body = large.as_deref().unwrap_or(behind);
                self.answer_here((from, head.number), frame.target & NAMED != 0, body, payloads);
            }
            Err(_) if !behind.is_empty() || !payload.is_empty() => return None,
            Err(error) => self.calls.fail(head.number, error),
        }
        Some(())
    }

    fn credit_received(&self, from: NodeId, message: &Message) -> Option<()> {
        let head = frames::whole::<CreditHead>(message)?;
        self.send_credit.granted(from, head.actor, head.messages);
        Some(())
    }

    fn not_there(&self, from: NodeId, message: &Message) -> Option<()> {
        let head = frames::whole::<GoneHead>(message)?;
        // The message had no receiver, so its credit is returned.
        self.send_credit.granted(from, head.actor, 1);
        self.routes().not_there(head.actor, from);
        self.peers.changed.notify_waiters();
        Some(())
    }

    /// Records that another node will answer a call of this node.
    fn handed(&self, from: NodeId, message: &Message) -> Option<()> {
        let head = frames::whole::<HandedHead>(message)?;
        if !self.calls.handed_on(head.number, from, head.to) {
            self.send_cancel(head.to, head.number);
        }
        if self.peers.membership.is_gone(head.to) {
            self.calls.fail_all(head.to);
        }
        Some(())
    }

    /// Refuses the calls of a message that was still queued when the connection ended (UW-1).
    pub(super) fn refuse_unsent(&self, message: Message) {
        let head = match message.kind {
            MESSAGE => Some(&message.head[..]),
            TRACED => frames::untrace(&message.head).map(|(_, head)| head),
            _ => None,
        };
        let Some((head, _)) = head.and_then(frames::split::<MessageHead>) else { return };
        if head.calls.is_empty() {
            let protocol = self.shapes.name_of(message.target as u32);
            self.cast_lost(head.actor, protocol, &Why::Unreachable);
        }
        self.refuse(head.calls(self.peers.id), &Why::Unreachable);
    }
}
