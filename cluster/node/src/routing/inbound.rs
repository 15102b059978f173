//! Receives frames from the network. Runs in the tasks of connections, so nothing here may block.
//!
//! Invariants:
//! - **I-1** Only actors in the export table can receive a message.
//! - **I-2** If a message is not run, each of its calls is answered with the reason.
//! - **I-3** When a connection ends, calls in messages that were queued and never written fail with
//!   `Rejected`, and those that were written with `Unknown`.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use mobula_actors::carrier::{Carrier, ExportedActor, InboundMessage};
use mobula_actors::id::{ActorId, NodeId, PeerKey};
use mobula_actors::wire::{INSTEAD, REPLIES_PER_MESSAGE_MAX, Schema};
use mobula_actors::{Control, Engine, Why};
use tracing::{Span, info_span};

use crate::access::authority::{Violation, plausible};
use crate::access::rights::denied;
use crate::objects::Objects;
use crate::observe::status::is_status_query;
use crate::routing::Routing;
use crate::routing::frames::{
    self, CANCEL, CHUNK, CREDIT, CreditHead, FITS, GONE, GOSSIP, GoneHead, HANDED, HandedHead,
    MESSAGE, MessageHead, REPLY, ReplyHead, SHAPE, TRACED,
};
use mobula_decisions::gossip::Input;
use mobula_net::{DialOutcome, Inbound, Link, Message, Verb, may_skip};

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
        self.messages(from, link, &mut std::iter::once(message));
    }

    fn messages(&self, from: NodeId, link: &Link, messages: &mut dyn Iterator<Item = Message>) {
        let Some(routing) = self.routing.upgrade() else { return };
        let mut sender = Sender { node: from, link, carrier: routing.clone(), last: None };
        messages.for_each(|message| self.handle_frame(&routing, &mut sender, message));
    }
}

/// The sender of the current messages, with the target of the last one.
struct Sender<'a> {
    node: NodeId,
    link: &'a Link,
    carrier: Arc<dyn Carrier>,
    last: Option<Target>,
}

/// The actor that receives a message.
struct Target {
    /// The value of `Engine::exports_changes` before the actor was looked up.
    at: u64,
    actor: ActorId,
    inbound: Arc<dyn ExportedActor>,
    control: Arc<dyn Control>,
    /// Its credit line; 0 before the first message.
    line: u32,
}

impl Target {
    /// Returns the last target if it is still valid, and otherwise looks it up in the export table.
    fn find<'a>(
        last: &'a mut Option<Self>,
        engine: &Engine,
        actor: ActorId,
    ) -> Option<&'a mut Self> {
        let at = engine.exports_changes();
        if !last.as_ref().is_some_and(|last| last.actor == actor && last.at == at) {
            let inbound = engine.exported(actor)?;
            let control = inbound.control();
            *last = Some(Self { at, actor, inbound, control, line: 0 });
        }
        last.as_mut()
    }
}

impl NetworkHandler {
    fn handle_frame(&self, routing: &Routing, sender: &mut Sender<'_>, message: Message) {
        let from = sender.node;
        let understood = match message.kind {
            // An observer's query has timed out. Nothing is stored for observers.
            CANCEL if sender.link.terms().observer => Some(()),
            kind if kind != MESSAGE && sender.link.terms().observer => {
                routing.peers.accuse(from, &Violation::Meddles);
                Some(())
            }
            MESSAGE => routing.deliver(sender, message, None),
            TRACED => routing.deliver_traced(sender, message),
            REPLY => routing.answered(from, message),
            CREDIT => routing.credit_received(from, &message),
            GONE => routing.not_there(from, &message),
            HANDED => routing.handed(from, &message),
            CANCEL => routing.cancel_received(from, &message),
            SHAPE => routing.said(from, &message),
            FITS => routing.compared(from, &message),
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
                let terms = sender.link.terms();
                tracing::warn!(
                    target: "mobula::node", %from, kind, %terms,
                    "received a frame of an unknown kind: the member may run a newer version"
                );
                None
            }
        };
        if understood.is_none() {
            routing.peers.accuse(from, &Violation::Malformed);
        }
    }
}

