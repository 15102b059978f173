//! Additional addresses of an actor for other protocols.

use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};

use crate::actor::Actor;

use crate::cell::{Cell, Envelope, Signal};
use crate::context::Context;
use crate::error::Why;
use crate::exit::{Exit, Fault};
use crate::id::Epoch;
use crate::messages::delivery::LocalSend;
use crate::observe::KindInfo;
use crate::reference::{ActorRef, Route};
use crate::runtime::launch::launch;
use crate::runtime::panics::panic_text;
use crate::settings::{Run, Shutdown};
use crate::spawner::Order;

/// The mailbox capacity of a port.
pub const PORT_MESSAGES: usize = 128;

impl<A: Actor> Context<A> {
    /// Creates an address for messages of type `O`, which are delivered to this actor in order,
    /// converted by `map`. It ends with this run. Messages that are waiting in it are then refused,
    /// and forwarded calls that were not handled return `Unknown(Dropped)`.
    ///
    /// The port has a separate mailbox for [`PORT_MESSAGES`] messages. It fills up while the
    /// mailbox of the actor is full; then senders are refused or wait. If `map` panics, this run
    /// ends. The deadline of a call is only checked up to the port: a call that expires in the
    /// mailbox of the actor may still be handled.
    ///
    /// If the engine is stopping, this returns the address of a port that has ended.
    pub fn port<O: Send + 'static>(
        &mut self,
        map: impl FnMut(O) -> A::Msg + Send + 'static,
    ) -> ActorRef<O> {
        let (to, epoch) = (Arc::downgrade(&self.cell), self.epoch());
        let engine = self.engine().clone();
        self.cold().expect_results();
        let port = Port { to, epoch, map, takes: PhantomData };
        let spec = Port::spec(port).mailbox(PORT_MESSAGES);
        let parent = Some(self.id());
        let order = Order { id: engine.next_id(), parent, ..Order::new(&spec.settings) };
        let id = order.id;
        match launch::<Port<O, A::Msg, _>>(&engine, spec.args, order, Run::Task) {
            Ok(cell) => {
                self.adopt(cell.clone(), Shutdown::Brutal);
                ActorRef(Route::Local(cell))
            }
            Err(_) => ActorRef(Route::Local(Cell::ended(engine, id))),
        }
    }
}

struct Port<O, M, F> {
    to: Weak<Cell<M>>,
    epoch: Epoch,
    map: F,
    takes: PhantomData<fn(O)>,
}

impl<O, M, F> Actor for Port<O, M, F>
where
    O: Send + 'static,
    M: Send + 'static,
    F: FnMut(O) -> M + Send + 'static,
{
    type Args = Self;
    type Msg = O;

    async fn start(port: Self, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(port)
    }

    async fn handle(&mut self, message: O, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let Some(to) = self.to.upgrade() else {
            ctx.cell.discard(message, || Why::Stopped);
            return Ok(());
        };
        let mapped = match catch_unwind(AssertUnwindSafe(|| (self.map)(message))) {
            Ok(mapped) => mapped,
            Err(panic) => {
                let exit = Exit::Panicked(panic_text(&*panic));
                to.signal_run(self.epoch, Signal::Stop(exit));
                ctx.stop();
                return Ok(());
            }
        };
        let mut send = LocalSend::new(to, Envelope::of_run(mapped, self.epoch));
        if let Err((message, _)) = poll_fn(|cx| send.poll(cx)).await {
            ctx.cell.discard(message, || Why::Stopped);
        }
        Ok(())
    }
}

impl<M: Send + 'static> Cell<M> {
    /// Creates a cell that never has a run.
    #[inline(never)]
    pub(crate) fn ended(engine: crate::engine::Engine, id: crate::id::ActorId) -> Arc<Self> {
        let kind_info = KindInfo::silent(std::any::type_name::<M>(), engine);
        let cell = Self::new(kind_info, id, 1, None, None);
        cell.close();
        Arc::new(cell)
    }
}

impl<O, M, F> fmt::Debug for Port<O, M, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Port").field("epoch", &self.epoch).finish_non_exhaustive()
    }
}
