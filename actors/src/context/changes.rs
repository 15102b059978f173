//! The changes that an actor stores before anybody sees them. Its `gate` holds back what could show them.
//!
//! Invariants:
//! - **CH-1** The changes of a turn share one checkpoint. It is taken before the actor waits, and before a method that
//!   may wait or return a fault.
//! - **CH-2** A run that cannot encode such a change fails, so the change is undone.
//! - **CH-3** A restarted run stores its state again before it first answers, since the previous run may have ended
//!   before that state was confirmed.

use std::time::Duration;

use crate::actor::Actor;
use crate::cell::Supervision;
use crate::context::Context;
use crate::context::checkpoint::take_checkpoint;
use crate::context::gate::Gate;
use crate::exit::{Exit, Fault};
use crate::id::Epoch;
use crate::runtime::clock::Moment;

/// How long a busy actor gathers changes for one checkpoint.
const GATHERING_MAX: Duration = Duration::from_millis(2);

/// Which changes of an actor are stored before anybody sees them. Internal: no promise of stability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storing {
    /// None, as with the trait. Only `reply_when_stored` waits.
    Periodically,
    /// Those of the methods with `#[stored]`.
    MarkedChanges,
    /// Those of all methods that take `&mut self`, and whatever else asks for a checkpoint.
    EveryChange,
    /// It saves no state, but as a key it has reminders, and can be deleted.
    WithoutState,
}

impl Storing {
    /// Whether an actor with this supervisor holds its answers back.
    pub(super) fn has_gate(self, supervision: &Supervision) -> bool {
        match self {
            Self::Periodically => false,
            Self::MarkedChanges | Self::EveryChange => supervision.restores,
            Self::WithoutState => supervision.watch.deletes_at_stop(),
        }
    }
}

impl<A: Actor> Context<A> {
    /// Whether the state of this run is kept for a later run. Internal: no promise of stability.
    #[doc(hidden)]
    #[must_use]
    pub fn is_restored_later(&self) -> bool {
        self.cell.supervision().is_some_and(|supervision| supervision.restores)
    }

    /// Whether the handlers of this run need a gate.
    #[inline(always)]
    pub(crate) fn has_gate(&self) -> bool {
        !matches!(A::STORING, Storing::Periodically) && self.checkpoint.has_gate
    }

    /// Notes that the current message changes what is stored.
    #[inline(always)]
    pub(crate) fn begin_change(&mut self) {
        // Storing what the notice of a checkpoint changes would cause the next notice, without an end.
        if self.has_gate() && !self.checkpoint.is_changed && !self.checkpoint.skipped {
            self.require_next_checkpoint();
        }
    }

    /// Returns the gate for the current message.
    pub(crate) fn gate_of_handler(&mut self) -> Option<Gate> {
        if !self.has_gate() {
            return None;
        }
        if std::mem::take(&mut self.cold().is_unconfirmed) {
            self.checkpoint.wanted = true;
            self.begin_change();
        }
        Some(Gate::of_handler(self.receipts().clone()))
    }

    /// Returns the gate for a task that the current message starts.
    pub(crate) fn gate_of_task(&self) -> Option<Gate> {
        Gate::of_task(self.cold_ref()?.receipts.as_ref().filter(|_| self.has_gate())?)
    }

    /// Notes at the start whether CH-3 applies. A key that has just been deleted has no checkpoint to go by.
    pub(super) fn note_restart(&mut self, supervision: &Supervision) {
        let is_restored = self.given().is_some_and(|given| given.restored.is_some());
        if self.epoch() > Epoch(1) && (is_restored || supervision.watch.deletes_at_stop()) {
            self.cold().is_unconfirmed = true;
        }
    }

    /// Whether the calls of this turn have waited long enough for their checkpoint.
    pub(super) fn has_gathered_enough(&self) -> bool {
        let since = self.cold_ref().and_then(|cold| cold.changed_at);
        since.is_some_and(|since| Moment::now().since(since) >= GATHERING_MAX)
    }

    #[inline(never)]
    fn require_next_checkpoint(&mut self) {
        self.checkpoint.is_changed = true;
        self.cold().changed_at = Some(Moment::now());
        let sequence = self.cold().checkpoints + 1;
        self.receipts().require(sequence);
    }
}

/// Takes the checkpoint of the earlier messages, before a method that could delay or undo them (CH-1).
///
/// # Errors
/// Returns the fault with which the run ends if their changes cannot be stored (CH-2).
#[inline(always)]
pub fn store_earlier_changes<A: Actor>(actor: &A, ctx: &mut Context<A>) -> Result<(), Fault> {
    // A reminder counts as handled with the next checkpoint, which it has asked for already.
    if !ctx.has_gate() || !ctx.checkpoint.is_changed || ctx.checkpoint.wanted {
        return Ok(());
    }
    take_checkpoint(actor, ctx);
    match ctx.cold().stop.as_deref() {
        Some(Exit::Failed(fault)) => Err(fault.clone()),
        _ => Ok(()),
    }
}

/// Notes that the method which follows can change the state. Answers and publications wait from here on.
#[inline(always)]
pub fn begin_change<A: Actor>(ctx: &mut Context<A>) {
    if !matches!(A::STORING, Storing::WithoutState) {
        ctx.begin_change();
    }
}
