//! The task of an actor, which executes all its runs.
//!
//! Invariants:
//! - **X-1** A panic only ends the run. It is caught, and the run is dropped before anything is
//!   notified.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::actor::Actor;
use crate::cell::{Cell, Control, StartSender};
use crate::context::Context;
use crate::context::checkpoint::take_checkpoint;
use crate::demand::{DeviceShare, Share};
use crate::engine::Engine;
use crate::error::SpawnError;
use crate::exit::{Exit, Fault};
use crate::id::Epoch;
use crate::runtime::guarded::Guarded;
use crate::runtime::message_loop::{Running, message_loop};
use crate::runtime::threads::spawn_on;
use crate::settings::{OnRestart, Run};
use crate::spawner::{Notice, Order};

/// The start of one run.
pub(crate) struct Start<A: Actor> {
    pub(crate) args: A::Args,
    pub(crate) epoch: Epoch,
    pub(crate) checkpoint: Option<Bytes>,
    pub(crate) device: Option<DeviceShare>,
    pub(crate) share: Share,
    /// Reports the result of the start, unless the cell already has it.
    pub(crate) start_sender: Option<StartSender>,
    /// What happens to the waiting messages.
    pub(crate) on_restart: OnRestart,
}

pub(crate) type Started = oneshot::Receiver<Result<(), Exit>>;

/// Creates a cell and the task that runs it.
pub(crate) fn launch<A: Actor>(
    engine: &Engine,
    args: A::Args,
    order: Order,
    run: Run,
) -> Result<(Arc<Cell<A::Msg>>, Started), SpawnError> {
    let (id, messages, supervision) = (order.id, order.mailbox_messages, order.supervision());
    let cell = Cell::new(engine.kind_info::<A>(), id, messages, supervision, order.parent);
    let cell = Arc::new(if run == Run::Task { cell } else { cell.prompt() });
    let listed = Arc::downgrade(&cell);
    engine.core().actors.insert(id, listed);
    // Checked after the insertion, so that an engine that stops later finds the actor.
    if engine.is_stopping() {
        cell.close();
        return Err(SpawnError::Stopping);
    }
    let (told, started) = oneshot::channel();
    let Order { epoch, checkpoint, device, share, on_restart, .. } = order;
    let start =
        Start::<A> { args, epoch, checkpoint, device, share, start_sender: None, on_restart };
    let start = Box::new(start);
    cell.begin_run(epoch, told);
    spawn_on(engine, run, &cell, run_actor(CloseOnDrop(cell.clone()), start))?;
    Ok((cell, started))
}

/// Waits for the result of a start, up to `timeout`.
pub(crate) async fn await_start(mut started: Started, timeout: Duration) -> Result<(), SpawnError> {
    // Most starts complete in their first poll, which the spawner has done. Then no clock has to be
    // read.
    match started.try_recv() {
        Ok(told) => return told.map_err(SpawnError::Start),
        Err(TryRecvError::Closed) => return Err(SpawnError::Stopping),
        Err(TryRecvError::Empty) => {}
    }
    match tokio::time::timeout(timeout, started).await {
        Ok(Ok(told)) => told.map_err(SpawnError::Start),
        Ok(Err(_)) => Err(SpawnError::Stopping),
        Err(_) => Err(SpawnError::Deadline {
            timeout_ms: u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX),
        }),
    }
}

/// Executes all runs of an actor. The cell is closed with its task, even if the runtime drops the
/// task early.
///
/// This function and those it awaits return `async` blocks. An `async fn` would store its arguments
/// twice, in every idle actor.
#[expect(clippy::manual_async_fn, reason = "its arguments must not be kept twice, see `run_actor`")]
fn run_actor<A: Actor>(
    guard: CloseOnDrop<A::Msg>,
    mut start: Box<Start<A>>,
) -> impl Future<Output = ()> + Send {
    async move {
        loop {
            let exit = Guarded::new(pin!(run(&guard.0, start)), &guard.0).await;
            match next_run(&guard.0, exit).await {
                Some(next) => start = next,
                None => return guard.0.close(),
            }
        }
    }
}

/// Reports the end of a run, and waits for the decision of the supervisor if there is one.
async fn next_run<A: Actor>(cell: &Cell<A::Msg>, exit: Box<Exit>) -> Option<Box<Start<A>>> {
    cell.pipes_gone().await;
    cell.end_run(&exit);
    let start = poll_fn(|cx| cell.poll_start(cx)).await?;
    // Only the seed that created this cell restarts it, with the same type.
    let mut start = start.downcast::<Start<A>>().ok()?;
    if start.on_restart == OnRestart::Drop {
        drop_waiting(cell, start.epoch);
    }
    cell.begin_run(start.epoch, start.start_sender.take()?);
    Some(start)
}

