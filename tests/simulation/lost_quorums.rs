//! A tree whose council has lost its quorum continues from a surviving checkpoint, and reports that.

use std::time::Duration;

use futures::future::join;
use mobula::node::{ClusterTreeError, StatusValue};
use mobula::prelude::*;
use mobula::testing::{Program, SimulatedCluster, Simulation, all_see, eventually};
use tokio::time::sleep;

use crate::add_nodes;

const TAKEN: u64 = 10;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Tickets(u64);

#[mobula::actor(kind = "test.surviving-tickets")]
impl Tickets {
    #[stored]
    pub fn take(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

fn host() -> Program {
    Program::new(|node| node.host::<Tickets>())
}

fn office() -> SupervisorSpec {
    let tree = Supervisor::spec(Strategy::OneForOne).named("office").on_cluster();
    tree.child("tickets", Spec::from(Tickets::default()).anywhere())
}

/// Returns the nodes of a tree that has handed out some tickets. The first one has its root.
async fn open_office(cluster: &SimulatedCluster, count: usize) -> Vec<Node> {
    let nodes = add_nodes(cluster, count, &host().with_tree(office())).await;
    let tree = nodes[0].cluster_tree("office");
    eventually(async || tree.status().await.is_ok_and(|status| status.replicas == count)).await;
    for expected in 1..=TAKEN {
        assert_eq!(take(&nodes[0]).await, expected);
    }
    // The members that a write has not waited for get it too.
    sleep(Duration::from_secs(1)).await;
    nodes
}

async fn take(node: &Node) -> u64 {
    let tree = node.cluster_tree("office");
    eventually(async || tree.child::<TicketsMsg>("tickets").await.ok()??.take().await.ok()).await
}

/// Returns the problems that the dashboard shows about lost state.
async fn losses(nodes: &[Node]) -> Vec<String> {
    let mut losses = Vec::new();
    for node in nodes {
        let tables = node.extension_tables().await.into_iter();
        for row in
            tables.filter(|table| table.title == "State of trees").flat_map(|table| table.rows)
        {
            let [tree, StatusValue::Warning(what)] = &row[..] else { panic!("{row:?}") };
            assert!(*tree == "office".into() && what.contains("lost its state"), "{row:?}");
            losses.push(what.clone());
        }
    }
    losses
}

/// LO-1, LO-2.
#[test]
fn a_tree_continues_after_a_partition_of_two_against_two() {
    Simulation::new().seeds(0..4).repeat_first(0).run(async |cluster| {
        let nodes = open_office(cluster, 4).await;
        let outage = cluster.silence(&nodes[..2]);
        sleep(Duration::from_secs(15)).await;
        assert!(losses(&nodes).await.is_empty(), "half of the nodes must not take a tree over");
        drop(outage);
        eventually(async || nodes.iter().filter(|node| node.is_fenced()).count() == 2).await;
        let has_lost_root = nodes[0].is_fenced();
        nodes.iter().filter(|node| node.is_fenced()).for_each(|node| cluster.kill(node));

        let nodes = add_nodes(cluster, 2, &host().with_tree(office())).await;
        assert_eq!(take(&nodes[3]).await, TAKEN + 1);
        assert_eq!(losses(&nodes).await.len(), usize::from(has_lost_root));
    });
}

/// LO-2.
#[test]
fn a_root_that_has_committed_in_a_minority_reports_the_loss_when_it_is_declared_dead() {
    Simulation::new().seeds(0..2).repeat_first(0).run(async |cluster| {
        let nodes = open_office(cluster, 4).await;
        let outage = cluster.silence(&nodes[..2]);
        sleep(Duration::from_secs(30)).await;
        let newcomer = cluster.member().join(nodes[2].addresses()).host::<Tickets>();
        let newcomer = newcomer.start().await.unwrap();
        assert_eq!((take(&newcomer).await, take(&nodes[0]).await), (TAKEN + 1, TAKEN + 1));
        assert!(losses(&nodes[..1]).await.is_empty());
        drop(outage);
        eventually(async || losses(&nodes[..1]).await.len() == 1).await;
    });
}

/// LO-1, LO-2.
#[test]
fn the_last_member_continues_a_tree_that_nobody_declares_once_most_nodes_answer() {
    Simulation::new().seeds(0..2).repeat_first(0).run(async |cluster| {
        let nodes = open_office(cluster, 3).await;
        cluster.kill(&nodes[0]);
        cluster.kill(&nodes[1]);
        sleep(Duration::from_secs(60)).await;
        let status = nodes[2].cluster_tree("office").status().await;
        assert_eq!(status, Err(ClusterTreeError::NotFound("office".into())));
        let refusal = nodes[2].supervise(office()).await.unwrap_err().to_string();
        assert!(refusal.contains("reaches 1 of 3 nodes"), "{refusal}");

        let nodes = add_nodes(cluster, 2, &host()).await;
        assert_eq!(take(&nodes[2]).await, TAKEN + 1);
        assert_eq!(losses(&nodes).await.len(), 1);
    });
}

/// LO-1.
#[test]
fn the_last_member_continues_a_tree_when_an_operator_has_retired_the_others() {
    Simulation::new().seeds(0..2).repeat_first(0).run(async |cluster| {
        let nodes = open_office(cluster, 3).await;
        let last = &nodes[2 * (cluster.seed() as usize % 2)];
        nodes.iter().filter(|node| node.id() != last.id()).for_each(|node| cluster.kill(node));
        eventually(async || last.majority().dead.len() == 2).await;
        for dead in last.majority().dead {
            last.retire(&dead.key.to_string()).await.unwrap();
        }
        // A call that timed out during the repair could have been applied.
        eventually(async || losses(&nodes).await.len() == 1).await;
        assert_eq!(take(last).await, TAKEN + 1);
    });
}

/// LO-1.
#[test]
fn the_survivors_continue_from_the_newest_checkpoint_that_one_of_them_has() {
    Simulation::new().seeds(0..4).repeat_first(0).run(async |cluster| {
        let nodes = open_office(cluster, 4).await;
        let client = add_nodes(cluster, 3, &Program::new(|node| node)).await.remove(4);
        let tree = client.cluster_tree("office");
        let host = tree.status().await.unwrap().lines[1].node;
        let tickets = tree.child::<TicketsMsg>("tickets").await.unwrap().unwrap();
        // The actor ends with the root, since it would bring its state along.
        let mut others = nodes[1..].to_vec();
        others.sort_by_key(|node| node.id() != Some(host));
        let behind = &others[1 + cluster.seed() as usize % 2];
        let outage = cluster.silence(std::slice::from_ref(behind));
        assert_eq!(tickets.take().await, Ok(TAKEN + 1));
        sleep(Duration::from_millis(100)).await;
        cluster.kill(&nodes[0]);
        cluster.kill(&others[0]);
        cluster.disconnect(behind, &client);
        drop(outage);
        assert_eq!(take(&client).await, TAKEN + 2);
    });
}

/// LO-1, LV-1.
#[test]
fn a_tree_outlives_a_crash_of_one_of_three_nodes_during_the_drain_of_another() {
    Simulation::new().seeds(0..12).repeat_first(0).run(async |cluster| {
        let nodes = open_office(cluster, 3).await;
        let (crashed, drained) = [(0, 1), (1, 0), (2, 0)][cluster.seed() as usize % 3];
        let is_silent = cluster.seed() % 2 == 0;
        let crash = async {
            sleep(Duration::from_millis(cluster.random_below(3))).await;
            match is_silent {
                true => cluster.pause(&nodes[crashed]),
                false => cluster.kill(&nodes[crashed]),
            }
        };
        join(crash, cluster.drain(&nodes[drained])).await;
        if is_silent {
            cluster.kill(&nodes[crashed]);
        }

        let nodes = add_nodes(cluster, 2, &host().with_tree(office())).await;
        assert_eq!(take(&nodes[2]).await, TAKEN + 1);
        assert!(
            crashed != 0 || losses(&nodes).await.is_empty(),
            "the drain waits for the election"
        );
    });
}

/// LO-2.
#[test]
fn a_node_that_leaves_with_the_last_copy_of_a_tree_reports_the_loss() {
    Simulation::new().seeds(0..2).repeat_first(0).run(async |cluster| {
        let nodes = open_office(cluster, 3).await;
        let other = cluster.add(&Program::new(|node| node)).await;
        cluster.kill(&nodes[0]);
        cluster.kill(&nodes[1]);
        all_see(&[nodes[2].clone(), other], 2).await;
        nodes[2].stop().await;
        let losses = losses(&nodes[2..]).await;
        assert!(losses.len() == 1 && losses[0].contains("the last node"), "{losses:?}");
    });
}
