//! Joins and drains lose nothing, although they overlap and some nodes are slow.
//!
//! The nodes see such changes at different times, so several of them can ask for the same shard at once.

use std::cell::Cell;
use std::time::Duration;

use futures::future::{join, join_all};
use mobula::actors::OnPartition;
use mobula::prelude::*;
use mobula::testing::{PATIENCE, Program, SimulatedCluster, Simulation, eventually};
use tokio::time::sleep;

use crate::ledger::{Books, Ledger, Losses};
use crate::{add_nodes, with_drains_within};

const KEYS: u64 = 24;
const CHILDREN: [&str; 4] = ["a", "b", "c", "d"];
const CHANGES: u64 = 4;
/// No node is declared dead after such a silence.
const STALL_MS_MAX: u64 = 3_400;
/// The longest drain while one node after the other is slow.
const SLOW_DRAIN_TIME_MAX: Duration = Duration::from_secs(10);
/// The same while they are silent for seconds.
const STALLED_DRAIN_TIME_MAX: Duration = Duration::from_secs(30);

/// Nothing waits for a checkpoint of this actor, so only a clean handover keeps its entries.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Log(Vec<u64>);

#[mobula::actor(kind = "test.log")]
impl Log {
    fn new(_name: String) -> Self {
        Self(Vec::new())
    }

    pub async fn append(&mut self, entry: u64, work: Duration) {
        sleep(work).await;
        self.0.push(entry);
    }

    pub fn entries(&self) -> Vec<u64> {
        self.0.clone()
    }
}

/// KH-1, KH-2, KO-1.
#[test]
fn keys_lose_no_answered_call_when_joins_and_drains_overlap() {
    Simulation::new().seeds(0..4).repeat_first(0).run(async |cluster| {
        let books = Books::Keys(OnPartition::Restart);
        let program = books.program(|node| node.host_keyed::<Log>());
        let client = cluster.add(&Program::new(|node| node)).await;
        let hosts = add_nodes(cluster, 2, &program).await;
        let is_over = Cell::new(false);
        let ledger = Ledger::open(cluster, books).await;
        let changes = async {
            let replace = replace_quickly(cluster, hosts[1..].to_vec(), &program);
            tokio::select! {
                () = with_drains_within(cluster, SLOW_DRAIN_TIME_MAX, replace) => is_over.set(true),
                () = slow_one_node_at_a_time(cluster) => {}
            }
        };
        let write = async |key: u64| {
            let (log, mut count) = (client.keyed::<Log>(key.to_string()), 0);
            while !is_over.get() {
                let work_ms_max = if cluster.random_below(8) == 0 { 600 } else { 10 };
                let work = Duration::from_millis(cluster.random_below(work_ms_max));
                log.append(count, work).timeout(PATIENCE).await.unwrap();
                count += 1;
            }
            let entries = log.entries().timeout(PATIENCE).await.unwrap();
            assert_eq!(entries, Vec::from_iter(0..count), "key {key}");
        };
        join(ledger.audit(Losses::None, changes), join_all((0..KEYS).map(&write))).await;
    });
}

/// FW-3, LV-1, LV-2.
#[test]
fn children_lose_no_message_when_nodes_stall_during_drains() {
    Simulation::new().seeds(0..8).repeat_first(0).run(async |cluster| {
        let tree = Supervisor::spec(Strategy::OneForOne).named("logs").on_cluster();
        let child = || Log::spec(String::new()).anywhere();
        let tree = CHILDREN.iter().fold(tree, |tree, id| tree.child(*id, child()));
        let program = Books::Tree.program(|node| node.host::<Log>()).with_tree(tree);
        let hosts = add_nodes(cluster, 3 + cluster.random_below(2) as usize, &program).await;
        let client = cluster.add(&Program::new(|node| node)).await;
        let mut logs = Vec::<ActorRef<LogMsg>>::new();
        for id in CHILDREN {
            logs.push(client.cluster_tree("logs").child(id).await.unwrap().unwrap());
        }
        let is_over = Cell::new(false);
        let ledger = Ledger::open(cluster, Books::Tree).await;
        let changes = async {
            let replace = replace_oldest(cluster, hosts, &program);
            tokio::select! {
                () = with_drains_within(cluster, STALLED_DRAIN_TIME_MAX, replace) => is_over.set(true),
                () = stall_one_node_at_a_time(cluster) => {}
            }
        };
        let write = async |log: &ActorRef<LogMsg>| {
            let mut count = 0;
            while !is_over.get() {
                let append = log.append(count, Duration::ZERO);
                match cluster.random_below(10) {
                    0 => append.timeout(PATIENCE).await.unwrap(),
                    _ => append.send().timeout(PATIENCE).await.unwrap(),
                }
                count += 1;
                sleep(Duration::from_millis(cluster.random_below(300))).await;
            }
            assert_eq!(log.entries().timeout(PATIENCE).await.unwrap(), Vec::from_iter(0..count));
        };
        join(ledger.audit(Losses::None, changes), join_all(logs.iter().map(&write))).await;
    });
}

/// The oldest node tends to have the root. It leaves before its successor comes, so an election needs all others.
async fn replace_oldest(cluster: &SimulatedCluster, mut hosts: Vec<Node>, program: &Program) {
    for _ in 0..CHANGES {
        let tree = hosts[0].cluster_tree("logs");
        eventually(async || tree.status().await.is_ok_and(|status| status.replicas >= 3)).await;
        let leaving = hosts.remove(0);
        cluster.note(format!("{leaving:?} is drained"));
        cluster.drain(&leaving).await;
        sleep(Duration::from_millis(cluster.random_below(4_000))).await;
        hosts.push(cluster.add(program).await);
    }
}

async fn stall_one_node_at_a_time(cluster: &SimulatedCluster) {
    loop {
        sleep(Duration::from_millis(300 + cluster.random_below(1_000))).await;
        let (node, time) =
            (cluster.any_node(), cluster.random_below(2 * STALL_MS_MAX).min(STALL_MS_MAX));
        cluster.note(format!("{node:?} is cut off for {time} ms"));
        let _silence = cluster.silence(&[node]);
        sleep(Duration::from_millis(time)).await;
    }
}

/// Begins each drain while the keys are still on their way to the node that has just joined.
async fn replace_quickly(cluster: &SimulatedCluster, mut hosts: Vec<Node>, program: &Program) {
    let pause = || sleep(Duration::from_millis(cluster.random_below(400)));
    for _ in 0..CHANGES {
        pause().await;
        hosts.push(cluster.add(program).await);
        pause().await;
        let leaving = hosts.remove(cluster.random_below(hosts.len() as u64) as usize);
        cluster.note(format!("{leaving:?} is drained"));
        cluster.drain(&leaving).await;
    }
}

async fn slow_one_node_at_a_time(cluster: &SimulatedCluster) {
    loop {
        let (node, delay) = (cluster.any_node(), Duration::from_millis(cluster.random_below(150)));
        let _slow = cluster.slow_down(&[node], delay);
        sleep(Duration::from_millis(cluster.random_below(500))).await;
    }
}
