//! Information about a cell.

use std::time::Duration;

use crate::cell::{CellState, Phase};
use crate::engine::inspect::{Inspection, RunState};
use crate::mailbox::sync::Ordering;
use crate::observe::IS_OBSERVED;

impl CellState {
    /// Counts messages that were passed to the handler. Called by the run only.
    #[inline]
    pub(crate) fn count_handled(&self, messages: u64) {
        if !IS_OBSERVED {
            return;
        }
        let handled = self.handled.load(Ordering::Relaxed);
        self.handled.store(handled.wrapping_add(messages), Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn handled(&self) -> u64 {
        self.handled.load(Ordering::Relaxed)
    }

    /// Adds the time for which the actor kept a thread busy. Called by the run only.
    pub(crate) fn count_busy(&self, time: Duration) {
        let time_ns = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let busy_ns = self.busy_ns.load(Ordering::Relaxed);
        self.busy_ns.store(busy_ns.saturating_add(time_ns), Ordering::Relaxed);
    }

    pub(super) fn inspection(&self, mailbox_messages: usize, capacity: usize) -> Inspection {
        let epoch = self.epoch();
        let inner = self.inner();
        let state = match inner.phase {
            Phase::Running if inner.alive => RunState::Running,
            Phase::Running | Phase::Starting => RunState::Starting,
            Phase::Between { .. } => RunState::Between,
            Phase::Ended => RunState::Ended,
        };
        let cold = inner.cold.as_deref();
        let names = cold.map_or_default(|cold| cold.names.clone());
        let parent = inner.owner.as_deref().and_then(|owner| owner.parent);
        let last_exit = cold.and_then(|cold| cold.last_exit.as_deref().cloned());
        drop(inner);
        Inspection {
            id: self.id,
            kind: self.kind_info.kind,
            names,
            parent,
            epoch,
            state,
            mailbox_messages,
            mailbox_capacity: (capacity != usize::MAX).then_some(capacity),
            handled: self.handled(),
            busy: Duration::from_nanos(self.busy_ns.load(Ordering::Relaxed)),
            restarts: epoch.run_in_term().saturating_sub(1),
            last_exit,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::mem::offset_of;

    use crate::cell::Cell;

    #[test]
    fn what_senders_read_shares_no_cache_line_with_what_the_run_counts() {
        const LINE: usize = 64;
        let (counted, read) =
            (offset_of!(Cell<u64>, state.handled), offset_of!(Cell<u64>, state.kind_info));
        // Cells are aligned to 16 bytes and follow the 16 bytes of the reference counts.
        for line in (0..size_of::<Cell<u64>>() + 2 * LINE).step_by(16) {
            let holds = |at: usize| (line..line + LINE).contains(&(at + LINE));
            assert!(!(holds(counted) && holds(read)), "the line at {line}");
        }
        assert!(offset_of!(Cell<u64>, state.id) > read);
    }
}
