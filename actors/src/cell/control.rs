//! The untyped interface of a cell.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;

use crate::cell::{CLOSED, Cell, RETIRED, STAYS, Signal};
use crate::context::receipts::CheckpointError;
use crate::engine::Engine;
use crate::engine::inspect::Inspection;
use crate::exit::Exit;
use crate::id::{ActorId, Epoch};
use crate::mailbox::sync::Ordering;
use crate::monitor::Monitor;
use crate::runtime::departure::Departure;

/// What a run has done so far. Internal: no promise of stability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Activity {
    /// A number that changes with each message that it handles, except those of its timers.
    pub messages: u64,
    /// Whether one of its pipes is running, or its own messages hold up its move.
    pub has_pipes: bool,
}

/// Controls an actor without knowing its message type.
pub trait Control: Send + Sync + 'static {
    /// Returns the id of the actor.
    fn id(&self) -> ActorId;
    /// Returns the current or the last run.
    fn epoch(&self) -> Epoch;
    /// Returns the name of the kind.
    fn kind(&self) -> &'static str;
    /// Whether the actor has ended for good.
    fn has_ended(&self) -> bool;
    /// Returns the number of waiting messages.
    fn backlog(&self) -> usize;
    /// Returns the capacity of the mailbox.
    fn capacity(&self) -> usize;
    /// Asks the actor to end after the current message.
    fn stop(&self, exit: Exit);
    /// Ends the run at the next point where the handler waits.
    fn kill(&self, exit: Exit);
    /// Notifies `monitor` when the current run ends, or immediately with [`Exit::NoProc`] if there
    /// is none.
    fn monitor(&self, monitor: Monitor);
    /// Hands over the next run; ignored unless the last one has ended.
    fn start_again(&self, run: Box<dyn Any + Send>);
    /// Prevents further runs: the actor ends for good with the current run, or immediately between
    /// two runs.
    fn retire(&self);
    /// Confirms that the supervisor has stored the checkpoint `sequence`.
    fn stored(&self, sequence: u64);
    /// Wakes the task of the actor once.
    fn nudge(&self);
    /// Returns information about the actor.
    fn inspect(&self) -> Inspection;
    /// For a downcast by code that knows the message type.
    fn as_any_arc(self: Arc<Self>) -> Arc<dyn Any + Send + Sync>;

    /// Asks the run to end without losing its work.
    #[doc(hidden)]
    fn depart(&self, how: Departure) {
        self.stop(if how.is_move() { Exit::Drained } else { Exit::Shutdown });
    }

    /// Whether the run has refused the last request to move, because its checkpoint has failed.
    #[doc(hidden)]
    fn stays(&self) -> bool {
        false
    }

    /// Calls `report` when the run is between two messages. It is dropped if the run ends first.
    #[doc(hidden)]
    fn probe(&self, _report: Box<dyn FnOnce(Activity) + Send>) {}

    /// Like [`probe`](Self::probe), with the state that a checkpoint would have.
    #[doc(hidden)]
    fn show_state(&self, _report: Box<dyn FnOnce(Result<Bytes, CheckpointError>) + Send>) {}

    /// Whether the actor runs on the runtime of this engine.
    #[doc(hidden)]
    fn runs_on(&self, _engine: &Engine) -> bool {
        false
    }
}

impl<M: Send + 'static> Control for Cell<M> {
    fn id(&self) -> ActorId {
        self.id
    }

    fn epoch(&self) -> Epoch {
        self.state.epoch()
    }

    fn kind(&self) -> &'static str {
        self.kind_info.kind
    }

    fn has_ended(&self) -> bool {
        self.flags.load(Ordering::Acquire) & CLOSED != 0
    }

    fn nudge(&self) {
        self.wake();
    }

    fn backlog(&self) -> usize {
        self.queue.len() + self.held_count()
    }

    fn capacity(&self) -> usize {
        self.queue.capacity()
    }

    fn stop(&self, exit: Exit) {
        self.signal(Signal::Stop(exit));
    }

    fn kill(&self, exit: Exit) {
        if self.mark_killed(None, exit) {
            self.wake();
        }
    }

    fn monitor(&self, monitor: Monitor) {
        self.watch(monitor);
    }

    fn start_again(&self, run: Box<dyn Any + Send>) {
        if self.signal_start(run) {
            self.wake();
        }
    }

    fn retire(&self) {
        self.flags.fetch_or(RETIRED, Ordering::SeqCst);
        self.wake();
    }

    fn stored(&self, sequence: u64) {
        self.signal(Signal::Stored(sequence));
    }

    fn inspect(&self) -> Inspection {
        self.inspection(self.backlog(), self.queue.capacity())
    }

    fn as_any_arc(self: Arc<Self>) -> Arc<dyn Any + Send + Sync> {
        self
    }

    fn depart(&self, how: Departure) {
        let restarts = self.supervision().is_some_and(|it| it.restart.after(&Exit::Shutdown));
        let how = if how == Departure::Drain && !restarts { Departure::DrainForGood } else { how };
        if how == Departure::DrainForGood {
            // The task is woken below.
            let _ = self.queue.close();
        }
        if !self.state.signal(None, Signal::Depart(how)) && how == Departure::DrainForGood {
            self.retire();
        }
        self.wake();
    }

    fn stays(&self) -> bool {
        self.flags.load(Ordering::Acquire) & STAYS != 0
    }

    fn probe(&self, report: Box<dyn FnOnce(Activity) + Send>) {
        self.signal(Signal::Probe(report));
    }

    fn show_state(&self, report: Box<dyn FnOnce(Result<Bytes, CheckpointError>) + Send>) {
        self.signal(Signal::ShowState(report));
    }

    fn runs_on(&self, engine: &Engine) -> bool {
        Arc::ptr_eq(self.engine().scheduler(), engine.scheduler())
    }
}
