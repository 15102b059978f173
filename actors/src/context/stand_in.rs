//! Support for actors that represent something outside their handlers: a process, a device, or an
//! actor that only this node can reach. The represented side holds the state and decides when the
//! actor ends.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinHandle;

use crate::actor::{Actor, Kind};

use crate::cell::{Cell, Control, Signal};
use crate::context::Context;
use crate::demand::{Place, Share};
use crate::engine::Engine;
use crate::exit::{Exit, Fault};
use crate::interchange::delivered;
use crate::reference::{ActorRef, Route};
use crate::runtime::clock::now;
use crate::runtime::launch::launch;
use crate::settings::Run;
use crate::spawner::{Notice, Order};
use crate::spec::Spec;
use crate::wire::Protocol;

impl<A: Actor> Context<A> {
    /// Returns the remaining time of the current call, for forwarding it; `None` for a message
    /// without a deadline, and when it is called again.
    pub fn take_rest(&mut self) -> Option<Duration> {
        match std::mem::take(&mut self.deadline_ms) {
            0 => None,
            deadline_ms => Some(self.engine().until(deadline_ms)),
        }
    }

    /// Returns the latest checkpoint of an earlier run without decoding it. Like
    /// [`restored`](Self::restored), this returns it once.
    pub fn take_restored(&mut self) -> Option<Bytes> {
        self.cold.as_mut()?.given.as_mut()?.restored.take()
    }

    /// Returns the share of CPU and memory that the actor has on its node.
    #[must_use]
    pub fn share(&self) -> Share {
        self.given().map_or_else(Share::default, |given| given.share)
    }

    /// Returns a function that ends this run from outside. An abnormal exit ends the run at its
    /// next await point; any other exit stops it after the current message.
    pub fn ender(&self) -> impl Fn(Exit) + Send + Sync + use<A> {
        let (cell, epoch) = (Arc::downgrade(&self.cell), self.epoch());
        move |exit| match cell.upgrade() {
            Some(cell) if exit.is_abnormal() => cell.exit_linked(epoch, &exit),
            Some(cell) => cell.signal_run(epoch, Signal::Stop(exit)),
            None => {}
        }
    }

    /// Returns a function that sends a checkpoint of this run to the supervisor. Its arguments are
    /// the sequence number, which must increase, the state, and a callback for when the state is
    /// stored.
    pub fn keeper(&self) -> impl Fn(u64, Bytes, Box<dyn FnOnce() + Send>) + Send + Sync + use<A> {
        let (cell, epoch) = (Arc::downgrade(&self.cell), self.epoch());
        move |sequence, state, stored| {
            let Some(cell) = cell.upgrade() else { return };
            let Some(supervision) = cell.supervision() else { return };
            let actor = cell.id();
            let notice = Notice::Checkpoint { actor, epoch, sequence, state, stored };
            supervision.watch.notice(notice);
        }
    }

    /// Delays the end of the run until `task` has finished. The task is not aborted, so it must end
    /// by itself after the state of the actor was dropped.
    pub fn outlast(&mut self, task: JoinHandle<()>) {
        self.cold().outlasting.push(task);
    }
}

impl<A: Actor, R> Spec<A, R> {
    /// Converts the spec into one for an actor that represents this one and takes the same
    /// messages.
    #[must_use]
    pub fn stand_in<B>(self, args: impl FnOnce(A::Args) -> B::Args) -> Spec<B, R>
    where
        B: Kind + Actor<Msg = A::Msg>,
    {
        let place = self.settings.place;
        let (args, settings) = (args(self.args), self.settings);
        let spec = Spec { args, settings, portable: None, state: PhantomData };
        if place == Place::Here { spec } else { spec.placed(place) }
    }
}

/// Forwards its messages one by one.
struct StandIn<M>(ActorRef<M>);

impl<M: Protocol> Actor for StandIn<M> {
    type Args = ActorRef<M>;
    type Msg = M;
    const IS_BOXED: bool = true;

    async fn start(actor: ActorRef<M>, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(actor))
    }

    async fn handle(&mut self, message: M, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let deadline = ctx.take_rest().map(|rest| now() + rest);
        delivered(self.0.clone(), message, deadline).await;
        Ok(())
    }

    async fn stop(self, exit: &Exit) {
        self.0.end(exit.clone(), false);
    }
}

impl<M: Protocol> ActorRef<M> {
    /// Starts a local actor that represents this one, which other nodes cannot reach.
    pub(crate) fn with_stand_in(self, engine: &Engine) -> Self {
        let spec = StandIn::spec(self);
        let order = Order { id: engine.next_id(), ..Order::new(&spec.settings) };
        let id = order.id;
        match launch::<StandIn<M>>(engine, spec.args, order, Run::Task) {
            Ok(cell) => Self(Route::Local(cell)),
            Err(_) => Self(Route::Local(Cell::ended(engine.clone(), id))),
        }
    }
}
