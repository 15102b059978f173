//! Puts the messages of another node into the mailboxes of their actors.
//!
//! Invariants:
//! - **I-1** Only actors in the export table can receive a message.
//! - **I-2** If a message is not run, each of its calls is answered with the reason. A cast becomes a
//!   dead letter.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mobula_actors::carrier::{Carrier, ExportedActor, InboundMessage};
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::wire::{REPLIES_PER_MESSAGE_MAX, Reading};
use mobula_actors::{Control, Engine, Why};
use mobula_net::{Link, MessageRef, Verb};
use tracing::{Span, info_span};

use crate::access::authority::{Violation, plausible};
use crate::access::code::sender_denied;
use crate::access::rights::denied;
use crate::observe::status::is_status_query;
use crate::routing::Routing;
use crate::routing::frames::{self, GONE, GoneHead, MessageHead};
use crate::routing::receive_credit::{CreditGrant, KnownLine};
use crate::routing::shapes::Heard;

/// Delivers consecutive messages of one connection. They usually go to the same actor, and casts
/// often have the same head, so both are remembered.
pub(super) struct Dispatcher<'a> {
    sender: Sender<'a>,
    carrier: Arc<dyn Carrier>,
    target: Option<Target>,
    /// The last head, encoded and decoded.
    head: Option<(&'a [u8], MessageHead)>,
}

/// The node that sent the messages.
struct Sender<'a> {
    routing: &'a Routing,
    node: NodeId,
    link: &'a Link,
}

/// The actor that receives a message.
struct Target {
    /// The value of `Engine::exports_changes` before the actor was looked up.
    at: u64,
    actor: ActorId,
    inbound: Arc<dyn ExportedActor>,
    control: Arc<dyn Control>,
    /// How many messages its mailbox may hold beyond its capacity.
    extra: usize,
    /// The number of the credit line that its last message was charged to; 0 for none.
    line: u32,
    known_line: Option<KnownLine>,
    /// The target of the last frame that it was allowed to decode, and how.
    reading: Option<(u64, Reading)>,
}

/// Why a message does not enter a mailbox.
enum Refusal {
    Absent,
    /// The sender has followed the protocol, so its credit is returned.
    Rejected(Why),
    NoCredit(Violation),
    Violation(Violation),
}

impl<'a> Dispatcher<'a> {
    pub(super) fn new(routing: &'a Arc<Routing>, node: NodeId, link: &'a Link) -> Self {
        let sender = Sender { routing, node, link };
        Self { sender, carrier: routing.clone(), target: None, head: None }
    }

    /// Delivers a message or refuses it. Returns `None` if it is malformed.
    pub(super) fn deliver(&mut self, message: &MessageRef<'a>, span: Option<Span>) -> Option<()> {
        let Self { sender, carrier, .. } = self;
        let (head, behind) = split_head(&mut self.head, message.head)?;
        let (large, payloads) = head.parts.cut(behind, message.payload())?;
        let target = match sender.admit(head, message.target, &mut self.target) {
            Ok(admitted) => admitted,
            Err(refusal) => {
                sender.refuse(head, message.target, *refusal);
                return Some(());
            }
        };
        // A deadline that is too far away to be represented counts as none.
        let deadline =
            head.rest_us.and_then(|rest| Instant::now().checked_add(Duration::from_micros(rest)));
        let (from, body, credit) = (sender.node, large.as_deref().unwrap_or(behind), target.line);
        let inbox = InboundMessage { from, head: body, payloads, deadline, credit };
        let deliver = || target.inbound.deliver_in(span, carrier, inbox, target.extra);
        let delivered = match &target.reading {
            None | Some((_, Reading::Positional)) => deliver(),
            Some((_, reading)) => sender.routing.reading(from, *reading, deliver),
        };
        if let Err(why) = delivered {
            sender.not_accepted(head, target, why);
        }
        Some(())
    }

    /// Delivers a message in a span that continues the trace of its sender.
    pub(super) fn deliver_traced(&mut self, mut message: MessageRef<'a>) -> Option<()> {
        let traceparent;
        (traceparent, message.head) = frames::untrace(message.head)?;
        let span = info_span!(target: "mobula::node", parent: None, "receive", traceparent);
        self.deliver(&message, (!span.is_none()).then_some(span))
    }
}

/// Decodes a head unless it equals the `last` one, and returns it with the data behind it.
#[inline]
fn split_head<'a, 'h>(
    last: &'h mut Option<(&'a [u8], MessageHead)>,
    bytes: &'a [u8],
) -> Option<(&'h MessageHead, &'a [u8])> {
    if !last.as_ref().is_some_and(|(encoded, _)| bytes.starts_with(encoded)) {
        let (head, behind) = frames::split::<MessageHead>(bytes)?;
        *last = Some((bytes.get(..bytes.len() - behind.len())?, head));
    }
    let (encoded, head) = last.as_ref()?;
    (head.calls.len() <= REPLIES_PER_MESSAGE_MAX).then_some((head, bytes.get(encoded.len()..)?))
}

