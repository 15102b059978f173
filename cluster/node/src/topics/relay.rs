//! One topic on one node, and the task that feeds its subscribers.
//!
//! The locks are taken in this order: `table`, `outbox`, `intake`. Conversions run under the first, so only
//! the runtime of the actors takes it (TP-4).

use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use metrics::{Counter, Gauge, counter, gauge};
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{DeadLetter, Engine, Group, SpawnBoxed, Why};
use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell};
use tokio::time::{Instant, timeout_at};

use super::error::{Missed, TopicError};
use super::hub::{TOPIC, Topics};
use super::intake::{Intake, Positions, Receipt};
use super::message::Message;
use super::moves::Arrivals;
use super::outbox::Outbox;
use super::protocol::TopicMsg;
use super::table::{Pass, Table};
use super::types::Analyse;
use crate::Node;

/// How often a relay looks for subscribers that have ended, and whether it is still needed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before full mailboxes are tried again. It doubles while none takes anything.
const RETRY_MIN: Duration = Duration::from_millis(1);
const RETRY_MAX: Duration = Duration::from_millis(32);

/// One topic on one node, whatever the type of its messages.
pub struct Relay {
    pub(super) topics: Arc<Topics>,
    pub(super) group_name: String,
    /// `None` without a cluster.
    pub(super) group: Option<Group<TopicMsg>>,
    /// Whether all nodes know that this node is a member. It is locked while that changes.
    pub(super) is_member: tokio::sync::Mutex<bool>,
    /// Set once this node has heard which nodes are members.
    pub(super) has_heard: OnceCell<()>,
    pub(super) table: Mutex<Table>,
    pub(super) outbox: Mutex<Outbox>,
    pub(super) intake: Mutex<Intake>,
    pub(super) arrivals: Mutex<Arrivals>,
    /// There is something to deliver.
    pub(super) work: Notify,
    /// Messages have arrived, have been confirmed, or have left the log.
    pub(super) progress: Notify,
    pub(super) counts: Counts,
    /// The type with which Rust code has first opened the topic, for `mobula check`.
    pub(super) message_type: OnceLock<Analyse>,
}

#[derive(Default)]
pub(super) struct Counts {
    pub(super) subscribers: AtomicUsize,
    pub(super) published: AtomicU64,
    pub(super) missed: AtomicU64,
}

/// The state of a relay at the moment when all that has arrived is in its log.
pub(super) struct Absorbed {
    pub(super) end: u32,
    pub(super) positions: Positions,
}

/// The task of a relay. Dropping it ends the subscriptions, also if its runtime ends first.
struct Pump {
    relay: Arc<Relay>,
    subscriptions: Gauge,
    published: Counter,
    delivered: Counter,
    /// What has been added to the first two.
    reported: (usize, u64),
}

impl Relay {
    /// Returns the relay of a topic.
    ///
    /// # Errors
    /// As for [`Node::topic`].
    pub fn of(node: &Node, name: &str) -> Result<Arc<Self>, TopicError> {
        node.0.topics.open(TOPIC, name)
    }

    /// Returns the relay of a topic if that is in use on the node.
    #[must_use]
    pub fn find(node: &Node, name: &str) -> Option<Arc<Self>> {
        node.0.topics.find(&[TOPIC, name].concat())
    }

    /// Returns the name of the topic.
    #[must_use]
    pub fn name(&self) -> &str {
        self.group_name.split_once(':').map_or("", |(_, name)| name)
    }

    /// Returns the engine of the node.
    #[must_use]
    pub fn engine(&self) -> &Engine {
        &self.topics.engine
    }

    /// Whether an actor or a key has a subscription on this node.
    #[must_use]
    pub fn has(&self, subscriber: ActorId) -> bool {
        self.table.lock().subscriptions.contains_key(&subscriber)
    }

    /// Ends a subscription.
    pub fn unsubscribe(&self, subscriber: ActorId) {
        let removed = self.table.lock().subscriptions.remove(&subscriber);
        drop(removed);
        self.work.notify_one();
    }

    pub(super) fn start(
        topics: Arc<Topics>,
        group_name: String,
        group: Option<Group<TopicMsg>>,
    ) -> Arc<Self> {
        let (is_member, has_heard, table, outbox, intake, arrivals, work, progress, counts) =
            Default::default();
        let relay = Arc::new(Self {
            topics,
            group_name,
            group,
            is_member,
            has_heard,
            table,
            outbox,
            intake,
            arrivals,
            work,
            progress,
            counts,
            message_type: OnceLock::new(),
        });
        let pump = Pump {
            relay: relay.clone(),
            subscriptions: gauge!("mobula_topic_subscriptions"),
            published: counter!("mobula_topic_published_total"),
            delivered: counter!("mobula_topic_delivered_total"),
            reported: (0, 0),
        };
        relay.engine().runtime().spawn_boxed(pump.run());
        relay
    }

    /// Takes messages of another node.
    pub(super) fn receive(&self, messages: Vec<Arc<Message>>) -> Receipt {
        let receipt = self.intake.lock().receive(messages);
        self.work.notify_one();
        self.progress.notify_waiters();
        receipt
    }

    /// Moves what has arrived into the log.
    pub(super) fn absorb(&self, table: &mut Table) -> Absorbed {
        let mut intake = self.intake.lock();
        table.append(std::mem::take(&mut intake.messages));
        Absorbed { end: table.end(), positions: intake.positions.clone() }
    }

    /// Waits until `is_done`, which is checked at each progress, or until the node has ended.
    pub(super) async fn until(&self, mut is_done: impl FnMut() -> bool) {
        loop {
            let progress = self.progress.notified();
            if is_done() || self.topics.check_open().is_err() {
                return;
            }
            progress.await;
        }
    }

