//! A role has one holder and keeps its record, and a planned change waits for no timer.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::{join, join_all};
use mobula::prelude::*;
use mobula::testing::{Disturbance, PATIENCE, Program, SimulatedCluster, Simulation, eventually};
use mobula_node::roles::{Duty, Role, RoleError, Roles};
use mobula_node::{Member, WeakNode, extension};
use tokio::time::{sleep, timeout};

use crate::ledger::{Books, Ledger, Losses};
use crate::{MILD, add_nodes};

const NAME: &str = "tally";
const LABEL: &str = "tallies";
/// No timeout about ownership is this short.
const PROMPTLY: Duration = Duration::from_millis(400);
/// The same for a drain, of which the other nodes first have to hear by gossip.
const DRAIN_TIME: Duration = Duration::from_secs(1);

/// Its record is a count.
struct Tally;

/// What a test sees of one node, and sets there.
#[derive(Default)]
struct Probe {
    serving: AtomicUsize,
    is_full: AtomicBool,
}

struct Serving(Arc<Probe>);

impl Duty for Tally {
    type Record = u64;
    const PROTOCOL: &'static str = "test.tally/1";
    const STANDBYS: usize = 2;

    fn may_hold(_: &str, member: &Member) -> bool {
        member.labels.iter().any(|label| label == LABEL)
    }

    async fn receive(node: Node, _: NodeId, count: u64, _: Option<u64>) -> Result<u64, Fault> {
        let is_full = probe(&node).is_full.load(Ordering::SeqCst);
        drop(node);
        // A transfer takes time, in which its sender can die.
        sleep(Duration::from_millis(fastrand::u64(..10))).await;
        if is_full { Err(Fault::new("it is full")) } else { Ok(count) }
    }

    async fn serve(node: WeakNode, _: Role<Self>) {
        let Some(serving) = node.upgrade().map(|node| Serving(probe(&node))) else { return };
        serving.0.serving.fetch_add(1, Ordering::SeqCst);
        std::future::pending().await
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.0.serving.fetch_sub(1, Ordering::SeqCst);
    }
}

fn probe(node: &Node) -> Arc<Probe> {
    extension::engine(node).attached::<Probe>()
}

fn keeper() -> Program {
    Program::new(|node| node.label(LABEL).with(Roles::<Tally>::default()))
}

fn keeper_with_accounts() -> Program {
    Books::USUAL.program(|node| node.label(LABEL).with(Roles::<Tally>::default()))
}

fn full_keeper() -> Program {
    keeper().then(async |node| {
        probe(&node).is_full.store(true, Ordering::SeqCst);
        Ok(())
    })
}

fn roles(node: &Node) -> Arc<Roles<Tally>> {
    node.extension().unwrap()
}

fn counts(nodes: &[Node]) -> Vec<u64> {
    let count = |node: &Node| node.extension::<Roles<Tally>>()?.get(NAME)?.read(|count| *count);
    nodes.iter().filter_map(count).collect()
}

fn holders(nodes: &[Node]) -> Vec<Node> {
    let is_holder = |node: &&Node| roles(node).get(NAME).is_some_and(|role| role.is_held());
    nodes.iter().filter(is_holder).cloned().collect()
}

fn servers(nodes: &[Node]) -> usize {
    nodes.iter().map(|node| probe(node).serving.load(Ordering::SeqCst)).sum()
}

async fn found(node: &Node) {
    roles(node).found(NAME, 0).await.unwrap().replicated().await.unwrap();
}

/// Returns the new count once the standbys have it.
async fn increment(node: &Node) -> Result<u64, RoleError> {
    let role = roles(node).lock(NAME).await?.ok_or(RoleError::NotHeld)?;
    assert_eq!(probe(node).serving.load(Ordering::SeqCst), 0, "a locked role is served");
    let count = role.change(|count| {
        *count += 1;
        *count
    })?;
    role.replicated().await.map(|()| count)
}

