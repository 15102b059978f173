//! Five nodes with a tree on the cluster are lost and started again, while references to its children are
//! kept on all of them. A sixth node, this process, only measures.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use mobula::node::ClusterTree;
use mobula::prelude::*;
use serde_json::json;

use crate::caller::{Caller, CallerMsg, SHARDS, TREE};
use crate::crew::{Crew, CrewError};
use crate::echo::EchoMsg;
use crate::row::{Row, quantile};

const NODES: usize = 5;
const PATIENCE: Duration = Duration::from_secs(60);

/// Kills and shuts down nodes in turn, the next one as soon as the tree has its replicas again.
pub async fn churn(repeats: u32) -> Result<Row, CrewError> {
    let mut cluster = Cluster::start().await?;
    let mut took = Vec::new();
    for round in 0..repeats as usize {
        let root = cluster.root_with_replicas(3).await?;
        let victim = if round % 4 < 2 { root } else { cluster.other_than(root, round) };
        let at = if round % 2 == 0 {
            cluster.crew.kill(victim).await?
        } else {
            cluster.crew.shut_down(victim).await?
        };
        cluster.callers.remove(&victim);
        took.push(cluster.call_all().await?);
        cluster.relaunch(at).await?;
    }
    cluster.crew.dismiss().await;
    Ok(row("churn", "no tree lost; all kept references answer <= 1 s after a loss", &took, 1_000.0))
}

/// Kills the root, and 100 ms later its successor.
pub async fn double(repeats: u32) -> Result<Row, CrewError> {
    let mut took = Vec::new();
    for round in 0..repeats as usize {
        let mut cluster = Cluster::start().await?;
        let root = cluster.root_with_replicas(NODES).await?;
        cluster.crew.kill(root).await?;
        let due = tokio::time::Instant::now() + Duration::from_millis(100);
        let next = match tokio::time::timeout_at(due, cluster.tree.status()).await {
            Ok(status) => status?.root,
            Err(_) => cluster.other_than(root, round),
        };
        tokio::time::sleep_until(due).await;
        cluster.crew.kill(next).await?;
        cluster.callers.retain(|node, _| ![root, next].contains(node));
        took.push(cluster.call_all().await?);
        cluster.root_with_replicas(3).await?;
        cluster.crew.dismiss().await;
    }
    Ok(row("double", "no tree lost after two losses 100 ms apart", &took, f64::INFINITY))
}

/// Shuts down and starts each node in turn.
pub async fn rolling(repeats: u32) -> Result<Row, CrewError> {
    let mut cluster = Cluster::start().await?;
    let mut took = Vec::new();
    for _ in 0..repeats {
        for node in cluster.callers.clone().into_keys() {
            cluster.root_with_replicas(3).await?;
            let at = cluster.crew.shut_down(node).await?;
            cluster.callers.remove(&node);
            took.push(cluster.relaunch(at).await?);
        }
    }
    cluster.crew.dismiss().await;
    Ok(row("rolling", "all nodes see each other <= 2 s after a restart", &took, 2_000.0))
}

fn row(name: &'static str, bar: &'static str, took: &[Duration], bar_ms: f64) -> Row {
    let mut took_ms: Vec<f64> = took.iter().map(|took| took.as_secs_f64() * 1e3).collect();
    took_ms.sort_by(f64::total_cmp);
    let worst = quantile(&took_ms, 1_000);
    let figures = vec![
        ("rounds", json!(took_ms.len())),
        ("median_ms", json!(quantile(&took_ms, 500).round())),
        ("worst_ms", json!(worst.round())),
    ];
    Row::new(name, bar, figures, worst <= bar_ms)
}

struct Cluster {
    crew: Crew,
    tree: ClusterTree,
    /// The references from before the first loss, which every new node receives.
    shards: Vec<ActorRef<EchoMsg>>,
    callers: BTreeMap<NodeId, ActorRef<CallerMsg>>,
}

impl Cluster {
    async fn start() -> Result<Self, CrewError> {
        let crew = Crew::start(NODES + 1).await?;
        let founder = crew.first.spawn(Caller::spec(Vec::new()).anywhere()).await?;
        founder.call(CallerMsg::StartTree).timeout(PATIENCE).await?;
        let tree = crew.first.cluster_tree(TREE);
        let mut shards = Vec::new();
        for number in 0..SHARDS {
            let shard = tree.child(&number.to_string()).await?;
            shards.push(shard.ok_or_else(|| CrewError::Other(format!("no shard {number}")))?);
        }
        let mut cluster = Self { crew, tree, shards, callers: BTreeMap::new() };
        cluster.add_callers().await?;
        Ok(cluster)
    }

    /// Starts a node again, and returns how long it took until all nodes saw each other.
    async fn relaunch(&mut self, at: usize) -> Result<Duration, CrewError> {
        self.crew.agree(NODES).await?;
        self.crew.launch(at).await?;
        let took = self.crew.agree(NODES + 1).await?;
        self.add_callers().await?;
        Ok(took)
    }

    /// Nodes place no actors on a node that they have often seen fail, so the youngest node does it.
    async fn start_caller(&self, node: NodeId) -> Result<ActorRef<CallerMsg>, CrewError> {
        Ok(match self.callers.iter().max_by_key(|(node, _)| node.boot) {
            Some((_, youngest)) => youngest.call(|reply| CallerMsg::CopyTo(node, reply)).await?,
            None => self.crew.first.spawn(Caller::spec(self.shards.clone()).on(node)).await?,
        })
    }

    async fn add_callers(&mut self) -> Result<(), CrewError> {
        for member in self.crew.first.members().into_iter().skip(1) {
            if member.standing == Standing::Alive && !self.callers.contains_key(&member.node) {
                self.callers.insert(member.node, self.start_caller(member.node).await?);
            }
        }
        self.call_all().await.map(drop)
    }

    /// Has every node call every shard, and returns how long that took.
    async fn call_all(&self) -> Result<Duration, CrewError> {
        let began = Instant::now();
        let calls =
            self.callers.values().map(|caller| caller.call(CallerMsg::CallAll).timeout(PATIENCE));
        for answered in try_join_all(calls).await? {
            answered.map_err(|why| CrewError::Other(format!("a shard did not answer: {why}")))?;
        }
        Ok(began.elapsed())
    }

    async fn root_with_replicas(&self, replicas: usize) -> Result<NodeId, CrewError> {
        let began = Instant::now();
        while began.elapsed() < PATIENCE {
            let status = self.tree.status().await?;
            if status.replicas >= replicas {
                return Ok(status.root);
            }
        }
        Err(CrewError::Other(format!("the tree did not get {replicas} replicas")))
    }

    fn other_than(&self, root: NodeId, round: usize) -> NodeId {
        let others = self.callers.keys().filter(|node| **node != root);
        others.cycle().nth(round / 4 + round).copied().unwrap_or(root)
    }
}
