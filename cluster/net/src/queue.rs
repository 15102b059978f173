//! The messages that wait for one lane of a link.

use std::{collections::VecDeque, task::Waker};

use bytes::BytesMut;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::{
    frame,
    limits::{BATCH_BYTES_MAX, BEFORE_LARGE_BYTES_MAX, FRAME_BYTES_MAX, FRAMED_BYTES_MAX},
    message::{Lane, Message, Pieces, Why},
    received::MessageBatch,
};

/// A bounded queue with many senders and one reader, the task of the lane's connection.
///
/// Its bounds count what was taken and not yet written too (`release`), so that a slow socket is
/// felt by the senders. The reader's waker is kept only while it found nothing: one wake a batch.
#[derive(Debug)]
pub(super) struct Queue {
    inner: Mutex<Inner>,
    room: Notify,
    lane: u16,
    bytes_max: usize,
    /// What may wait before a message that takes several frames.
    before_large_max: usize,
    messages_max: usize,
}

#[derive(Debug, Default)]
struct Inner {
    waiting: VecDeque<Waiting>,
    /// A buffer that was written, for the next batch.
    spare: BytesMut,
    bytes: usize,
    messages: usize,
    reader: Option<Waker>,
    /// Below this many bytes, waiting senders are notified; 0 if none wait.
    wanted: usize,
    closed: bool,
}

/// What waits to be written.
#[derive(Debug)]
pub(super) enum Waiting {
    /// Small messages, as frames already: their senders have done the reader's work, and nothing of
    /// them is left to be freed by another thread.
    Batch(Batch),
    Message(Message),
}

/// Whole frames, and what the queue's bounds count for them.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) frames: BytesMut,
    pub(super) messages: usize,
    pub(super) bytes: usize,
}

impl Waiting {
    /// The messages, as they were pushed.
    pub(super) fn into_messages(self) -> Vec<Message> {
        match self {
            Self::Batch(batch) => MessageBatch::new(batch.frames.freeze()).shared().collect(),
            Self::Message(message) => vec![message],
        }
    }
}

impl Queue {
    pub(super) fn new(lane: Lane, bytes_max: usize, messages_max: usize) -> Self {
        let before_large_max = match lane {
            Lane::Call => bytes_max.min(BEFORE_LARGE_BYTES_MAX),
            _ => bytes_max,
        };
        let (inner, room, lane) = (Mutex::default(), Notify::new(), lane.wire());
        Self { inner, room, lane, bytes_max, before_large_max, messages_max }
    }

    pub(super) fn push(&self, message: Message) -> Result<(), (Message, Why)> {
        if message.bytes() <= FRAMED_BYTES_MAX {
            return self.push_pieces(&Pieces::of(&message)).map_err(|why| (message, why));
        }
        match self.enter(message.bytes()) {
            Ok(mut inner) => {
                inner.waiting.push_back(Waiting::Message(message));
                wake_reader(inner);
                Ok(())
            }
            Err(why) => Err((message, why)),
        }
    }

    /// Takes a message of at most [`FRAMED_BYTES_MAX`].
    #[inline]
    pub(super) fn push_pieces(&self, message: &Pieces<'_>) -> Result<(), Why> {
        let bytes = message.bytes();
        let mut inner = self.enter(bytes)?;
        inner.batch(self.lane, message, bytes);
        wake_reader(inner);
        Ok(())
    }