async fn settles_at(cluster: &SimulatedCluster, count: u64) {
    eventually(async || {
        let nodes = cluster.nodes();
        counts(&nodes) == vec![count; nodes.len().min(3)] && servers(&nodes) == 1
    })
    .await;
}

fn simulate(seeds: u64, test: impl AsyncFn(&SimulatedCluster) + Send + Sync + 'static) {
    Simulation::new().seeds(0..seeds).repeat_first(0).run(test);
}

/// RL-3, RL-5.
#[test]
fn a_record_outlives_a_rolling_replacement_of_any_number_of_nodes() {
    simulate(8, async |cluster| {
        let old = add_nodes(cluster, 1 + cluster.seed() as usize % 4, &keeper()).await;
        found(&old[0]).await;
        for (node, count) in old.iter().zip(1..) {
            assert_eq!(increment(&cluster.any_node()).await, Ok(count));
            cluster.add(&keeper()).await;
            timeout(DRAIN_TIME, node.drain(PATIENCE)).await.expect("no timer has to expire");
            // A kill shows that the others need nothing more of this node.
            cluster.kill(node);
            assert_eq!(counts(&cluster.nodes()), vec![count; old.len().min(3)]);
            assert_eq!(holders(&cluster.nodes()).len(), 1);
        }
    });
}

/// RL-5.
#[test]
fn a_record_outlives_all_nodes_but_one_leaving_at_once() {
    simulate(8, async |cluster| {
        let mut leaving = add_nodes(cluster, 5, &keeper()).await;
        found(&leaving[0]).await;
        let last = leaving.remove(cluster.random_below(5) as usize);
        let drain = async |node| {
            sleep(Duration::from_millis(cluster.random_below(60))).await;
            timeout(DRAIN_TIME, cluster.drain(node)).await.expect("no timer has to expire");
        };
        join_all(leaving.iter().map(&drain)).await;
        assert_eq!(increment(&last).await, Ok(1));
        timeout(PROMPTLY, cluster.drain(&last)).await.expect("the last node waits for nobody");
    });
}