impl Sender<'_> {
    /// Checks that the sender may send this message, and charges its credit line. `shape` is the
    /// target of the frame.
    #[inline]
    fn admit<'t>(
        &self,
        head: &MessageHead,
        shape: u64,
        last: &'t mut Option<Target>,
    ) -> Result<&'t Target, Box<Refusal>> {
        let Self { routing, node, link } = self;
        if link.terms().observer && !is_status_query(routing.peers.id, *node, head) {
            return Err(Refusal::Violation(Violation::Meddles).into());
        }
        let Some(target) = Target::find(last, &routing.peers.engine, head.actor) else {
            return Err(Refusal::Absent.into());
        };
        if head.actor.number != 0 && link.may(Verb::Message).is_err() {
            return Err(Refusal::Rejected(denied(Verb::Message)).into());
        }
        if !link.may_send_code() && routing.takes_code(&*target.inbound) {
            return Err(Refusal::Rejected(sender_denied()).into());
        }
        if target.reading.as_ref().is_none_or(|(last, _)| *last != shape) {
            let reading = routing.understands(link, shape, &*target.inbound);
            let reading = reading.map_err(|text| Refusal::Rejected(Why::Incompatible(text)))?;
            target.reading = Some((shape, reading));
        }
        plausible(head.actor, head.epoch, target.control.epoch()).map_err(Refusal::Violation)?;
        self.charge(target).map_err(Refusal::NoCredit)?;
        Ok(target)
    }

    /// The modules of a node need no credit, but their messages are limited in rate.
    #[inline]
    fn charge(&self, target: &mut Target) -> Result<(), Violation> {
        if target.actor.number == 0 {
            let allowed = self.routing.peers.limiter.allows(self.node.key, Instant::now());
            return allowed.ok_or(Violation::Flood);
        }
        let line =
            self.routing.receive_credit.received(&self.node, target.actor, &mut target.known_line);
        target.line = line.ok_or(Violation::Overdrawn)?;
        Ok(())
    }

    #[cold]
    fn refuse(&self, head: &MessageHead, shape: u64, refusal: Refusal) {
        let (routing, from, actor) = (self.routing, self.node, head.actor);
        let heard = routing.shapes.heard(from, shape as u32);
        let protocol = heard.as_ref().map(Heard::name);
        match refusal {
            Refusal::Absent => {
                self.tell(head, protocol, &self.absence(actor));
                routing.push_control(from, frames::bare(GONE, &GoneHead { actor }));
            }
            Refusal::Rejected(why) => {
                self.tell(head, protocol, &why);
                if actor.number != 0 {
                    routing.grant(&CreditGrant { node: from, actor, messages: 1 });
                }
            }
            Refusal::NoCredit(violation) => {
                routing.refuse(head.calls(from), &Why::NoCredit);
                routing.peers.accuse(from, &violation);
            }
            Refusal::Violation(violation) => routing.peers.accuse(from, &violation),
        }
    }

    /// Tells the sender why its message is not handled (I-2).
    fn tell(&self, head: &MessageHead, protocol: Option<&str>, why: &Why) {
        self.routing.refuse(head.calls(self.node), why);
        if head.calls.is_empty() {
            self.routing.cast_refused(self.node, head.actor, protocol, why);
        }
    }

    /// Refuses a message that could not be decoded, or that the mailbox did not accept.
    #[cold]
    fn not_accepted(&self, head: &MessageHead, target: &Target, why: Why) {
        let from = self.node;
        tracing::debug!(target: "mobula::node", %from, actor = %head.actor, %why, "refused a message");
        self.tell(head, Some(target.inbound.schema().name()), &why);
        self.routing.return_credit(target.line);
    }

    /// Returns the reason why an actor that a message names is not here.
    fn absence(&self, actor: ActorId) -> Why {
        let routing = self.routing;
        if routing.peers.engine.is_stopping() {
            return Why::Unreachable;
        }
        // A supervised actor that has just ended here runs again soon, here or elsewhere.
        let is_supervised =
            routing.hosted(actor).is_some() || routing.children.find(actor).is_some();
        if is_supervised { Why::Moving } else { Why::NoRoute }
    }
}

impl Target {
    /// Returns the last target if it is still valid, and otherwise looks it up in the export table.
    #[inline]
    fn find<'a>(
        last: &'a mut Option<Self>,
        engine: &Engine,
        actor: ActorId,
    ) -> Option<&'a mut Self> {
        let at = engine.exports_changes();
        if !last.as_ref().is_some_and(|last| last.actor == actor && last.at == at) {
            let inbound = engine.exported(actor)?;
            let control = inbound.control();
            let extra = Routing::extra(control.capacity());
            *last = Some(Self {
                at,
                actor,
                inbound,
                control,
                extra,
                line: 0,
                known_line: None,
                reading: None,
            });
        }
        last.as_mut()
    }
}
