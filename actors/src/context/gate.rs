//! Holds the answers and publications of an actor back until the state that they may show is stored.
//!
//! A handler or a pipe is polled inside a gate. `Reply::send` and topics look for it, so it also covers a reply
//! that the actor has kept from an earlier message.
//!
//! Invariant **HB-1**: whatever passes a gate leaves only once all changes are stored that had begun before it.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};

use pin_project_lite::pin_project;
use scoped_tls::scoped_thread_local;

use crate::context::receipts::{Output, Receipts};
use crate::runtime::alarm::current_cell;

scoped_thread_local!(static GATE: Gate);

pub(crate) struct Gate {
    receipts: Arc<Receipts>,
    place: Place,
}

enum Place {
    /// In a handler of the actor whose cell has this address. It sees the present state.
    Handler(Option<usize>),
    /// Beside the actor. It has seen at most the state of this checkpoint.
    Beside(u64),
}

/// A change of the current actor that is not stored yet. Internal: no promise of stability.
pub struct PendingChange {
    receipts: Arc<Receipts>,
    sequence: u64,
}

pin_project! {
    /// A future that is polled inside a gate, if it has one.
    pub(crate) struct Gated<F> {
        #[pin]
        pub(crate) future: F,
        pub(crate) gate: Option<Gate>,
    }
}

impl Gate {
    /// Returns the gate for a handler of the current actor.
    pub(super) fn of_handler(receipts: Arc<Receipts>) -> Self {
        Self { receipts, place: Place::Handler(current_cell()) }
    }

    /// Returns the gate for a task that starts now, if it needs one.
    pub(super) fn of_task(receipts: &Arc<Receipts>) -> Option<Self> {
        let place = Place::Beside(receipts.pending(None)?);
        Some(Self { receipts: receipts.clone(), place })
    }

    #[inline(never)]
    fn pending_change(&self) -> Option<PendingChange> {
        let (cell, sequence) = match self.place {
            Place::Handler(cell) => (cell, None),
            Place::Beside(sequence) => (None, Some(sequence)),
        };
        // A new actor is first polled inside the turn of its spawner.
        if cell != current_cell() {
            return None;
        }
        let sequence = self.receipts.pending(sequence)?;
        Some(PendingChange { receipts: self.receipts.clone(), sequence })
    }
}

impl PendingChange {
    /// The number of answers and publications that can wait for the checkpoints of one actor.
    pub const WAITING_MAX: usize = 65_536;

    /// Returns the change that the calling code may have seen, if it is part of an actor that has one.
    #[inline]
    #[must_use]
    pub fn current() -> Option<Self> {
        if GATE.is_set() { GATE.with(Gate::pending_change) } else { None }
    }

    /// Like [`current`](Self::current), for an item of a stream. Its sender waits for room, so in a handler it cannot
    /// wait for the checkpoint that follows that handler.
    pub(crate) fn before_stream_item() -> Option<Self> {
        let mut change = Self::current()?;
        if current_cell().is_some() {
            change.sequence = change.sequence.min(change.receipts.last_sent());
        }
        Some(change)
    }

    /// Whether so much waits already that a further publication has to be refused.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.receipts.waiting() >= Self::WAITING_MAX
    }

    /// Calls `publish` once the change is stored, or never if it is undone.
    pub fn then_publish(self, publish: impl FnOnce() + Send + 'static) {
        self.then(Output::Publication(Box::new(publish)));
    }

    pub(crate) fn then(self, output: Output) {
        self.receipts.defer(self.sequence, output);
    }
}

impl fmt::Debug for PendingChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PendingChange").field(&self.sequence).finish()
    }
}

impl<F: Future> Future for Gated<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<F::Output> {
        let mut this = self.project();
        inside(this.gate.as_ref(), &mut || this.future.as_mut().poll(cx))
    }
}

/// Takes `poll` as an object, so that the code of a handler is not copied into both branches.
fn inside<R>(gate: Option<&Gate>, poll: &mut dyn FnMut() -> R) -> R {
    match gate {
        Some(gate) => GATE.set(gate, poll),
        None => poll(),
    }
}
