//! Forwards the waiting messages of an actor to the node where it continues.
//!
//! The home has reserved capacity on the new node and notifies the previous one. That node notifies
//! all nodes that have sent to the actor; from then on, they ask the home for its location, and
//! wait. The previous node then sends the waiting messages to the new node, which stores them with
//! the reservation. The run that the home starts there finds them in its mailbox.
//!
//! Invariants:
//! - **FW-1** Forwarded messages are in the new mailbox, in their order, before any other sender
//!   can reach the actor there.
//! - **FW-2** If a forwarded message does not arrive, its calls are answered all the same.

use std::collections::HashMap;
use std::iter::Peekable;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::future::join_all;
use mobula_actors::carrier::{Carrier, ExportedActor, Forwarded, InboundMessage};
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::spawner::Arrivals;
use mobula_actors::wire::{self, CallId, PAYLOADS_PER_MESSAGE_MAX, Schema};
use mobula_actors::{CallError, Payload, Why};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::access::code::sender_denied;
use crate::hosting::Hosting;
use crate::hosting::protocol::HostingMsg;
use crate::routing::Routing;
use crate::routing::protocol::RoutingMsg;
use crate::routing::routes::Route;
use crate::routing::shapes::Heard;
use mobula_net::Lane;

/// How long a home waits for a mailbox to be forwarded. The capacity stays reserved in the
/// meantime.
pub(crate) const FORWARD_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for the nodes that have sent to the actor. Casts from a node that does not
/// answer may be lost.
const SENDERS_TIMEOUT: Duration = Duration::from_millis(500);
/// The largest number of messages in a batch, and their largest size without the last message.
const BATCH_MESSAGES_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 48 << 10;
/// The bytes that a node stores for actors that have not started yet; messages beyond this are
/// refused.
pub const WAITED_BYTES_MAX: usize = 64 << 20;

/// The destination of an actor that moves.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Move {
    pub(crate) actor: ActorId,
    /// The next run.
    pub(crate) epoch: Epoch,
    pub(crate) to: NodeId,
    /// The reservation for it on that node.
    pub(crate) reservation: u128,
}

/// Messages that have waited for an actor on its previous node, in their order.
#[derive(Serialize, Deserialize)]
pub(crate) struct MailboxBatch {
    reservation: u128,
    actor: ActorId,
    /// The number of the actor's protocol, as in a frame.
    protocol: u64,
    messages: Vec<Waited>,
}

#[derive(Serialize, Deserialize)]
struct Waited {
    /// The time left until the deadline, in microseconds; `None` for casts.
    rest_us: Option<u64>,
    calls: Vec<CallId>,
    head: Vec<u8>,
    payloads: Vec<Payload>,
}

impl Waited {
    fn new(message: &mut Forwarded) -> Self {
        let rest = message.deadline.map(|end| end.saturating_duration_since(Instant::now()));
        let outgoing = &mut message.outgoing;
        Self {
            rest_us: rest.map(|rest| u64::try_from(rest.as_micros()).unwrap_or(u64::MAX)),
            calls: outgoing.calls.to_vec(),
            head: std::mem::take(&mut outgoing.head),
            payloads: std::mem::take(&mut outgoing.payloads).into_iter().map(Payload).collect(),
        }
    }

    fn bytes(&self) -> usize {
        self.head.len() + self.payloads.iter().map(|payload| payload.0.len()).sum::<usize>()
    }
}

/// A batch that is stored until its actor starts. Messages that are left when it is dropped are
/// refused (FW-2).
struct Kept {
    hosting: Weak<Hosting>,
    from: NodeId,
    batch: MailboxBatch,
    /// The sender's shape of the protocol. The sender may be gone when the actor starts.
    heard: Option<Heard>,
    /// Whether the sender had the right `code`.
    may_send_code: bool,
}

impl Drop for Kept {
    fn drop(&mut self) {
        let Some(hosting) = self.hosting.upgrade() else { return };
        let left = self.batch.messages.drain(..);
        hosting.routing.refuse(left.flat_map(|message| message.calls), &Why::Stopped);
    }
}

/// The batches for actors that have not started yet, by reservation.
#[derive(Default)]
pub(crate) struct Forwarding(Mutex<HashMap<u128, Vec<Kept>>>);

