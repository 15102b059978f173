//! The messages that wait for one key. They outlive a single activation.
//!
//! A key can move on before its messages have caught up with it, so parcels from several earlier
//! owners can arrive in any order. Each such message has a [`Place`], by which it is sorted in.
//!
//! Invariants:
//! - **KI-1** Messages with a place are ordered by it, and go before all messages without one.
//!   Messages without a place keep the order of their arrival.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use mobula_actors::{ActorRef, Control, Engine, Why, wire};
use mobula_node::keys::{dead_letter, hash_of};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Shard;
use super::calls_once::CallsOnce;
use crate::limits::WAITING_MAX;

/// The number of messages in the mailbox of a keyed actor. Further messages stay in the inbox, which has the limit.
const FED_MESSAGES: usize = 64;
/// The number of messages up to which an inbox takes the casts that were sent before it was known to be full.
pub(super) const OVERFLOW_MAX: usize = 64 * WAITING_MAX;
/// The pause before a full mailbox is tried again.
const FEED_PAUSE: Duration = Duration::from_millis(1);

/// What an activation has to do next.
#[derive(Debug)]
pub enum Event<M> {
    /// Handle this message.
    Message(M),
    /// Look for work that was stored elsewhere.
    Woken,
    /// Finish the current work and return, because the key moves to another node.
    Evicted,
}

/// The queue of one key. It has a single consumer.
pub struct Inbox<M> {
    pub(crate) key: Box<str>,
    pub(crate) hash: u64,
    pub(crate) shard: Shard,
    kind: Arc<HostedKind>,
    pub(super) state: Mutex<InboxState<M>>,
    pub(super) changed: Notify,
}

/// What all inboxes of a kind have in common.
#[derive(Debug)]
pub(super) struct HostedKind {
    pub(super) label: String,
    /// The engine to which dead letters are reported. Without a node, they are not reported.
    pub(super) engine: OnceLock<Engine>,
}

/// The place of a message that follows its key: the term of the owner that accepted it, and its position
/// in the queue there.
pub(crate) type Place = (u64, u64);

#[derive(Debug)]
pub(crate) struct Queued<M> {
    pub(crate) message: M,
    pub(crate) deadline: Option<Instant>,
    pub(crate) place: Option<Place>,
}

/// The waiting messages of a key, and the groups that its next actor has to join. They follow the key
/// to its next owner.
#[derive(Debug)]
pub(crate) struct Backlog<M> {
    pub(crate) messages: VecDeque<Queued<M>>,
    pub(crate) groups: Vec<String>,
}

/// Keeps the messages of an inbox from going on to its actor.
pub(crate) struct Pause<'a, M>(&'a Inbox<M>);

pub(super) struct InboxState<M> {
    waiting: Backlog<M>,
    pub(super) calls_once: CallsOnce<M>,
    /// The number of [`Pause`]s.
    pauses: u8,
    /// The running actor of the key, into whose mailbox the messages go on.
    actor: Option<(ActorRef<M>, Arc<dyn Control>)>,
    /// Whether the activation should look for work that was stored elsewhere.
    woken: bool,
    /// Whether the activation should return.
    evicted: bool,
    /// The term in which the key was here, once its shard has been handed over.
    left_in: Option<u64>,
    /// Its actor cannot follow the shard yet, and so gets its messages back.
    stays: bool,
}

