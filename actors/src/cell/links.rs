//! The effect of linked actors on a run.

use crate::cell::{Cell, HOLDING, KILLED, SIGNALLED};
use crate::exit::Exit;
use crate::id::Epoch;
use crate::mailbox::sync::Ordering;

/// Exits of linked actors do not end this one.
const TRAPPING: u32 = 1 << 16;

impl<M: Send + 'static> Cell<M> {
    /// Ends the run `epoch` only (K-5), with the exit of a linked run. Some exits are not shared.
    pub(crate) fn exit_linked(&self, epoch: Epoch, exit: &Exit) {
        let traps = self.flags.load(Ordering::Acquire) & TRAPPING != 0;
        if !traps && exit.is_shared() && self.mark_killed(Some(epoch), exit.clone()) {
            self.wake();
        }
    }

    /// From now on, exits of linked actors do not end this one.
    pub(crate) fn trap(&self) {
        self.flags.fetch_or(TRAPPING, Ordering::SeqCst);
    }

    /// Whether a signal is pending, or a message that comes before those in the queue.
    pub(crate) fn is_signalled(&self) -> bool {
        self.flags.load(Ordering::Acquire) & (SIGNALLED | KILLED | HOLDING) != 0
    }
}
