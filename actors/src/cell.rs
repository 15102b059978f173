//! The part of an actor that survives its runs: the mailbox, the epoch and the monitors.
//!
//! A cell has two channels. Messages wait in the queue. Signals (stop, kill, monitor notices, the
//! next run) wait in a short list that is checked before each message.
//!
//! Invariants:
//! - **K-1** Signals overtake a full mailbox.
//! - **K-2** When a run ends, its state and its pipes are dropped first, then its names are
//!   released, then monitors and the supervisor are notified, each once.
//! - **K-3** A cell that has ended for good refuses every message and answers every queued call
//!   with `Rejected(Stopped)`. An unsupervised or retired actor has ended for good before its end
//!   is reported.
//! - **K-4** Epochs only increase.
//! - **K-5** A stop, kill or notice for one run never reaches another run.
//! - **K-6** No user code runs under the lock of the cell, and none can prevent the cell from
//!   reporting an end.

mod control;
mod ending;
mod envelope;
mod inspect;
mod leaving;
mod links;
mod reports;
mod signal;
mod starting;
mod state;

use std::any::Any;
use std::ops::Deref;
use std::sync::Arc;
use std::task::{Context, Poll};

pub use crate::cell::control::{Activity, Control};
pub(crate) use crate::cell::envelope::{Envelope, Metadata};
pub(crate) use crate::cell::leaving::Held;
pub(crate) use crate::cell::signal::Signal;
pub(crate) use crate::cell::starting::{StartReceiver, StartSender};
use crate::cell::state::{
    AWAKE, CLOSED, HOLDING, KILLED, LEAVING, Phase, RETIRED, SIGNALLED, STAYS, STOPPING,
};
pub(crate) use crate::cell::state::{CellState, Supervision};
use crate::error::{Rejected, Why};
use crate::id::{ActorId, Epoch};
use crate::mailbox::sync::{Ordering, fence};
use crate::mailbox::wakes;
use crate::mailbox::{Consumer, PushError, Pushed, Queue};
use crate::observe::{KindInfo, is_traced};

/// The order of the fields matters. The fields that the run writes with every message lie next to
/// the consumer end of the queue, 48 bytes before the fields that senders read. Since cells are
/// aligned to 16 bytes, no cache line contains both. If they share one, a call takes a tenth
/// longer.
#[repr(C)]
pub(crate) struct Cell<M> {
    queue: Queue<Envelope<M>>,
    state: CellState,
}

