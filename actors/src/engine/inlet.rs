//! Addresses whose messages go straight on to other queues, without a mailbox of their own. Internal: no promise
//! of stability.

use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

use crate::carrier::{Carrier, ExportedActor, Forwarded, InboundMessage};
use crate::cell::Control;
use crate::engine::Engine;
use crate::error::Why;
use crate::id::{ActorId, NodeId};
use crate::reference::ActorRef;
use crate::wire::{Place, Protocol, Schema, admit, decode_message};

/// Takes the messages of one protocol, on the thread on which they arrive.
pub trait Inlet: Send + Sync + 'static {
    /// The protocol.
    type Msg: Protocol;

    /// Queues or discards a message of the node `from`. This must not block.
    fn take(&self, from: NodeId, message: Self::Msg, deadline: Option<Instant>);
}

struct ExportedInlet<I> {
    inlet: I,
    engine: Engine,
    stand_in: Arc<dyn Control>,
}

impl Engine {
    /// Lets other nodes reach `inlet` as `id`. To them it has the lifetime and the capacity of `stand_in`.
    #[doc(hidden)]
    pub fn export_inlet<M: Send + 'static>(
        &self,
        id: ActorId,
        stand_in: &ActorRef<M>,
        inlet: impl Inlet,
    ) {
        if let Some(stand_in) = stand_in.cell() {
            self.list_as(id, Arc::new(ExportedInlet { inlet, engine: self.clone(), stand_in }));
        }
    }
}

impl<I: Inlet> ExportedActor for ExportedInlet<I> {
    fn deliver(
        &self,
        carrier: &Arc<dyn Carrier>,
        inbox: InboundMessage<'_>,
        _: usize,
    ) -> Result<(), Why> {
        let InboundMessage { from, deadline, credit, .. } = inbox;
        let (mut message, to) = (None::<I::Msg>, self.stand_in.id());
        decode_message(Place::of(&mut message), I::Msg::NAME, to, carrier, inbox)?;
        admit(&mut message, from, carrier)?;
        if let Some(message) = message {
            self.inlet.take(from, message, deadline);
        }
        self.engine.return_credit(credit);
        Ok(())
    }

    fn deliver_in(
        &self,
        span: Option<tracing::Span>,
        carrier: &Arc<dyn Carrier>,
        inbox: InboundMessage<'_>,
        extra: usize,
    ) -> Result<(), Why> {
        let _entered = span.map(tracing::Span::entered);
        self.deliver(carrier, inbox, extra)
    }

    /// An inlet never moves.
    fn vacate(&self, _: &Arc<dyn Carrier>) -> Vec<Forwarded> {
        Vec::new()
    }

    fn schema(&self) -> &'static Schema {
        Schema::of::<I::Msg>()
    }

    fn control(&self) -> Arc<dyn Control> {
        self.stand_in.clone()
    }

    fn as_any(&self) -> &(dyn Any + Send + Sync) {
        self
    }
}
