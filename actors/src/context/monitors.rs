//! The monitors of a run on other actors.

use std::sync::Arc;

use crate::actor::Actor;
use crate::cell::Signal;
use crate::context::Context;
use crate::exit::Down;
use crate::monitor::Monitor;
use crate::reference::ActorRef;

impl<A: Actor> Context<A> {
    /// Delivers `notice(down)` once when the current run of `target` has ended, ahead of waiting
    /// messages; immediately if there is no run.
    ///
    /// # Examples
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
    /// use mobula_actors::{ActorRef, Down, Exit};
    ///
    /// /// Ends when a counter has ended.
    /// struct Watcher;
    ///
    /// impl Actor for Watcher {
    ///     type Args = ActorRef<CounterMsg>;
    ///     type Msg = Down;
    ///
    ///     async fn start(counter: Self::Args, ctx: &mut Context<Self>) -> Result<Self, Fault> {
    ///         ctx.monitor(&counter, |down| down);
    ///         Ok(Self)
    ///     }
    ///
    ///     async fn handle(&mut self, down: Down, ctx: &mut Context<Self>) -> Result<(), Fault> {
    ///         println!("{} ended: {}", down.actor, down.exit);
    ///         ctx.stop();
    ///         Ok(())
    ///     }
    /// }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// # let counter = engine.spawn(Counter::spec(0)).await?;
    /// # let watcher = engine.spawn(Watcher::spec(counter.clone())).await?;
    /// # let (ended, down) = tokio::sync::oneshot::channel();
    /// # watcher.on_down(Box::new(|down| drop(ended.send(down.exit))));
    /// # counter.kill();
    /// # assert_eq!(down.await?, Exit::Normal);
    /// # Ok(())
    /// # }
    /// ```
    pub fn monitor<M: Send + 'static>(
        &mut self,
        target: &ActorRef<M>,
        notice: impl FnOnce(Down) -> A::Msg + Send + 'static,
    ) {
        let (cell, epoch) = (Arc::downgrade(&self.cell), self.epoch());
        let monitored = &mut self.cold().monitored;
        if monitored.len() == monitored.capacity() {
            monitored.retain(|_, token| Arc::weak_count(token) > 0);
        }
        let token = Arc::downgrade(monitored.entry(target.id()).or_default());
        let watcher = Some(token.clone());
        let on_down = Box::new(move |down| {
            let Some(cell) = cell.upgrade() else { return };
            // `notice` is code of the watcher, so it runs in the task of the watcher.
            let deliver = move |slot: &mut dyn std::any::Any| {
                if let (Some(slot), 1..) = (slot.downcast_mut(), token.strong_count()) {
                    *slot = Some(notice(down));
                }
            };
            cell.signal_run(epoch, Signal::Notice(Box::new(deliver)));
        });
        target.watch(Monitor { on_down, watcher });
    }

    /// Ends all monitors of this run on `target`. None of their notices is delivered after this, even if
    /// the run of `target` has already ended. Does nothing if there is no such monitor.
    pub fn demonitor<M: Send + 'static>(&mut self, target: &ActorRef<M>) {
        self.cold().monitored.remove(&target.id());
    }
}
