//! Workflows whose code runs in other processes, as Python's does.
//!
//! History, retries, budgets and fencing stay on the node. In `turns`, it tells the code the events of
//! its history, and learns which `steps` that has reached. `workers` makes the calls to the processes of the
//! `pool`, which also run the methods of `entities`.
//!
//! Invariants:
//! - **FC-1** The code gets the events in the order of the journal, in its first run and in each replay.
//! - **FC-2** No step begins until the code has reached all steps of the history.
//! - **FC-3** No step advances while a turn is open or due, so no wait takes a signal that the code
//!   would no longer receive.
//! - **FC-4** The end of a process has the effect that the end of the node would have on its workflows.
//!   Code that keeps ending its process continues alone in a spare one.
//! - **FC-5** Signals are delivered in the order in which they were stored, and a timer ends between the
//!   signals that were stored before and after its deadline. This also holds after an outage, when all are
//!   due.

mod bodies;
mod children;
pub(crate) mod entities;
mod pool;
mod protocol;
mod steps;
mod turns;
mod waits;
mod workers;

use std::sync::Arc;
use std::time::Duration;

use mobula_environments::EXIT_TIMEOUT;
use tokio::time::timeout;

use self::entities::ForeignEntity;
pub use self::pool::App;
pub(crate) use self::pool::Pool;
pub(crate) use self::protocol::{Declared, Invocation};
use self::turns::{Interruption, Turns};
pub(crate) use self::workers::Source;
#[cfg(feature = "test-util")]
pub(crate) use self::workers::Tester;
pub(crate) use self::workers::Workers;
use super::driver::Workflows;
use super::execution::Execution;
use crate::entity::runner::Entities;
use crate::host::{Host, host};
use crate::limits::INTERRUPTIONS_MAX;
use crate::service::Durable;

/// After this many lost processes in a row, a workflow is kept away from the others.
const ALONE_AFTER: u32 = 3;

/// Hosts the kinds that foreign code declares.
pub(crate) fn add_hosts(mut durable: Durable, declared: &[Declared], source: Source) -> Durable {
    let workers = Arc::new(Workers::new(source));
    durable.hosts.extend(declared.iter().map(|declared| host_of(declared, workers.clone())));
    durable.states.push(workers);
    durable
}

fn host_of(declared: &Declared, workers: Arc<Workers>) -> Arc<dyn Host> {
    match declared {
        Declared::Workflow { kind, keep_ms, is_strict, waits_for_operator } => {
            let code = Box::new(move |it| Box::pin(run_code(it, workers.clone())) as _);
            let keep = Duration::from_millis(*keep_ms);
            let (is_strict, waits_for_operator) = (*is_strict, *waits_for_operator);
            host(kind, Workflows { code, keep, is_strict, waits_for_operator })
        }
        Declared::Entity { kind } => {
            host(kind, Entities::<ForeignEntity>::checked_by(entities::verify))
        }
    }
}

/// Runs the code in one process after another, until the workflow has ended (FC-4).
async fn run_code(execution: Arc<Execution>, workers: Arc<Workers>) {
    let input = execution.input().await;
    let (mut losses, mut events_at_last_loss) = (0, 0);
    loop {
        prepare_replay(&execution);
        let worker = match workers.take(execution.runtime.node(), losses >= ALONE_AFTER).await {
            Ok(worker) => worker,
            Err(why) => return execution.code_failed(&format!("cannot be loaded: {why}")).await,
        };
        let Err(interruption) = Turns::new(&execution, &worker, input.clone()).run().await else {
            return;
        };
        let events = execution.state().history.events.len();
        match interruption {
            Interruption::Idle => continue,
            Interruption::LeavesSpare => {
                losses = 0;
                continue;
            }
            _ if events > events_at_last_loss => (losses, events_at_last_loss) = (1, events),
            Interruption::InTurn(why) if losses + 1 >= INTERRUPTIONS_MAX => {
                let cause =
                    format!("has lost its process {INTERRUPTIONS_MAX} times in a row: {why}");
                return execution.code_failed(&cause).await;
            }
            _ => losses += 1,
        }
        // Otherwise the next run could be given the same process. A living one is fine, too.
        let _ = timeout(EXIT_TIMEOUT, worker.ended()).await;
    }
}

/// Forgets what the previous run of the code was doing.
fn prepare_replay(execution: &Execution) {
    let mut state = execution.state();
    state.waits.clear();
    state.unwinding.clear();
    state.dependent_children.clear();
    state.new_patches.clear();
    state.known_patches.clear();
    (state.is_in_turn, state.open_steps) = (true, 0);
}
