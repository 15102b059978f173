//! Scenarios of `mobula serve`. They run in namespaces.

use std::collections::{HashMap, HashSet};
use std::env::{current_dir, current_exe};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use rivals_harness::Outcome;
use serde_json::{Value, json};

use crate::SOURCES;
use crate::client::Connection;
use crate::load::{Record, Request, during, failures, p99_ms, requests_during, seconds};
use crate::process::{Process, signal};
use crate::servers::ADDRESS;

/// At 100 ms a request, a replica is too slow to be sent requests beyond its concurrency.
const IN_HAND_MAX: usize = 16;
const NEIGHBOURS_S: f64 = 20.0;
/// How long the stalled reader and the idle sockets stay, before new connections take their place.
const STAY_S: f64 = 10.0;

pub async fn asgi_updates() -> Outcome<Value> {
    let mut server = serve(&current_exe()?, "fastapi_noop.py:app", &["--local"]).await?;
    let update = async {
        for done in 1..=20 {
            signal("HUP", server.id())?;
            server.await_log("updated all replicas", done).await?;
        }
        seconds(1.0).await
    };
    let records = requests_during(ADDRESS.parse()?, 500, |id| x_to_y("/", id, id), update).await?;
    Ok(json!({"requests": records.len(), "lost": failures(&records), "p99_ms": p99_of(&records)}))
}

pub async fn node_kill(mobula: &Path) -> Outcome<Value> {
    let mut run = Command::new(mobula);
    run.args(["run", "-n", "3", "--"]).arg(mobula).args(["node", "--cpus=1"]);
    let mut cluster = Process::start("cluster", &mut run, "the dashboard is at").await?;
    cluster.await_log(" | /ip4", 3).await?;
    let journal = current_dir()?.join("journal");
    let argument = format!("--arg=journal={}", journal.display());
    let flags = ["--replicas=3", "--cpus=1", &format!("--concurrency={IN_HAND_MAX}"), &argument];
    let _server = serve(mobula, "mobula_classes.py:Journaled", &flags).await?;
    let node = fs::read_to_string(".mobula/nodes/node-2/pid")?.trim().parse()?;
    let kill = async {
        seconds(3.0).await?;
        signal("KILL", node)?;
        seconds(12.0).await
    };
    let records = during(ADDRESS.parse()?, 250, "", kill).await?;
    let begun = begun_on(node, &fs::read_to_string(journal)?)?;
    let not_begun = records.iter().filter(|it| it.status != 200 && !begun.contains(&it.id));
    Ok(json!({
        "requests": records.len(),
        "failed": failures(&records),
        "failed_not_begun_there": not_begun.count(),
        "in_hand_max": IN_HAND_MAX,
        "exceeds_in_hand": failures(&records) > IN_HAND_MAX,
        "p99_ms": p99_of(&records),
    }))
}

fn begun_on(node: u32, journal: &str) -> Outcome<HashSet<u64>> {
    let prefix = format!("{node} ");
    let ids = journal.lines().filter_map(|line| line.strip_prefix(&prefix)?.parse().ok());
    Some(HashSet::from_iter(ids))
        .filter(|ids| !ids.is_empty())
        .ok_or_else(|| "the killed node had no replica".into())
}

pub async fn bad_neighbours() -> Outcome<Value> {
    let flags = ["--local", "--replicas=2..8", "--timeout=4"];
    let _server = serve(&current_exe()?, "mobula_classes.py:Shared", &flags).await?;
    let address = ADDRESS.parse()?;
    let good = |id| match id % 3 {
        0 => x_to_y("/double", id, 2 * id),
        1 => x_to_y("/halve", 2 * id, id),
        _ => x_to_y("/count", id, id),
    };
    let odd = |id| x_to_y("/halve", 2 * id + 1, id);
    let mut hung = 0;
    let disturb = async {
        tokio::select! {
            over = seconds(NEIGHBOURS_S) => over,
            failed = hang(address, &mut hung) => failed,
            failed = stall(address) => failed,
            failed = idle(address) => failed,
        }
    };
    let (good, odd) = tokio::try_join!(
        requests_during(address, 150, good, disturb),
        requests_during(address, 25, odd, seconds(NEIGHBOURS_S)),
    )?;
    Ok(json!({
        "requests": good.len(),
        "failed": failures(&good),
        "by_status": by_status(&good),
        "p99_ms": p99_of(&good),
        "hung_calls": hung,
        "bad_rows": failures(&odd),
    }))
}

async fn hang(address: SocketAddr, timeouts: &mut u32) -> Outcome<()> {
    loop {
        let (status, _) = Connection::open(address).await?.post("/hang", "", "{}").await?;
        *timeouts += u32::from(status == 504);
    }
}

async fn stall(address: SocketAddr) -> Outcome<()> {
    loop {
        let mut connection = Connection::open(address).await?;
        connection.send("/flood", "", "{}").await?;
        seconds(STAY_S).await?;
    }
}

async fn idle(address: SocketAddr) -> Outcome<()> {
    loop {
        let mut sockets = Vec::new();
        for _ in 0..2_000 {
            sockets.push(Connection::open(address).await?);
        }
        seconds(STAY_S).await?;
    }
}

async fn serve(program: &Path, target: &str, flags: &[&str]) -> Outcome<Process> {
    let mut command = Command::new(program);
    command.args(["serve", &format!("{SOURCES}/python/{target}")]).args(flags);
    Process::start("serve", &mut command, &format!("listening on http://{ADDRESS}")).await
}

/// A request with `x`, whose answer or last event must have `y`.
fn x_to_y(path: &'static str, x: u64, y: u64) -> Request {
    let (body, expected) = (json!({"x": x}).to_string(), json!({"y": y}).to_string());
    Request { path, headers: "", body, expected }
}

fn by_status(records: &[Record]) -> HashMap<u16, usize> {
    let mut counts = HashMap::new();
    for record in records {
        *counts.entry(record.status).or_default() += 1;
    }
    counts
}

fn p99_of(records: &[Record]) -> f64 {
    p99_ms(records.iter().map(|record| record.latency))
}
