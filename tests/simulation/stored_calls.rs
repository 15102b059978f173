//! Answered `#[stored]` calls survive the loss of one node at a time, and any other loss is reported.

use std::time::Duration;

use futures::future::{join, join_all};
use mobula::actors::OnPartition::{Restart, Wait};
use mobula::net::Identity;
use mobula::prelude::Node;
use mobula::testing::Disturbance::{self, DeadVisitor, LateStart, LoneSeed, Partition, Replace};
use mobula::testing::{Program, SimulatedCluster, Simulation, eventually};
use tokio::time::sleep;

use crate::ledger::{self, Books, Ledger, Losses};
use crate::{add_nodes, with_drains_within};

const TIME_FOR_COPIES: Duration = Duration::from_secs(3);
/// A drain that no other fault disturbs takes no longer than this.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(5);
/// Shorter than many faults, so that a node which starts late goes on alone.
const JOIN_TIMEOUT: Duration = Duration::from_secs(4);
const MISSING_SEED: &str = "127.0.0.1:9001";

fn simulate(seeds: u64, test: impl AsyncFn(&SimulatedCluster) + Send + Sync + 'static) {
    Simulation::new().seeds(0..seeds).repeat_first(0).run(test);
}

async fn open(cluster: &SimulatedCluster, nodes: u64, books: Books) -> Ledger<'_> {
    let program = books.program(|node| node.join_timeout(JOIN_TIMEOUT));
    add_nodes(cluster, nodes as usize, &program).await;
    sleep(TIME_FOR_COPIES).await;
    Ledger::open(cluster, books).await
}

async fn one_at_a_time(
    cluster: &SimulatedCluster,
    books: Books,
    kinds: &[Disturbance],
    count: u32,
) {
    let ledger = open(cluster, 3 + cluster.seed() % 2, books).await;
    let faults = cluster.disturb_one_at_a_time(kinds, count);
    ledger.audit(Losses::None, with_drains_within(cluster, DRAIN_TIME_MAX, faults)).await;
}

async fn new_trees_start(cluster: &SimulatedCluster) {
    for node in cluster.nodes() {
        let name = format!("tree of {}", node.id().unwrap());
        node.supervise(ledger::tree(&name)).await.unwrap();
    }
}

#[test]
fn fifty_machines_are_replaced_without_a_loss_and_new_trees_start() {
    simulate(1, async |cluster| {
        // The test below keeps the default, with which this one takes three times as long.
        let program = Books::Both(Wait).program(|node| node.retire_after(Duration::from_secs(2)));
        add_nodes(cluster, 3, &program).await;
        let ledger = Ledger::open(cluster, Books::Both(Wait)).await;
        ledger.audit(Losses::None, cluster.disturb_one_at_a_time(&[Replace], 50)).await;
        new_trees_start(cluster).await;
    });
}

#[test]
fn nothing_is_lost_if_one_node_fails_at_a_time() {
    simulate(6, async |cluster| {
        let kinds = [Disturbance::ALL, &[Replace, DeadVisitor]].concat();
        // This keeps the default join timeout. A node that goes on alone founds a second tree, whose end is a loss.
        let program = Books::Both(Wait).program(|node| node);
        add_nodes(cluster, 3 + cluster.seed() as usize % 2, &program).await;
        let faults = cluster.disturb_one_at_a_time(&kinds, 6);
        let faults = with_drains_within(cluster, DRAIN_TIME_MAX, faults);
        Ledger::open(cluster, Books::Both(Wait)).await.audit(Losses::None, faults).await;
        new_trees_start(cluster).await;
    });
}

#[test]
fn keys_that_wait_lose_nothing_if_a_host_starts_while_it_is_cut_off() {
    simulate(4, async |cluster| one_at_a_time(cluster, Books::Keys(Wait), &[LateStart], 3).await);
}

#[test]
fn keys_that_wait_lose_nothing_if_the_first_seed_starts_while_it_is_cut_off() {
    simulate(4, async |cluster| one_at_a_time(cluster, Books::Keys(Wait), &[LoneSeed], 3).await);
}

#[test]
fn nothing_is_lost_in_partitions_of_one_node() {
    simulate(3, async |cluster| one_at_a_time(cluster, Books::Both(Wait), &[Partition], 4).await);
}

