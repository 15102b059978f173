//! Measures a large cluster of real nodes on loopback, many in each of twenty processes (Linux only).
//!
//! `cargo run --release --example scale -- --nodes 2000`
//!
//! It prints a JSON line for each phase: the join, the idle cluster, first calls, and the death of
//! one process. It fails if the nodes do not agree, or if a healthy one is declared dead.

// A program exports nothing: `pub` marks what a module offers to the others.
#![allow(unreachable_pub)]

mod deaths;
mod handshake;
mod host;
mod process;

use std::io::Write;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use clap::Parser;
use mobula::net::{ClusterKey, Limits};
use serde_json::{Value, json};

use host::Request;
use process::Process;

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

/// One of them has 5 % of the nodes.
const PROCESSES: usize = 20;
const PROGRESS_EVERY: usize = 200;
/// No nodes are started while more than this share of the machine is in use.
const LOAD_MAX: f64 = 0.85;
const LOAD_WINDOW: Duration = Duration::from_millis(500);
/// By then, the load that an event causes has begun.
const NEWS_SPREADS: Duration = Duration::from_secs(2);
const OVERLOADED_AFTER: Duration = Duration::from_secs(30);
const IDLE: Duration = Duration::from_secs(15);

#[derive(Parser)]
#[command(about = "Measures a large cluster of real nodes on this machine")]
struct Flags {
    /// The number of nodes, rounded up to a multiple of 20.
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u16).range(40..=10_000))]
    nodes: u16,
    /// Nodes started per second, unless the machine is too busy.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Runs nodes for another process, with the cluster key in this file.
    #[arg(long, hide = true)]
    host: Option<PathBuf>,
}

fn main() -> Outcome<()> {
    let flags = Flags::parse();
    if let Some(key) = flags.host {
        return host::serve(&ClusterKey::load(key)?);
    }
    let folder = tempfile::tempdir()?;
    let key = folder.path().join("cluster.key");
    ClusterKey::generate().save(&key)?;
    let mut processes =
        (0..PROCESSES).map(|_| Process::start(&key)).collect::<Outcome<Vec<_>>>()?;
    let nodes = usize::from(flags.nodes).next_multiple_of(PROCESSES);
    let outcome = await_keys(&mut processes).and_then(|()| {
        // Removed before the long part, which may be interrupted.
        drop(folder);
        measure(&mut processes, nodes, flags.rate)
    });
    // All at once, or the others would react to each death.
    processes.iter_mut().try_for_each(Process::kill).and(outcome)
}

/// Waits until every process has loaded the cluster key.
fn await_keys(processes: &mut [Process]) -> Outcome<()> {
    processes
        .iter_mut()
        .try_for_each(|process| process.ask::<Value>(&Request::Connections).map(drop))
}

fn measure(processes: &mut [Process], nodes: usize, rate: u32) -> Outcome<()> {
    report(&join(processes, nodes, rate)?)?;
    report(&idle(processes, nodes)?)?;
    report(&processes[0].ask(&Request::Call)?)?;
    report(&kill(processes, nodes)?)
}

/// Starts the nodes. The first node of each process is a seed for the later nodes.
fn join(processes: &mut [Process], nodes: usize, rate: u32) -> Outcome<Value> {
    let (began, mut addresses) = (Instant::now(), Vec::<String>::new());
    while addresses.len() < nodes {
        await_spare_capacity(processes)?;
        for (number, process) in processes.iter_mut().enumerate() {
            let seed = addresses.get(number).or_else(|| addresses.first()).cloned();
            addresses.push(process.ask(&Request::Start { seed })?);
            sleep(Duration::from_secs(1) / rate);
        }
        if addresses.len().is_multiple_of(PROGRESS_EVERY) {
            eprintln!("{} nodes after {:.0?}", addresses.len(), began.elapsed());
        }
    }
    let started_s = began.elapsed().as_secs_f64();
    let agreed_s = agree(processes, nodes, 0)?;
    Ok(json!({ "phase": "join", "nodes": nodes, "started_s": started_s, "agreed_s": agreed_s }))
}

