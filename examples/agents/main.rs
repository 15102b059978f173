//! An agentic workflow as a graph of actors, which needs neither a model nor a network.
//!
//! Each step is an actor that waits until the planner lets it begin. It has a slow tool write, word
//! by word, or asks a person, within a budget and a deadline. A step that crashes is tried again.
//! Start with `actors.rs`; `workflow.rs` puts the actors under a supervisor, and `plan.rs` has
//! the steps.

// An example exports nothing: `pub` marks what a module offers to the others.
#![allow(unreachable_pub)]

mod actors;
#[cfg(feature = "durable")]
mod durable;
mod flags;
mod graph;
mod model;
#[path = "../common/outcome.rs"]
mod outcome;
#[path = "../common/output.rs"]
mod output;
#[path = "../common/panics.rs"]
mod panics;
mod plan;
mod report;
mod terminal;
mod workflow;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use mobula::prelude::*;

use actors::{Person, Voice};
use flags::Flags;
use report::Report;
use terminal::{Screen, read_answer};

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    let flags = Flags::parse();
    panics::hide(actors::PLANNED);
    let result = Box::pin(run(&flags)).await;
    let report = result.as_ref().ok();
    let is_cancelled = report.is_some_and(|report| report.cancelled && !report.ok);
    let reason = report.and_then(|report| report.reason.clone()).unwrap_or_default();
    let code = outcome::end(result, flags.json, |report| report.ok, &reason);
    if is_cancelled { ExitCode::from(130) } else { code }
}

async fn run(flags: &Flags) -> Result<Report, Fault> {
    let screen = Screen::new(flags.json);
    let voice: Voice = match flags.answer.clone() {
        Some(answer) => Arc::new(move || Ok(answer.clone())),
        None => Arc::new(move || read_answer(std::io::stdin().lock(), screen)),
    };
    let person = Person { voice, screen };
    match &flags.journal {
        None => workflow::run(flags, person, screen, async |_| cancelled(flags).await).await,
        #[cfg(feature = "durable")]
        Some(file) => Box::pin(durable::run(flags, file, person, screen)).await,
        #[cfg(not(feature = "durable"))]
        Some(_) => Err("--journal needs the example to be built with `--features durable`".into()),
    }
}

/// Resolves when the time to cancel has come, or with Ctrl-C.
async fn cancelled(flags: &Flags) {
    tokio::select! {
        () = tokio::time::sleep(flags.cancel_after().unwrap_or(Duration::MAX)) => {}
        Ok(()) = tokio::signal::ctrl_c() => {}
    }
}