    /// Returns the other nodes that have subscribers.
    pub(super) fn members(&self) -> Vec<NodeId> {
        let carrier = self.topics.peers().and_then(|peers| peers.carrier());
        let Some((group, carrier)) = self.group.as_ref().zip(carrier) else { return Vec::new() };
        let members = group.members().into_iter().filter_map(|member| member.address(&carrier));
        members.map(|member| member.node).filter(|node| *node != self.topics.me).collect()
    }

    /// Tells the subscribers of each publishing node that has died, since its last messages may be lost (TP-1).
    fn report_dead_publishers(&self) {
        let mut table = self.table.lock();
        let mut intake = self.intake.lock();
        let mut dead = Vec::new();
        for (node, position) in &mut intake.positions {
            if position.last > 0 && self.topics.has_died(*node) {
                position.last = 0;
                dead.push(*node);
            }
        }
        // A presence drops the entries of a dead node instead.
        if dead.is_empty() || table.subscriptions.is_empty() || !self.group_name.starts_with(TOPIC)
        {
            return;
        }
        table.append(std::mem::take(&mut intake.messages));
        drop(intake);
        table.interrupt(self);
        drop(table);
        self.work.notify_one();
        for node in dead {
            tracing::warn!(
                target: "mobula::node", topic = self.name(), %node,
                "a node that has published here has died, so subscribers may lack what it had not flushed"
            );
        }
    }

    /// Reports what a subscriber does not get.
    #[cold]
    pub(super) fn report_missed(&self, subscriber: ActorId, missed: &Missed) {
        match missed {
            Missed::TooSlow(messages) => {
                let why = "the subscriber is too slow, and has chosen to skip messages";
                self.report_lost(subscriber, Why::Denied(why.into()), *messages);
            }
            Missed::Unreadable(why) => {
                self.report_lost(subscriber, Why::Incompatible(why.to_string()), 1);
            }
            Missed::Interrupted => counter!("mobula_topic_interruptions_total").increment(1),
        }
    }

    pub(super) fn report_lost(&self, receiver: ActorId, why: Why, messages: u64) {
        if messages > 0 {
            self.counts.missed.fetch_add(messages, Ordering::Relaxed);
            counter!("mobula_topic_missed_total").increment(messages);
            let name = format!("the topic {:?}", self.name());
            self.engine().report_dead_letter(DeadLetter::new(receiver, name, why, messages));
        }
    }
}

impl Pump {
    async fn run(mut self) {
        let (mut next_sweep, mut pause) = (Instant::now() + SWEEP_INTERVAL, RETRY_MIN);
        while self.relay.topics.check_open().is_ok() {
            let (delivered, is_anybody_behind) = self.deliver().await;
            if Instant::now() >= next_sweep {
                if !self.sweep() {
                    return;
                }
                next_sweep = Instant::now() + SWEEP_INTERVAL;
            }
            pause = if delivered > 0 { RETRY_MIN } else { RETRY_MAX.min(2 * pause) };
            if !is_anybody_behind {
                // Either way, the next pass begins.
                let _ = timeout_at(next_sweep, self.relay.work.notified()).await;
            } else if delivered == 0 {
                let _ = timeout_at(Instant::now() + pause, self.relay.work.notified()).await;
            }
        }
    }

    /// Offers each subscriber what it lacks, a few at a time. Returns how much they have taken, and whether
    /// something is left.
    async fn deliver(&self) -> (usize, bool) {
        let relay = &*self.relay;
        let mut pass = {
            let mut table = relay.table.lock();
            table.append(std::mem::take(&mut relay.intake.lock().messages));
            Pass::begin(&mut table)
        };
        while pass.go_on(&mut relay.table.lock(), relay) {
            tokio::task::yield_now().await;
        }
        let delivered = pass.delivered;
        let (done, is_anybody_behind) = pass.finish(&mut relay.table.lock());
        {
            let mut intake = relay.intake.lock();
            done.iter().for_each(|message| intake.load.remove(message));
        }
        relay.progress.notify_waiters();
        self.delivered.increment(delivered as u64);
        if is_anybody_behind {
            tokio::task::yield_now().await;
        }
        (delivered, is_anybody_behind)
    }

    /// Removes what has ended. Returns `false` if the relay has removed itself.
    fn sweep(&mut self) -> bool {
        let relay = &*self.relay;
        let subscribers = relay.table.lock().sweep(relay);
        relay.counts.subscribers.store(subscribers, Ordering::Relaxed);
        relay.leave_if_unused();
        relay.report_dead_publishers();
        relay.intake.lock().positions.retain(|node, _| !relay.topics.is_long_gone(*node));
        self.report(subscribers);
        let mut relays = self.relay.topics.relays.lock();
        // The table of relays and this task have one reference each.
        let is_needed = Arc::strong_count(&self.relay) > 2 || self.relay.intake.lock().is_wanted;
        if !is_needed {
            relays.remove(&self.relay.group_name);
        }
        is_needed
    }

    fn report(&mut self, subscribers: usize) {
        if self.relay.group_name.starts_with(TOPIC) {
            let published = self.relay.counts.published.load(Ordering::Relaxed);
            let before = std::mem::replace(&mut self.reported, (subscribers, published));
            self.subscriptions.increment(subscribers as f64 - before.0 as f64);
            self.published.increment(published - before.1);
        }
    }
}

impl Drop for Pump {
    fn drop(&mut self) {
        self.report(0);
        let relay = &*self.relay;
        let table = {
            let mut table = relay.table.lock();
            relay.absorb(&mut table);
            std::mem::take(&mut *table)
        };
        table.abandon(relay);
        relay.abandon_outbox();
    }
}

impl fmt::Debug for Relay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Relay({:?})", self.group_name)
    }
}
