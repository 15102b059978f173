//! How a node hosts a kind.

use std::time::Duration;

use mobula_actors::OnPartition;

use crate::limits::IDLE_DEFAULT;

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
}

impl KeyedOptions {
    /// Returns the defaults.
    pub const fn new() -> Self {
        Self { idle: IDLE_DEFAULT, expiry: None, on_partition: OnPartition::Restart }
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
    /// [majority](mobula_node::Node::majority). By default it serves all keys, and starts from nothing those of which
    /// it has no copy. With [`OnPartition::Wait`] it serves none, rejects their calls, and is not ready.
    pub const fn on_partition(self, on_partition: OnPartition) -> Self {
        Self { on_partition, ..self }
    }
}

impl Default for KeyedOptions {
    fn default() -> Self {
        Self::new()
    }
}
