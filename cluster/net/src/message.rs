//! Messages and lanes.

use bytes::Bytes;
use mobula_actors::id::ActorId;
use thiserror::Error;

/// One message between two nodes. The network layer does not interpret its content.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The kind of message, as numbered by the caller.
    pub kind: u8,
    /// The receiver, as numbered by the caller.
    pub target: u64,
    /// A small encoded part, at most 32 KiB.
    pub head: Bytes,
    /// The raw payload. In a received message it shares a 64 KiB buffer unless it is larger than a
    /// frame: copy a small payload that is kept for long.
    pub payload: Bytes,
}

impl Message {
    /// The size that counts against the limits of a lane: head, payload and frame header.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.head.len().saturating_add(self.payload.len()).saturating_add(super::frame::HEADER)
    }
}

/// A small message in separate pieces, which the lane copies.
#[derive(Clone, Copy, Debug)]
pub struct Pieces<'a> {
    /// As in [`Message`].
    pub kind: u8,
    /// As in [`Message`].
    pub target: u64,
    /// Together the head.
    pub head: [&'a [u8]; 2],
    /// Together the payload.
    pub payload: &'a [Bytes],
}

impl<'a> Pieces<'a> {
    pub(super) fn of(message: &'a Message) -> Self {
        let Message { kind, target, head, payload } = message;
        let payload = std::slice::from_ref(payload);
        Self { kind: *kind, target: *target, head: [head, &[]], payload }
    }

    #[inline]
    pub(super) fn head_bytes(&self) -> usize {
        let [front, back] = self.head;
        front.len().saturating_add(back.len())
    }

    #[inline]
    pub(super) fn payload_bytes(&self) -> usize {
        self.payload.iter().map(Bytes::len).fold(0, usize::saturating_add)
    }

    /// As [`Message::bytes`].
    #[inline]
    pub fn bytes(&self) -> usize {
        let parts = self.head_bytes().saturating_add(self.payload_bytes());
        parts.saturating_add(super::frame::HEADER)
    }
}

/// Which of the messages that wait in a lane a message may overtake. Only a message of at most
/// [`FRAMED_BYTES_MAX`](crate::FRAMED_BYTES_MAX) overtakes, and only to get ahead of a larger one.
///
/// Internals: no promise of stability.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// It overtakes nothing, and nothing overtakes it.
    Strict,
    /// It overtakes nothing, but may be overtaken.
    Patient,
    /// It may overtake those for other actors, and patient ones.
    PerActor(ActorId),
}

impl Order {
    pub(super) fn may_overtake(self, earlier: Self) -> bool {
        matches!(self, Self::PerActor(_)) && earlier != Self::Strict && earlier != self
    }
}

/// An ordered stream of messages between two nodes. There is no order between lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lane {
    /// For membership, gossip and other urgent messages. Has priority over calls.
    Control,
    /// Messages between actors.
    Call,
    /// For parts of large transfers. Uses a connection of its own, which is dialed at the first
    /// push.
    Bulk,
}

impl Lane {
    /// Every lane.
    pub const ALL: [Self; 3] = [Self::Control, Self::Call, Self::Bulk];
}

/// A message that a lane did not accept, returned to the sender.
#[derive(Debug, Error)]
#[error("message not sent: {why}")]
pub struct Refused {
    /// The message, untouched.
    pub message: Message,
    /// The reason.
    pub why: Why,
}

/// Why a lane refused a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Why {
    /// The lane is full: wait for [`Link::room`](crate::Link::room).
    #[error("the lane is full: wait until the peer has read more")]
    Full,
    /// A part of the message is larger than it may be.
    #[error("a part of {bytes} bytes exceeds the limit of {max}: split the message")]
    TooLarge {
        /// The size of that part.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The link is closed or closing.
    #[error("the link is closed: dial the peer again")]
    Closed,
    /// Never returned: a peer that does not listen gets bulk messages on the call lane.
    #[error("the peer does not listen, so no bulk connection can be dialed: let it connect first")]
    NoAddress,
}
