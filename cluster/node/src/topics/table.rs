//! The subscribers of a topic on this node, and the log from which they are fed.
//!
//! A subscriber is only a cursor into the log, so a slow one takes no memory of its own and does not delay
//! the others. A message leaves the log when all cursors have passed it.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use mobula_actors::Why;
use mobula_actors::id::ActorId;
use tokio::time::Instant;

use super::error::Missed;
use super::limits::TOPIC_MOVE_TIMEOUT;
use super::message::{Item, Load, Message};
use super::relay::Relay;
use super::sinks::{Offer, Sink, Whereabouts};
use super::subscribe::Slow;

/// The deliveries after which a pass lets other tasks run, such as the subscribers.
const DELIVERIES_PER_TURN: usize = 4_096;

#[derive(Default)]
pub(super) struct Table {
    /// In the order of the ids, which for most actors is that of their places in memory.
    pub(super) subscriptions: BTreeMap<ActorId, Subscription>,
    log: Log,
    /// The end of the log when the last pass over all subscribers began.
    offered: u32,
    /// The subscribers that had something left after the last pass, or have been given something since.
    pub(super) behind: Vec<ActorId>,
    /// Since when subscribers are known to be on their way to another node.
    moving: HashMap<ActorId, Instant>,
    /// When another node last fetched a subscription.
    pub(super) last_handover: Option<Instant>,
}

/// Cursors count messages and wrap around, which keeps a subscription small.
#[derive(Default)]
struct Log {
    /// Each message, with the bytes of all that came before it.
    messages: VecDeque<(Arc<Message>, usize)>,
    bytes: usize,
    end: u32,
}

pub(super) struct Subscription {
    pub(super) sink: Box<dyn Sink>,
    pub(super) slow: Slow,
    /// It gets nothing, because what it lacks is being fetched from its previous node.
    pub(super) is_held: bool,
    /// The lowest byte of the epoch of the run that has subscribed last.
    pub(super) run: u8,
    /// Its keyed actor has crashed, and the next run has yet to be told.
    pub(super) has_crashed: bool,
    pub(super) cursor: u32,
    /// What it gets before the message at its cursor.
    #[expect(clippy::box_collection, reason = "few subscriptions have one")]
    pub(super) first: Option<Box<VecDeque<Item>>>,
}

/// One offer to each subscriber that lacks something. The table may change between its steps.
pub(super) struct Pass {
    rest: Rest,
    /// The end of the log when it began.
    end: u32,
    behind: Vec<ActorId>,
    pub(super) delivered: usize,
}

enum Rest {
    All(Bound<ActorId>),
    Some(Vec<ActorId>),
}

impl Table {
    pub(super) fn end(&self) -> u32 {
        self.log.end
    }

    pub(super) fn append(&mut self, messages: Vec<Arc<Message>>) {
        let log = &mut self.log;
        for message in messages {
            let before = log.bytes;
            (log.bytes, log.end) = (before.wrapping_add(message.len()), log.end.wrapping_add(1));
            log.messages.push_back((message, before));
        }
    }

    /// Whether all messages before this cursor have left the log.
    pub(super) fn has_passed(&self, cursor: u32) -> bool {
        self.log.lag(cursor) >= self.log.messages.len()
    }

    /// Returns the messages from a cursor on.
    pub(super) fn since(&self, cursor: u32) -> Vec<Arc<Message>> {
        self.log.since(cursor).cloned().collect()
    }

    /// Removes a subscription, and returns all that its subscriber has yet to handle.
    pub(super) fn remove(&mut self, subscriber: ActorId) -> Option<Vec<Item>> {
        let mut subscription = self.subscriptions.remove(&subscriber)?;
        let mut items = subscription.sink.take_back();
        items.extend(subscription.first.into_iter().flat_map(|first| *first));
        items.extend(self.log.since(subscription.cursor).cloned().map(Ok));
        Some(items)
    }