impl Forwarding {
    fn kept(&self) -> MutexGuard<'_, HashMap<u128, Vec<Kept>>> {
        self.0.lock()
    }
}

impl Hosting {
    /// Sends the waiting messages of an actor to the node where it continues. The cell ends, but
    /// the actor remains listed as hosted until its home has been notified of that, so that a node
    /// being drained waits for both.
    pub(crate) async fn forward(self: Arc<Self>, home: NodeId, order: Move) {
        let Move { actor, epoch, .. } = order;
        let Some(inbound) = self.between_runs(actor, epoch) else { return };
        self.notify_senders(actor, home).await;
        // Senders on this node ask the home as well.
        self.routing.routes().learn(actor, Route::Unknown);
        let Some(carrier) = self.peers.carrier() else { return };
        let mut waiting = inbound.vacate(&carrier).into_iter().peekable();
        while waiting.peek().is_some() {
            let batch = next_batch(&mut waiting);
            if let Err(why) = self.send_batch(order, inbound.schema(), batch).await {
                tracing::warn!(
                    target: "mobula::node", %actor, to = %order.to, %why,
                    "waiting messages could not be forwarded to an actor's new node and are lost: check the network to it"
                );
                break;
            }
        }
        wire::discarding(|| Why::Stopped, || drop(waiting));
    }

    /// Returns the actor if its cell waits here for a run like this one.
    fn between_runs(&self, actor: ActorId, epoch: Epoch) -> Option<Arc<dyn ExportedActor>> {
        let running = self.running();
        let last = running.get(&actor).map(|hosted| hosted.epoch).filter(|last| *last < epoch)?;
        let runs = self.books().ledger.is_running(actor, last);
        self.peers.engine.exported(actor).filter(|_| !runs)
    }

    /// Notifies the nodes that have sent to an actor here that it moves. Their answers arrive after
    /// the messages that were already in transit.
    async fn notify_senders(&self, actor: ActorId, home: NodeId) {
        // The home already knows about the move.
        let senders =
            self.routing.receive_credit.senders(actor).into_iter().filter(|node| *node != home);
        let told = senders.filter_map(|node| self.peers.module(node)).map(|service| async move {
            let told = service.call(|known| RoutingMsg::Moved { actor, known });
            told.timeout(SENDERS_TIMEOUT).await
        });
        join_all(told).await;
    }

    async fn send_batch(
        &self,
        order: Move,
        schema: &Schema,
        mut waiting: Vec<Forwarded>,
    ) -> Result<(), CallError> {
        let Move { actor, to, reservation, .. } = order;
        let sent = async {
            let link = self.peers.open_link(to, FORWARD_TIMEOUT).await;
            let (link, service) = link.zip(self.peers.module(to)).ok_or(Why::Unreachable)?;
            // Large messages use the other lane, where the shape must precede them as well.
            let protocol = self.routing.introduce(&link, Lane::Call, Some(schema), None)?;
            if protocol != 0 {
                self.routing.introduce(&link, Lane::Bulk, Some(schema), None)?;
            }
            let own = waiting.iter().flat_map(|message| &message.outgoing.calls);
            for call in own.filter(|call| call.origin == self.peers.id) {
                self.routing.calls.sent(call.number, to);
            }
            let messages = waiting.iter_mut().map(Waited::new).collect();
            let batch = MailboxBatch { reservation, actor, protocol, messages };
            let told = service.call(|taken| HostingMsg::Waited { batch, taken });
            Ok(told.timeout(FORWARD_TIMEOUT).await)
        };
        match sent.await.map_err(CallError::Rejected).flatten() {
            Ok(()) => {
                for message in &mut waiting {
                    message.outgoing.sent();
                    self.routing.handed_on(&message.outgoing.calls, to);
                }
                Ok(())
            }
            Err(why) => {
                if matches!(why, CallError::Rejected(_)) {
                    wire::discarding(|| Why::Stopped, || drop(waiting));
                }
                Err(why)
            }
        }
    }