/// Drops the messages that were waiting for a run, and reports their number.
fn drop_waiting<M: Send + 'static>(cell: &Cell<M>, epoch: Epoch) {
    let messages = cell.drop_waiting();
    if let (Some(supervision), true) = (cell.supervision(), messages > 0) {
        supervision.watch.notice(Notice::Dropped { actor: cell.id(), epoch, messages });
    }
}

/// Executes one run, from `start` to `stop`. The exit is boxed, and code between two await points
/// is in separate functions, to keep idle actors small.
#[expect(clippy::manual_async_fn, reason = "its arguments must not be kept twice, see `run_actor`")]
fn run<A: Actor>(
    cell: &Arc<Cell<A::Msg>>,
    start: Box<Start<A>>,
) -> impl Future<Output = Box<Exit>> + Send {
    async move {
        let mut running = match start_run(cell, start).await {
            Ok(running) => running,
            Err(exit) => return exit,
        };
        let exit = message_loop(&mut running, cell).await;
        stop_run(&mut running, exit).await
    }
}

#[expect(clippy::manual_async_fn, reason = "its arguments must not be kept twice, see `run_actor`")]
fn start_run<A: Actor>(
    cell: &Arc<Cell<A::Msg>>,
    start: Box<Start<A>>,
) -> impl Future<Output = Result<Running<A>, Box<Exit>>> + Send {
    async move {
        let (mut ctx, args) = prepare(cell, start);
        let started = until_killed(cell, pin!(A::start(args, &mut ctx))).await?;
        check_start(started, ctx)
    }
}

#[expect(clippy::boxed_local, reason = "unpacked here, it has no place in the coroutine")]
#[inline(never)]
fn prepare<A: Actor>(cell: &Arc<Cell<A::Msg>>, start: Box<Start<A>>) -> (Context<A>, A::Args) {
    let Start { args, checkpoint, device, share, .. } = *start;
    (Context::new(cell.clone(), checkpoint, device, share), args)
}

/// Checks the result of a start, and returns the state or the exit of the run.
#[inline(never)]
fn check_start<A: Actor>(
    started: Result<A, Fault>,
    ctx: Context<A>,
) -> Result<Running<A>, Box<Exit>> {
    let mut running = match started {
        Ok(actor) => Running { actor: Some(actor), ctx },
        Err(_) if ctx.stop.as_deref() == Some(&Exit::Ignored) => {
            return Err(Box::new(Exit::Ignored));
        }
        Err(fault) => return Err(Box::new(Exit::InitFailed(fault))),
    };
    if !running.ctx.cell.report_started() {
        return Err(Box::new(Exit::Killed));
    }
    if let (true, Some(actor)) = (running.ctx.checkpoint.wanted, &running.actor) {
        take_checkpoint(actor, &mut running.ctx);
    }
    Ok(running)
}

/// Calls `stop` unless the exit is abnormal, and returns how the run has ended.
async fn stop_run<A: Actor>(running: &mut Running<A>, exit: Box<Exit>) -> Box<Exit> {
    if exit.is_abnormal() {
        return exit;
    }
    if let (Exit::Drained, Some(actor)) = (&*exit, &running.actor) {
        // The next run, on another node, starts from this state.
        take_checkpoint(actor, &mut running.ctx);
    }
    let Some(actor) = running.actor.take() else { return exit };
    let stopped = until_killed(&running.ctx.cell, pin!(actor.stop(&exit))).await;
    stopped.err().unwrap_or(exit)
}

fn until_killed<M: Send + 'static, F: Future>(
    cell: &Cell<M>,
    mut future: Pin<&mut F>,
) -> impl Future<Output = Result<F::Output, Box<Exit>>> {
    poll_fn(move |cx| {
        cell.register_waker(cx);
        if cell.is_killed() {
            return Poll::Ready(Err(cell.kill_exit()));
        }
        future.as_mut().poll(cx).map(Ok)
    })
}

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
        /// The state, the waker of the awaiting task, the vtable and the schedule function.
        const TASK_HEAD: usize = 40;
        const ARC_HEAD: usize = 16;
        assert!(size_of_made(run_actor::<Small>) + TASK_HEAD <= 280);
        assert!(size_of::<Cell<Ask>>() + ARC_HEAD <= 216);
        // It also works as an actor.
        let engine = Engine::new(1, tokio::runtime::Handle::current());
        let small = engine.spawn(Small::spec(1)).await.unwrap();
        small.cast(Ask::Add(2)).unwrap();
        assert_eq!(small.call(Ask::Get).await, Ok(3));
    }
}