fn await_spare_capacity(processes: &[Process]) -> Outcome<()> {
    let (began, cores) = (Instant::now(), std::thread::available_parallelism()?.get() as f64);
    while cores_used(processes, LOAD_WINDOW)? > LOAD_MAX * cores {
        if began.elapsed() > OVERLOADED_AFTER {
            return Err("this machine cannot run so many nodes: lower --nodes".into());
        }
    }
    Ok(())
}

fn cores_used(processes: &[Process], during: Duration) -> Outcome<f64> {
    let cpu_s = || processes.iter().map(Process::cpu_s).sum::<Outcome<f64>>();
    let (began, before) = (Instant::now(), cpu_s()?);
    sleep(during);
    Ok((cpu_s()? - before) / began.elapsed().as_secs_f64())
}

/// Returns the seconds until every node was seen with this view, including the time for looking.
fn agree(processes: &mut [Process], alive: usize, gone: usize) -> Outcome<f64> {
    let began = Instant::now();
    // Listing the members holds up a node, and for seconds while the machine is saturated.
    sleep(NEWS_SPREADS);
    await_spare_capacity(processes)?;
    processes.iter_mut().try_for_each(|process| process.send(&Request::Await { alive, gone }))?;
    processes.iter_mut().try_for_each(Process::receive::<()>)?;
    Ok(began.elapsed().as_secs_f64())
}

fn idle(processes: &mut [Process], nodes: usize) -> Outcome<Value> {
    // The connections of the join are closed in this time.
    sleep(2 * Limits::default().idle_timeout);
    let total = |of: fn(&Process) -> Outcome<f64>| processes.iter().map(of).sum::<Outcome<f64>>();
    let cores = cores_used(processes, IDLE)?;
    let (memory_mib, files) = (total(Process::memory_mib)?, total(Process::open_files)?);
    let counts = processes.iter_mut().map(|process| process.ask(&Request::Connections));
    let connections: Vec<usize> = counts.collect::<Outcome<Vec<Vec<_>>>>()?.concat();
    let nodes = nodes as f64;
    Ok(json!({
        "phase": "idle",
        "core_percent_per_node": 100.0 * cores / nodes,
        "mib_per_node": memory_mib / nodes,
        "files_per_node": files / nodes,
        "connections_mean": connections.iter().sum::<usize>() as f64 / nodes,
        "connections_max": connections.iter().max(),
    }))
}

fn kill(processes: &mut [Process], nodes: usize) -> Outcome<Value> {
    let (victim, survivors) = processes.split_last_mut().ok_or("no processes")?;
    let killed = nodes / PROCESSES;
    // A host fails at once. Here the kernel closes one socket after the other, which takes eight
    // seconds if it has to compete with the survivors that it wakes.
    survivors.iter_mut().try_for_each(Process::lower_priority)?;
    let began = SystemTime::now();
    victim.kill()?;
    victim.wait()?;
    let ended_s = began.elapsed()?.as_secs_f64();
    sleep(IDLE);
    agree(survivors, nodes - killed, killed)?;
    // A false verdict would come later than the true ones.
    sleep(IDLE);
    agree(survivors, nodes - killed, killed)?;
    let times = survivors.iter_mut().map(|process| process.ask::<SystemTime>(&Request::LastDeath));
    let last = times.collect::<Outcome<Vec<_>>>()?.into_iter().fold(began, SystemTime::max);
    let agreed_s = last.duration_since(began)?.as_secs_f64();
    Ok(json!({ "phase": "kill", "killed": killed, "ended_s": ended_s, "agreed_s": agreed_s }))
}

fn report(line: &Value) -> Outcome<()> {
    Ok(writeln!(std::io::stdout(), "{line}")?)
}