    /// Gives each subscriber [`Missed::Interrupted`], after all that is in the log.
    pub(super) fn interrupt(&mut self, relay: &Relay) {
        for (id, subscription) in &mut self.subscriptions {
            let first = subscription.first.get_or_insert_default();
            // A subscription that is held gets the log in front of this when it resumes.
            if !subscription.is_held {
                first.extend(self.log.since(subscription.cursor).cloned().map(Ok));
                subscription.cursor = self.log.end;
            }
            first.push_back(Err(Missed::Interrupted));
            relay.report_missed(*id, &Missed::Interrupted);
            self.behind.push(*id);
        }
    }

    pub(super) fn has_moving(&self, relay: &Relay) -> bool {
        let mut subscriptions = self.subscriptions.iter();
        subscriptions.any(|(id, it)| it.sink.whereabouts(*id, relay) == Whereabouts::Moving)
    }

    /// Removes the subscribers that have ended, or have moved and not come for their subscription. Returns
    /// the number of the others.
    pub(super) fn sweep(&mut self, relay: &Relay) -> usize {
        let (now, known) = (Instant::now(), std::mem::take(&mut self.moving));
        let mut abandoned = 0;
        self.subscriptions.retain(|id, subscription| {
            match subscription.sink.whereabouts(*id, relay) {
                Whereabouts::Here => return true,
                Whereabouts::Ended => return false,
                Whereabouts::Moving => {}
            }
            let since = known.get(id).copied().unwrap_or(now);
            let quiet_since = self.last_handover.map_or(since, |last| last.max(since));
            let is_expected = now.duration_since(quiet_since) < TOPIC_MOVE_TIMEOUT;
            if is_expected {
                self.moving.insert(*id, since);
            } else {
                abandoned += 1;
                relay.report_lost(*id, Why::NoRoute, subscription.lacks(&self.log));
            }
            is_expected
        });
        if abandoned > 0 {
            warn_of_abandoned(relay, abandoned);
        }
        self.subscriptions.len()
    }

    /// Reports what subscribers lack when their node ends.
    pub(super) fn abandon(self, relay: &Relay) {
        let mut moving = 0;
        for (id, subscription) in &self.subscriptions {
            let whereabouts = subscription.sink.whereabouts(*id, relay);
            if whereabouts != Whereabouts::Ended {
                relay.report_lost(*id, Why::Stopped, subscription.lacks(&self.log));
            }
            moving += usize::from(whereabouts == Whereabouts::Moving);
        }
        if moving > 0 {
            warn_of_abandoned(relay, moving);
        }
    }
}

fn warn_of_abandoned(relay: &Relay, actors: usize) {
    tracing::warn!(
        target: "mobula::node", topic = relay.name(), actors,
        "actors have not subscribed again after a move or a restart: subscribe when they start"
    );
}

impl Log {
    fn lag(&self, cursor: u32) -> usize {
        self.end.wrapping_sub(cursor) as usize
    }

    fn index(&self, cursor: u32) -> usize {
        self.messages.len().saturating_sub(self.lag(cursor))
    }

    fn since(&self, cursor: u32) -> impl Iterator<Item = &Arc<Message>> {
        self.messages.range(self.index(cursor)..).map(|(message, _)| message)
    }

    fn load_since(&self, cursor: u32) -> Load {
        let before =
            self.messages.get(self.index(cursor)).map_or(self.bytes, |(_, before)| *before);
        Load { messages: self.lag(cursor), bytes: self.bytes.wrapping_sub(before) }
    }
}

impl Subscription {
    /// Puts items in front of all that it gets.
    pub(super) fn prepend(&mut self, mut items: Vec<Item>) {
        items.extend(self.first.take().into_iter().flat_map(|first| *first));
        self.first = (!items.is_empty()).then(|| Box::new(items.into()));
    }

    fn lacks(&self, log: &Log) -> u64 {
        let first = self.first.iter().flat_map(|first| first.iter().flatten());
        (first.count() + log.lag(self.cursor)) as u64
    }