/// Each call of `disturb` is so short that it has one partition, of one or two nodes. A root with half of its council
/// confirms checkpoints, and may then lose the tie between the sides.
#[test]
fn a_tree_reports_what_it_loses_in_an_even_partition() {
    simulate(12, async |cluster| {
        let ledger = open(cluster, 4, Books::Tree).await;
        let partitions = async {
            for _ in 0..4 {
                cluster.disturb(&[Partition], Duration::from_secs(1)).await;
            }
        };
        ledger.audit(Losses::Reported, partitions).await;
    });
}

#[test]
fn dead_visitors_keep_no_tree_from_starting_after_a_deploy() {
    simulate(2, async |cluster| {
        let ledger = open(cluster, 3, Books::Tree).await;
        let faults = async {
            cluster.disturb(&[DeadVisitor], Duration::from_secs(15)).await;
            deploy(cluster, Books::Tree).await;
        };
        ledger.audit(Losses::None, faults).await;
        new_trees_start(cluster).await;
    });
}

/// Only the hosts of keys ask for a majority, and only after one of them has gone.
#[test]
fn a_deploy_loses_no_key_after_nodes_without_keys_were_replaced() {
    simulate(2, async |cluster| {
        add_nodes(cluster, 3, &Program::new(|node| node)).await;
        cluster.disturb_one_at_a_time(&[Replace], 5).await;
        let ledger = open(cluster, 2, Books::Keys(Wait)).await;
        let changes = async {
            for _ in 0..2 {
                deploy(cluster, Books::Keys(Wait)).await;
            }
            // Hosts that lack a majority get one, so that the audit sees what they have lost.
            add_nodes(cluster, 2, &Program::new(|node| node)).await;
        };
        ledger.audit(Losses::None, changes).await;
    });
}

async fn deploy(cluster: &SimulatedCluster, books: Books) {
    let (program, time) = (books.program(|node| node), Duration::from_secs(5));
    let deploy = cluster.disturb_deploy(&[Disturbance::ClockJump], time, &program);
    with_drains_within(cluster, DRAIN_TIME_MAX, deploy).await;
}

/// KB-1.
#[test]
fn nothing_is_lost_if_a_node_is_cut_off_loses_its_connections_and_dies() {
    simulate(4, async |cluster| {
        let ledger = open(cluster, 3, Books::Both(Restart)).await;
        let mut others = cluster.nodes();
        let node = others.remove(cluster.seed() as usize % 3);
        let break_connections = async {
            sleep(Duration::from_millis(100 + cluster.random_below(400))).await;
            others.iter().for_each(|other| cluster.disconnect(&node, other));
        };
        let faults = async {
            // Now the node needs no other to find the accounts.
            ledger.book_all(&node).await;
            let _silence = cluster.silence(std::slice::from_ref(&node));
            join(ledger.book_all(&node), break_connections).await;
            cluster.kill(&node);
            sleep(Duration::from_secs(15)).await;
        };
        ledger.audit(Losses::None, faults).await;
    });
}

/// KO-2. Nodes that restart at once get their old shards, and only the others know that those have existed.
#[test]
fn hosts_that_restart_together_report_the_keys_that_they_have_lost() {
    simulate(3, async |cluster| {
        let books = Books::Keys(Wait);
        let survivor = cluster.add(&books.program(|node| node)).await;
        let start = async |key: &Identity| {
            let host = books.host_on(cluster.member_with(key.clone()));
            host.join(survivor.addresses()).start().await.unwrap()
        };
        let keys = [Identity::generate(), Identity::generate()];
        let hosts = join_all(keys.iter().map(&start)).await;
        sleep(TIME_FOR_COPIES).await;
        let restart = async {
            drop(hosts);
            eventually(async || survivor.majority().dead.len() == 2).await;
            join_all(keys.iter().map(&start)).await
        };
        Ledger::open(cluster, books).await.audit(Losses::Reported, restart).await;
    });
}