/// RL-5.
#[test]
fn a_standby_leaves_although_the_record_changes_faster_than_it_travels() {
    simulate(2, async |cluster| {
        let nodes = add_nodes(cluster, 3, &keeper()).await;
        let role = roles(&nodes[0]).found(NAME, 0).await.unwrap();
        role.replicated().await.unwrap();
        let _slow = cluster.slow_down(&nodes[..1], PROMPTLY / 20);
        let change = async {
            while role.change(|count| *count += 1).is_ok() {
                sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            drained = timeout(DRAIN_TIME, nodes[1].drain(PATIENCE)) => assert!(drained.is_ok()),
            () = change => panic!("a locked role has moved"),
        }
    });
}

/// RL-1, RL-2.
#[test]
fn no_confirmed_change_is_lost_when_nodes_die_in_the_middle_of_changes() {
    simulate(8, async |cluster| {
        let nodes = add_nodes(cluster, 2 + cluster.seed() as usize % 4, &keeper()).await;
        found(&nodes[0]).await;
        let confirmed = Cell::new(0);
        for _ in 0..4 {
            let write = async |node: Node| {
                loop {
                    let count = increment(&node).await.unwrap();
                    assert!(count > confirmed.replace(count), "{count} was given out twice");
                }
            };
            let writers = join_all(cluster.nodes().into_iter().map(&write));
            let time = Duration::from_millis(cluster.random_below(300));
            let mut writers = Box::pin(writers);
            assert!(timeout(time, &mut writers).await.is_err());
            cluster.kill(&holders(&cluster.nodes()).pop().unwrap_or_else(|| cluster.any_node()));
            drop(writers);
            cluster.add(&keeper()).await;
            let count = increment(&cluster.any_node()).await.unwrap();
            assert!(count > confirmed.replace(count), "{count} was given out twice");
            settles_at(cluster, count).await;
        }
    });
}

/// RL-1, RL-4.
#[test]
fn locks_exclude_each_other_on_a_poor_network() {
    simulate(2, async |cluster| {
        let nodes = add_nodes(cluster, 4, &keeper_with_accounts()).await;
        found(&nodes[0]).await;
        let ledger = Ledger::open(cluster, Books::USUAL).await;
        let (total, is_over) = (Cell::new(0), Cell::new(false));
        let write = async |node| {
            while !is_over.get() {
                assert_eq!(increment(node).await, Ok(total.replace(total.get() + 1) + 1));
                sleep(Duration::from_millis(cluster.random_below(2_000))).await;
            }
        };
        let disturb = async {
            ledger.audit(Losses::None, cluster.disturb(MILD, Duration::from_secs(30))).await;
            is_over.set(true);
        };
        join(disturb, join_all(nodes.iter().map(&write))).await;
        settles_at(cluster, total.get()).await;
    });
}

#[test]
fn after_any_faults_a_role_has_one_holder_or_no_copy() {
    simulate(4, async |cluster| {
        let nodes = add_nodes(cluster, 4, &keeper_with_accounts()).await;
        found(&nodes[0]).await;
        drop(nodes);
        let faults = cluster.disturb(Disturbance::ALL, Duration::from_secs(40));
        Ledger::open(cluster, Books::USUAL).await.audit(Losses::Reported, faults).await;
        match timeout(PROMPTLY, increment(&cluster.any_node())).await.unwrap() {
            Ok(count) => settles_at(cluster, count).await,
            Err(_) => assert_eq!(counts(&cluster.nodes()), [0; 0]),
        }
    });
}

/// RL-3.
#[test]
fn a_copy_stays_until_its_replacement_is_stored() {
    simulate(2, async |cluster| {
        let old = cluster.add(&keeper()).await;
        found(&old).await;
        let new = cluster.add(&full_keeper()).await;
        let refusal = RoleError::Refused(new.id().unwrap(), "it is full".into());
        eventually(async || increment(&old).await == Err(refusal.clone())).await;
        assert!(timeout(10 * PROMPTLY, old.drain(PATIENCE)).await.is_err());
        let count = counts(std::slice::from_ref(&old))[0];

        probe(&new).is_full.store(false, Ordering::SeqCst);
        cluster.drain(&old).await;
        settles_at(cluster, count).await;
    });
}

#[test]
fn nodes_that_refuse_a_record_delay_neither_changes_nor_drains() {
    simulate(6, async |cluster| {
        add_nodes(cluster, 3, &full_keeper()).await;
        let able =
            add_nodes(cluster, 2 + cluster.seed() as usize % 2, &keeper()).await.split_off(3);
        found(&able[0]).await;
        for (node, count) in able.iter().zip(1..) {
            assert_eq!(timeout(PROMPTLY, increment(node)).await, Ok(Ok(count)));
            assert_eq!(counts(&able), vec![count; able.len()]);
        }
        for node in &able[1..] {
            timeout(DRAIN_TIME, cluster.drain(node)).await.expect("no timer has to expire");
        }
        assert_eq!(counts(&cluster.nodes()), [able.len() as u64]);
    });
}

#[test]
fn two_founders_agree_on_one_role_and_its_end_reaches_all_nodes() {
    simulate(4, async |cluster| {
        let nodes = add_nodes(cluster, 3, &keeper()).await;
        let found = async |node| drop(roles(node).found(NAME, 0).await.unwrap());
        join(found(&nodes[0]), found(&nodes[1])).await;
        settles_at(cluster, 0).await;

        roles(&holders(&nodes)[0]).get(NAME).unwrap().end();
        // This one has no roles and no labels, so it is asked too.
        cluster.add(&Program::new(|node| node)).await;
        eventually(async || counts(&nodes).is_empty() && servers(&nodes) == 0).await;
        assert!(timeout(PROMPTLY, roles(&nodes[2]).lock(NAME)).await.unwrap().unwrap().is_none());
    });
}
