//! The messages that wait for one lane of a link.
//!
//! - **OT-1** A small message overtakes large ones where their `Order` allows it, even one that is partly
//!   written, but cannot keep them from being written.

use std::{collections::VecDeque, sync::Arc, task::Waker};

use bytes::{Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::{
    frame,
    limits::{
        BATCH_BYTES_MAX, BEFORE_LARGE_BYTES_MAX, EARLY_WRITE_BYTES, FRAME_BYTES_MAX,
        FRAMED_BYTES_MAX, OVERTAKEN_MAX, OVERTAKING_BYTES_MAX, PACED_FRAMES,
    },
    message::{Lane, Message, Order, Pieces, Why},
    received::MessageBatch,
};

/// A bounded queue with many senders and one reader, the task of the lane's connection.
///
/// Its bounds count what was taken and not yet written too (`release`), so that a slow socket is
/// felt by the senders. The reader is woken for the first message after it has found nothing, and
/// whenever `EARLY_WRITE_BYTES` have gathered.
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
    waiting: VecDeque<(Order, Waiting)>,
    /// How many of those are not batches.
    large: usize,
    /// How much of the payload of the first of them has been taken in frames.
    begun: usize,
    /// The bytes that have overtaken them since one of their frames was taken.
    overtaking: usize,
    /// The number of their next frames that are paced, because a small message has overtaken a long one.
    paced_frames: u8,
    /// A buffer that was written, for the next batch.
    spare: BytesMut,
    bytes: usize,
    messages: usize,
    reader: Option<Arc<Waker>>,
    /// The reader has found nothing, and is woken by the next push.
    is_reader_idle: bool,
    /// Messages that were pushed since then.
    pushes: usize,
    /// Several messages were pushed the last time before the reader caught up.
    comes_in_bursts: bool,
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

    pub(super) fn push(&self, order: Order, message: Message) -> Result<(), (Message, Why)> {
        if message.bytes() <= FRAMED_BYTES_MAX {
            return self.push_pieces(order, &Pieces::of(&message)).map_err(|why| (message, why));
        }
        match self.enter(message.bytes()) {
            Ok(mut inner) => {
                inner.waiting.push_back((order, Waiting::Message(message)));
                inner.large = inner.large.saturating_add(1);
                wake_reader(inner, false);
                Ok(())
            }
            Err(why) => Err((message, why)),
        }
    }

    /// Takes a message of at most [`FRAMED_BYTES_MAX`].
    #[inline]
    pub(super) fn push_pieces(&self, order: Order, message: &Pieces<'_>) -> Result<(), Why> {
        let bytes = message.bytes();
        let mut inner = self.enter(bytes)?;
        let gathered = inner.batch(self.lane, order, message, bytes);
        let has_enough =
            gathered >= EARLY_WRITE_BYTES && gathered.saturating_sub(bytes) < EARLY_WRITE_BYTES;
        wake_reader(inner, has_enough);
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
        inner.pushes = inner.pushes.saturating_add(1);
        Ok(inner)
    }

    /// Moves everything that waits into `taken`, which must be empty, and keeps `spare` for the
    /// next batch. Finding nothing, it keeps the waker for the next push.
    pub(super) fn take(
        &self,
        taken: &mut VecDeque<(Order, Waiting)>,
        spare: &mut BytesMut,
        reader: &Waker,
    ) {
        let mut inner = self.lock();
        if inner.waiting.is_empty() {
            inner.wait(reader);
        } else {
            std::mem::swap(&mut inner.waiting, taken);
            (inner.large, inner.overtaking) = (0, 0);
        }
        if inner.spare.capacity() == 0 {
            inner.spare = std::mem::take(spare);
        }
    }

    /// Replaces `frames` with the next batch, or with the beginning of the next frame of a large message,
    /// and returns the bytes that follow. They count as written. Finding nothing that it may take, it
    /// keeps the waker.
    pub(super) fn take_frames(
        &self,
        frames: &mut BytesMut,
        reader: &Waker,
        may_take_large: impl FnOnce() -> bool,
    ) -> Option<Bytes> {
        let mut inner = self.lock();
        let Inner { waiting, large, begun, overtaking, paced_frames, .. } = &mut *inner;
        let message = match waiting.front() {
            Some((_, Waiting::Batch(_))) => return self.pop_batch(inner, frames).then(Bytes::new),
            Some((_, Waiting::Message(message))) if may_take_large() => message,
            _ => {
                inner.wait(reader);
                return None;
            }
        };
        frames.clear();
        let (start, bytes) = (*begun, message.bytes());
        *begun = start.saturating_add(frame::begin(frames, self.lane, message, start));
        (*overtaking, *paced_frames) = (0, paced_frames.saturating_sub(1));
        let part = message.payload.slice(start..*begun);
        if *begun == message.payload.len() {
            waiting.pop_front();
            (*large, *begun) = (large.saturating_sub(1), 0);
        }
        if start == 0 {
            self.release_locked(inner, 1, bytes);
        }
        Some(part)
    }

    /// Like [`take_frames`](Self::take_frames), but only if a batch is next that should not wait for
    /// further messages: it is large enough, or none are expected.
    pub(super) fn take_batch(&self, frames: &mut BytesMut) -> bool {
        let inner = self.lock();
        let is_due = !inner.comes_in_bursts || inner.bytes >= EARLY_WRITE_BYTES;
        is_due && self.pop_batch(inner, frames)
    }

    fn pop_batch(&self, mut inner: MutexGuard<'_, Inner>, frames: &mut BytesMut) -> bool {
        let next = inner.waiting.pop_front_if(|(_, next)| matches!(next, Waiting::Batch(_)));
        let Some((_, Waiting::Batch(batch))) = next else { return false };
        inner.spare = std::mem::replace(frames, batch.frames);
        inner.spare.clear();
        self.release_locked(inner, batch.messages, batch.bytes);
        true
    }

    /// Whether a message is likely to be followed by others before the reader has caught up.
    pub(super) fn comes_in_bursts(&self) -> bool {
        self.lock().comes_in_bursts
    }

    /// Whether a small message has recently overtaken one of several frames, so that more are likely to.
    pub(super) fn is_overtaken(&self) -> bool {
        let inner = self.lock();
        inner.paced_frames > 0 && inner.large > 0
    }

    /// The number of messages that have not been written.
    pub(super) fn messages(&self) -> usize {
        self.lock().messages
    }

    /// Whether some frames of a message have been taken, but not all.
    pub(super) fn is_in_message(&self) -> bool {
        self.lock().begun > 0
    }

    /// Gives back the room of messages that were taken and are now written.
    pub(super) fn release(&self, messages: usize, bytes: usize) {
        self.release_locked(self.lock(), messages, bytes);
    }

    fn release_locked(&self, mut inner: MutexGuard<'_, Inner>, messages: usize, bytes: usize) {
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
        wake_reader(inner, false);
        self.room.notify_waiters();
    }

    /// Empties the queue, and returns the messages of which no frame has been taken.
    pub(super) fn drain(&self) -> Vec<Message> {
        let mut inner = self.lock();
        let mut is_begun = std::mem::take(&mut inner.begun) > 0;
        let waiting = std::mem::take(&mut inner.waiting).into_iter().map(|(_, waiting)| waiting);
        drop(inner);
        let whole =
            waiting.filter(|it| matches!(it, Waiting::Batch(_)) || !std::mem::take(&mut is_begun));
        whole.flat_map(Waiting::into_messages).collect()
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

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

/// Wakes the reader outside of the lock, if it has found nothing or a batch `has_enough`.
#[inline]
fn wake_reader(mut inner: MutexGuard<'_, Inner>, has_enough: bool) {
    if std::mem::take(&mut inner.is_reader_idle) || has_enough {
        let reader = inner.reader.clone();
        drop(inner);
        reader.inspect(|reader| reader.wake_by_ref());
    }
}

impl Inner {
    fn wait(&mut self, reader: &Waker) {
        if !self.reader.as_ref().is_some_and(|kept| kept.will_wake(reader)) {
            self.reader = Some(Arc::new(reader.clone()));
        }
        self.is_reader_idle = true;
        if self.pushes > 0 {
            self.comes_in_bursts = std::mem::take(&mut self.pushes) > 1;
        }
    }

    /// Adds a small message to a batch, and returns the bytes that the batch counts for.
    #[inline]
    fn batch(&mut self, lane: u16, order: Order, message: &Pieces<'_>, bytes: usize) -> usize {
        let (place, order) = match self.large {
            // Nothing will have to overtake a batch that is ahead of all large messages.
            0 => (self.waiting.len(), Order::Strict),
            _ => (self.place_for(order, bytes), order),
        };
        let is_first = self.large == 0 || place == 1;
        if let Some((its_order, Waiting::Batch(batch))) =
            self.waiting.get_mut(place.wrapping_sub(1))
            && (is_first || *its_order == order)
            && batch.has_room(bytes)
        {
            batch.push(lane, message, bytes);
            return batch.bytes;
        }
        let mut batch = Batch { frames: std::mem::take(&mut self.spare), ..Batch::default() };
        batch.push(lane, message, bytes);
        self.waiting.insert(place, (order, Waiting::Batch(batch)));
        bytes
    }

    /// Returns the place of the first large message that a small one may overtake, or else the end (OT-1).
    #[cold]
    fn place_for(&mut self, order: Order, bytes: usize) -> usize {
        let from_the_end = self.waiting.iter().enumerate().rev().take(OVERTAKEN_MAX);
        let passed = from_the_end.take_while(|(_, (earlier, _))| order.may_overtake(*earlier));
        match passed.filter(|(_, (_, it))| matches!(it, Waiting::Message(_))).last() {
            Some((place, (_, overtaken))) if self.overtaking < OVERTAKING_BYTES_MAX => {
                if matches!(overtaken, Waiting::Message(it) if it.bytes() > FRAME_BYTES_MAX) {
                    self.paced_frames = PACED_FRAMES;
                }
                self.overtaking = self.overtaking.saturating_add(bytes);
                place
            }
            _ => self.waiting.len(),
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
