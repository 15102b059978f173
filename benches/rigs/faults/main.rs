//! What becomes of the promises while the network between nodes fails silently, while a node is
//! stopped, and when it is killed.
//!
//! Each node is a process in a network namespace of its own, and calls and watches an actor on each
//! other node all the time. A router between them drops packets without a word.

// A program exports nothing: `pub` marks what a module offers to the others.
#![allow(unreachable_pub)]

mod counts;
mod crew;
mod echo;
mod grove;
mod life;
mod load;
#[path = "../../../examples/common/memory.rs"]
mod memory;
mod pulse;
mod rejoin;
mod row;
mod site;
mod split;
mod twin;

use std::error::Error;
use std::io;
use std::process::ExitCode;

use clap::{Parser, Subcommand, ValueEnum};

use row::{Fault, Row};
use site::Site;

/// Exit code when a promise was broken.
const BROKEN: u8 = 1;
/// Exit code of a run that could not be made.
const FAILED: u8 = 2;
/// Exit code of a run that was interrupted, as shells have it.
const INTERRUPTED: u8 = 130;

/// Cuts the network between nodes, and stops and kills them, and counts what is promised. Needs the
/// command `ip` and the right to make network namespaces; prints SKIPPED without.
#[derive(Debug, Parser)]
#[command(name = "faults")]
struct Flags {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// All cuts, a stop and a kill: half an hour
    Matrix,
    /// 3 nodes, 5 seconds, once each way
    Brief,
    /// One row: a fault, some times over
    Row {
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=16))]
        nodes: u8,
        #[arg(long, value_enum, default_value = "two-way")]
        fault: Chosen,
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=600))]
        seconds: u64,
        #[arg(long, default_value_t = 1)]
        rounds: usize,
    },
    /// 2 of 5 nodes cut off for 30 seconds, with trees on both sides
    Split {
        #[arg(long, default_value_t = 1)]
        repeats: usize,
    },
    /// 5 nodes, paused and cut off until they are declared dead, which must rejoin by themselves
    Rejoin {
        #[arg(long, default_value_t = 100)]
        rounds: usize,
    },
    #[command(hide = true)]
    Rejoiner,
    #[command(hide = true)]
    Node,
    #[command(hide = true)]
    Grove,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Chosen {
    OneWay,
    TwoWay,
    Freeze,
    Kill,
}

impl From<Chosen> for Fault {
    fn from(chosen: Chosen) -> Self {
        match chosen {
            Chosen::OneWay => Self::OneWay,
            Chosen::TwoWay => Self::TwoWay,
            Chosen::Freeze => Self::Freeze,
            Chosen::Kill => Self::Kill,
        }
    }
}

fn matrix() -> Vec<Row> {
    let mut rows = Vec::new();
    for fault in [Fault::OneWay, Fault::TwoWay] {
        for (nodes, seconds, rounds) in [(3, 5, 10), (3, 30, 5), (3, 90, 1), (2, 30, 3), (5, 30, 3)]
        {
            rows.push(Row::of(nodes, fault, seconds, rounds));
        }
    }
    rows.push(Row::of(3, Fault::Freeze, 10, 3));
    rows.push(Row::of(3, Fault::Kill, 5, 3));
    rows
}

/// What is tried, one after the other.
#[derive(Clone, Copy, Debug)]
enum Trial {
    Row(Row),
    Split,
    Rejoin(usize),
}

impl Trial {
    /// What became of it, and whether a promise was broken.
    async fn run(self) -> io::Result<(String, bool)> {
        let (told, broken) = match self {
            Self::Row(row) => {
                let outcome = row.run().await?;
                (outcome.to_string(), outcome.broken())
            }
            Self::Rejoin(rounds) => rejoin::run(rounds).await?,
            Self::Split => {
                let outcome = split::run().await?;
                (outcome.to_string(), outcome.broken())
            }
        };
        Ok((told, !broken.is_empty()))
    }
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> ExitCode {
    let trials = match Flags::parse().what {
        What::Node => return served(life::serve().await),
        What::Rejoiner => return served(life::serve_rejoining().await),
        What::Grove => return served(grove::serve().await),
        What::Matrix => matrix().into_iter().map(Trial::Row).collect(),
        What::Brief => {
            [Fault::OneWay, Fault::TwoWay].map(|fault| Trial::Row(Row::of(3, fault, 5, 1))).to_vec()
        }
        What::Row { nodes, fault, seconds, rounds } => {
            vec![Trial::Row(Row::of(nodes.into(), fault.into(), seconds, rounds))]
        }
        What::Rejoin { rounds } => vec![Trial::Rejoin(rounds)],
        What::Split { repeats } => vec![Trial::Split; repeats],
    };
    if let Err(why) = rehearse().await {
        eprintln!("no network namespaces here: {why}");
        println!("SKIPPED: faults needs namespaces as root (apt install iproute2, and use sudo)");
        return ExitCode::SUCCESS;
    }
    tokio::select! {
        code = run(trials) => code,
        // What was made is taken away as this future is dropped.
        _ = tokio::signal::ctrl_c() => ExitCode::from(INTERRUPTED),
    }
}

/// Whether everything can be done here that a row needs.
async fn rehearse() -> io::Result<()> {
    let mut site = Site::make(2).await?;
    site.cut(&[0], &[1]).await?;
    site.heal().await
}

async fn run(trials: Vec<Trial>) -> ExitCode {
    let mut any_broken = false;
    for trial in trials {
        match trial.run().await {
            Ok((told, broken)) => {
                println!("{told}");
                any_broken |= broken;
            }
            Err(failed) => return failure(&format!("{trial:?}: {failed}")),
        }
    }
    if any_broken { ExitCode::from(BROKEN) } else { ExitCode::SUCCESS }
}

fn served(outcome: Result<(), Box<dyn Error>>) -> ExitCode {
    outcome.map_or_else(|failed| failure(&failed.to_string()), |()| ExitCode::SUCCESS)
}

fn failure(text: &str) -> ExitCode {
    eprintln!("{text}");
    ExitCode::from(FAILED)
}
