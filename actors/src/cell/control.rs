//! The untyped interface of a cell.

use std::any::Any;
use std::sync::Arc;

use crate::cell::{Cell, RETIRED, Signal};
use crate::engine::inspect::Inspection;
use crate::exit::Exit;
use crate::id::{ActorId, Epoch};
use crate::mailbox::sync::Ordering;
use crate::monitor::Monitor;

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
        self.queue.is_closed()
    }

    fn nudge(&self) {
        self.wake();
    }

    fn backlog(&self) -> usize {
        self.queue.len()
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
        self.inspection(self.queue.len(), self.queue.capacity())
    }

    fn as_any_arc(self: Arc<Self>) -> Arc<dyn Any + Send + Sync> {
        self
    }
}
