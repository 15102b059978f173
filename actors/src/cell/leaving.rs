//! What a cell knows of a [departure](crate::runtime::departure), and the messages that it holds meanwhile.

use std::any::Any;
use std::collections::VecDeque;

use crate::cell::state::{HOLDING, LEAVING, Phase, STAYS};
use crate::cell::{CellState, Envelope, Metadata, SIGNALLED};
use crate::mailbox::sync::Ordering;

/// A message that has been taken out of the queue without being handled. It comes before the messages in the
/// queue.
pub(crate) struct Held {
    pub(crate) message: Box<dyn Any + Send>,
    pub(crate) metadata: Metadata,
}

impl Held {
    pub(crate) fn of<M: Send + 'static>(envelope: Envelope<M>) -> Self {
        let (message, metadata) = envelope.split();
        Self { message: Box::new(message), metadata }
    }

    pub(crate) fn typed<M: 'static>(self) -> Option<Envelope<M>> {
        let Metadata { deadline_ms, credit, .. } = self.metadata;
        Some(Envelope { message: *self.message.downcast().ok()?, deadline_ms, credit })
    }
}

impl CellState {
    /// Whether the run departs, and does not serve meanwhile. Its pipes then deliver their results as signals.
    pub(crate) fn is_leaving(&self) -> bool {
        self.flags.load(Ordering::Acquire) & LEAVING != 0
    }

    pub(crate) fn set_leaving(&self, is_leaving: bool) {
        if is_leaving {
            self.flags.fetch_or(LEAVING, Ordering::SeqCst);
        } else {
            self.flags.fetch_and(!LEAVING, Ordering::SeqCst);
        }
    }

    /// Whether there is a run that serves.
    pub(crate) fn is_staying(&self) -> bool {
        let inner = self.inner();
        matches!(inner.phase, Phase::Starting | Phase::Running) && !self.is_leaving()
    }

    /// Whether the run cannot simply take the next message from its queue.
    #[inline]
    pub(crate) fn is_leaving_or_holding(&self) -> bool {
        self.flags.load(Ordering::Acquire) & (LEAVING | HOLDING) != 0
    }

    pub(crate) fn has_signal(&self) -> bool {
        self.flags.load(Ordering::Acquire) & SIGNALLED != 0
    }

    /// Records that the run does not move after all (DP-2).
    pub(crate) fn stay(&self) {
        let _inner = self.inner();
        self.flags.fetch_or(STAYS, Ordering::SeqCst);
        self.flags.fetch_and(!LEAVING, Ordering::SeqCst);
    }

    pub(crate) fn hold(&self, message: Held) {
        let mut inner = self.inner();
        inner.cold().held.push_back(message);
        self.flags.fetch_or(HOLDING, Ordering::SeqCst);
    }

    /// Puts `messages`, of which there is at least one, ahead of all that wait.
    pub(crate) fn hold_first(&self, mut messages: VecDeque<Held>) {
        let mut inner = self.inner();
        messages.append(&mut inner.cold().held);
        inner.cold().held = messages;
        self.flags.fetch_or(HOLDING, Ordering::SeqCst);
    }

    pub(crate) fn take_held(&self) -> Option<Held> {
        if self.flags.load(Ordering::Acquire) & HOLDING == 0 {
            return None;
        }
        let mut inner = self.inner();
        let held = &mut inner.cold().held;
        let message = held.pop_front();
        if held.is_empty() {
            self.flags.fetch_and(!HOLDING, Ordering::SeqCst);
        }
        message
    }

    pub(crate) fn held_count(&self) -> usize {
        if self.flags.load(Ordering::Acquire) & HOLDING == 0 {
            return 0;
        }
        self.inner().cold().held.len()
    }
}
