//! How a run of an actor starts and stops, and how the next one follows.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use tracing::debug;

use crate::actor::Actor;
use crate::carrier::BoxFuture;
use crate::cell::{Cell, CellState, StartSender};
use crate::context::checkpoint::{after_start, checkpoint_if_changed, take_checkpoint};
use crate::context::{ColdState, Context, Given};
use crate::exit::{Exit, Fault};
use crate::id::Epoch;
use crate::settings::OnRestart;
use crate::spawner::{Notice, Order};

/// The start of one run.
pub(crate) struct Start<A: Actor> {
    pub(crate) args: A::Args,
    pub(crate) epoch: Epoch,
    pub(crate) given: Given,
    /// Reports the result of the start, unless the cell already has it.
    pub(crate) start_sender: Option<StartSender>,
    /// What happens to the waiting messages.
    pub(crate) on_restart: OnRestart,
}

impl<A: Actor> Start<A> {
    pub(crate) fn new(args: A::Args, order: Order, start_sender: Option<StartSender>) -> Self {
        let (epoch, on_restart) = (order.epoch, order.on_restart);
        Self { args, epoch, given: Given::by(order), start_sender, on_restart }
    }
}

impl Given {
    pub(super) fn by(order: Order) -> Self {
        let Order { checkpoint, device, share, .. } = order;
        Self { restored: checkpoint, device, share }
    }
}

/// A start in progress. It is boxed, as exits are, to keep idle actors small.
pub(super) type Starting<A> = BoxFuture<'static, Result<Running<A>, Box<Exit>>>;

/// The state of a run. A panic in the actor's destructor, even during another panic, neither ends the
/// node nor hides why the run ended.
pub(super) struct Running<A: Actor> {
    /// `None` once it was passed to `stop`.
    pub(super) actor: Option<A>,
    pub(super) ctx: Context<A>,
}

impl<A: Actor> Drop for Running<A> {
    fn drop(&mut self) {
        drop_state(std::any::type_name::<A>(), &mut || drop(self.actor.take()));
    }
}

fn drop_state(actor: &str, drop_it: &mut dyn FnMut()) {
    if catch_unwind(AssertUnwindSafe(drop_it)).is_err() {
        debug!(actor, "the state panicked while it was dropped");
    }
}

#[inline(never)]
pub(super) fn start_run<A: Actor>(
    cell: Arc<Cell<A::Msg>>,
    args: A::Args,
    given: Given,
) -> Starting<A> {
    let mut ctx = Context::new(cell, given);
    Box::pin(async move {
        let started = A::start(args, &mut ctx).await;
        check_start(started, ctx)
    })
}

/// Checks the result of a start, and returns the state or the exit of the run.
fn check_start<A: Actor>(
    started: Result<A, Fault>,
    mut ctx: Context<A>,
) -> Result<Running<A>, Box<Exit>> {
    let mut running = match started {
        Ok(actor) => Running { actor: Some(actor), ctx },
        Err(fault) => return Err(start_failed(fault, ctx.take_stop())),
    };
    if let Some(exit) = running.ctx.take_refusal() {
        return Err(exit);
    }
    if !running.ctx.cell.report_started() {
        return Err(Box::new(Exit::Killed));
    }
    if let Some(actor) = &running.actor {
        after_start(actor, &mut running.ctx);
    }
    Ok(running)
}

#[cold]
fn start_failed(fault: Fault, stop: Option<Box<Exit>>) -> Box<Exit> {
    stop.filter(|exit| **exit == Exit::Ignored).unwrap_or_else(|| Box::new(Exit::InitFailed(fault)))
}

/// Calls `stop` unless the exit is abnormal, and returns how the run has ended.
pub(super) async fn stop_run<A: Actor>(running: &mut Running<A>, exit: Box<Exit>) -> Box<Exit> {
    if exit.is_abnormal() {
        return exit;
    }
    let has_departed = running.ctx.cold_ref().is_some_and(ColdState::is_moving);
    // The next run starts from this state, on another node or after a restart with its siblings.
    match (&*exit, &running.actor) {
        (Exit::Drained, Some(actor)) if !has_departed => take_checkpoint(actor, &mut running.ctx),
        // A node that ends as a whole has nobody left to send it to.
        (Exit::Shutdown, Some(actor)) if !running.ctx.engine().is_stopping() => {
            checkpoint_if_changed(actor, &mut running.ctx);
        }
        _ => {}
    }
    if running.ctx.cell.is_killed() {
        return running.ctx.cell.kill_exit();
    }
    // Boxed, or the task of every actor would have room for more copies of its state.
    let Running { actor, ctx } = running;
    ctx.checkpoint.kept = false;
    if let Some(stopping) = actor.take().map(|it| Box::pin(it.stop_with_context(&exit, ctx))) {
        stopping.await;
    }
    exit
}

/// Begins the run that a supervisor has handed over.
pub(super) fn next_run<A: Actor>(
    cell: &Arc<Cell<A::Msg>>,
    start: Box<dyn Any + Send>,
) -> Option<Starting<A>> {
    // Only the seed that created this cell restarts it, with the same type.
    let mut start = start.downcast::<Start<A>>().ok()?;
    if start.on_restart == OnRestart::Drop {
        report_dropped(cell, start.epoch, cell.drop_waiting());
    }
    cell.begin_run(start.epoch, start.start_sender.take());
    Some(start_run(cell.clone(), start.args, start.given))
}

/// Reports the number of messages that were dropped instead of waiting for a run.
fn report_dropped(cell: &CellState, epoch: Epoch, messages: u64) {
    if let (Some(supervision), true) = (cell.supervision(), messages > 0) {
        supervision.watch.notice(Notice::Dropped { actor: cell.id(), epoch, messages });
    }
}