impl<M: Send + 'static> Cell<M> {
    pub(crate) fn new(
        kind_info: Arc<KindInfo>,
        id: ActorId,
        mailbox_messages: usize,
        supervision: Option<Supervision>,
        parent: Option<ActorId>,
    ) -> Self {
        let queue = match mailbox_messages {
            usize::MAX => Queue::unbounded(),
            bound => Queue::bounded(bound),
        };
        Self { queue, state: CellState::new(kind_info, id, supervision, parent) }
    }

    pub(crate) fn queue(&self) -> &Queue<Envelope<M>> {
        &self.queue
    }

    /// For a run that takes long for each message.
    #[must_use]
    pub(crate) fn prompt(mut self) -> Self {
        self.queue = self.queue.prompt();
        self
    }

    /// Enqueues a message without waiting.
    #[inline]
    pub(crate) fn cast(&self, message: M) -> Result<(), Rejected<M>> {
        let mut envelope = Envelope::new(message, 0);
        envelope.attach_span(self);
        let pushed = self.pushed(self.queue.push(envelope));
        pushed.map_err(|(envelope, why)| Rejected { message: envelope.into_message(self), why })
    }

    /// Enqueues a message without waiting, unless other senders are already waiting for capacity. A
    /// refused message is returned, to wait behind them; if the actor has ended, this is detected
    /// there.
    #[inline(always)]
    pub(crate) fn push_in_order(&self, mut envelope: Envelope<M>) -> Result<(), Envelope<M>> {
        envelope.attach_span(self);
        self.push_untraced(envelope)
    }

    /// Like [`push_in_order`](Self::push_in_order), without the current span.
    #[inline(always)]
    pub(crate) fn push_untraced(&self, envelope: Envelope<M>) -> Result<(), Envelope<M>> {
        if self.queue.is_awaited() {
            return Err(envelope);
        }
        match self.queue.push(envelope) {
            Ok(pushed) => {
                self.after_push(pushed);
                Ok(())
            }
            Err(PushError::Full(envelope) | PushError::Closed(envelope)) => Err(envelope),
        }
    }

    /// Enqueues `message` in the common case: it has no span, there is capacity, and no other sender
    /// is waiting. Returns whether it did.
    #[inline(always)]
    pub(crate) fn push_from(&self, message: &mut Option<M>, deadline_ms: u32) -> bool {
        if is_traced() || self.queue.is_awaited() {
            return false;
        }
        let pushed =
            self.queue.push_from(message, 0, |message| Envelope::new(message, deadline_ms));
        pushed.map(|pushed| self.after_push(pushed)).is_some()
    }

    /// Enqueues a message beyond the capacity, by up to `extra` messages: for messages with credit,
    /// and for timers and pipes.
    pub(crate) fn push_beyond(
        &self,
        envelope: Envelope<M>,
        extra: usize,
    ) -> Result<(), (Envelope<M>, Why)> {
        self.pushed(self.queue.push_beyond(envelope, extra))
    }

    #[inline]
    pub(crate) fn pushed(
        &self,
        outcome: Result<Pushed, PushError<Envelope<M>>>,
    ) -> Result<(), (Envelope<M>, Why)> {
        match outcome {
            Ok(pushed) => {
                self.after_push(pushed);
                Ok(())
            }
            Err(PushError::Full(envelope)) => Err((envelope, Why::Full)),
            Err(PushError::Closed(envelope)) => Err((envelope, Why::Stopped)),
        }
    }

    #[inline]
    pub(crate) fn after_push(&self, pushed: Pushed) {
        if matches!(pushed, Pushed::WakeConsumer) {
            self.wake();
        }
    }

    /// Signals the current run, or the one that is about to start; does nothing without one.
    pub(crate) fn signal(&self, signal: Signal) {
        if self.state.signal(None, signal) {
            self.wake();
        }
    }

    /// Signals the run `epoch` only (K-5).
    pub(crate) fn signal_run(&self, epoch: Epoch, signal: Signal) {
        if self.state.signal(Some(epoch), signal) {
            self.wake();
        }
    }

    /// Wakes the task, which then sees every flag that was set before this call: either the waker
    /// is already stored, or the fence pairs with the one after it is stored.
    #[inline(never)]
    fn wake(&self) {
        let waker = self.queue.waker().or_else(|| {
            fence(Ordering::SeqCst);
            self.queue.waker()
        });
        if let Some(waker) = waker {
            wakes::wake_by_ref(waker);
        }
    }

    /// Stores the waker before any state is checked. One task executes all runs, so the first waker
    /// stays valid.
    pub(crate) fn register_waker(&self, cx: &Context<'_>) {
        if self.flags.load(Ordering::Relaxed) & AWAKE == 0 {
            self.queue.set_waker(cx.waker());
            self.flags.fetch_or(AWAKE, Ordering::SeqCst);
            fence(Ordering::SeqCst);
        }
    }

    /// Returns the next run once it is handed over; `None` if there is none.
    pub(crate) fn poll_start(&self, cx: &Context<'_>) -> Poll<Option<Box<dyn Any + Send>>> {
        self.register_waker(cx);
        if self.has_ended() || self.flags.load(Ordering::Acquire) & RETIRED != 0 {
            return Poll::Ready(None);
        }
        match self.take_signal() {
            Some(Signal::Start(run)) => Poll::Ready(Some(run)),
            // Between two runs no other signal is accepted, and a start comes before all others.
            _ => Poll::Pending,
        }
    }

    /// Returns the next message if there are no signals. On `None`, the caller has to check why.
    #[inline(always)]
    pub(crate) fn next_message(
        &self,
        consumer: &mut Consumer<'_, Envelope<M>>,
    ) -> Option<Envelope<M>> {
        const DETOURS: u32 = SIGNALLED | KILLED | LEAVING | HOLDING;
        if self.flags.load(Ordering::Acquire) & (AWAKE | DETOURS) != AWAKE {
            return None;
        }
        consumer.take()
    }
}

impl<M> Deref for Cell<M> {
    type Target = CellState;

    #[inline(always)]
    fn deref(&self) -> &CellState {
        &self.state
    }
}

impl<M> std::fmt::Debug for Cell<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cell")
            .field("id", &self.id)
            .field("kind", &self.kind_info.kind)
            .finish_non_exhaustive()
    }
}
