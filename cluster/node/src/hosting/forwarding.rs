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
//! - **FW-3** The previous mailbox stays open for a slow sender as long as a silent connection would, but
//!   leaves a drain the time to forward it.
//! - **FW-4** The home waits, and keeps the reservation alive, while the messages are being forwarded.

use std::collections::{BTreeSet, HashMap};

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::carrier::{ExportedActor, Forwarded};
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::spawner::Arrivals;
use mobula_actors::wire::{self, Aliases, Schema};
use mobula_actors::{CallError, Why};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::access::code::sender_denied;
use crate::hosting::Hosting;
use crate::hosting::protocol::HostingMsg;
use crate::routing::mail::{Mail, Received, Waited};
use crate::routing::protocol::RoutingMsg;
use crate::routing::routes::Route;

/// How long the new node may take to confirm one batch of messages.
const BATCH_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for the nodes that have sent to the actor (FW-3). Casts from a node that does not
/// answer may be lost.
const SENDERS_TIMEOUT: Duration = Duration::from_secs(5);
/// The same at the end of a drain, which otherwise leaves a move half of its remaining time.
const SENDERS_TIMEOUT_SHORT: Duration = Duration::from_millis(500);
/// With up to so many connections, all peers are notified of a move, since any may be about to send.
const NOTIFY_ALL_MAX: usize = 16;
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

/// A batch that is stored until its actor starts. Messages that are left when it is dropped are
/// refused (FW-2).
struct ArrivedBatch {
    hosting: Weak<Hosting>,
    actor: ActorId,
    received: Option<Received>,
    /// The groups that the actor had joined on its previous node.
    groups: Vec<String>,
    /// Whether the sender had the right `code`.
    may_send_code: bool,
}

impl Drop for ArrivedBatch {
    fn drop(&mut self) {
        let Some(hosting) = self.hosting.upgrade() else { return };
        if let Some(received) = self.received.take() {
            hosting.routing.refuse_mail(received.mail, self.actor, &Why::Stopped);
        }
    }
}

/// The batches for actors that have not started yet, by reservation.
#[derive(Default)]
pub(crate) struct Forwarding(Mutex<HashMap<u128, Vec<ArrivedBatch>>>);