impl<M> Inbox<M> {
    /// Waits for the next event.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn next(&self) -> Event<M> {
        loop {
            if self.is_evicted() {
                return Event::Evicted;
            }
            if self.take_wake() {
                return Event::Woken;
            }
            if let Some(message) = self.try_next() {
                return Event::Message(message);
            }
            self.changed().await;
        }
    }

    /// Returns the next message that has not expired.
    pub fn try_next(&self) -> Option<M> {
        self.pop().map(|queued| queued.message)
    }

    /// Whether the activation should return.
    pub fn is_evicted(&self) -> bool {
        self.state.lock().evicted
    }

    /// Refuses all waiting messages. They are dead letters.
    pub fn reject(&self, why: fn() -> Why) {
        self.reject_all(&why());
    }

    pub(crate) fn reject_all(&self, why: &Why) {
        let messages = std::mem::take(&mut self.state.lock().waiting.messages);
        self.refuse(messages, why);
        self.reject_calls_once(why, |_| true);
    }

    /// Refuses the waiting calls, and returns the number of casts, which stay.
    pub(crate) fn reject_calls(&self, why: &Why) -> usize {
        self.reject_calls_if(why, |_| true)
    }

    /// Refuses the calls whose deadlines are `chosen`, and returns the number of messages that stay.
    pub(crate) fn reject_calls_if(&self, why: &Why, chosen: impl Fn(Instant) -> bool) -> usize {
        self.reject_calls_once(why, &chosen);
        let is_chosen = |queued: &Queued<M>| queued.deadline.is_some_and(&chosen);
        let mut state = self.state.lock();
        let (messages, mut calls) = (&mut state.waiting.messages, VecDeque::new());
        if messages.iter().any(is_chosen) {
            (calls, *messages) = std::mem::take(messages).into_iter().partition(is_chosen);
        }
        let casts = messages.len();
        drop(state);
        self.refuse(calls, why);
        casts
    }

    fn refuse(&self, messages: VecDeque<Queued<M>>, why: &Why) {
        self.report_lost(|| why.clone(), messages.len());
        wire::discarding_for(why, || drop(messages));
    }

    /// Clears the wake-up flag and returns whether it was set.
    pub fn take_wake(&self) -> bool {
        std::mem::take(&mut self.state.lock().woken)
    }

    pub(super) fn new(kind: Arc<HostedKind>, key: &str) -> Self {
        let state = Mutex::new(InboxState {
            waiting: Backlog::default(),
            calls_once: CallsOnce::default(),
            pauses: 0,
            actor: None,
            woken: false,
            evicted: false,
            left_in: None,
            stays: false,
        });
        let hash = hash_of(key);
        // The shard is the lowest byte of the hash.
        Self { key: key.into(), hash, shard: hash as Shard, kind, state, changed: Notify::new() }
    }

    /// Waits until there may be something new.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Returns the next message that has not expired. Expired messages become dead letters, outside the
    /// lock.
    pub(crate) fn pop(&self) -> Option<Queued<M>> {
        loop {
            let queued = self.state.lock().waiting.messages.pop_front()?;
            if queued.deadline.is_none_or(|deadline| deadline > Instant::now()) {
                return Some(queued);
            }
            self.report_lost(|| Why::Expired, 1);
            wire::discarding(|| Why::Expired, || drop(queued));
        }
    }

    pub(crate) fn report_lost(&self, why: impl FnOnce() -> Why, messages: usize) {
        self.kind.report_lost(&self.key, why, messages);
    }

    pub(crate) fn wake(&self) {
        self.state.lock().woken = true;
        self.changed.notify_one();
    }

    pub(super) fn set_evicted(&self, evicted: bool) {
        self.state.lock().evicted = evicted;
        self.changed.notify_one();
    }

    pub(crate) fn len(&self) -> usize {
        self.state.lock().waiting.messages.len()
    }

    pub(crate) fn has_work(&self) -> bool {
        let state = self.state.lock();
        state.woken || !state.waiting.is_empty() || !state.calls_once.waiting.is_empty()
    }

    /// Whether it has messages or groups.
    pub(crate) fn has_backlog(&self) -> bool {
        !self.state.lock().waiting.is_empty()
    }

    pub(crate) fn pause(&self) -> Pause<'_, M> {
        self.state.lock().pauses += 1;
        Pause(self)
    }
}

