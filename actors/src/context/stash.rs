//! Messages that an actor puts off until its state has changed.
//!
//! Invariants:
//! - **SA-1** Stashed messages come back in their order, ahead of the mailbox, and keep their deadlines.
//! - **SA-2** When a run ends, its stash returns to the front of the mailbox. It therefore survives restarts
//!   and moves as waiting messages do.
//! - **SA-3** A stash holds as many messages as the mailbox. A further one is refused as a dead letter.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use crate::actor::Actor;
use crate::cell::{CellState, Control, Envelope, Held};
use crate::context::{ColdState, Context};
use crate::error::Why;

/// The mutex only makes the context `Sync`, which a message need not be.
#[derive(Default)]
pub(super) struct Stash(Mutex<VecDeque<Held>>);

impl<A: Actor> Context<A> {
    /// Puts the current message off until [`unstash_all`](Self::unstash_all) or
    /// [`take_stashed`](Self::take_stashed) returns it. A call keeps its deadline meanwhile.
    ///
    /// Stashed messages wait for the next run if the actor is restarted or moves. The stash holds as many as the
    /// mailbox; a further one is a dead letter, and its caller gets `Rejected(Full)`. The reminder of a keyed actor
    /// is not stashed, but comes again after a second.
    ///
    /// # Examples
    /// ```
    /// # use mobula_actors::{Actor, Context, Engine, Fault, Reply};
    /// enum Msg {
    ///     Read(Reply<u32>),
    ///     Write(u32),
    /// }
    ///
    /// # struct Slot(Option<u32>);
    /// # impl Actor for Slot {
    /// # type Args = ();
    /// # type Msg = Msg;
    /// # async fn start(_: (), _: &mut Context<Self>) -> Result<Self, Fault> { Ok(Self(None)) }
    /// async fn handle(&mut self, msg: Msg, ctx: &mut Context<Self>) -> Result<(), Fault> {
    ///     match (msg, self.0) {
    ///         (Msg::Read(reply), Some(value)) => reply.send(value),
    ///         (read @ Msg::Read(_), None) => ctx.stash(read),
    ///         (Msg::Write(value), _) => {
    ///             self.0 = Some(value);
    ///             ctx.unstash_all();
    ///         }
    ///     }
    ///     Ok(())
    /// }
    /// # }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// # let slot = engine.spawn(Slot::spec(())).await?;
    /// # let (read, written) = tokio::join!(slot.call(Msg::Read), async { slot.cast(Msg::Write(7)) });
    /// # assert_eq!((read?, written?), (7, ()));
    /// # Ok(())
    /// # }
    /// ```
    pub fn stash(&mut self, message: A::Msg) {
        // A stash would not survive the loss of this node, as a reminder has to.
        if std::mem::take(&mut self.checkpoint.follows_reminder)
            && let Some(supervision) = self.cell.supervision()
        {
            return supervision.watch.reminder_is_put_off();
        }
        let envelope = Envelope::new(message, self.deadline_ms);
        let capacity = self.cell.capacity();
        if self.cold().stash.messages().len() >= capacity {
            // This finds nothing, but drops the calls that have expired.
            self.take_stashed(|_| false);
        }
        let stashed = self.cold().stash.messages();
        if stashed.len() < capacity {
            stashed.push_back(Held::of(envelope));
        } else {
            self.cell.refuse(envelope, || Why::Full);
        }
    }

    /// Returns all [stashed](Self::stash) messages to the front of the mailbox, in their order.
    pub fn unstash_all(&mut self) {
        if let Some(cold) = &mut self.cold {
            cold.unstash_all(&self.cell);
        }
    }

    /// Takes the oldest [stashed](Self::stash) message that `is_ready`, so that the actor can handle it now.
    /// Returns `None` if there is none, or if the actor is stopping.
    pub fn take_stashed(&mut self, mut is_ready: impl FnMut(&A::Msg) -> bool) -> Option<A::Msg> {
        if self.is_stopping() {
            return None;
        }
        let (cell, stashed) = (&self.cell, self.cold.as_mut()?.stash.messages());
        let mut place = 0;
        while let Some(held) = stashed.get(place) {
            if cell.engine().has_passed(held.metadata.deadline_ms) {
                cell.refuse(stashed.remove(place)?.typed()?, || Why::Expired);
            } else if held.message.downcast_ref().is_some_and(&mut is_ready) {
                let envelope = stashed.remove(place)?.typed()?;
                self.deadline_ms = envelope.deadline_ms;
                self.checkpoint.skipped = false;
                return Some(envelope.message);
            } else {
                place += 1;
            }
        }
        None
    }
}

impl Stash {
    fn messages(&mut self) -> &mut VecDeque<Held> {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ColdState {
    pub(super) fn unstash_all(&mut self, cell: &CellState) {
        let stashed = std::mem::take(self.stash.messages());
        if stashed.is_empty() {
            return;
        }
        if let Some(departing) = &mut self.departing {
            departing.owe(stashed.len());
        }
        cell.hold_first(stashed);
    }
}