/// KO-3.
#[test]
fn a_host_that_has_begun_alone_is_reported_if_it_has_served_keys() {
    simulate(2, async |cluster| {
        let ledger = open(cluster, 3, Books::Keys(Restart)).await;
        // The new hosts have stored no checkpoint themselves.
        deploy(cluster, Books::Keys(Restart)).await;
        let (lone, has_served) = (begin_alone(cluster).await, cluster.seed() % 2 == 0);
        if has_served {
            ledger.book_all(&lone).await;
        }
        let _seed = start_missing_seed(cluster, &lone).await;
        let hosts = [cluster.nodes(), vec![lone]].concat();
        eventually(async || hosts.iter().all(|host| ledger::is_settled_among(host, 4))).await;
        assert_eq!(ledger.has_report(ledger::KEYS_WERE_APART), has_served);
    });
}

/// KO-2.
#[test]
fn the_empty_shards_of_a_host_that_has_begun_alone_hide_no_loss() {
    simulate(2, async |cluster| {
        let ledger = open(cluster, 3, Books::Keys(Restart)).await;
        let (lone, hosts) = (begin_alone(cluster).await, cluster.nodes());
        hosts[1..].iter().for_each(|host| cluster.pause(host));
        let _seed = start_missing_seed(cluster, &lone).await;
        hosts[1..].iter().for_each(|host| cluster.kill(host));
        eventually(async || [&hosts[0], &lone].iter().all(|it| ledger::is_settled_among(it, 2)))
            .await;
        assert!(ledger.has_report("start with empty state"));
    });
}

/// Starts a host whose only seed does not run yet.
async fn begin_alone(cluster: &SimulatedCluster) -> Node {
    let host = Books::Keys(Restart).host_on(cluster.member());
    let host = host.join([MISSING_SEED]).join_timeout(JOIN_TIMEOUT).start().await.unwrap();
    eventually(async || ledger::is_settled_among(&host, 1)).await;
    host
}

/// Starts that seed as a member of the cluster, and waits until the lone host has met the first node.
async fn start_missing_seed(cluster: &SimulatedCluster, lone: &Node) -> Node {
    let first = cluster.nodes().remove(0);
    let seed = cluster.member().listen(MISSING_SEED).join(first.addresses());
    let seed = seed.start().await.unwrap();
    eventually(async || first.members().iter().any(|it| Some(it.node) == lone.id())).await;
    seed
}

/// OP-3. The root starts the children of a healthy host anew, while their old runs go on there.
#[test]
fn the_next_root_adopts_no_run_that_a_mistaken_root_has_replaced() {
    simulate(8, async |cluster| {
        let nodes = add_nodes(cluster, 3, &Program::new(|node| Books::Tree.host_on(node))).await;
        let (root, others) = nodes.split_first().unwrap();
        root.supervise(ledger::tree(ledger::TREE)).await.unwrap();
        sleep(TIME_FOR_COPIES).await;
        let ledger = Ledger::open(cluster, Books::Tree).await;

        let outage = cluster.silence(&nodes[..1]);
        eventually(async || !root.majority().dead.is_empty()).await;
        drop(outage);
        ledger.book_all(root).await;
        sleep(Duration::from_secs(1)).await;
        // In a council of two, the root confirms checkpoints even if the other member has declared it dead.
        let is_dead = others.iter().any(|node| !node.majority().dead.is_empty());
        let losses = if is_dead { Losses::Reported } else { Losses::None };
        ledger.audit(losses, async { cluster.kill(root) }).await;
    });
}

async fn overlapping_faults(cluster: &SimulatedCluster, books: Books) {
    let ledger = open(cluster, 3 + cluster.random_below(3), books).await;
    let kinds = [Disturbance::ALL, &[Replace, DeadVisitor, LoneSeed]].concat();
    ledger.audit(Losses::Reported, cluster.disturb(&kinds, Duration::from_secs(25))).await;
}

#[test]
fn a_tree_reports_what_it_loses_under_faults_that_overlap() {
    simulate(12, async |cluster| overlapping_faults(cluster, Books::Tree).await);
}

#[test]
fn keys_report_what_they_lose_under_faults_that_overlap() {
    simulate(6, async |cluster| {
        let on_partition = if cluster.seed() % 2 == 0 { Wait } else { Restart };
        overlapping_faults(cluster, Books::Keys(on_partition)).await;
    });
}
