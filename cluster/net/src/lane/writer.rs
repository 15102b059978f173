//! Writes the messages of a lane in batches.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    task::{Context, Poll, Waker, ready},
};

use bytes::{Buf, Bytes, BytesMut};
use futures::AsyncWrite;

use crate::{
    frame::{self, Header},
    limits::{BATCH_BYTES_MAX, DIRECT_BYTES_MIN, MUXER_FRAME_BYTES, OWN_BYTES_MAX},
    message::{Lane, Message, Order},
    queue::{Batch, Queue, Waiting},
    received::MessageBatch,
};

/// Collects messages into batches and writes each with as few calls as possible.
#[derive(Debug)]
pub(crate) struct Writer {
    lane: u16,
    own: BytesMut,
    out: BytesMut,
    at: usize,
    /// The rest of a large payload part, written after `out` from where it lies.
    tail: Bytes,
    /// A message that is cut into frames, and how much of it went into frames.
    current: Option<(Message, usize)>,
    taken: VecDeque<(Order, Waiting)>,
    /// A buffer that was written.
    spare: BytesMut,
    /// What lies in `out` and is not all handed to the socket yet, in order.
    unwritten: VecDeque<Unwritten>,
}

/// Messages in a batch.
#[derive(Debug)]
enum Unwritten {
    /// A message whose first frame begins at `start`.
    Message { start: usize, message: Message },
    /// Small messages, whose frames lie between the two places.
    Frames { start: usize, end: usize, messages: usize, bytes: usize },
}

impl Writer {
    pub(crate) fn new(lane: Lane) -> Self {
        Self {
            lane: lane.wire(),
            own: BytesMut::new(),
            out: BytesMut::new(),
            at: 0,
            tail: Bytes::new(),
            current: None,
            taken: VecDeque::new(),
            spare: BytesMut::new(),
            unwritten: VecDeque::new(),
        }
    }

    /// Whether all that was taken is handed to the socket.
    pub(crate) fn is_idle(&self) -> bool {
        let is_written = self.at == self.out.len() && self.tail.is_empty();
        is_written && self.current.is_none() && self.taken.is_empty() && self.own.is_empty()
    }

    /// Puts one of the link's own frames in front of what waits. Dropped when too many wait.
    pub(crate) fn own(&mut self, kind: u8, target: u64, body: &[u8]) {
        if self.own.len() < OWN_BYTES_MAX {
            frame::own(&mut self.own, kind, target, body);
        }
    }

