//! Serving over HTTP: throughput beside axum, uvicorn, Ray Serve and LitServe, and scenarios.

mod client;
mod failures;
mod load;
mod models;
mod process;
mod programs;
mod python;
mod scenarios;
mod servers;
mod throughput;
mod worker;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use mobula_serve::command::{LlmArgs, ServeArgs, llm, serve};
use rivals_harness::{Outcome, Wanted, all_unless_named};
use tokio::runtime::Runtime;

use scenarios::Scenario;
use throughput::{Bench, Who};

const SOURCES: &str = env!("CARGO_MANIFEST_DIR");

/// Measures HTTP throughput. Needs Linux with wrk, unshare, ip and python3.
#[derive(Parser)]
#[command(name = "rivals serve", args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(flatten)]
    wanted: Wanted<Bench, Who>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Measures Mobula under updates, failures and changing load (default: all scenarios).
    ///
    /// `conversations` and `model_kill` need llama-server on PATH, and a model. `node_kill` builds the
    /// program `mobula`, unless MOBULA_BINARY names one.
    Scenarios {
        names: Vec<Scenario>,
        /// The GGUF file for llama-server. By default the one in MOBULA_TEST_GGUF.
        #[arg(long, value_name = "FILE")]
        model: Option<PathBuf>,
    },
    #[command(hide = true)]
    Scenario { name: Scenario, file: Option<PathBuf> },
    #[command(hide = true)]
    Turn { who: Who, bench: Bench, python: PathBuf },
    #[command(hide = true)]
    Server { who: Who },
    #[command(hide = true)]
    Serve(Box<ServeArgs>),
    #[command(hide = true)]
    Llm(Box<LlmArgs>),
    #[command(hide = true)]
    Model { address: String },
}

fn main() -> ExitCode {
    let Err(error) = run(Cli::parse()) else { return ExitCode::SUCCESS };
    eprintln!("rivals serve: {error}");
    ExitCode::FAILURE
}

fn run(cli: Cli) -> Outcome<()> {
    match cli.command {
        None => throughput::compare(cli.wanted),
        Some(Command::Scenarios { names, model }) => {
            scenarios::run_all(all_unless_named(names), model.as_deref())
        }
        Some(Command::Scenario { name, file }) => {
            // The logs and the state of clusters go into the folder that ends with the namespaces.
            std::env::set_current_dir(std::env::temp_dir())?;
            scenarios::run(name, file.as_deref())
        }
        Some(Command::Turn { who, bench, python }) => throughput::turn(who, bench, &python),
        Some(Command::Server { who: Who::Axum }) => Runtime::new()?.block_on(servers::axum()),
        Some(Command::Server { .. }) => Runtime::new()?.block_on(servers::mobula()),
        Some(Command::Serve(args)) => serve(&args, None).map_err(|error| error.to_string().into()),
        Some(Command::Llm(args)) => llm(&args, None).map_err(|error| error.to_string().into()),
        Some(Command::Model { address }) => Runtime::new()?.block_on(servers::model(&address)),
    }
}
