//! Creates the cell and the task of an actor.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot::error::TryRecvError;

use crate::actor::Actor;
use crate::cell::{Cell, StartReceiver};
use crate::context::Given;
use crate::engine::Engine;
use crate::error::SpawnError;
use crate::observe::KindInfo;
use crate::runtime::actor_task::actor_task;
use crate::runtime::run::start_run;
use crate::runtime::threads::spawn_on;
use crate::settings::Run;
use crate::spawner::Order;

/// Creates a cell and the task that runs it.
pub(crate) fn launch<A: Actor>(
    engine: &Engine,
    args: A::Args,
    order: Order,
    run: Run,
) -> Result<Arc<Cell<A::Msg>>, SpawnError> {
    let kind = engine.kind_info::<A>(A::shown_as(&args));
    launch_as::<A>(kind, engine, args, order, run)
}

/// Like [`launch`], for an actor that is shown as another kind.
#[inline(never)]
pub(crate) fn launch_as<A: Actor>(
    kind: Arc<KindInfo>,
    engine: &Engine,
    args: A::Args,
    order: Order,
    run: Run,
) -> Result<Arc<Cell<A::Msg>>, SpawnError> {
    let cell = new_cell(kind, engine, &order, run)?;
    let life = actor_task::<A>(cell.clone(), start_run(cell.clone(), args, Given::by(order)));
    let lease = cell.lease();
    let is_plain = run == Run::Task && lease.is_none() && engine.watchdog().is_none();
    if const { !A::IS_BOXED } && is_plain {
        engine.scheduler().spawn(life);
    } else {
        spawn_on(engine, run, cell.clone(), lease, Box::pin(life))?;
    }
    Ok(cell)
}

/// Creates a cell whose first run has begun.
#[inline(never)]
fn new_cell<M: Send + 'static>(
    kind: Arc<KindInfo>,
    engine: &Engine,
    order: &Order,
    run: Run,
) -> Result<Arc<Cell<M>>, SpawnError> {
    let cell = Cell::new(kind, order.id, order.mailbox_messages, order.supervision(), order.parent);
    let cell = Arc::new(if run == Run::Task { cell } else { cell.prompt() });
    let listed = Arc::downgrade(&cell);
    engine.core().actors.insert(order.id, listed);
    // Checked after the insertion, so that an engine that stops later finds the actor.
    if engine.is_stopping() {
        cell.close();
        return Err(SpawnError::Stopping);
    }
    cell.begin_run(order.epoch, None);
    Ok(cell)
}

/// Waits for the result of a start, up to `timeout`.
pub(crate) async fn await_start(
    mut started: StartReceiver,
    timeout: Duration,
) -> Result<(), SpawnError> {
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
