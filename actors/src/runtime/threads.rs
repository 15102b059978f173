//! Runs actors as tasks, on dedicated threads or in the pool of blocking threads.
//!
//! Invariants:
//! - **TH-1** An actor on a dedicated thread is polled and dropped only on that thread.
//! - **TH-2** Actors that block on either kind of thread do not delay tasks.
//! - **TH-3** Every actor ends with the runtime of its engine.

use std::future::{pending, poll_fn};
use std::mem::DropGuard;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::thread;

use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::carrier::BoxFuture;
use crate::cell::Control;
use crate::engine::Engine;
use crate::error::SpawnError;
use crate::exit::Exit;
use crate::runtime::watchdog::watched;
use crate::settings::Run;
use crate::spawner::LeaseCheck;

/// Starts the task of the actor, observed by the watchdog if there is one. This is not generic, because
/// each kind of task is a lot of code, which would be compiled for every type of actor.
pub(crate) fn spawn_on(
    engine: &Engine,
    run: Run,
    cell: Arc<dyn Control>,
    lease: Option<LeaseCheck>,
    mut life: BoxFuture<'static, ()>,
) -> Result<(), SpawnError> {
    if let Some(lease) = lease {
        life = leased(cell.clone(), lease, life);
    }
    if let Some(watchdog) = engine.watchdog().filter(|watchdog| watchdog.watches(run)) {
        life = Box::pin(watched(watchdog.clone(), cell.id(), cell.kind(), life));
    }
    let runtime = engine.runtime().clone();
    match run {
        Run::Task => engine.scheduler().spawn(life),
        Run::Blocking => drop(runtime.clone().spawn(poll_on_blocking_threads(runtime, life))),
        Run::Thread => return on_thread(runtime, &cell, life),
    }
    Ok(())
}

/// A timer would not be enough: when a paused process resumes, the actor could run before it fires.
fn leased(
    actor: Arc<dyn Control>,
    is_valid: LeaseCheck,
    mut life: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    Box::pin(poll_fn(move |cx| {
        if !is_valid() {
            actor.kill(Exit::Fenced(actor.epoch().next()));
        }
        life.as_mut().poll(cx)
    }))
}

fn on_thread(
    runtime: Handle,
    cell: &Arc<dyn Control>,
    life: BoxFuture<'static, ()>,
) -> Result<(), SpawnError> {
    // A thread does not end with its runtime, but a task does, and then kills the actor.
    let tie = DropGuard::new(Arc::downgrade(cell), |cell| {
        if let Some(cell) = cell.upgrade() {
            cell.kill(Exit::Killed);
        }
    });
    let tied = runtime.spawn(async move {
        let _tie = tie;
        pending::<()>().await;
    });
    let untie = tied.abort_handle();
    let live = move || {
        runtime.block_on(life);
        tied.abort();
    };
    let name = cell.kind().rsplit("::").next().unwrap_or("actor").to_owned();
    thread::Builder::new().name(name).spawn(live).map(drop).map_err(|error| {
        untie.abort();
        SpawnError::Refused(format!("cannot create a thread for the actor: {error}"))
    })
}

/// Polls `life` on blocking threads, once after each wake-up.
async fn poll_on_blocking_threads(runtime: Handle, mut life: BoxFuture<'static, ()>) {
    let woken = Arc::new(Woken(Notify::new()));
    loop {
        let waker = Waker::from(woken.clone());
        let turn = runtime.spawn_blocking(move || {
            let polled = life.as_mut().poll(&mut Context::from_waker(&waker));
            (life, polled.is_ready())
        });
        match turn.await {
            Ok((back, false)) => life = back,
            // An error means that the runtime is shutting down and has dropped `life`.
            Ok((_, true)) | Err(_) => return,
        }
        woken.0.notified().await;
    }
}

/// Stores a wake-up that comes before the wait.
struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.notify_one();
    }
}
