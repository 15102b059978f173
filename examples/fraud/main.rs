//! Finds fraudsters in a stream of marketplace ratings.
//!
//! Before a rating is used, the model predicts from the histories of both traders whether it is the
//! one for fraudsters; then it learns from it, in one pass. Three processes form a cluster; partitions keep the histories, a
//! scorer has the model. Two nodes are killed on the way (or many, with `--chaos`), and the result is
//! compared, bit for bit, with the same computation in one thread.
//!
//! | where | what |
//! |---|---|
//! | `actors/` | the source, the partitions, the scorer and the sink; start reading at its `mod.rs` |
//! | `domain/` | histories, features and the model |
//! | `input/` | generated ratings, and those of a file |
//! | `harness/` | flags, processes, kills, the oracle and the report |
//! | `durable/`, `http.rs` | the same job on a journal, and a route that asks the model |

// An example exports nothing: `pub` marks what a module offers to the others.
#![allow(unreachable_pub)]

mod actors;
#[path = "../common/child.rs"]
mod child;
mod domain;
#[cfg(feature = "durable")]
mod durable;
mod harness;
#[cfg(feature = "durable")]
#[path = "../common/hosts.rs"]
mod hosts;
#[cfg(feature = "serve")]
mod http;
mod input;
#[path = "../common/output.rs"]
mod output;

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use harness::crew::{self, Crew, CrewError};
use harness::flags::{Flags, Role};
use harness::oracle;
use harness::pipeline::{self, Outcome};
use harness::report::Report;
use input::csv_file::{self, Ratings};
use input::{Input, InputError};

/// Exit code for input that cannot be used, the same that flags have.
const BAD_INPUT: u8 = 2;
/// Exit code of a run that did not agree with the oracle.
const NOT_EXACT: u8 = 1;
/// Exit code of a run that was interrupted, as shells have it.
const INTERRUPTED: u8 = 130;

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> ExitCode {
    let flags = Flags::from_command_line();
    if flags.role == Some(Role::Node) {
        return match crew::serve().await {
            Ok(()) => ExitCode::SUCCESS,
            Err(failure) => refuse(BAD_INPUT, failure),
        };
    }
    let input = match input_of(&flags) {
        Ok(input) => Arc::new(input),
        Err(refusal) => return refuse(BAD_INPUT, refusal),
    };
    tokio::select! {
        code = run(&flags, input) => code,
        _ = tokio::signal::ctrl_c() => refuse(INTERRUPTED, "interrupted"),
    }
}

async fn run(flags: &Flags, input: Arc<Input>) -> ExitCode {
    if flags.is_durable() {
        return Box::pin(run_durable(flags, &input)).await;
    }
    let mut crew = match Crew::start(flags.nodes, flags.listen.unwrap_or(0)).await {
        Ok(crew) => crew,
        Err(failure @ CrewError::First(_)) => return refuse(BAD_INPUT, failure),
        Err(failure) => return refuse(NOT_EXACT, failure),
    };
    let outcome = pipeline::run(flags, input.clone(), &mut crew).await;
    crew.dismiss().await;
    match outcome.map(|outcome| judge(flags, &input, outcome)) {
        Ok(report) => print(flags, &report),
        Err(failure) => refuse(NOT_EXACT, failure),
    }
}

#[cfg(feature = "durable")]
async fn run_durable(flags: &Flags, input: &Input) -> ExitCode {
    let ended = match flags.role {
        Some(_) => durable::serve(input, flags.partitions).await.map(|()| ExitCode::SUCCESS),
        None => durable::run(flags, input).await.map(|report| print(flags, &report)),
    };
    ended.unwrap_or_else(|fault| refuse(NOT_EXACT, fault))
}

#[cfg(not(feature = "durable"))]
async fn run_durable(_: &Flags, _: &Input) -> ExitCode {
    refuse(BAD_INPUT, "this needs a journal: build the example with `--features durable`")
}

fn print(flags: &Flags, report: &Report) -> ExitCode {
    let written = output::print(flags.json.then(|| report.json()), report);
    match written {
        Err(cause) => refuse(NOT_EXACT, format_args!("the result cannot be written: {cause}")),
        Ok(()) if report.is_exact() => ExitCode::SUCCESS,
        Ok(()) => refuse(NOT_EXACT, "the result differs from the oracle's"),
    }
}

fn refuse(code: u8, reason: impl std::fmt::Display) -> ExitCode {
    // Nobody may be there to read it; the code says it too.
    let _ = writeln!(std::io::stderr(), "error: {reason}");
    ExitCode::from(code)
}

/// Says on standard error how the file was understood.
fn recorded(file: &Path, flags: &Flags) -> Result<Input, InputError> {
    let Ratings { events, notation } = csv_file::read(file, flags.encoding)?;
    // Nobody may be there to read it.
    let _ = writeln!(std::io::stderr(), "{}: {notation}", file.display());
    Input::recorded(events, file, flags.repeat)
}

fn input_of(flags: &Flags) -> Result<Input, InputError> {
    let input = match &flags.input {
        Some(file) => recorded(file, flags),
        None => Input::generated(flags.seed, flags.events, flags.repeat),
    }?;
    match flags.chaos_events() {
        Some(events) => input.lasting(events),
        None => Ok(input),
    }
}

/// Compares with the oracle, which shares the feature and model functions and nothing else.
fn judge(flags: &Flags, input: &Input, outcome: Outcome) -> Report {
    let oracle = oracle::run(input);
    let Outcome { counted, latency, took, applied, killed, chaos, placement } = outcome;
    let halves = 2 * input.len();
    Report {
        events: counted.events,
        events_per_s: Some(counted.events as f64 / took.as_secs_f64()),
        latency_us: latency,
        auc: counted.auc,
        digest: Some(counted.digest),
        oracle_auc: oracle.auc,
        oracle_events_per_s: oracle.events as f64 / oracle.took.as_secs_f64(),
        oracle_digest: Some(oracle.digest),
        nodes: flags.nodes,
        killed,
        chaos,
        lost: input.len().saturating_sub(counted.events).max(halves.saturating_sub(applied) / 2),
        duplicated: applied.saturating_sub(halves),
        input: input.name(),
        placement,
    }
}