    /// Counts a message of so many bytes, if it is taken.
    fn enter(&self, bytes: usize) -> Result<MutexGuard<'_, Inner>, Why> {
        let mut inner = self.lock();
        if inner.closed {
            return Err(Why::Closed);
        }
        if !self.fits(&inner, self.most_before(bytes)) {
            return Err(Why::Full);
        }
        inner.bytes = inner.bytes.saturating_add(bytes);
        inner.messages = inner.messages.saturating_add(1);
        Ok(inner)
    }

    /// Moves everything that waits into `taken`, which must be empty, and keeps `spare` for the
    /// next batch. Finding nothing, it keeps the waker for the next push.
    pub(super) fn take(&self, taken: &mut VecDeque<Waiting>, spare: &mut BytesMut, reader: &Waker) {
        let mut inner = self.lock();
        if inner.waiting.is_empty() {
            if !inner.reader.as_ref().is_some_and(|kept| kept.will_wake(reader)) {
                inner.reader = Some(reader.clone());
            }
        } else {
            std::mem::swap(&mut inner.waiting, taken);
        }
        if inner.spare.capacity() == 0 {
            inner.spare = std::mem::take(spare);
        }
    }

    /// Gives back the room of messages that were taken and are now written.
    pub(super) fn release(&self, messages: usize, bytes: usize) {
        let mut inner = self.lock();
        inner.messages = inner.messages.saturating_sub(messages);
        inner.bytes = inner.bytes.saturating_sub(bytes);
        if inner.wanted > 0 && self.fits(&inner, inner.wanted) {
            inner.wanted = 0;
            drop(inner);
            self.room.notify_waiters();
        }
    }

    /// Waits until a message of so many bytes could be taken or the queue is closed. Losing the future
    /// loses nothing.
    pub(super) async fn room(&self, bytes: usize) {
        let before = self.most_before(bytes);
        let mut notified = std::pin::pin!(self.room.notified());
        loop {
            notified.as_mut().enable();
            {
                let mut inner = self.lock();
                if inner.closed || self.fits(&inner, before) {
                    return;
                }
                inner.wanted = inner.wanted.max(before);
            }
            notified.as_mut().await;
            notified.set(self.room.notified());
        }
    }

    /// Refuses pushes from now on. What waits stays for the reader.
    pub(super) fn close(&self) {
        let mut inner = self.lock();
        inner.closed = true;
        wake_reader(inner);
        self.room.notify_waiters();
    }

    /// What still waits; the queue is left empty.
    pub(super) fn drain(&self) -> Vec<Message> {
        let waiting = std::mem::take(&mut self.lock().waiting);
        waiting.into_iter().flat_map(Waiting::into_messages).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lock().waiting.is_empty()
    }

    /// Whether the queue is empty and will stay so.
    pub(super) fn is_finished(&self) -> bool {
        let inner = self.lock();
        inner.closed && inner.waiting.is_empty()
    }

    /// What may wait before a message of this size.
    fn most_before(&self, bytes: usize) -> usize {
        if bytes > FRAME_BYTES_MAX { self.before_large_max } else { self.bytes_max }
    }

    fn fits(&self, inner: &Inner, before: usize) -> bool {
        inner.bytes < before && inner.messages < self.messages_max
    }

    /// No code that can panic runs under the lock, so a poisoned one is still consistent.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

/// Wakes the reader, if it found nothing, outside of the lock.
fn wake_reader(mut inner: MutexGuard<'_, Inner>) {
    let reader = inner.reader.take();
    drop(inner);
    if let Some(reader) = reader {
        reader.wake();
    }
}

impl Inner {
    /// Puts a small message behind those that wait.
    fn batch(&mut self, lane: u16, message: &Pieces<'_>, bytes: usize) {
        match self.waiting.back_mut() {
            Some(Waiting::Batch(batch)) if batch.has_room(bytes) => {
                batch.push(lane, message, bytes);
            }
            _ => {
                let mut batch =
                    Batch { frames: std::mem::take(&mut self.spare), ..Batch::default() };
                batch.push(lane, message, bytes);
                self.waiting.push_back(Waiting::Batch(batch));
            }
        }
    }
}

impl Batch {
    /// Whether it stays one write.
    fn has_room(&self, bytes: usize) -> bool {
        self.frames.len().saturating_add(bytes) < BATCH_BYTES_MAX
    }

    fn push(&mut self, lane: u16, message: &Pieces<'_>, bytes: usize) {
        frame::whole(&mut self.frames, lane, message);
        self.messages = self.messages.saturating_add(1);
        self.bytes = self.bytes.saturating_add(bytes);
    }
}