impl Routing {
    /// Puts a message into the mailbox of its actor. Returns `None` if the message is malformed.
    fn deliver(&self, sender: &mut Sender<'_>, message: Message, span: Option<Span>) -> Option<()> {
        let Sender { node: from, link, carrier, last } = sender;
        let from = *from;
        let (head, behind) = frames::split::<MessageHead>(&message.head)?;
        if head.calls.len() > REPLIES_PER_MESSAGE_MAX {
            return None;
        }
        let (large, payloads) = head.parts.cut(behind, message.payload)?;
        let body = large.as_deref().unwrap_or(behind);
        if link.terms().observer && !is_status_query(self.peers.id, from, &head) {
            self.peers.accuse(from, &Violation::Meddles);
            return Some(());
        }
        let Some(target) = Target::find(last, &self.peers.engine, head.actor) else {
            self.refuse(head.calls(from), &self.absence(head.actor));
            self.push_control(from, frames::bare(GONE, &GoneHead { actor: head.actor }));
            return Some(());
        };
        if head.actor.number != 0 && link.may(Verb::Message).is_err() {
            self.refuse(head.calls(from), &denied(Verb::Message));
            self.return_unused_credit(from, head.actor);
            return Some(());
        }
        if let Err(text) = self.understands(from, message.target, &*target.inbound) {
            self.refuse(head.calls(from), &Why::Incompatible(text));
            self.return_unused_credit(from, head.actor);
            return Some(());
        }
        if let Err(violation) = plausible(head.actor, head.epoch, target.control.epoch()) {
            self.peers.accuse(from, &violation);
            return Some(());
        }
        // A deadline that is too far away to be represented counts as none.
        let deadline =
            head.rest_us.and_then(|rest| Instant::now().checked_add(Duration::from_micros(rest)));
        let credit = match self.line_of(from, target) {
            Ok(credit) => credit,
            Err(violation) => {
                self.refuse(head.calls(from), &Why::NoCredit);
                self.peers.accuse(from, &violation);
                return Some(());
            }
        };
        let inbox = InboundMessage { from, head: body, payloads, deadline, credit };
        let extra = Self::extra(target.control.capacity());
        if let Err(mut why) = target.inbound.deliver_in(span, carrier, inbox, extra) {
            if let Why::Incompatible(text) = &mut why {
                self.explain(from, target.inbound.schema(), text);
            }
            tracing::debug!(target: "mobula::node", %from, actor = %head.actor, %why, "refused a message");
            self.refuse(head.calls(from), &why);
            self.return_credit(credit);
        }
        Some(())
    }

    /// Delivers a message in a span that continues the trace of its sender.
    fn deliver_traced(&self, sender: &mut Sender<'_>, message: Message) -> Option<()> {
        let (traceparent, message) = frames::untrace(message)?;
        let span = info_span!(target: "mobula::node", parent: None, "receive", traceparent);
        self.deliver(sender, message, (!span.is_none()).then_some(span))
    }

    /// Adds what is known about a protocol of which a message from `from` could not be decoded.
    fn explain(&self, from: NodeId, schema: &Schema, text: &mut String) {
        if self.shapes.differs(from, schema.name()) {
            text.push_str("; its sender and its receiver do not have the same variants");
        }
        match &self.shapes.own(schema, &self.peers.system).obstacles {
            // The text about all such types gives way to the one that names the field.
            Some(why) if text.ends_with(INSTEAD) => *text = format!("{}: {why}", schema.name()),
            Some(why) => {
                text.push_str("; ");
                text.push_str(why);
            }
            None => {}
        }
    }

    /// Returns the reason why an actor that a message names is not here.
    fn absence(&self, actor: ActorId) -> Why {
        if self.peers.engine.is_stopping() {
            return Why::Unreachable;
        }
        // A supervised actor that has just ended here runs again soon, here or elsewhere.
        let is_supervised = self.hosted(actor).is_some() || self.children.find(actor).is_some();
        if is_supervised { Why::Moving } else { Why::NoRoute }
    }

    /// Returns the credit of a message that was refused before it was counted.
    fn return_unused_credit(&self, from: NodeId, actor: ActorId) {
        if actor.number != 0 {
            let head = CreditHead { actor, messages: 1 };
            self.push_control(from, frames::bare(CREDIT, &head));
        }
    }

    /// Returns the credit line of a message. The modules of a node need no credit, but their messages are
    /// limited in rate.
    fn line_of(&self, from: NodeId, target: &mut Target) -> Result<u32, Violation> {
        if target.actor.number == 0 {
            let allowed = self.peers.limiter.allows(from.key, Instant::now());
            return allowed.then_some(0).ok_or(Violation::Flood);
        }
        let line = self.receive_credit.received(from, target.actor, target.line);
        target.line = line.ok_or(Violation::Overdrawn)?;
        Ok(target.line)
    }

    pub(crate) fn answered(&self, from: NodeId, message: Message) -> Option<()> {
        let (head, behind) = frames::split::<ReplyHead>(&message.head)?;
        match head.outcome {
            Ok(()) => {
                let (large, payloads) = head.parts.cut(behind, message.payload)?;
                let body = large.as_deref().unwrap_or(behind);
                self.answer_here(from, head.number, body, payloads);
            }
            Err(_) if !behind.is_empty() || !message.payload.is_empty() => return None,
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

    /// Refuses the calls of a message that was still queued when the connection ended (I-3).
    pub(super) fn refuse_unsent(&self, message: Message) {
        let message = match message.kind {
            MESSAGE => Some(message),
            TRACED => frames::untrace(message).map(|(_, message)| message),
            _ => None,
        };
        let Some(message) = message else { return };
        let Some((head, _)) = frames::split::<MessageHead>(&message.head) else { return };
        if head.calls.is_empty() {
            tracing::debug!(target: "mobula::node", actor = %head.actor, "lost a cast because its connection ended");
        }
        self.refuse(head.calls(self.peers.id), &Why::Unreachable);
    }
}
