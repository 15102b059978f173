//! What this node has published, until all other members have confirmed it (TP-2).
//!
//! Each member has at most one batch on its way, and what is published meanwhile makes up the next. A batch
//! without an answer is sent again for as long as its receiver is a member.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{CallError, DEADLINE_MAX, PendingChange, SpawnBoxed, Why};
use parking_lot::MutexGuard;
use tokio::time::{sleep, timeout};

use super::error::TopicError;
use super::intake::{Position, Receipt};
use super::limits::TOPIC_BACKLOG_MAX;
use super::message::{Encoded, Load, Message};
use super::protocol::{ANSWER_TIMEOUT, Batch, TopicMsg};
use super::relay::Relay;

/// The pause before a batch is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct Outbox {
    queue: VecDeque<Arc<Message>>,
    load: Load,
    members: BTreeMap<NodeId, Member>,
    /// The version of the groups from which `members` was made.
    version: Option<u64>,
    /// The last refusal of messages, until a flush reports it.
    refusal: Option<TopicError>,
}

/// Another node with subscribers.
struct Member {
    /// It needs no message up to this number.
    confirmed: u64,
    is_full: bool,
    has_sender: bool,
}

/// A message that its topic has accepted, and that is yet to be sent.
pub struct Publication {
    relay: Arc<Relay>,
    body: Encoded,
}

impl Publication {
    /// Sends the message. In an actor with a pending change, it leaves once that is stored.
    pub fn send(self) {
        let push = move || self.relay.push(self.body);
        match PendingChange::current() {
            Some(change) => change.then_publish(push),
            None => push(),
        }
    }
}

impl fmt::Debug for Publication {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Publication").field(&self.relay.name()).finish()
    }
}

