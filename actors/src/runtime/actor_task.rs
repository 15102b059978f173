//! The task of an actor, which executes all its runs.
//!
//! This is a future written by hand, because an idle actor consists of little else. Nested `async`
//! functions would each keep their own copy of the same pointers, which doubles its size.
//!
//! Invariants:
//! - **X-1** A panic only ends the run. It is caught, and the run is dropped before anything is
//!   notified.
//! - **X-2** A kill takes effect at the next await point of the run, which is dropped and never
//!   continues.

use std::any::Any;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use pin_project_lite::pin_project;

use crate::actor::Actor;
use crate::carrier::BoxFuture;
use crate::cell::{Cell, Control};
use crate::exit::Exit;
use crate::observe::{ProbedTurn, TurnTimer, is_profiled, profiled_turn};
use crate::runtime::alarm::{OwnAlarm, in_turn};
use crate::runtime::message_loop::message_loop;
use crate::runtime::panics::panic_text;
use crate::runtime::run::{Running, Starting, next_run};

/// Returns the task of a cell whose first run has begun.
pub(super) fn actor_task<A: Actor>(
    cell: Arc<Cell<A::Msg>>,
    start: Starting<A>,
) -> impl Future<Output = ()> + Send {
    ActorTask {
        stage: Stage::Starting { start },
        message_loop: message_loop::<A>,
        turns: TurnTimer::new(),
        alarm: OwnAlarm::default(),
        cell: CloseOnDrop(cell),
    }
}

pin_project! {
    /// The order of the fields matters: the run is dropped before the cell is closed.
    struct ActorTask<A: Actor, L, F> {
        #[pin]
        stage: Stage<A, L>,
        // Creates an `L`, whose type has no name.
        message_loop: F,
        turns: TurnTimer,
        alarm: OwnAlarm,
        cell: CloseOnDrop<A::Msg>,
    }
}

