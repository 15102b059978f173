//! Actors of this node that other nodes can reach.

use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

use crate::carrier::{Carrier, ExportedActor, Forwarded, InboundMessage};
use crate::cell::{Cell, CellState, Control, Envelope, Signal};
use crate::error::Why;
use crate::messages::deadline::DEADLINE_MAX;
use crate::reference::ActorRef;
use crate::runtime::clock::now;
use crate::wire::{Mode, Outgoing, Place, Protocol, Schema, admit, decode_message, encode_message};

/// The entry of an actor in the export table.
pub(crate) struct ExportedCell<M>(pub(crate) Arc<Cell<M>>);

impl<M: Protocol> ExportedActor for ExportedCell<M> {
    fn deliver(
        &self,
        carrier: &Arc<dyn Carrier>,
        inbox: InboundMessage<'_>,
        extra: usize,
    ) -> Result<(), Why> {
        self.deliver_in(None, carrier, inbox, extra)
    }

    fn deliver_in(
        &self,
        span: Option<tracing::Span>,
        carrier: &Arc<dyn Carrier>,
        inbox: InboundMessage<'_>,
        extra: usize,
    ) -> Result<(), Why> {
        let InboundMessage { from, deadline, credit, .. } = inbox;
        let mut message = None::<M>;
        decode_message(Place::of(&mut message), M::NAME, self.0.id(), carrier, inbox)?;
        admit(&mut message, from, carrier)?;
        let deadline_ms = self.0.remote_deadline_ms(deadline);
        let wrap = |message| Envelope { message, deadline_ms, credit };
        if span.is_none()
            && let Some(pushed) = self.0.queue().push_from(&mut message, extra, wrap)
        {
            self.0.after_push(pushed);
            return Ok(());
        }
        self.0.push_remote(&mut message, deadline_ms, credit, span, extra)
    }

    fn vacate(&self, carrier: &Arc<dyn Carrier>) -> Vec<Forwarded> {
        // Their receiver may run another version of the program.
        let mode = Mode::with_names(carrier.takes_names());
        forwarded(&self.0, self.0.vacate(), &|message| {
            encode_message::<M>(carrier, message.downcast_ref().ok_or(Why::Stopped)?, mode)
        })
    }

    fn schema(&self) -> &'static Schema {
        Schema::of::<M>()
    }

    fn control(&self) -> Arc<dyn Control> {
        self.0.clone()
    }

    fn as_any(&self) -> &(dyn Any + Send + Sync) {
        self
    }
}

impl<M: Send + 'static> Cell<M> {
    /// Enqueues a message from another node, or answers its calls with the reason for the refusal.
    #[inline(never)]
    pub(crate) fn push_remote(
        &self,
        message: &mut Option<M>,
        deadline_ms: u32,
        credit: u32,
        span: Option<tracing::Span>,
        extra: usize,
    ) -> Result<(), Why> {
        let mut metadata = Envelope { message: (), deadline_ms, credit };
        if let Some(span) = span {
            metadata.attach_remote_span(span, self.engine());
        }
        let wrap = |message| Envelope { message, deadline_ms, credit: metadata.credit };
        if let Some(pushed) = self.queue().push_from(message, extra, wrap) {
            self.after_push(pushed);
            return Ok(());
        }
        metadata.release_span(self);
        let why: fn() -> Why =
            if self.queue().is_closed() { || Why::Stopped } else { || Why::Full };
        self.discard_with(&mut || *message = None, why);
        Err(why())
    }
}

impl CellState {
    fn deadline(&self, deadline_ms: u32) -> Option<Instant> {
        (deadline_ms != 0).then(|| now() + self.engine().until(deadline_ms))
    }

    /// Converts the deadline of a message from another node.
    #[inline]
    pub(crate) fn remote_deadline_ms(&self, deadline: Option<Instant>) -> u32 {
        deadline.map_or(0, |at| self.engine().deadline_ms(at.min(now() + DEADLINE_MAX)))
    }
}

/// Encodes the waiting messages that follow their actor.
fn forwarded(
    cell: &CellState,
    waiting: Vec<(Box<dyn Any + Send>, u32)>,
    encode: &dyn Fn(&dyn Any) -> Result<Outgoing, Why>,
) -> Vec<Forwarded> {
    let mut forwarded = Vec::new();
    for (message, deadline_ms) in waiting {
        let deadline = cell.deadline(deadline_ms);
        match encode(&*message) {
            Ok(outgoing) => forwarded.push(Forwarded { outgoing, deadline, _message: message }),
            Err(why) => {
                cell.report_dead_letters(why, 1);
                cell.discard(message, || Why::Stopped);
            }
        }
    }
    forwarded
}

/// For an actor whose messages wait elsewhere, too. Internal: no promise of stability.
impl<M: Send + 'static> ActorRef<M> {
    /// Enqueues a message with its deadline, even beyond the capacity. Returns it if the actor has ended.
    #[doc(hidden)]
    pub fn pass(&self, message: M, deadline: Option<Instant>) -> Option<M> {
        let Some(cell) = self.cell() else { return Some(message) };
        let mut envelope = Envelope::new(message, cell.remote_deadline_ms(deadline));
        envelope.attach_span(&cell);
        let refused = cell.push_beyond(envelope, usize::MAX).err();
        refused.map(|(envelope, _)| envelope.into_message(&cell))
    }

    /// Calls `take` between two messages of the present run. If that returns one, the actor handles it at once, and
    /// takes a checkpoint. This takes no `self`, so that it hides no method of an actor.
    #[doc(hidden)]
    pub fn remind_once(actor: &Self, take: impl FnOnce() -> Option<M> + Send + 'static) {
        let Some(cell) = actor.cell() else { return };
        cell.signal(Signal::Reminder(Box::new(|slot| {
            if let Some(slot) = slot.downcast_mut::<Option<M>>() {
                *slot = take();
            }
        })));
    }

    /// Has the present run take a checkpoint between two messages.
    #[doc(hidden)]
    pub fn ask_for_checkpoint(actor: &Self) {
        actor.cell().inspect(|cell| cell.signal(Signal::Checkpoint));
    }

    /// Closes an actor that is between two runs, and returns its waiting messages with their deadlines.
    #[doc(hidden)]
    #[must_use]
    pub fn take_waiting(&self) -> Vec<(M, Option<Instant>)> {
        let Some(cell) = self.cell() else { return Vec::new() };
        let typed = |(message, deadline_ms): (Box<dyn Any + Send>, u32)| {
            Some((*message.downcast().ok()?, cell.deadline(deadline_ms)))
        };
        cell.vacate().into_iter().filter_map(typed).collect()
    }
}
