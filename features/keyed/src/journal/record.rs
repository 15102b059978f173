//! The stored form of a key in a journal. The names of fields are part of the format.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::protocol::{Entry, Millis, Reminder};

/// The latest checkpoint of a key.
#[derive(Debug, Serialize, Deserialize)]
pub struct Record {
    /// What [`Actor::checkpoint`](mobula_actors::Actor::checkpoint) has returned.
    pub state: Option<ByteBuf>,
    pub(crate) written_at: Millis,
    /// Whether its actor runs, or has to be started again.
    pub is_awake: bool,
    /// It sleeps, and has subscribed to a topic.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) is_subscribed: bool,
    /// Each with its pause.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) reminders: Vec<(Reminder, Pause)>,
    /// That of its starts.
    #[serde(default, skip_serializing_if = "is_default")]
    pause: Pause,
}

/// The time of the next attempt, and the number of failures.
type Pause = (Millis, u32);

impl Record {
    /// Whether it only says that there is nothing left of the key.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        !self.is_awake && self.state.is_none() && self.reminders.is_empty()
    }

    pub(crate) fn new(entry: &Entry) -> Self {
        let paused = |it: &Reminder| (it.clone(), (it.not_before, it.failures));
        Self {
            state: entry.state.clone(),
            written_at: entry.written_at,
            is_awake: entry.is_awake,
            is_subscribed: false,
            reminders: entry.reminders.iter().map(paused).collect(),
            pause: (entry.not_before, entry.failed_starts),
        }
    }

    pub(crate) fn into_entry(self) -> Entry {
        let Self { state, written_at, is_awake, pause: (not_before, failed_starts), .. } = self;
        let paused = |(it, (not_before, failures))| Reminder { not_before, failures, ..it };
        let reminders = self.reminders.into_iter().map(paused).collect();
        Entry {
            state,
            written_at,
            is_awake,
            reminders,
            not_before,
            failed_starts,
            ..Entry::default()
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
