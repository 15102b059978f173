//! Topics: messages for any number of subscribers on any node, and who is present.
//!
//! [`Topic`] is the place to start. The manual, with guarantees and limits, is
//! `docs/guides/actors/topics.md`.
//!
//! A topic is a group of the cluster whose members are not the subscribers, but the nodes that have some.
//! Each node that uses a topic has a *relay* for it. The relay sends what is published here to the other
//! members (`outbox`), takes what they send (`intake`), and gives it to the subscribers of this node from one
//! log, in which each has a cursor (`table`). When an actor moves, its next node fetches what lies behind
//! its cursor (`moves`). Presence is a second topic, on which each node publishes its own entries.
//!
//! Invariants:
//! - **TP-1** A subscriber gets each message that is published after it has subscribed once, and the
//!   messages of one node in their order, or it is told what it has missed.
//! - **TP-2** A message is sent once to each other node that has subscribers.
//! - **TP-3** Publishers wait while the log of a node is full. Only subscribers with [`Slow::Wait`] keep it so.
//! - **TP-4** The runtime of the node's network never runs the code of a user, nor waits for a lock under
//!   which such code runs.

mod error;
mod hub;
mod intake;
mod message;
mod moves;
mod outbox;
mod presence;
mod protocol;
mod relay;
mod roster;
mod sinks;
mod stream;
mod subscribe;
mod table;
mod topic;
pub(crate) mod types;

pub use self::error::{Missed, PublishError, TopicError};
pub(crate) use self::hub::Topics;
pub use self::presence::{Attendance, Presence, PresenceChange, PresenceChanges, Present};
pub use self::stream::{OpenStream, TopicStream};
pub use self::subscribe::{Slow, Subscribe};
pub use self::topic::{Publish, Topic};

/// What keyed actors and Python need. Internal: no promise of stability.
#[doc(hidden)]
pub mod internals {
    pub use super::message::{Encoded, Item, Message};
    pub use super::outbox::Publication;
    pub use super::relay::Relay;
    pub use super::roster::{Change, Record, Roster, Seat, Watcher};
    pub use super::sinks::{KeyHost, Offer, SubscribedKey};
    pub use super::stream::Feed;
}

pub(crate) mod limits {
    use std::time::Duration;

    /// The length of the name of a topic.
    pub const TOPIC_NAME_BYTES_MAX: usize = 240;
    /// The size of one encoded message of a topic.
    pub const TOPIC_MESSAGE_BYTES_MAX: usize = 512 << 10;
    /// The messages of one topic that may wait on a node for its subscribers, or for other nodes.
    pub const TOPIC_BACKLOG_MAX: usize = 1_024;
    /// The size of those messages together.
    pub const TOPIC_BACKLOG_BYTES_MAX: usize = 4 << 20;
    /// How long a node keeps the subscriptions of actors that have moved away, while none is fetched.
    pub const TOPIC_MOVE_TIMEOUT: Duration = Duration::from_secs(10);
    /// The entries that one node may have in the presence of one topic.
    pub const PRESENCE_ENTRIES_MAX: usize = 65_536;
    /// The size of the key and the encoded value of such an entry.
    pub const PRESENCE_ENTRY_BYTES_MAX: usize = 4 << 10;
}