pin_project! {
    #[project = PinnedStage]
    enum Stage<A: Actor, L> {
        Starting { start: Starting<A> },
        Running { #[pin] messages: L },
        // `exit` is `None` once the end has been reported.
        Ended { exit: Option<BoxFuture<'static, Box<Exit>>> },
        Empty,
    }
}

impl<A: Actor, L: Future<Output = Box<Exit>>, F: Fn(Running<A>) -> L> Future
    for ActorTask<A, L, F>
{
    type Output = ();

    #[inline(always)]
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_runs(cx, false)
    }
}

impl<A: Actor, L: Future<Output = Box<Exit>>, F: Fn(Running<A>) -> L> ActorTask<A, L, F> {
    /// For a profiler this calls itself below a marker, since a second copy would double the code.
    #[inline(never)]
    fn poll_runs(mut self: Pin<&mut Self>, cx: &mut Context<'_>, is_marked: bool) -> Poll<()> {
        if is_profiled(&self.cell.0) && !is_marked {
            return profiled_turn(|| self.poll_runs(cx, true));
        }
        loop {
            if matches!(self.stage, Stage::Ended { .. }) && !ready!(self.as_mut().poll_restart(cx))
            {
                return Poll::Ready(());
            }
            let exit = ready!(self.as_mut().poll_turn(cx));
            self.as_mut().end_run(exit);
        }
    }

    /// Polls the run with its alarm, measures the turn, and catches panics.
    #[inline(always)]
    fn poll_turn(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Box<Exit>> {
        let this = self.project();
        let (stage, cell, message_loop) = (this.stage, &*this.cell.0, &*this.message_loop);
        let turn = this.turns.begin(cell);
        let probed = ProbedTurn::begin(cell);
        let polled = in_turn(this.alarm, cell, cx, |cx| {
            catch_unwind(AssertUnwindSafe(|| stage.poll_run(cell, message_loop, cx)))
        });
        if let Some(probed) = probed {
            probed.end(cell.handled());
        }
        if let Some(turn) = turn {
            turn.end(cell);
        }
        polled.unwrap_or_else(|panic| Poll::Ready(panicked(panic)))
    }

    #[cold]
    fn end_run(self: Pin<&mut Self>, exit: Box<Exit>) {
        let mut this = self.project();
        *this.turns = TurnTimer::new();
        // A run leaves its pipes to the cell when it is dropped.
        this.stage.set(Stage::Empty);
        this.stage.set(Stage::Ended { exit: Some(this.cell.0.pipes_gone(exit)) });
    }

    /// Reports the end of the run, and waits for the decision of the supervisor if there is one.
    /// Returns whether there is a next run.
    #[cold]
    fn poll_restart(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<bool> {
        let mut this = self.project();
        let cell = &this.cell.0;
        if let PinnedStage::Ended { exit } = this.stage.as_mut().project()
            && let Some(pipes_gone) = exit
        {
            let ended = ready!(pipes_gone.as_mut().poll(cx));
            cell.end_run(&ended);
            *exit = None;
        }
        let Some(start) = ready!(cell.poll_start(cx)).and_then(|start| next_run::<A>(cell, start))
        else {
            cell.close();
            return Poll::Ready(false);
        };
        this.stage.set(Stage::Starting { start });
        Poll::Ready(true)
    }
}

#[cold]
fn panicked(panic: Box<dyn Any + Send>) -> Box<Exit> {
    Box::new(Exit::Panicked(panic_text(&*panic)))
}

impl<A: Actor, L: Future<Output = Box<Exit>>> Stage<A, L> {
    /// Polls the start and then the message loop. When this returns an exit or panics, the state of
    /// the run has been dropped.
    #[inline(always)]
    fn poll_run(
        mut self: Pin<&mut Self>,
        cell: &Cell<A::Msg>,
        message_loop: impl Fn(Running<A>) -> L,
        cx: &mut Context<'_>,
    ) -> Poll<Box<Exit>> {
        cell.register_waker(cx);
        while !cell.is_killed() {
            match self.as_mut().project() {
                PinnedStage::Running { messages } => return messages.poll(cx),
                PinnedStage::Starting { start } => match ready!(start.as_mut().poll(cx)) {
                    Ok(running) => self.set(Self::Running { messages: message_loop(running) }),
                    Err(exit) => return Poll::Ready(exit),
                },
                PinnedStage::Ended { .. } | PinnedStage::Empty => break,
            }
        }
        self.set(Self::Empty);
        Poll::Ready(cell.kill_exit())
    }
}

/// Closes the cell even if the runtime drops the task early.
struct CloseOnDrop<M: Send + 'static>(Arc<Cell<M>>);

impl<M: Send + 'static> Drop for CloseOnDrop<M> {
    fn drop(&mut self) {
        if !self.0.has_ended() {
            self.0.end_run(&Exit::Killed);
            self.0.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::Context;
    use crate::engine::Engine;
    use crate::exit::Fault;
    use crate::messages::reply::Reply;

    enum Ask {
        Add(u64),
        Get(Reply<u64>),
    }
    struct Small(u64);

    impl Actor for Small {
        type Args = u64;
        type Msg = Ask;
        async fn start(n: u64, _: &mut Context<Self>) -> Result<Self, Fault> {
            Ok(Self(n))
        }
        async fn handle(&mut self, ask: Ask, _: &mut Context<Self>) -> Result<(), Fault> {
            match ask {
                Ask::Add(n) => self.0 += n,
                Ask::Get(reply) => reply.send(self.0),
            }
            Ok(())
        }
    }

    fn size_of_made<T, A, B>(_: fn(A, B) -> T) -> usize {
        size_of::<T>()
    }

    #[tokio::test]
    async fn an_idle_actor_is_small() {
        /// The state, the waker of the awaiting task, the vtable and the scheduler.
        const TASK_HEAD: usize = 40;
        const ARC_HEAD: usize = 16;
        assert!(size_of_made(actor_task::<Small>) + TASK_HEAD <= 200);
        assert!(size_of::<Cell<Ask>>() + ARC_HEAD <= 216);
        // It also works as an actor.
        let engine = Engine::new(1, tokio::runtime::Handle::current());
        let small = engine.spawn(Small::spec(1)).await.unwrap();
        small.cast(Ask::Add(2)).unwrap();
        assert_eq!(small.call(Ask::Get).await, Ok(3));
    }
}
