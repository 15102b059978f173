//! Creates the cell and the task of an actor.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot::error::TryRecvError;

use crate::actor::Actor;
use crate::cell::{Cell, StartReceiver};
use crate::engine::Engine;
use crate::error::SpawnError;
use crate::runtime::actor_task::actor_task;
use crate::runtime::run::{Start, start_run};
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
    cell.begin_run(order.epoch, None);
    let start = Start::<A>::new(args, order, None);
    spawn_on(engine, run, &cell, actor_task(cell.clone(), start_run(cell.clone(), start)))?;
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
