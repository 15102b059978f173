//! Runs nodes as the parent process requests on standard input.

use std::io::Write;
use std::time::{Duration, Instant};

use mobula::net::{ClusterKey, Identity};
use mobula::node::Standing;
use mobula::prelude::*;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};

use crate::deaths::Deaths;
use crate::{Outcome, handshake};

const AGREE_WITHIN: Duration = Duration::from_secs(90);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// On the way to the default of 128, one machine would have to open 8,000 connections and close them again.
const FULL_MESH: usize = 16;
const DAY: Duration = Duration::from_secs(86_400);

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Starts a node, and answers with its address.
    Start { seed: Option<String> },
    /// Answers once all nodes have this view.
    Await { alive: usize, gone: usize },
    /// Answers with the number of connections of each node.
    Connections,
    /// Measures calls between nodes that have no connection.
    Call,
    /// Answers with the time at which the last node learned of the last death.
    LastDeath,
}

#[tokio::main]
pub async fn serve(cluster: &ClusterKey) -> Outcome<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let mut nodes = Vec::new();
    for line in std::io::stdin().lines() {
        let answer = match serde_json::from_str(&line?)? {
            Request::Start { seed } => {
                nodes.push(start(cluster, seed).await?);
                json!(nodes[nodes.len() - 1].addresses()[0])
            }
            Request::Await { alive, gone } => await_view(&nodes, alive, gone).await?.into(),
            Request::Connections => nodes.iter().map(|node| node.connections().len()).collect(),
            Request::Call => first_calls(&nodes, cluster).await?,
            Request::LastDeath => json!(nodes.iter().filter_map(Deaths::latest).max()),
        };
        writeln!(std::io::stdout(), "{answer}")?;
    }
    Ok(())
}

async fn start(cluster: &ClusterKey, seed: Option<String>) -> Outcome<Node> {
    let key = Identity::generate();
    let builder = Node::builder()
        .members(cluster.admit(key.peer_key(), DAY))
        .key(key)
        .with(Deaths::default());
    Ok(builder.full_mesh_up_to(FULL_MESH).listen("127.0.0.1:0").join(seed).start().await?)
}

async fn await_view(nodes: &[Node], alive: usize, gone: usize) -> Outcome<()> {
    let began = Instant::now();
    for node in nodes {
        loop {
            let members = node.members();
            let count = |standing| members.iter().filter(|each| each.standing == standing).count();
            let seen = (count(Standing::Alive), count(Standing::Gone));
            if seen == (alive, gone) {
                break;
            }
            if seen.1 > gone || began.elapsed() > AGREE_WITHIN {
                return Err(format!(
                    "a node sees {seen:?} nodes alive and gone, not {:?}",
                    (alive, gone)
                )
                .into());
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
    Ok(())
}

/// Reports the medians of a call that opens its connection, of the call after it, and of a handshake.
async fn first_calls(nodes: &[Node], cluster: &ClusterKey) -> Outcome<Value> {
    let (mut first, mut warm, mut handshakes) = (Vec::new(), Vec::new(), Vec::new());
    for (number, (caller, callee)) in nodes.iter().zip(&nodes[1..]).enumerate() {
        let name = format!("echo-{number}");
        let _registration = callee.register(&name, &callee.spawn(Echo::spec(())).await?).await?;
        let echo = caller.lookup::<Ping>(&name).await?;
        if callee.id().is_some_and(|callee| !caller.connections().contains(&callee)) {
            for times in [&mut first, &mut warm] {
                let began = Instant::now();
                echo.call(Ping).await?;
                times.push(began.elapsed().as_micros());
            }
            handshakes.push(handshake::time(cluster).await?.as_micros());
        }
    }
    let [first_us, warm_us, handshake_us] = [first, warm, handshakes].map(|mut times| {
        times.sort_unstable();
        times.get(times.len() / 2).copied()
    });
    Ok(
        json!({ "phase": "call", "first_us": first_us, "warm_us": warm_us, "handshake_us": handshake_us }),
    )
}

#[derive(Serialize, Deserialize)]
struct Ping(Reply<()>);
protocol!(Ping = "scale.ping/1");

struct Echo;

impl Actor for Echo {
    type Args = ();
    type Msg = Ping;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self)
    }

    async fn handle(&mut self, Ping(reply): Ping, _: &mut Context<Self>) -> Result<(), Fault> {
        reply.send(());
        Ok(())
    }
}
