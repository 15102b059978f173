//! What a worker has of one key, and when that expires.

use super::timers::Timers;
use crate::time::{Millis, NEVER};

/// As the only timer of a key, this marks it as hidden since its last event (MZ-3).
pub(super) const HIDDEN: Millis = Millis::MIN;

pub(crate) enum State<S> {
    New,
    /// A key is decoded by its first event after a restart, or after it was frozen.
    Stored(Box<[u8]>),
    Live(S),
}

pub(super) struct Entry<S> {
    pub(super) state: State<S>,
    pub(super) timers: Timers,
    pub(super) last_event: Millis,
    /// Its size at the last checkpoint.
    pub(super) bytes: u32,
    pub(super) is_changed: bool,
    /// Whether its state was too large to be frozen when it was last encoded.
    pub(super) is_large: bool,
    pub(super) past: Option<Box<Past>>,
}

/// What a key knows of the states that it has had before.
#[derive(Clone, Copy)]
pub(super) struct Past {
    /// Its windows before this time are lost.
    pub(super) lost_until: Millis,
    /// The time as of which it was last hidden. While it is hidden, this is later by the gap of its sessions,
    /// since a late event could move their ends that far.
    pub(super) hidden_at: Millis,
    /// The latest start and end of the `Tumbling` windows that were open when it was forgotten.
    pub(super) cut: Option<(Millis, Millis)>,
}

/// What it takes to hide a key again just as it was.
#[derive(Clone, Copy)]
pub(crate) struct Hiding {
    pub(super) last_event: Millis,
    pub(super) past: Option<Past>,
}

/// How long a key outlives its last event, in event time.
#[derive(Clone, Copy)]
pub(super) struct Lifetimes {
    pub(super) without_timers: Option<Millis>,
    pub(super) hidden: Millis,
}

impl<S> Entry<S> {
    pub(super) fn new() -> Self {
        Self {
            state: State::New,
            timers: Timers::None,
            last_event: 0,
            bytes: 0,
            is_changed: false,
            is_large: false,
            past: None,
        }
    }

    /// Leaves the state that an event of this `time` finds at `now`.
    #[inline]
    pub(super) fn meet_event(&mut self, lifetimes: Lifetimes, now: Millis, time: Millis) {
        // The result must not depend on whether a sweep has removed the key already.
        if self.has_expired(lifetimes, now) {
            (self.state, self.past) = (State::New, None);
            self.timers = Timers::None;
        } else if self.is_hidden() {
            self.reveal(time);
        }
        self.last_event = now;
    }

    pub(super) fn past(&mut self) -> &mut Past {
        self.past.get_or_insert_with(|| {
            Box::new(Past { lost_until: NEVER, hidden_at: NEVER, cut: None })
        })
    }

    #[inline]
    pub(super) fn is_hidden(&self) -> bool {
        matches!(self.timers, Timers::One(HIDDEN))
    }

    /// Returns when it expires unless it has a timer then.
    #[inline]
    pub(super) fn expiry(&self, lifetimes: Lifetimes) -> Option<Millis> {
        if !self.is_hidden() {
            return Some(self.last_event.saturating_add(lifetimes.without_timers?));
        }
        let hidden_at = self
            .past
            .as_ref()
            .map_or(NEVER, |past| past.hidden_at.max(past.cut.map_or(NEVER, |(_, end)| end)));
        Some(self.last_event.max(hidden_at).saturating_add(lifetimes.hidden))
    }

    #[inline]
    pub(super) fn has_expired(&self, lifetimes: Lifetimes, now: Millis) -> bool {
        self.expiry(lifetimes).is_some_and(|expiry| expiry <= now)
            && (self.timers.is_empty() || self.is_hidden())
    }

    /// Only an event from before a key was hidden finds its state (MZ-3).
    fn reveal(&mut self, time: Millis) {
        self.timers = Timers::None;
        self.past().hidden_at = self.last_event;
        if time >= self.last_event {
            self.past().lost_until = self.last_event;
            self.state = State::New;
        }
    }
}
