//! Signals, which overtake the messages of a cell (K-1). The cell wakes its task if one was accepted.

use std::any::Any;

use bytes::Bytes;

use crate::cell::{Activity, Cell, CellState, KILLED, LEAVING, Phase, SIGNALLED, STAYS, STOPPING};
use crate::context::receipts::CheckpointError;
use crate::exit::Exit;
use crate::id::Epoch;
use crate::mailbox::sync::Ordering;
use crate::runtime::departure::Departure;

pub(crate) enum Signal {
    /// Ends the run after the current message.
    Stop(Exit),
    /// Ends the run without losing its work.
    Depart(Departure),
    /// Asks what the run has done, when it is between two messages.
    Probe(Box<dyn FnOnce(Activity) + Send>),
    /// A message that overtakes the queue. The closure is code of the actor, and stores the message in
    /// an `Option` of its type.
    Notice(Box<dyn FnOnce(&mut dyn Any) + Send>),
    /// The same, with a checkpoint after the message.
    Reminder(Box<dyn FnOnce(&mut dyn Any) + Send>),
    /// Asks for a checkpoint.
    Checkpoint,
    /// Asks for the state of the actor, when it is between two messages.
    ShowState(Box<dyn FnOnce(Result<Bytes, CheckpointError>) + Send>),
    /// The supervisor has stored the checkpoint with this sequence number.
    Stored(u64),
    /// Like `Notice`, for a checkpoint that has failed.
    NotStored(Box<dyn FnOnce(&mut dyn Any) + Send>),
    /// The next run; the actor knows its type.
    Start(Box<dyn Any + Send>),
}

impl<M: Send + 'static> Cell<M> {
    /// Returns the signal that brings the actor the message that `make` returns.
    pub(crate) fn notice(&self, make: impl FnOnce() -> M + Send + 'static) -> Signal {
        Signal::Notice(Box::new(|slot| {
            if let Some(slot) = slot.downcast_mut::<Option<M>>() {
                *slot = Some(make());
            }
        }))
    }
}

impl CellState {
    /// Queues a signal for the run `epoch`, or else for the current run or the one that is about to start.
    pub(super) fn signal(&self, epoch: Option<Epoch>, signal: Signal) -> bool {
        let signal = match signal {
            Signal::Stop(Exit::Drained) => Signal::Depart(Departure::Move),
            signal => signal,
        };
        let mut inner = self.inner();
        let wanted = match epoch {
            Some(epoch) => inner.phase == Phase::Running && self.epoch() == epoch,
            None => matches!(inner.phase, Phase::Running | Phase::Starting),
        };
        let set = match signal {
            Signal::Stop(_) => SIGNALLED | STOPPING,
            Signal::Depart(_) => SIGNALLED | LEAVING,
            _ => SIGNALLED,
        };
        let repeated = set & STOPPING & self.flags.load(Ordering::Relaxed) != 0;
        if repeated || !wanted {
            // The signal is an argument, so it is dropped after the lock.
            return false;
        }
        inner.cold().signals.push_back(signal);
        if set & LEAVING != 0 {
            self.flags.fetch_and(!STAYS, Ordering::SeqCst);
        }
        self.flags.fetch_or(set, Ordering::SeqCst);
        true
    }

    /// Marks the run `epoch` as killed, or else whichever run there is.
    pub(super) fn mark_killed(&self, epoch: Option<Epoch>, exit: Exit) -> bool {
        let mut inner = self.inner();
        let is_other_run = epoch.is_some_and(|epoch| epoch != self.epoch());
        if is_other_run || !matches!(inner.phase, Phase::Starting | Phase::Running) {
            return false;
        }
        inner.cold().kill.get_or_insert(exit);
        self.flags.fetch_or(KILLED, Ordering::SeqCst);
        true
    }

    /// Queues the next run, if the last one has ended.
    pub(super) fn signal_start(&self, run: Box<dyn Any + Send>) -> bool {
        let mut inner = self.inner();
        if !matches!(inner.phase, Phase::Between { .. }) {
            return false;
        }
        inner.phase = Phase::Starting;
        inner.cold().signals.push_back(Signal::Start(run));
        self.flags.fetch_or(SIGNALLED, Ordering::SeqCst);
        true
    }

    #[inline]
    pub(crate) fn take_signal(&self) -> Option<Signal> {
        if self.flags.load(Ordering::Acquire) & SIGNALLED == 0 { None } else { self.pop_signal() }
    }

    #[cold]
    fn pop_signal(&self) -> Option<Signal> {
        let mut inner = self.inner();
        let signals = &mut inner.cold().signals;
        let signal = signals.pop_front();
        if signals.is_empty() {
            self.flags.fetch_and(!SIGNALLED, Ordering::SeqCst);
        }
        signal
    }
}