impl Relay {
    /// Publishes a value once there is room.
    ///
    /// # Errors
    /// As for [`Topic::publish`](super::Topic::publish).
    pub fn publish(
        self: Arc<Self>,
        body: Encoded,
        patience: Duration,
    ) -> BoxFuture<'static, Result<(), TopicError>> {
        Box::pin(async move {
            self.when_room(body, patience, |outbox, body| self.push_into(outbox, body)).await
        })
    }

    /// Like [`publish`](Self::publish), but leaves it to the caller to send the message.
    ///
    /// # Errors
    /// As for [`Topic::publish`](super::Topic::publish).
    pub fn accept(
        self: Arc<Self>,
        body: Encoded,
        patience: Duration,
    ) -> BoxFuture<'static, Result<Publication, TopicError>> {
        Box::pin(async move {
            self.when_room(body, patience, |_, body| Publication { relay: self.clone(), body })
                .await
        })
    }

    /// Passes a value to `take` once there is room for it.
    async fn when_room<T>(
        self: &Arc<Self>,
        body: Encoded,
        patience: Duration,
        take: impl Fn(MutexGuard<'_, Outbox>, Encoded) -> T,
    ) -> Result<T, TopicError> {
        let bytes = body.bytes.len();
        let max = self.topics.message_bytes_max;
        if bytes > max {
            return Err(TopicError::TooLarge { bytes, max });
        }
        // A task that only publishes must let the relay run.
        tokio::task::coop::consume_budget().await;
        self.hear_members().await;
        let mut body = Some(body);
        let mut result = Err(TopicError::NoNode);
        let mut attempt = || {
            let outbox = self.outbox();
            match self.topics.check_open().and_then(|()| self.check_room(&outbox)) {
                Ok(()) => result = body.take().map(|it| take(outbox, it)).ok_or(TopicError::NoNode),
                Err(error) => result = Err(error),
            }
            result.is_ok()
        };
        if !attempt() {
            // The last attempt has left the reason.
            let _ = timeout(patience.min(DEADLINE_MAX), self.until(attempt)).await;
        }
        result
    }

    /// Waits until all members have what has been published on this node.
    ///
    /// # Errors
    /// As for [`Topic::flush`](super::Topic::flush).
    pub async fn flush(self: &Arc<Self>, patience: Duration) -> Result<(), TopicError> {
        let last = self.outbox.lock().queue.back().map_or(0, |message| message.number);
        let laggard = || {
            let outbox = self.outbox();
            outbox.members.iter().find(|(_, it)| it.confirmed < last).map(|(node, _)| *node)
        };
        // Who is still behind is looked up below.
        let _ = timeout(patience.min(DEADLINE_MAX), self.until(|| laggard().is_none())).await;
        self.topics.check_open()?;
        let failure = laggard().map(TopicError::Unconfirmed);
        failure.or_else(|| self.outbox.lock().refusal.take()).map_or(Ok(()), Err)
    }

    /// Publishes a value whether there is room or not.
    pub(super) fn push(self: &Arc<Self>, body: Encoded) {
        self.push_into(self.outbox(), body);
    }

    /// Returns why publishers have to wait, if they do.
    pub(super) fn obstacle(&self) -> Option<TopicError> {
        self.check_room(&self.outbox.lock()).err()
    }

    /// Returns where the messages of this node begin for a member.
    pub(super) fn start_of(&self, node: NodeId) -> Position {
        let outbox = self.outbox();
        let member = outbox.members.get(&node);
        let through = member.map_or_else(|| self.topics.last_number(), |it| it.confirmed);
        let last = outbox.queue.iter().map(|it| it.number).take_while(|it| *it <= through).last();
        Position { through, last: last.unwrap_or(0) }
    }

    /// Reports what has not been confirmed when this node ends.
    pub(super) fn abandon_outbox(&self) {
        let unsent = self.outbox.lock().queue.len();
        self.report_unsent(Why::Stopped, unsent);
    }

    /// Locks the outbox, with the members that the group has now.
    fn outbox(&self) -> MutexGuard<'_, Outbox> {
        let mut outbox = self.outbox.lock();
        let version = self.topics.groups.as_ref().map(|groups| groups.version());
        if std::mem::replace(&mut outbox.version, version) != version {
            let (members, confirmed) = (self.members(), self.topics.last_number());
            for (node, member) in
                outbox.members.extract_if(.., |it, _| !members.contains(it)).collect::<Vec<_>>()
            {
                // A node that has left the group or the cluster by itself has nobody who wants them.
                if self.topics.has_died(node) {
                    self.report_unsent(Why::Unreachable, outbox.after(member.confirmed).count());
                }
            }
            for node in members {
                let member = Member { confirmed, is_full: false, has_sender: false };
                outbox.members.entry(node).or_insert(member);
            }
            outbox.trim();
            self.progress.notify_waiters();
        }
        outbox
    }

    fn check_room(&self, outbox: &Outbox) -> Result<(), TopicError> {
        if self.intake.lock().load.is_full() {
            return Err(TopicError::Full(None));
        }
        if let Some((node, _)) = outbox.members.iter().find(|(_, member)| member.is_full) {
            return Err(TopicError::Full(Some(*node)));
        }
        if !outbox.load.is_full() {
            return Ok(());
        }
        let laggard = outbox.members.iter().min_by_key(|(_, member)| member.confirmed);
        laggard.map_or(Ok(()), |(node, _)| Err(TopicError::Unconfirmed(*node)))
    }

    /// The lock gives the messages of this node one order, here and elsewhere.
    fn push_into(self: &Arc<Self>, mut outbox: MutexGuard<'_, Outbox>, body: Encoded) {
        let (origin, number) = (self.topics.me, self.topics.next_number());
        let message = Arc::new(Message { origin, number, body });
        if !outbox.members.is_empty() {
            outbox.load.add(&message);
            outbox.queue.push_back(message.clone());
        }
        let mut idle = Vec::new();
        for (node, member) in &mut outbox.members {
            idle.extend((!std::mem::replace(&mut member.has_sender, true)).then_some(*node));
        }
        let is_wanted = {
            let mut intake = self.intake.lock();
            intake.push(message);
            intake.is_wanted
        };
        drop(outbox);
        for node in idle {
            self.topics.system.runtime().spawn_boxed(self.clone().send_to(node));
        }
        self.counts.published.fetch_add(1, Ordering::Relaxed);
        if is_wanted {
            self.work.notify_one();
        }
    }

    /// Sends batches to a member until it has all messages and room for more.
    async fn send_to(self: Arc<Self>, node: NodeId) {
        let Some(receiver) = self.topics.on(node) else { return };
        while let Some(messages) = self.next_batch(node) {
            let (topic, batch) = (self.group_name.clone(), Batch::of(&messages));
            let call = receiver.call(|reply| TopicMsg::Deliver { topic, batch, reply });
            match call.timeout(ANSWER_TIMEOUT).await {
                Ok(receipt @ (Receipt::Taken | Receipt::Full)) => {
                    self.confirm(node, &messages, receipt == Receipt::Full);
                }
                Err(CallError::Rejected(
                    why @ (Why::Denied(_) | Why::Incompatible(_) | Why::TooLarge { .. }),
                )) => {
                    self.report_unsent(why.clone(), messages.len());
                    self.outbox.lock().refusal = Some(TopicError::Refused(node, why));
                    self.confirm(node, &messages, false);
                }
                Ok(Receipt::Overfull) => {
                    self.confirm(node, &[], true);
                    sleep(RETRY_PAUSE).await;
                }
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Returns `None` if the sender is no longer needed. An empty batch waits for room.
    fn next_batch(&self, node: NodeId) -> Option<Vec<Arc<Message>>> {
        let mut outbox = self.outbox();
        let confirmed = outbox.members.get(&node)?.confirmed;
        let mut bytes = 0;
        let fits = |message: &&Arc<Message>| {
            bytes += message.len();
            bytes <= self.topics.message_bytes_max
        };
        let waiting = outbox.after(confirmed).take(TOPIC_BACKLOG_MAX);
        let batch = Vec::from_iter(waiting.take_while(fits).cloned());
        let member = outbox.members.get_mut(&node)?;
        member.has_sender = !batch.is_empty() || member.is_full;
        (member.has_sender && self.topics.check_open().is_ok()).then_some(batch)
    }

    fn confirm(&self, node: NodeId, messages: &[Arc<Message>], is_full: bool) {
        let mut outbox = self.outbox.lock();
        if let Some(member) = outbox.members.get_mut(&node) {
            member.confirmed = member.confirmed.max(messages.last().map_or(0, |it| it.number));
            member.is_full = is_full;
        }
        outbox.trim();
        self.progress.notify_waiters();
    }

    fn report_unsent(&self, why: Why, messages: usize) {
        self.report_lost(ActorId { origin: 0, number: 0 }, why, messages as u64);
    }
}

impl Outbox {
    fn after(&self, number: u64) -> impl Iterator<Item = &Arc<Message>> {
        self.queue.range(self.queue.partition_point(|message| message.number <= number)..)
    }

    /// Drops the messages that all members have.
    fn trim(&mut self) {
        let confirmed = self.members.values().map(|it| it.confirmed).min().unwrap_or(u64::MAX);
        while let Some(message) = self.queue.pop_front_if(|it| it.number <= confirmed) {
            self.load.remove(&message);
        }
    }
}