/// How messages enter an inbox, and go on to an actor.
impl<M: Send + 'static> Inbox<M> {
    /// Queues a new message, and returns how many are waiting. Returns the message if there is no room for it.
    /// `casts_max` is the number of messages from which a cast is refused.
    pub(super) fn push(
        &self,
        message: M,
        deadline: Option<Instant>,
        casts_max: usize,
    ) -> Result<usize, M> {
        let mut state = self.state.lock();
        let (queued, waiting) =
            (Queued { message, deadline, place: None }, &state.waiting.messages);
        // A call that follows a burst of casts must not fail because of them.
        let calls = || waiting.iter().filter(|queued| queued.is_call()).count();
        let is_full = match queued.is_call() {
            true => waiting.len() >= WAITING_MAX && calls() >= WAITING_MAX,
            false => waiting.len() >= casts_max,
        };
        if is_full {
            return Err(queued.message);
        }
        state.waiting.messages.push_back(queued);
        if state.feed() {
            self.changed.notify_one();
        }
        Ok(state.waiting.messages.len())
    }

    /// Lets the messages go on to the mailbox of an actor.
    pub(crate) fn attach(&self, actor: ActorRef<M>, control: Arc<dyn Control>) {
        self.state.lock().actor = Some((actor, control));
    }

    pub(crate) fn detach(&self) {
        let mut state = self.state.lock();
        (state.actor, state.stays) = (None, false);
    }

    /// Feeds the actor with the messages that have found its mailbox full, until `is_done`, which is checked whenever
    /// the inbox changes.
    pub(crate) async fn keep_feeding(&self, is_done: fn(&Self) -> bool) {
        while !is_done(self) {
            if self.state.lock().feed() {
                Box::pin(tokio::time::sleep(FEED_PAUSE)).await;
            } else {
                self.changed().await;
            }
        }
    }

    /// Passes all messages to the actor, however full its mailbox is.
    pub(crate) fn feed_all(&self) {
        self.state.lock().feed_up_to(usize::MAX);
    }
}

impl<M: Send + 'static> InboxState<M> {
    /// Returns whether messages are left, unless they have to wait anyway.
    fn feed(&mut self) -> bool {
        if self.pauses > 0 {
            return false;
        }
        if !self.evicted || self.stays {
            self.feed_up_to(FED_MESSAGES);
        }
        !self.waiting.messages.is_empty()
    }

    fn feed_up_to(&mut self, backlog: usize) {
        let Some((actor, control)) = &self.actor else { return };
        for _ in control.backlog()..backlog {
            let Some(queued) = self.waiting.messages.pop_front() else { return };
            if let Some(message) = actor.pass(queued.message, queued.deadline) {
                // The actor was drained, and the next actor gets the message.
                return self.waiting.messages.push_front(Queued { message, ..queued });
            }
        }
    }
}

/// How the contents of an inbox follow their key.
impl<M> Inbox<M> {
    /// Evicts the key, because this node has handed over the shard that it owned in `term`.
    pub(super) fn leave(&self, term: u64) {
        self.state.lock().left_in = Some(term);
        self.set_evicted(true);
    }

    /// Whether the shard has been handed over. Later messages for the key then go to another inbox.
    pub(crate) fn is_leaving(&self) -> bool {
        self.state.lock().left_in.is_some()
    }

    pub(crate) fn stays(&self) -> bool {
        self.state.lock().stays
    }

    pub(crate) fn stay(&self) {
        self.state.lock().stays = true;
    }

    /// Has an actor started for the key, unless one is running.
    pub(crate) fn rouse(&self) {
        let mut state = self.state.lock();
        if state.actor.is_none() && state.waiting.groups.is_empty() {
            // Unlike a wake-up, a group waits in the inbox until a run begins. None has an empty name.
            state.waiting.groups.push(String::new());
        }
    }

