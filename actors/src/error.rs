//! The errors of messages, spawns and names.
//!
//! Invariant **E-2**: `Rejected` means that the message was certainly not handled, so a retry is
//! safe. `Unknown` means that it was sent and may have been handled. There is no third outcome.

use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::exit::Exit;

/// Why a message was refused. It was not handled and will not be.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Why {
    /// The mailbox, or the connection to the node of the actor, is full.
    #[error("the mailbox is full; use `send` to wait for room")]
    Full,
    /// The receiving node currently accepts no more messages for this actor.
    #[error("the actor's node accepts no more messages for it at the moment; use `send` to wait")]
    NoCredit,
    /// The actor has ended and will not be restarted.
    #[error("the actor has stopped")]
    Stopped,
    /// No known node runs the actor or can locate it.
    #[error("no route to the actor")]
    NoRoute,
    /// The node of the actor is unreachable, and the message was not sent.
    #[error("the actor's node is unreachable")]
    Unreachable,
    /// The deadline passed before the message was handled.
    #[error("the deadline passed before the message was handled")]
    Expired,
    /// The message exceeds the size limit.
    #[error("the message has {bytes} bytes; the limit between nodes is {max}")]
    TooLarge {
        /// The size of the message.
        bytes: u64,
        /// The limit.
        max: u64,
    },
    /// The message could not be encoded or decoded.
    #[error("incompatible message: {0}")]
    Incompatible(String),
    /// The caller has reached the maximum number of pending calls.
    #[error("too many pending calls; wait for some of them to be answered")]
    TooManyCalls,
    /// The actor was restarted, and its waiting messages were dropped.
    #[error("the actor was restarted and its waiting messages were dropped")]
    Restarted,
    /// The node of the actor denied the request, for good or [for now](Self::is_denied_for_now).
    #[error("{0}")]
    Denied(Box<str>),
    /// The actor is being restarted or moved. Its home node will know the new location.
    #[error("the actor is being restarted or moved; use `send` to wait for it")]
    Moving,
}

/// Ends the text of a denial that may pass. Nodes of all releases can read that, unlike a further variant.
const FOR_NOW: &str = "; try again later";

impl Why {
    /// Whether this is a denial that may pass, because a keyed actor has failed to start or its node reaches no
    /// majority. [`Retry`](crate::Retry) repeats such a call, and an HTTP route answers it with 503.
    ///
    /// # Examples
    /// ```
    /// use mobula_actors::Why;
    ///
    /// assert!(!Why::Denied("this node lacks a right".into()).is_denied_for_now());
    /// ```
    #[must_use]
    pub fn is_denied_for_now(&self) -> bool {
        matches!(self, Self::Denied(reason) if reason.ends_with(FOR_NOW))
    }

    /// Returns a denial that may pass.
    #[doc(hidden)]
    #[must_use]
    pub fn denied_for_now(reason: &str) -> Self {
        Self::Denied([reason, FOR_NOW].concat().into())
    }
}

/// Why an answer is missing. The message may have been handled.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(from = "SentLost", into = "SentLost")]
#[non_exhaustive]
pub enum Lost {
    /// The deadline passed.
    #[error("no answer before the deadline")]
    Deadline,
    /// The actor dropped the reply, or ended while it had it.
    #[error("the actor did not answer: it failed, stopped or dropped the reply")]
    Dropped,
    /// The connection to the node of the actor broke, or the node died, after the message was sent.
    #[error("the connection broke before the answer arrived")]
    Disconnected,
    /// The answer could not be decoded.
    #[error("the answer could not be decoded: {0}")]
    Undecodable(String),
    /// The deadline passed while the caller's handler waited for itself, or for actors of its node that waited
    /// for it. The text names them. In a message to another node, this becomes [`Deadline`](Self::Deadline).
    #[error(
        "no answer before the deadline, because {0}; cast the message, or make the call in `ctx.pipe`"
    )]
    Cycle(String),
    /// The answer depends on a change that could not be stored, for this reason.
    #[error("{NOT_STORED}{0}")]
    NotStored(String),
}

const NOT_STORED: &str = "the change was not stored: ";

