//! The limits and defaults of keyed actors.

use std::time::Duration;

use mobula_node::keys;

/// The maximum length of a key.
pub const KEY_BYTES_MAX: usize = keys::KEY_BYTES_MAX;
/// The number of kinds on one node, together with those of entities, workflows, sinks and projections.
pub const KINDS_MAX: usize = keys::KINDS_MAX;
/// The maximum size of the checkpoint of one key.
pub const STATE_BYTES_MAX: usize = 512 << 10;
/// The number of messages that may wait for one key.
pub const WAITING_MAX: usize = keys::WAITING_MAX;
/// How long an actor stays in memory without a message, by default.
pub const IDLE_DEFAULT: Duration = Duration::from_secs(120);
/// How long an actor that moves waits for its pipes before it goes on serving where it is. It tries again when
/// they have ended.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a node looks for changes among the hosts of a kind.
pub const VIEW_INTERVAL: Duration = keys::VIEW_INTERVAL;
