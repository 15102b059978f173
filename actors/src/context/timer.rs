//! Timers of an actor: messages after a delay or at regular intervals.
//!
//! Invariants:
//! - **T-1** A timer ends with its run.
//! - **T-2** At most one tick of a repeating timer waits in the mailbox. A slow actor misses ticks
//!   instead of accumulating them.
//! - **T-3** A panic while a message is created ends the run, like a panic in a handler.

use std::fmt;
use std::sync::Weak;
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use crate::actor::Actor;
use crate::cell::{Cell, Envelope, Signal};
use crate::context::{Context, push_owed};
use crate::id::Epoch;
use crate::runtime::panics::catch_panic;

/// The minimum period; shorter periods are extended to this.
pub const PERIOD_MIN: Duration = Duration::from_millis(1);

/// The handle of a timer. Dropping it has no effect: the timer continues until it is cancelled, has
/// finished, or the run ends.
#[derive(Clone)]
pub struct Timer(AbortHandle);

impl Timer {
    /// Stops the timer. A message that is already in the mailbox is still handled.
    pub fn cancel(&self) {
        self.0.abort();
    }

    /// Whether the timer sends no more messages.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.0.is_finished()
    }
}

impl fmt::Debug for Timer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Timer").field("is_over", &self.is_over()).finish()
    }
}

impl<A: Actor> Context<A> {
    /// Delivers `message` after `delay`, unless the run ends or the timer is cancelled first.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// # use mobula_actors::{Actor, Context, Engine, Exit, Fault};
    ///
    /// /// A session that ends after a minute.
    /// struct Session;
    /// struct Expired;
    ///
    /// impl Actor for Session {
    ///     type Args = ();
    ///     type Msg = Expired;
    ///
    ///     async fn start(_: (), ctx: &mut Context<Self>) -> Result<Self, Fault> {
    ///         ctx.after(Duration::from_secs(60), Expired);
    ///         Ok(Self)
    ///     }
    ///
    ///     async fn handle(&mut self, _: Expired, ctx: &mut Context<Self>) -> Result<(), Fault> {
    ///         ctx.stop();
    ///         Ok(())
    ///     }
    /// }
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// # let session = engine.spawn(Session::spec(())).await?;
    /// # let (ended, down) = tokio::sync::oneshot::channel();
    /// # session.on_down(Box::new(|down| drop(ended.send(down.exit))));
    /// # assert_eq!(down.await?, Exit::Normal);
    /// # Ok(())
    /// # }
    /// ```
    pub fn after(&mut self, delay: Duration, message: A::Msg) -> Timer {
        let (cell, epoch) = (std::sync::Arc::downgrade(&self.cell), self.epoch());
        let due = tokio::time::sleep(delay);
        Timer(self.spawn_task(async move {
            due.await;
            if let Some(cell) = cell.upgrade() {
                push_owed(&cell, Envelope::tick(message, epoch)).await;
            }
        }))
    }

    /// Delivers a new message every `period` (at least 1 ms), the first after one period. A tick is
    /// skipped while the previous one is still waiting in the mailbox; later ticks keep the rhythm
    /// (T-2).
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// # use mobula_actors::{Actor, Context, Engine, Exit, Fault};
    ///
    /// /// Launches after ten seconds.
    /// struct Countdown(u32);
    /// struct Tick;
    ///
    /// impl Actor for Countdown {
    ///     type Args = ();
    ///     type Msg = Tick;
    ///
    ///     async fn start(_: (), ctx: &mut Context<Self>) -> Result<Self, Fault> {
    ///         ctx.every(Duration::from_secs(1), || Tick);
    ///         Ok(Self(10))
    ///     }
    ///
    ///     async fn handle(&mut self, _: Tick, ctx: &mut Context<Self>) -> Result<(), Fault> {
    ///         self.0 -= 1;
    ///         if self.0 == 0 {
    ///             ctx.stop();
    ///         }
    ///         Ok(())
    ///     }
    /// }
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// # let countdown = engine.spawn(Countdown::spec(())).await?;
    /// # let (ended, down) = tokio::sync::oneshot::channel();
    /// # countdown.on_down(Box::new(|down| drop(ended.send(down.exit))));
    /// # assert_eq!(down.await?, Exit::Normal);
    /// # Ok(())
    /// # }
    /// ```
    pub fn every(
        &mut self,
        period: Duration,
        message: impl FnMut() -> A::Msg + Send + 'static,
    ) -> Timer {
        let (cell, epoch) = (std::sync::Arc::downgrade(&self.cell), self.epoch());
        let ticking = catch_panic(tick(cell.clone(), epoch, period.max(PERIOD_MIN), message));
        Timer(self.spawn_task(async move {
            if let (Err(exit), Some(cell)) = (ticking.await, cell.upgrade()) {
                cell.signal_run(epoch, Signal::Stop(exit));
            }
        }))
    }
}

async fn tick<M: Send + 'static>(
    cell: Weak<Cell<M>>,
    epoch: Epoch,
    period: Duration,
    mut message: impl FnMut() -> M + Send,
) {
    let first = Instant::now().checked_add(period);
    // A period beyond the range of the clock never elapses.
    let Some(first) = first else { return std::future::pending().await };
    let mut beat = interval_at(first, period);
    beat.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut last = 0;
    loop {
        beat.tick().await;
        let Some(cell) = cell.upgrade() else { return };
        if cell.queue().positions_popped() < last {
            continue;
        }
        push_owed(&cell, Envelope::tick(message(), epoch)).await;
        last = cell.queue().positions_claimed();
    }
}