/// [`Lost`] between nodes. A further variant would be a frame that a node of another release cannot read.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Lost")]
enum SentLost {
    Deadline,
    Dropped,
    Disconnected,
    Undecodable(String),
}

impl From<Lost> for SentLost {
    fn from(lost: Lost) -> Self {
        match lost {
            Lost::Deadline | Lost::Cycle(_) => Self::Deadline,
            Lost::Dropped => Self::Dropped,
            Lost::Disconnected => Self::Disconnected,
            Lost::Undecodable(why) => Self::Undecodable(why),
            Lost::NotStored(_) => Self::Undecodable(lost.to_string()),
        }
    }
}

impl From<SentLost> for Lost {
    fn from(sent: SentLost) -> Self {
        match sent {
            SentLost::Deadline => Self::Deadline,
            SentLost::Dropped => Self::Dropped,
            SentLost::Disconnected => Self::Disconnected,
            SentLost::Undecodable(why) => match why.strip_prefix(NOT_STORED) {
                Some(why) => Self::NotStored(why.to_owned()),
                None => Self::Undecodable(why),
            },
        }
    }
}

/// A failed call.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CallError {
    /// The message was not handled; a retry is safe.
    #[error("rejected: {0}")]
    Rejected(#[source] Why),
    /// The message may have been handled.
    #[error("outcome unknown: {0}")]
    Unknown(#[source] Lost),
}

/// A refused `cast` or `send`, with the message.
#[derive(Error)]
#[error("rejected: {why}")]
pub struct Rejected<M> {
    /// The message.
    pub message: M,
    /// The reason for the refusal.
    #[source]
    pub why: Why,
}

impl<M> fmt::Debug for Rejected<M> {
    /// Omits the message, which need not implement `Debug`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rejected").field("why", &self.why).finish_non_exhaustive()
    }
}

/// The cause of a failed start, without repeating that the start failed.
fn start_failure(exit: &Exit) -> &dyn fmt::Display {
    match exit {
        Exit::InitFailed(fault) | Exit::Failed(fault) => fault,
        exit => exit,
    }
}

/// A failed spawn. Nothing is left behind.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SpawnError {
    /// `start` returned a fault, panicked or was killed.
    #[error("the actor failed to start: {}", start_failure(.0))]
    Start(Exit),
    /// The start took too long and was cancelled.
    #[error("the actor did not start within {timeout_ms} ms")]
    Deadline {
        /// The time limit.
        timeout_ms: u64,
    },
    /// The node is stopping.
    #[error("the node is stopping and starts no more actors")]
    Stopping,
    /// No node has the required capacity.
    #[error("{0}")]
    NoCapacity(String),
    /// The actor can only run on its own node, but was to be started on another.
    #[error("the kind {kind:?} cannot be started on another node; add `.anywhere()` to its spec")]
    NotPortable {
        /// The kind of the actor.
        kind: String,
    },
    /// The selected node could not be reached or did not answer.
    #[error("the selected node did not answer: {0}")]
    Node(#[source] CallError),
    /// The selected node refused the request.
    #[error("the selected node refused: {0}")]
    Refused(String),
}

/// A failed operation on a name.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum NameError {
    /// Another actor has the name.
    #[error("the name {0:?} is taken")]
    Taken(String),
    /// No actor has the name.
    #[error("no actor has the name {0:?}")]
    Unknown(String),
    /// The named actor takes other messages.
    #[error("the actor named {0:?} takes messages of another type")]
    OtherProtocol(String),
    /// The actor has already ended.
    #[error("the actor for the name {0:?} has ended")]
    Ended(String),
    /// The name is empty or too long, or the reference is not that of an actor.
    #[error("invalid name {0:?}: {1}")]
    Unfit(String, &'static str),
    /// The node has reached the maximum number of names.
    #[error(
        "cannot register {0:?}: this node already has {1} names, the limit; unregister one first"
    )]
    TooMany(String, usize),
    /// A node that stores the name denied the request.
    #[error("access to the name {0:?} denied: {1}")]
    Denied(String, String),
    /// The nodes that store the name did not answer in time.
    #[error("the nodes that store the name {0:?} did not answer in time; try again")]
    Unreachable(String),
}