    /// Writes until nothing waits (`Ready`), the socket is full, or `budget` is spent (both
    /// `Pending`, with a wake to come). Without `may_take`, it only finishes the messages that it has
    /// already taken from `queue`, and gives their room back.
    pub(crate) fn poll<S: AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        queue: Option<&Queue>,
        may_take: bool,
        budget: &mut usize,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            if self.at == self.out.len() && self.tail.is_empty() {
                self.fill(queue.filter(|_| may_take), cx.waker());
                if self.out.is_empty() {
                    return Poll::Ready(Ok(()));
                }
            }
            if *budget == 0 {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let rest = self.out.get(self.at..).filter(|rest| !rest.is_empty());
            let written =
                ready!(Pin::new(&mut *stream).poll_write(cx, rest.unwrap_or(&self.tail)))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            *budget = budget.saturating_sub(written);
            self.advance(written, queue);
        }
    }

    /// Starts the next batch.
    fn fill(&mut self, queue: Option<&Queue>, waker: &Waker) {
        self.out.clear();
        self.at = 0;
        self.out.extend_from_slice(&self.own);
        self.own.clear();
        while self.out.len() < BATCH_BYTES_MAX && self.tail.is_empty() {
            if let Some((message, offset)) = self.current.take() {
                self.put(message, offset);
                continue;
            }
            match self.next(queue, waker) {
                Some(Waiting::Message(message)) => self.put(message, 0),
                Some(Waiting::Batch(batch)) => self.put_batch(batch),
                None => return,
            }
        }
    }

    fn next(&mut self, queue: Option<&Queue>, waker: &Waker) -> Option<Waiting> {
        if self.taken.is_empty() {
            queue?.take(&mut self.taken, &mut self.spare, waker);
        }
        self.taken.pop_front().map(|(_, waiting)| waiting)
    }

    /// Writes from the frames where they lie, if nothing stands before them.
    fn put_batch(&mut self, batch: Batch) {
        let Batch { mut frames, messages, bytes } = batch;
        let start = self.out.len();
        if start == 0 {
            std::mem::swap(&mut self.out, &mut frames);
        } else {
            self.out.extend_from_slice(&frames);
        }
        frames.clear();
        self.spare = frames;
        self.unwritten.push_back(Unwritten::Frames { start, end: self.out.len(), messages, bytes });
    }

    /// Puts one frame into the batch.
    fn put(&mut self, message: Message, offset: usize) {
        let start = self.out.len();
        let part = frame::begin(&mut self.out, self.lane, &message, offset);
        let end = offset.saturating_add(part);
        // A large part is copied up to the muxer's next cut only, so that no cut is short.
        let cut = self.out.len().checked_rem(MUXER_FRAME_BYTES).unwrap_or(0);
        let lead = if part < DIRECT_BYTES_MIN {
            part
        } else {
            MUXER_FRAME_BYTES.saturating_sub(cut).min(part)
        };
        let copied = offset.saturating_add(lead);
        self.out.extend_from_slice(message.payload.get(offset..copied).unwrap_or_default());
        if copied < end {
            self.tail = message.payload.slice(copied..end);
        }
        let more = end < message.payload.len();
        if more {
            self.current = Some((message.clone(), end));
        }
        if offset == 0 {
            self.unwritten.push_back(Unwritten::Message { start, message });
        }
    }

    fn advance(&mut self, written: usize, queue: Option<&Queue>) {
        if self.at == self.out.len() {
            self.tail.advance(written);
            if self.tail.is_empty() {
                // Even an empty rest would keep all of the payload.
                self.tail = Bytes::new();
            }
            return;
        }
        self.at = self.at.saturating_add(written);
        let (mut messages, mut bytes) = (0_usize, 0_usize);
        while let Some((more_messages, more_bytes)) =
            self.unwritten.front().and_then(|first| first.written(self.at))
        {
            self.unwritten.pop_front();
            messages = messages.saturating_add(more_messages);
            bytes = bytes.saturating_add(more_bytes);
        }
        if let Some(queue) = queue.filter(|_| messages > 0) {
            queue.release(messages, bytes);
        }
    }

    /// The messages of which no byte was handed to the socket, in order.
    pub(crate) fn into_unwritten(self) -> Vec<Message> {
        let Self { out, at, unwritten, taken, .. } = self;
        let out = out.freeze();
        let begun = unwritten.into_iter().flat_map(|unwritten| unwritten.into_messages(&out, at));
        begun.chain(taken.into_iter().flat_map(|(_, waiting)| waiting.into_messages())).collect()
    }
}

impl Unwritten {
    /// How many messages and bytes they were, once nothing of them could come back.
    fn written(&self, at: usize) -> Option<(usize, usize)> {
        match self {
            Self::Message { start, message } => (*start < at).then(|| (1, message.bytes())),
            Self::Frames { end, messages, bytes, .. } => {
                (*end <= at).then_some((*messages, *bytes))
            }
        }
    }

    /// The messages of which no byte was handed to the socket: none that begins before `at`.
    fn into_messages(self, out: &Bytes, at: usize) -> Vec<Message> {
        let (mut start, end) = match self {
            Self::Message { message, .. } => return vec![message],
            Self::Frames { start, end, .. } => (start, end),
        };
        while start < at {
            let header = out.get(start..).and_then(Header::peek);
            let Some(bytes) = header.and_then(|header| header.frame_bytes().ok()) else {
                return Vec::new();
            };
            start = start.saturating_add(bytes);
        }
        MessageBatch::new(out.slice(start.min(end)..end)).shared().collect()
    }
}
