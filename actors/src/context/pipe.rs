//! Futures that run beside the mailbox, and what a run that departs owes to them.

use std::future::IntoFuture;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use crate::actor::Actor;
use crate::carrier::BoxFuture;
use crate::cell::{Activity, CellState, Control, Envelope, Signal};
use crate::context::{ColdState, Context, push_owed};
use crate::exit::{Exit, Fault};
use crate::runtime::departure::{Departing, Departure, Step, Waiting};
use crate::runtime::panics::{catch_panic, panic_text};

/// Counts the running pipes of a run, each of which has a clone of a token.
#[derive(Default)]
pub(crate) struct Pipes {
    /// The token for new pipes. It is also set by ports and streams, whose messages are results too.
    current: Option<Arc<()>>,
    /// That of the pipes which a move awaits while the run goes on serving (DP-1).
    awaited: Option<Arc<()>>,
}

impl<A: Actor> Context<A> {
    /// Runs `future` concurrently with the mailbox and delivers its result as a message. If it
    /// panics, the run ends.
    ///
    /// An actor that moves or is drained first waits for its pipes and handles their results, so use
    /// [`attach`](Self::attach) for what never ends. An actor that moves goes on serving meanwhile.
    /// Any other end of the run drops the future.
    ///
    /// # Examples
    /// ```
    /// # use mobula_actors::{Actor, Context, Engine, Fault, Reply};
    /// # async fn download(page: u32) -> String { format!("page {page}") }
    /// enum Msg {
    ///     Get(u32, Reply<String>),
    ///     Downloaded(String, Reply<String>),
    /// }
    ///
    /// # struct Browser;
    /// # impl Actor for Browser {
    /// # type Args = ();
    /// # type Msg = Msg;
    /// # async fn start(_: (), _: &mut Context<Self>) -> Result<Self, Fault> { Ok(Self) }
    /// async fn handle(&mut self, msg: Msg, ctx: &mut Context<Self>) -> Result<(), Fault> {
    ///     match msg {
    ///         // The actor handles other messages during the download.
    ///         Msg::Get(page, reply) => ctx.pipe(download(page), |text| Msg::Downloaded(text, reply)),
    ///         Msg::Downloaded(text, reply) => reply.send(text),
    ///     }
    ///     Ok(())
    /// }
    /// # }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// # let browser = engine.spawn(Browser::spec(())).await?;
    /// # assert_eq!(browser.call(|reply| Msg::Get(3, reply)).await?, "page 3");
    /// # Ok(())
    /// # }
    /// ```
    pub fn pipe<T: Send + 'static>(
        &mut self,
        future: impl IntoFuture<Output = T, IntoFuture: Send + 'static>,
        message: impl FnOnce(T) -> A::Msg + Send + 'static,
    ) {
        let (cell, epoch) = (Arc::downgrade(&self.cell), self.epoch());
        let (made, running) = (catch_panic(future.into_future()), self.cold().expect_results());
        self.spawn_task(async move {
            let made = made.await.map(|value| catch_unwind(AssertUnwindSafe(|| message(value))));
            let Some(cell) = cell.upgrade() else { return };
            let undelivered = match made {
                Ok(Ok(message)) if cell.is_leaving() => Ok(Some(message)),
                Ok(Ok(message)) => Ok(push_owed(&cell, Envelope::of_run(message, epoch)).await),
                Ok(Err(panic)) => Err(Exit::Panicked(panic_text(&*panic))),
                Err(exit) => Err(exit),
            };
            match undelivered {
                // A run that departs takes nothing more from its queue.
                Ok(Some(message)) => cell.signal_run(epoch, cell.notice(move || message)),
                Ok(None) => {}
                Err(exit) => cell.signal_run(epoch, Signal::Stop(exit)),
            }
            drop(running);
            cell.nudge();
        });
    }

    /// Runs `work` as a pipe that delivers no message. A fault or a panic ends the run.
    pub(crate) fn run_beside(&mut self, work: BoxFuture<'static, Result<(), Fault>>) {
        let (cell, epoch) = (Arc::downgrade(&self.cell), self.epoch());
        let running = self.cold().expect_results();
        self.spawn_task(async move {
            let outcome = catch_panic(work).await.and_then(|done| done.map_err(Fault::exit));
            let Some(cell) = cell.upgrade() else { return };
            if let Err(exit) = outcome {
                cell.signal_run(epoch, Signal::Stop(exit));
            }
            drop(running);
            cell.nudge();
        });
    }
}