    /// Puts what a run has not handled in front of all other messages.
    pub(crate) fn put_back(&self, unhandled: Vec<(M, Option<Instant>)>, groups: Vec<String>) {
        let waiting = &mut self.state.lock().waiting;
        // A run begins only when all earlier messages have arrived, so the places are no longer needed.
        // If they stayed, messages without a place would stand before some with one (KI-1).
        waiting.messages.iter_mut().for_each(|queued| queued.place = None);
        for (message, deadline) in unhandled.into_iter().rev() {
            waiting.messages.push_front(Queued { message, deadline, place: None });
        }
        waiting.groups.extend(groups);
    }

    pub(crate) fn take_groups(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().waiting.groups)
    }

    /// Empties the inbox. If the key is leaving, each message that has no place yet gets one.
    pub(crate) fn take_backlog(&self) -> Backlog<M> {
        let mut state = self.state.lock();
        let mut backlog = std::mem::take(&mut state.waiting);
        for (position, queued) in (0..).zip(&mut backlog.messages) {
            queued.place = queued.place.or_else(|| state.left_in.map(|term| (term, position)));
        }
        backlog
    }

    /// Puts back what could not be passed on. What has arrived meanwhile is sorted into it.
    pub(crate) fn restore(&self, mut backlog: Backlog<M>) {
        let waiting = &mut self.state.lock().waiting;
        std::mem::swap(waiting, &mut backlog);
        waiting.add(backlog);
    }

    /// Adds what has followed the key to this node, even beyond the limit of the inbox.
    pub(crate) fn receive(&self, backlog: Backlog<M>) {
        self.state.lock().waiting.add(backlog);
        self.changed.notify_one();
    }
}

impl<M> Queued<M> {
    fn is_call(&self) -> bool {
        self.deadline.is_some()
    }
}

impl<M> Backlog<M> {
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.groups.is_empty()
    }

    /// Sorts in the messages of `other` (KI-1), and adds its groups.
    fn add(&mut self, other: Self) {
        for queued in other.messages {
            let is_earlier = |present: &Queued<M>| match (present.place, queued.place) {
                (_, None) => true,
                (None, Some(_)) => false,
                (Some(present), Some(new)) => present <= new,
            };
            self.messages.insert(self.messages.partition_point(is_earlier), queued);
        }
        self.groups.extend(other.groups);
    }
}

impl<M> Default for Backlog<M> {
    fn default() -> Self {
        Self { messages: VecDeque::new(), groups: Vec::new() }
    }
}

impl HostedKind {
    pub(super) fn report_lost(&self, key: &str, why: impl FnOnce() -> Why, messages: usize) {
        if let Some(engine) = self.engine.get().filter(|_| messages > 0) {
            engine.report_dead_letter(dead_letter(&self.label, key, why(), messages as u64));
        }
    }
}

impl<M> fmt::Debug for Inbox<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Inbox({:?})", self.key)
    }
}

impl<M> Drop for Pause<'_, M> {
    fn drop(&mut self) {
        self.0.state.lock().pauses -= 1;
        self.0.changed.notify_one();
    }
}

impl<M> Drop for Inbox<M> {
    fn drop(&mut self) {
        self.reject(|| Why::Unreachable);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backlog(messages: &[(char, Option<Place>)]) -> Backlog<char> {
        let queued = |&(message, place)| Queued { message, deadline: None, place };
        Backlog { messages: messages.iter().map(queued).collect(), groups: Vec::new() }
    }

    /// KI-1.
    #[test]
    fn messages_of_earlier_owners_come_first_in_whatever_order_they_arrive() {
        let kind = Arc::new(HostedKind { label: String::new(), engine: OnceLock::new() });
        let inbox = Inbox::new(kind, "anna");
        inbox.push('e', None, WAITING_MAX).unwrap();
        inbox.receive(backlog(&[('d', Some((2, 0)))]));
        inbox.receive(backlog(&[('c', Some((1, 2))), ('f', None)]));
        inbox.receive(backlog(&[('a', Some((1, 0))), ('b', Some((1, 1)))]));
        assert_eq!(String::from_iter(std::iter::from_fn(|| inbox.try_next())), "abcdef");
    }
}
