//! The limits and defaults of keyed actors.

use std::time::Duration;

use mobula_actors::ExponentialBackoff;
use mobula_node::keys;

/// The maximum length of a key.
pub const KEY_BYTES_MAX: usize = keys::KEY_BYTES_MAX;
/// The number of kinds on one node, together with those of entities, workflows, sinks and projections.
pub const KINDS_MAX: usize = keys::KINDS_MAX;
/// The maximum size of the checkpoint of one key.
pub const STATE_BYTES_MAX: usize = 512 << 10;
/// The number of messages that may wait for one key, before its senders are slowed down.
pub const WAITING_MAX: usize = keys::WAITING_MAX;
/// The maximum size of all reminders of one key, with their names and their encoded messages.
pub const REMINDER_BYTES_MAX: usize = 64 << 10;
/// The maximum size of an answer that is kept for `call_once`.
pub const ANSWER_BYTES_MAX: usize = 32 << 10;
/// The size of the answers from which a key without a journal refuses new ids.
pub const ANSWERS_BYTES_MAX: usize = 128 << 10;
/// How long an answer is kept, by default.
pub const KEEP_ANSWERS_DEFAULT: Duration = Duration::from_hours(24);
/// The time for a `call_once` with all its repeats, by default.
pub const CALL_ONCE_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before a failed reminder comes again, and before a key that has failed starts without a message.
pub const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The limit up to which that pause doubles with each failure of the reminder or the start.
pub const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
pub(crate) const BACKOFF: ExponentialBackoff =
    ExponentialBackoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
/// How long a node remembers that a key was deleted, so that no older copy brings it back.
pub const DELETION_MEMORY: Duration = Duration::from_secs(60);
/// How long an actor stays in memory without a message, by default.
pub const IDLE_DEFAULT: Duration = Duration::from_secs(120);
/// How long an actor whose checkpoint has failed stays before it tries to move again.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a node looks for changes among the hosts of a kind.
pub const VIEW_INTERVAL: Duration = keys::VIEW_INTERVAL;
