//! Actors of this node that other nodes can reach.

use std::sync::Arc;

use crate::carrier::{Carrier, ExportedActor, Forwarded, InboundMessage};
use crate::cell::{Cell, Control, Envelope};
use crate::error::Why;
use crate::id::ActorId;
use crate::messages::deadline::DEADLINE_MAX;
use crate::runtime::clock::now;
use crate::wire::{Protocol, Schema, decode_into, encode_message, undecodable};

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
        let InboundMessage { from, head, payloads, deadline, credit } = inbox;
        let mut message = None;
        decode_into::<M>(&mut message, Some(self.0.id()), carrier, from, head, payloads)
            .map_err(|text| undecodable(M::NAME, &text))?;
        let deadline_ms = deadline
            .map_or(0, |deadline| self.0.engine().deadline_ms(deadline.min(now() + DEADLINE_MAX)));
        let wrap = |message| Envelope { message, deadline_ms, credit };
        if span.is_none()
            && let Some(pushed) = self.0.queue().push_from(&mut message, extra, wrap)
        {
            self.0.after_push(pushed);
        }
        let Some(mut envelope) = message.map(wrap) else { return Ok(()) };
        if let Some(span) = span {
            envelope.attach_remote_span(span, self.0.engine());
        }
        self.0.push_beyond(envelope, extra).map_err(|(mut envelope, why)| {
            envelope.release_span(&self.0);
            self.0.discard(envelope, if why == Why::Full { || Why::Full } else { || Why::Stopped });
            why
        })
    }

    fn vacate(&self, carrier: &Arc<dyn Carrier>) -> Vec<Forwarded> {
        let cell = &self.0;
        let forward = |envelope: Envelope<M>| {
            let rest = cell.engine().until(envelope.deadline_ms);
            let deadline = (envelope.deadline_ms != 0).then(|| now() + rest);
            match encode_message(carrier, &envelope.message) {
                Ok(outgoing) => {
                    let _message = Box::new(envelope.message);
                    Some(Forwarded { outgoing, deadline, _message })
                }
                Err(why) => {
                    note_unmoved(cell.id(), &why);
                    cell.discard(envelope, || Why::Stopped);
                    None
                }
            }
        };
        cell.vacate().into_iter().filter_map(forward).collect()
    }

    fn schema(&self) -> &'static Schema {
        Schema::of::<M>()
    }

    fn control(&self) -> Arc<dyn Control> {
        self.0.clone()
    }

    fn as_any(&self) -> &(dyn std::any::Any + Send + Sync) {
        self
    }
}

fn note_unmoved(actor: ActorId, why: &Why) {
    tracing::debug!(%actor, %why, "a waiting message cannot be moved with its actor");
}
