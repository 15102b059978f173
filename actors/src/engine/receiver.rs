//! Actors that only take messages from other nodes. Internal: no promise of stability.
//!
//! A node has one for each of its modules and extensions. They box their messages, so that their mailbox
//! and their loop are compiled once.

use std::any::Any;
use std::future::{Future, ready};
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::actor::Actor;
use crate::carrier::{BoxFuture, Carrier, ExportedActor, Forwarded, InboundMessage};
use crate::cell::{Cell, Control};
use crate::context::Context;
use crate::engine::Engine;
use crate::error::{SpawnError, Why};
use crate::exit::Fault;
use crate::id::{ActorId, NodeId};
use crate::observe::KindInfo;
use crate::runtime::launch::launch_as;
use crate::settings::Run;
use crate::spawner::Order;
use crate::wire::{Place, Protocol, Schema, admit, decode_message};

/// Handles the messages of one protocol, one at a time.
pub trait Receive: Send + 'static {
    /// The protocol.
    type Msg: Protocol;

    /// Handles a message that the node `from` has sent. `Break` ends the actor.
    fn receive(
        &mut self,
        from: NodeId,
        message: Self::Msg,
    ) -> impl Future<Output = ControlFlow<()>> + Send;
}

impl Engine {
    /// Starts an actor for `receiver`, which other nodes reach as `id`.
    ///
    /// # Errors
    /// Fails if the engine is stopping.
    #[doc(hidden)]
    pub fn spawn_receiver<R: Receive>(
        &self,
        id: ActorId,
        mailbox_messages: usize,
        receiver: R,
    ) -> Result<(), SpawnError> {
        let (kind, receiver) = (self.kind_info::<R>(None), Box::new(receiver));
        let cell = self.launch_receiver(kind, mailbox_messages, receiver)?;
        self.list_as(id, ExportedReceiver::erased(cell, Schema::of::<R::Msg>(), boxed::<R::Msg>));
        Ok(())
    }

    fn launch_receiver(
        &self,
        kind: Arc<KindInfo>,
        mailbox_messages: usize,
        receiver: Box<dyn ReceiveAny>,
    ) -> Result<Arc<Cell<Received>>, SpawnError> {
        let spec = Receiver::spec(receiver).mailbox(mailbox_messages);
        let order = Order { id: self.next_id(), ..Order::new(&spec.settings) };
        launch_as::<Receiver>(kind, self, spec.args, order, Run::Task)
    }
}

/// A message, with the node that sent it.
type Received = (NodeId, Box<dyn Any + Send>);

type Decode =
    fn(ActorId, &Arc<dyn Carrier>, InboundMessage<'_>) -> Result<Box<dyn Any + Send>, Why>;

fn boxed<M: Protocol>(
    to: ActorId,
    carrier: &Arc<dyn Carrier>,
    inbox: InboundMessage<'_>,
) -> Result<Box<dyn Any + Send>, Why> {
    let (from, mut message) = (inbox.from, Box::new(None::<M>));
    decode_message(Place::of(&mut *message), M::NAME, to, carrier, inbox)?;
    admit(&mut *message, from, carrier)?;
    Ok(message)
}

trait ReceiveAny: Send {
    fn receive_any(&mut self, received: Received) -> BoxFuture<'_, ControlFlow<()>>;
}

impl<R: Receive> ReceiveAny for R {
    fn receive_any(&mut self, (from, mut message): Received) -> BoxFuture<'_, ControlFlow<()>> {
        match message.downcast_mut().and_then(Option::take) {
            Some(message) => Box::pin(self.receive(from, message)),
            None => Box::pin(ready(ControlFlow::Continue(()))),
        }
    }
}

struct Receiver(Box<dyn ReceiveAny>);

impl Actor for Receiver {
    type Args = Box<dyn ReceiveAny>;
    type Msg = Received;

    async fn start(receiver: Self::Args, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(receiver))
    }

    async fn handle(&mut self, received: Received, ctx: &mut Context<Self>) -> Result<(), Fault> {
        if self.0.receive_any(received).await.is_break() {
            ctx.stop();
        }
        Ok(())
    }
}

/// The entry of a receiver in the export table.
struct ExportedReceiver {
    cell: Arc<Cell<Received>>,
    schema: &'static Schema,
    decode: Decode,
}

impl ExportedReceiver {
    fn erased(
        cell: Arc<Cell<Received>>,
        schema: &'static Schema,
        decode: Decode,
    ) -> Arc<dyn ExportedActor> {
        Arc::new(Self { cell, schema, decode })
    }
}

impl ExportedActor for ExportedReceiver {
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
        let message = (self.decode)(self.cell.id(), carrier, inbox)?;
        let deadline_ms = self.cell.remote_deadline_ms(deadline);
        self.cell.push_remote(&mut Some((from, message)), deadline_ms, credit, span, extra)
    }

    /// A receiver has one run and never moves.
    fn vacate(&self, _: &Arc<dyn Carrier>) -> Vec<Forwarded> {
        Vec::new()
    }

    fn schema(&self) -> &'static Schema {
        self.schema
    }

    fn control(&self) -> Arc<dyn Control> {
        self.cell.clone()
    }

    fn as_any(&self) -> &(dyn Any + Send + Sync) {
        self
    }
}
