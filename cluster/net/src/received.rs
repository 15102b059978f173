//! Messages that are read in place, from the buffer in which they arrived.

use std::iter;

use bytes::Bytes;

use super::{frame::WholeFrame, message::Message};

/// Consecutive messages of a lane, each of which fits into one frame.
#[derive(Debug)]
pub struct MessageBatch {
    frames: Bytes,
}

/// A borrowed [`Message`].
#[derive(Clone, Copy, Debug)]
pub struct MessageRef<'a> {
    /// As in [`Message`].
    pub kind: u8,
    /// As in [`Message`].
    pub target: u64,
    /// As in [`Message`].
    pub head: &'a [u8],
    payload: &'a [u8],
    /// The buffer that contains the payload.
    buffer: &'a Bytes,
}

impl MessageBatch {
    pub(super) fn new(frames: Bytes) -> Self {
        Self { frames }
    }

    /// The messages, in the order in which they were sent.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = MessageRef<'_>> {
        let (buffer, mut rest) = (&self.frames, &self.frames[..]);
        iter::from_fn(move || {
            let WholeFrame { header, head, payload, behind } = WholeFrame::first(rest)?;
            rest = behind;
            Some(MessageRef { kind: header.kind, target: header.target, head, payload, buffer })
        })
    }

    /// The same messages, as values that share the buffer of the batch.
    pub(super) fn shared(&self) -> impl Iterator<Item = Message> {
        self.iter().map(|message| Message {
            kind: message.kind,
            target: message.target,
            head: self.frames.slice_ref(message.head),
            payload: message.payload(),
        })
    }
}

impl MessageRef<'_> {
    /// Returns the payload without copying it.
    #[inline]
    #[must_use]
    pub fn payload(&self) -> Bytes {
        self.buffer.slice_ref(self.payload)
    }

    /// Copies the head, and shares the payload.
    #[must_use]
    pub fn to_message(self) -> Message {
        let Self { kind, target, head, .. } = self;
        Message { kind, target, head: Bytes::copy_from_slice(head), payload: self.payload() }
    }
}

impl<'a> From<&'a Message> for MessageRef<'a> {
    fn from(message: &'a Message) -> Self {
        let Message { kind, target, head, payload } = message;
        Self { kind: *kind, target: *target, head, payload, buffer: payload }
    }
}