impl ColdState {
    /// Records that something delivers results to this run, and returns what a pipe holds while it runs.
    pub(crate) fn expect_results(&mut self) -> Arc<()> {
        self.pipes.current.get_or_insert_default().clone()
    }

    /// Begins a departure. A later request changes it only if it is more urgent.
    pub(crate) fn depart(&mut self, how: Departure, waiting: usize) {
        match &mut self.departing {
            Some(departing) if departing.is_move() && how.is_move() => departing.hurry(how),
            Some(departing) if !(departing.is_move() && how == Departure::DrainForGood) => {}
            // A run whose queue is closed has no successor that could take its messages.
            Some(departing) => departing.drain_instead(waiting),
            None => {
                self.pipes.await_current();
                self.departing = Some(Box::new(Departing::new(how, waiting, &self.pipes)));
            }
        }
    }

    pub(crate) fn is_departing(&self) -> bool {
        self.departing.is_some()
    }

    pub(crate) fn is_moving(&self) -> bool {
        self.departing.as_ref().is_some_and(|departing| departing.is_move())
    }

    /// Calls off a move, unless it cannot wait. Returns whether it has done so.
    pub(crate) fn stay(&mut self, cell: &CellState) -> bool {
        let stays = self.departing.take_if(|departing| departing.how.is_patient()).is_some();
        if stays {
            cell.stay();
        }
        stays
    }

    pub(crate) fn next_step(&mut self, cell: &CellState, mailbox: &mut dyn Waiting) -> Step {
        match &mut self.departing {
            Some(departing) => departing.next(cell, &mut self.pipes, mailbox),
            None => cell.take_held().map_or(Step::Again, Step::Handle),
        }
    }

    pub(crate) fn activity(cold: Option<&Self>, cell: &CellState) -> Activity {
        let (ticks, pipes) = cold.map_or((0, 0), |cold| (cold.ticks, cold.running_pipes()));
        let is_held_up =
            cold.and_then(|cold| cold.departing.as_ref()).is_some_and(|it| it.is_held_up);
        Activity {
            messages: cell.handled().wrapping_sub(ticks),
            has_pipes: pipes > 0 || is_held_up,
        }
    }

    pub(crate) fn running_pipes(&self) -> usize {
        self.pipes.running()
    }
}

impl Pipes {
    /// Whether the run has ever had a pipe, a port or a stream.
    pub(crate) fn may_have_results(&self) -> bool {
        self.current.is_some() || self.awaited.is_some()
    }

    pub(crate) fn running(&self) -> usize {
        holders(self.current.as_ref()) + self.awaited()
    }

    pub(crate) fn awaited(&self) -> usize {
        holders(self.awaited.as_ref())
    }

    /// Makes the pipes that run now the awaited pipes, unless the pipes awaited before are still
    /// running.
    pub(crate) fn await_current(&mut self) {
        if self.awaited() == 0 {
            std::mem::swap(&mut self.current, &mut self.awaited);
        }
    }
}

fn holders(token: Option<&Arc<()>>) -> usize {
    let count = token.map_or(0, |token| Arc::strong_count(token) - 1);
    // What a pipe has done before its end is visible from here on.
    std::sync::atomic::fence(std::sync::atomic::Ordering::Acquire);
    count
}
