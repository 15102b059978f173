//! How a node hosts a kind.

use std::time::Duration;

use mobula_actors::OnPartition;

use crate::limits::{IDLE_DEFAULT, KEEP_ANSWERS_DEFAULT};

/// The options of [`host_keyed_with`](crate::KeyedBuilder::host_keyed_with). Give all hosts of a kind the same.
///
/// # Examples
/// ```
/// use std::time::Duration;
///
/// use mobula_keyed::KeyedOptions;
///
/// // A session is forgotten after a day without use.
/// let options = KeyedOptions::new().expire_after(Duration::from_hours(24));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct KeyedOptions {
    pub(crate) idle: Duration,
    pub(crate) expiry: Option<Duration>,
    pub(crate) on_partition: OnPartition,
    pub(crate) journal: bool,
    pub(crate) keep_answers: Duration,
}

impl KeyedOptions {
    /// Returns the defaults.
    pub const fn new() -> Self {
        Self {
            idle: IDLE_DEFAULT,
            expiry: None,
            on_partition: OnPartition::Restart,
            journal: false,
            keep_answers: KEEP_ANSWERS_DEFAULT,
        }
    }

    /// Keeps the checkpoints, reminders and answers of the keys in the journal of the node (default `false`). They
    /// then survive a full stop, and need no memory while they sleep.
    ///
    /// The node needs the feature `durable` and a journal, or it fails to start. A running cluster switches once every
    /// host has the option, and from then on a host without it refuses the kind.
    pub const fn journal(self, journal: bool) -> Self {
        Self { journal, ..self }
    }

    /// Keeps each answer to [`call_once`](crate::call_once) for this time (default 24 h). A later repeat is a new call.
    pub const fn keep_answers(self, keep_answers: Duration) -> Self {
        Self { keep_answers, ..self }
    }

    /// Lets an actor sleep after this time without a message (default 2 min).
    pub const fn idle(self, idle: Duration) -> Self {
        Self { idle, ..self }
    }

    /// Deletes a key that has slept for this time, unless it has a reminder (default: never).
    pub const fn expire_after(self, expiry: Duration) -> Self {
        Self { expiry: Some(expiry), ..self }
    }

    /// Chooses what a host does that has just started or has lost others, and reaches no
    /// [majority](mobula_node::Node::majority). By default it serves all keys, and starts from nothing the keys of
    /// which it has no copy. With [`OnPartition::Wait`] it serves none, rejects their calls, and is not ready.
    pub const fn on_partition(self, on_partition: OnPartition) -> Self {
        Self { on_partition, ..self }
    }
}

impl Default for KeyedOptions {
    fn default() -> Self {
        Self::new()
    }
}