    /// Stores messages that waited for an actor on its previous node.
    pub(crate) fn keep_mailbox(&self, from: NodeId, batch: MailboxBatch) {
        let (actor, reservation) = (batch.actor, batch.reservation);
        let is_expected = self.reserved(reservation).is_some_and(|(id, _)| id == actor);
        let heard =
            u32::try_from(batch.protocol).ok().and_then(|n| self.routing.shapes.heard(from, n));
        let may_send_code = self.peers.has_code_right(from);
        let kept = Kept { hosting: self.me.clone(), from, batch, heard, may_send_code };
        let mut all = self.forwarding.kept();
        let bytes = |kept: &Kept| kept.batch.messages.iter().map(Waited::bytes).sum::<usize>();
        let held: usize = all.values().flatten().map(bytes).sum();
        if is_expected && held.saturating_add(bytes(&kept)) <= WAITED_BYTES_MAX {
            all.entry(reservation).or_default().push(kept);
            return;
        }
        drop(all);
        tracing::warn!(
            target: "mobula::node", %actor, %from,
            "forwarded messages were refused: no reservation, or over {WAITED_BYTES_MAX} bytes"
        );
    }

    /// Returns the messages stored with a reservation, to be put into the mailbox of the actor that
    /// starts.
    pub(crate) fn arrivals(&self, reservation: u128) -> Option<Arrivals> {
        let kept = Mutex::new(self.forwarding.kept().remove(&reservation)?);
        Some(Arc::new(move |inbound| {
            let kept = std::mem::take(&mut *kept.lock());
            kept.into_iter().for_each(|kept| kept.unpack(inbound));
        }))
    }

    /// Refuses messages that were stored with reservations that no longer exist.
    pub(crate) fn forget_mailboxes(&self) {
        let is_over = |room: &u128| self.reserved(*room).is_none();
        let over: Vec<_> = self.forwarding.kept().extract_if(|room, _| is_over(room)).collect();
        drop(over);
    }
}

impl Kept {
    fn unpack(mut self, inbound: &dyn ExportedActor) {
        let Some(hosting) = self.hosting.upgrade() else { return };
        let (from, messages) = (self.from, std::mem::take(&mut self.batch.messages));
        if !self.may_send_code && hosting.routing.takes_code(inbound) {
            let calls = messages.into_iter().flat_map(|message| message.calls);
            return hosting.routing.refuse(calls, &sender_denied());
        }
        let own = hosting.routing.shapes.own(inbound.schema(), &hosting.peers.system);
        let understood = match &self.heard {
            _ if self.batch.protocol == 0 => Ok(None),
            Some(heard) => heard.judge(&own),
            None => Err("its sender has not announced its shape".into()),
        };
        let carrier: Arc<dyn Carrier> = hosting.routing.clone();
        let extra = Routing::extra(inbound.control().capacity());
        for Waited { rest_us, calls, head, payloads } in messages {
            let rest = rest_us.map(Duration::from_micros);
            let deadline = rest.and_then(|rest| Instant::now().checked_add(rest));
            let payloads = payloads.into_iter().map(|payload| payload.0).collect();
            let inbox = InboundMessage { from, head: &head, payloads, deadline, credit: 0 };
            let deliver = || inbound.deliver(&carrier, inbox, extra);
            let delivered = match understood.clone() {
                Ok(None) => deliver(),
                Ok(Some(translation)) => hosting.routing.translating(from, translation, deliver),
                Err(why) => Err(Why::Incompatible(why)),
            };
            if let Err(why) = delivered {
                hosting.routing.refuse(calls.into_iter(), &why);
            }
        }
    }
}

/// Takes the next batch of messages.
fn next_batch(waiting: &mut Peekable<impl Iterator<Item = Forwarded>>) -> Vec<Forwarded> {
    let (mut batch, mut bytes, mut payloads) = (Vec::new(), 0, 0);
    let fits = |payloads: usize| {
        move |message: &Forwarded| {
            payloads + message.outgoing.payloads.len() <= PAYLOADS_PER_MESSAGE_MAX
        }
    };
    while batch.len() < BATCH_MESSAGES_MAX
        && bytes < BATCH_BYTES_MAX
        && let Some(message) = waiting.next_if(fits(payloads))
    {
        bytes += message.outgoing.len();
        payloads += message.outgoing.payloads.len();
        batch.push(message);
    }
    batch
}