impl Forwarding {
    fn kept(&self) -> MutexGuard<'_, HashMap<u128, Vec<ArrivedBatch>>> {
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
        let timeout = self.senders_timeout();
        tokio::join!(self.notify_senders(actor, home, timeout), self.send_groups(order, timeout));
        // Senders on this node ask the home as well.
        self.routing.routes().learn(actor, Route::Unknown);
        let Some(carrier) = self.peers.carrier() else { return };
        if let Some(topics) = self.topics.get().and_then(Weak::upgrade) {
            topics.actor_moves(actor);
        }
        let mut waiting = inbound.vacate(&carrier).into_iter().peekable();
        while waiting.peek().is_some() {
            let mut batch = Mail::next_batch(&mut waiting);
            if let Err(error) = self.send_batch(order, inbound.schema(), &mut batch).await {
                tracing::warn!(
                    target: "mobula::node", %actor, to = %order.to, %error,
                    "waiting messages could not be forwarded to an actor's new node and are lost: check the network to it"
                );
                // A batch with an unknown outcome may be handled, so its callers must not retry.
                batch.retain(|_| matches!(error, CallError::Rejected(_)));
                for lost in batch.into_iter().chain(waiting) {
                    self.routing.cast_lost(actor, Some(inbound.schema().name()), &Why::Unreachable);
                    wire::discarding(|| Why::Stopped, || drop(lost));
                }
                return;
            }
        }
    }

    /// Returns how long a move waits for senders (FW-3).
    fn senders_timeout(&self) -> Duration {
        let left = self.drain_time_left().unwrap_or(Duration::MAX);
        (left / 2).clamp(SENDERS_TIMEOUT_SHORT, SENDERS_TIMEOUT)
    }

    async fn send_groups(&self, Move { actor, to, reservation, .. }: Move, timeout: Duration) {
        let groups = self.groups.get().and_then(Weak::upgrade).map(|all| all.joined_by(actor));
        let Some((groups, service)) = groups.filter(|it| !it.is_empty()).zip(self.peers.module(to))
        else {
            return;
        };
        let told = service.call(|taken| HostingMsg::Groups { reservation, actor, groups, taken });
        if let Err(error) = told.timeout(timeout).await {
            tracing::warn!(target: "mobula::node", %actor, %to, %error, "an actor moves without its groups");
        }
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
    async fn notify_senders(&self, actor: ActorId, home: NodeId, timeout: Duration) {
        let mut senders = self.peers.linked();
        if senders.len() > NOTIFY_ALL_MAX {
            senders.clear();
        }
        senders.retain(|node| self.peers.membership.is_living(*node));
        let senders = BTreeSet::from_iter(
            senders.into_iter().chain(self.routing.receive_credit.senders(actor)),
        );
        // The home already knows about the move.
        let senders = senders.into_iter().filter(|node| *node != home);
        let told = senders.filter_map(|node| self.peers.module(node)).map(|service| async move {
            let told = service.call(|known| RoutingMsg::Moved { actor, known });
            told.timeout(timeout).await
        });
        join_all(told).await;
    }

    async fn send_batch(
        &self,
        order: Move,
        schema: &Schema,
        batch: &mut [Forwarded],
    ) -> Result<(), CallError> {
        let Move { actor, to, reservation, .. } = order;
        let service = self.peers.module(to).ok_or(CallError::Rejected(Why::Unreachable))?;
        let hand_over = |Mail { protocol, messages, aliases }| async move {
            let batch = MailboxBatch { reservation, actor, protocol, messages };
            let told = service.call(|taken| match aliases.is_empty() {
                true => HostingMsg::Waited { batch, taken },
                false => HostingMsg::WaitedWithAliases { batch, aliases, taken },
            });
            told.timeout(BATCH_TIMEOUT).await.map(|()| true)
        };
        self.routing.send_mail(to, schema, batch, hand_over).await.map(drop)
    }

    /// Stores messages that waited for an actor on its previous node.
    pub(crate) fn keep_mailbox(&self, from: NodeId, batch: MailboxBatch, aliases: Aliases) {
        let MailboxBatch { reservation, actor, protocol, messages } = batch;
        let received = self.routing.receive_mail(from, Mail { protocol, messages, aliases });
        self.keep(from, (reservation, actor), Some(received), Vec::new());
    }

    /// Stores what an actor brings along with its reservation.
    pub(crate) fn keep(
        &self,
        from: NodeId,
        (reservation, actor): (u128, ActorId),
        received: Option<Received>,
        groups: Vec<String>,
    ) {
        let is_expected = self.reserved(reservation).is_some_and(|(id, _)| id == actor);
        let may_send_code = self.peers.has_code_right(from);
        let kept =
            ArrivedBatch { hosting: self.me.clone(), actor, received, groups, may_send_code };
        let mut all = self.forwarding.kept();
        let held: usize = all.values().flatten().map(ArrivedBatch::bytes).sum();
        if is_expected && held.saturating_add(kept.bytes()) <= WAITED_BYTES_MAX {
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

impl ArrivedBatch {
    fn bytes(&self) -> usize {
        let names: usize = self.groups.iter().map(|name| name.len() + size_of::<String>()).sum();
        names + self.received.as_ref().map_or(0, |received| received.mail.bytes())
    }

    fn unpack(mut self, inbound: &dyn ExportedActor) {
        let Some(hosting) = self.hosting.upgrade() else { return };
        let (routing, schema, control) = (&hosting.routing, inbound.schema(), inbound.control());
        let is_denied = !self.may_send_code && routing.takes_code(inbound);
        let groups = hosting.groups.get().and_then(Weak::upgrade).filter(|_| !is_denied);
        if let Some((groups, home)) = groups.zip(hosting.home_of(self.actor)) {
            groups.rejoin(&*control, schema.name(), home, &self.groups);
        }
        let Some(received) = self.received.take() else { return };
        if is_denied {
            return routing.refuse_mail(received.mail, self.actor, &sender_denied());
        }
        // They have all been accepted, so the capacity of the new mailbox must not refuse any.
        routing.open_mail(received, (self.actor, schema), &mut |_, carrier, inbox| {
            inbound.deliver(carrier, inbox, usize::MAX)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Node;

    /// FW-3.
    #[tokio::test]
    async fn a_silent_sender_does_not_use_up_the_time_of_a_drain() {
        let node = Node::builder().start().await.unwrap();
        let hosting = &node.cluster().unwrap().hosting;
        assert_eq!(hosting.senders_timeout(), SENDERS_TIMEOUT);
        hosting.drain(SENDERS_TIMEOUT).await;
        assert!(hosting.senders_timeout() <= SENDERS_TIMEOUT / 2);
        hosting.drain(Duration::ZERO).await;
        assert_eq!(hosting.senders_timeout(), SENDERS_TIMEOUT, "that drain is over");
    }
}