    /// Offers what it lacks until it takes no more. Returns whether it has taken all.
    fn feed(&mut self, id: ActorId, log: &Log, relay: &Relay, delivered: &mut usize) -> bool {
        while let Some(item) = self.first.as_ref().and_then(|first| first.front()) {
            if self.sink.offer(item.as_ref(), id, relay) != Offer::Taken {
                return false;
            }
            *delivered += usize::from(item.is_ok());
            self.first.as_mut().and_then(|first| first.pop_front());
        }
        self.first = None;
        for message in log.since(self.cursor) {
            if self.sink.offer(Ok(message), id, relay) != Offer::Taken {
                return false;
            }
            self.cursor = self.cursor.wrapping_add(1);
            *delivered += 1;
        }
        true
    }

    /// Replaces the messages in the log with their number (TP-3).
    fn skip(&mut self, id: ActorId, log: &Log, relay: &Relay) {
        let skipped = log.lag(self.cursor) as u64;
        self.cursor = log.end;
        relay.report_missed(id, &Missed::TooSlow(skipped));
        let first = self.first.get_or_insert_default();
        match first.back_mut() {
            Some(Err(Missed::TooSlow(earlier))) => *earlier += skipped,
            _ => first.push_back(Err(Missed::TooSlow(skipped))),
        }
    }
}

impl Pass {
    pub(super) fn begin(table: &mut Table) -> Self {
        let (end, behind) = (table.log.end, std::mem::take(&mut table.behind));
        let has_news = std::mem::replace(&mut table.offered, end) != end;
        let rest = if has_news { Rest::All(Bound::Unbounded) } else { Rest::Some(behind) };
        Self { rest, end, behind: Vec::new(), delivered: 0 }
    }

    /// Feeds some subscribers. Returns whether others are left.
    pub(super) fn go_on(&mut self, table: &mut Table, relay: &Relay) -> bool {
        let Table { subscriptions, log, .. } = table;
        let Self { rest, behind, delivered, .. } = self;
        let (mut ended, mut visited, before) = (Vec::new(), 0, *delivered);
        let mut visit = |id: ActorId, it: &mut Subscription| {
            if it.is_held {
                behind.push(id);
            } else if !it.feed(id, log, relay, delivered) {
                if it.sink.whereabouts(id, relay) == Whereabouts::Ended {
                    ended.push(id);
                } else if it.slow == Slow::Skip && log.load_since(it.cursor).is_full() {
                    it.skip(id, log, relay);
                }
                behind.push(id);
            }
            visited += 1;
            visited + *delivered - before >= DELIVERIES_PER_TURN
        };
        let has_paused = match rest {
            Rest::All(after) => {
                let mut rest = subscriptions.range_mut((*after, Bound::Unbounded));
                let last = rest.find_map(|(id, it)| visit(*id, it).then_some(*id));
                last.map(|last| *after = Bound::Excluded(last)).is_some()
            }
            Rest::Some(ids) => std::iter::from_fn(|| ids.pop())
                .any(|id| subscriptions.get_mut(&id).is_some_and(|it| visit(id, it))),
        };
        for id in ended {
            subscriptions.remove(&id);
        }
        has_paused
    }

    /// Removes and returns the messages that all subscribers have. Also returns whether some lack anything.
    pub(super) fn finish(mut self, table: &mut Table) -> (Vec<Arc<Message>>, bool) {
        let Table { subscriptions, log, behind, .. } = table;
        behind.append(&mut self.behind);
        behind.sort_unstable();
        behind.dedup();
        let cursors = behind.iter().filter_map(|id| Some(subscriptions.get(id)?.cursor));
        // All others have passed the end at which this pass began, or have subscribed since.
        let needed = cursors.chain([self.end]).map(|cursor| log.lag(cursor)).max().unwrap_or(0);
        let done = log.messages.len().saturating_sub(needed);
        let done = log.messages.drain(..done).map(|(message, _)| message).collect();
        (done, !behind.is_empty())
    }
}
