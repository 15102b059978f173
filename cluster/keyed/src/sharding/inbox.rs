//! The messages that wait for one key. They outlive a single activation.

use std::collections::VecDeque;
use std::time::Instant;

use mobula_actors::{Why, wire};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Shard;
use crate::limits::WAITING_MAX;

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
#[derive(Debug)]
pub struct Inbox<M> {
    pub(crate) shard: Shard,
    state: Mutex<State<M>>,
    changed: Notify,
}

#[derive(Debug)]
struct State<M> {
    messages: VecDeque<(M, Option<Instant>)>,
    woken: bool,
    evicted: bool,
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
            self.changed.notified().await;
        }
    }

    /// Returns the next message that has not expired.
    pub fn try_next(&self) -> Option<M> {
        self.pop().map(|(message, _)| message)
    }

    /// Whether the activation should return.
    pub fn is_evicted(&self) -> bool {
        self.state.lock().evicted
    }

    /// Refuses all waiting messages.
    pub fn reject(&self, why: fn() -> Why) {
        let messages = std::mem::take(&mut self.state.lock().messages);
        wire::discarding(why, || drop(messages));
    }

    /// Clears the wake-up flag and returns whether it was set.
    pub fn take_wake(&self) -> bool {
        std::mem::take(&mut self.state.lock().woken)
    }

    pub(super) fn new(shard: Shard) -> Self {
        let state = State { messages: VecDeque::new(), woken: false, evicted: false };
        Self { shard, state: Mutex::new(state), changed: Notify::new() }
    }

    pub(super) fn push(&self, message: M, deadline: Option<Instant>) -> Result<(), M> {
        let mut state = self.state.lock();
        if state.messages.len() >= WAITING_MAX {
            return Err(message);
        }
        state.messages.push_back((message, deadline));
        self.changed.notify_one();
        Ok(())
    }

    pub(super) fn pop(&self) -> Option<(M, Option<Instant>)> {
        loop {
            let (message, deadline) = self.state.lock().messages.pop_front()?;
            if deadline.is_none_or(|deadline| deadline > Instant::now()) {
                return Some((message, deadline));
            }
            wire::discarding(|| Why::Expired, || drop(message));
        }
    }

    pub(super) fn wake(&self) {
        self.state.lock().woken = true;
        self.changed.notify_one();
    }

    pub(super) fn set_evicted(&self, evicted: bool) {
        self.state.lock().evicted = evicted;
        self.changed.notify_one();
    }

    pub(super) fn len(&self) -> usize {
        self.state.lock().messages.len()
    }

    pub(super) fn has_work(&self) -> bool {
        let state = self.state.lock();
        state.woken || !state.messages.is_empty()
    }
}

impl<M> Drop for Inbox<M> {
    fn drop(&mut self) {
        self.reject(|| Why::Unreachable);
    }
}
