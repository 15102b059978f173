//! What can go wrong with a topic.

use std::fmt;

use mobula_actors::Why;
use mobula_actors::id::NodeId;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::limits::{PRESENCE_ENTRIES_MAX, TOPIC_NAME_BYTES_MAX};
use crate::groups::roster::GROUP_JOINS_MAX;

/// A failed operation on a topic.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TopicError {
    /// The name is empty or too long, or an ordinary group is in the way of the topic.
    #[error(
        "invalid name {0:?}: a topic needs 1 to {TOPIC_NAME_BYTES_MAX} bytes, and no group may have \
         its name behind `topic:` or `presence:`"
    )]
    Name(String),
    /// The time is up, and subscribers are still too far behind. They are on that node, or on this node.
    #[error(
        "subscribers on {} are too slow: wait longer, or let them skip messages",
        .0.map_or_else(|| "this node".into(), |node| format!("node {node}"))
    )]
    Full(Option<NodeId>),
    /// The time is up, and that node has not confirmed earlier messages. They are still being sent.
    #[error("node {0} has subscribers and does not answer: try again, or check the network to it")]
    Unconfirmed(NodeId),
    /// That node has refused a subscription or messages, for example because this node lacks a right.
    #[error("node {0} has refused the topic: {1}")]
    Refused(NodeId, Why),
    /// The message, or an entry of the presence, is too large.
    #[error("the value has {bytes} bytes and the limit is {max}: send an `ObjectRef` in its place")]
    TooLarge {
        /// Its encoded size.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The value cannot be encoded, for example because it has a `Reply`.
    #[error("the value cannot be encoded: {0}")]
    Unencodable(String),
    /// This node has subscribers in too many topics, or members in too many groups.
    #[error("this node has reached its limit of {GROUP_JOINS_MAX} topics and members of groups")]
    TooManyTopics,
    /// This node has too many entries in the presence.
    #[error("this node has reached its limit of {PRESENCE_ENTRIES_MAX} entries in one presence")]
    TooManyPresent,
    /// The node has ended, or the actor runs in a child process.
    #[error("there is no node: it has ended, or this actor runs in a child process")]
    NoNode,
}

/// A message that was not published. No subscriber gets it.
#[derive(Error)]
#[error("not published: {why}")]
#[non_exhaustive]
pub struct PublishError<T> {
    /// The message.
    pub message: T,
    /// The reason.
    pub why: TopicError,
}

/// Stands in the place of messages that a subscriber does not get. The subscription goes on.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Missed {
    /// So many messages were skipped, because the subscriber has [`Slow::Skip`](super::Slow::Skip) and was
    /// too far behind.
    #[error("{0} messages were skipped, because the subscriber was too slow")]
    TooSlow(u64),
    /// One message does not have the type of the subscriber, or its conversion has panicked.
    #[error("a message could not be read: {0}")]
    Unreadable(Box<str>),
    /// The actor has crashed and returned to its last checkpoint, or it runs again on another node and its
    /// previous one has died or did not answer. Or a node that has published in the topic has died, perhaps
    /// before it had sent everything. The subscriber may lack any number of messages.
    #[error(
        "messages may have been lost, because the subscriber has crashed or lost its node, or the \
         node of a publisher has died"
    )]
    Interrupted,
}

impl<T> fmt::Debug for PublishError<T> {
    /// Omits the message, which need not implement `Debug`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PublishError").field("why", &self.why).finish_non_exhaustive()
    }
}
