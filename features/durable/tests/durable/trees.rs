//! Durable supervision trees.

use futures::future::join_all;
use mobula_actors::Actor;
use mobula_actors::id::PeerKey;
use mobula_durable::{DurableTrees, Journal, Status};
use mobula_net::Identity;
use mobula_node::Node;
use mobula_supervision::{Strategy, Supervisor, Tree};

use crate::support::{CLUSTER, Database, PATIENCE, eventually, incident, listed, meet, member};
use crate::till::{Till, TillMsg, add, host, open, spec, survives_a_fault, try_add};

on_both_databases!(
    a_tree_comes_back_with_added_children_and_checkpoints,
    the_restart_budget_outlasts_the_node
);

async fn ids(tree: &Tree) -> Vec<String> {
    tree.children().await.into_iter().map(|child| child.id).collect()
}

async fn a_tree_comes_back_with_added_children_and_checkpoints(database: &Database) {
    let (node, tree) = open(database.journal().await).await;
    for n in (0..30).rev() {
        tree.spawn(n.to_string(), Till::spec(n).anywhere()).await.unwrap();
    }
    tree.below("back").unwrap().spawn("box", Till::spec(5).anywhere()).await.unwrap();
    tree.terminate("7").await.unwrap();
    tree.delete("7").await.unwrap();
    for path in ["front", "back/safe", "3", "3", "3", "3"] {
        add(&tree, path, 200_000).await;
    }
    let before = ids(&tree).await;
    drop(node);
    assert!(database.query("SELECT min(sequence) FROM mobula_record") > 30, "it was compacted");
    let (_node, tree) = open(database.journal().await).await;
    assert_eq!(ids(&tree).await, before);
    let totals = ["front", "back/safe", "back/box", "3", "4"].map(|path| add(&tree, path, 0));
    assert_eq!(join_all(totals).await, [200_000, 200_100, 5, 800_003, 4]);
}

async fn the_restart_budget_outlasts_the_node(database: &Database) {
    let journal = database.journal().await;
    for _ in 0..2 {
        let (_node, tree) = open(journal.clone()).await;
        assert!(survives_a_fault(&tree).await);
        add(&tree, "front", 1).await;
    }
    let (node, tree) = open(journal.clone()).await;
    assert!(!survives_a_fault(&tree).await);
    let stuck = listed(&journal, Status::Stuck).await;
    assert_eq!(stuck.reason, "it has ended: restarted too often");
    journal.retry(&stuck.kind, "store").await.unwrap();
    eventually(async || node.tree("store").await.is_some()).await;
    assert_eq!(add(&node.tree("store").await.unwrap(), "front", 0).await, 2);
}

#[tokio::test]
async fn a_node_that_stops_takes_a_last_checkpoint() {
    let journal = Journal::memory().await.unwrap();
    let (node, tree) = open(journal.clone()).await;
    tree.child("back/safe")
        .unwrap()
        .call(|reply| TillMsg::Tip(3, reply))
        .timeout(PATIENCE)
        .await
        .unwrap();
    node.stop().await;
    let (_node, tree) = open(journal).await;
    assert_eq!(add(&tree, "back/safe", 0).await, 103);
}

/// DT-1, DT-2.
#[tokio::test]
async fn a_child_that_cannot_be_stored_is_refused_and_one_that_cannot_return_is_kept() {
    let database = Database::sqlite();
    let (node, tree) = open(database.journal().await).await;
    let refusal = tree.spawn("local", Till::spec(0)).await.unwrap_err().to_string();
    assert!(refusal.contains("\"local\"") && refusal.contains(".anywhere()"), "{refusal}");
    tree.spawn("added", Till::spec(8).anywhere()).await.unwrap();
    node.stop().await;
    let without_tills = database.node(|durable| durable).await;
    without_tills
        .supervise_durable(Supervisor::spec(Strategy::OneForOne).named("store"))
        .await
        .unwrap();
    assert!(incident(&database.journal().await, "child not restored").await.contains("test.till"));
    without_tills.stop().await;
    let (_node, tree) = open(database.journal().await).await;
    assert_eq!(add(&tree, "added", 0).await, 8);
}

/// Starts a node for each key. The first runs the root, and the others stand by.
async fn cluster(database: &Database, keys: &[Identity]) -> (Vec<Node>, Tree) {
    let mut nodes = Vec::<Node>::new();
    for key in keys {
        let builder = CLUSTER.member_with(key.clone()).join(nodes.iter().flat_map(Node::addresses));
        nodes.push(host(builder, database.journal().await).start().await.unwrap());
    }
    join_all(nodes.iter().map(|node| meet(node, keys.len()))).await;
    let tree = nodes[0].supervise_durable(spec()).await.unwrap().unwrap();
    for node in &nodes[1..] {
        assert!(node.supervise_durable(spec()).await.unwrap().is_none());
    }
    (nodes, tree)
}

/// Placement refuses a node while it is suspected, as happens on a busy machine.
async fn pin(tree: &Tree, id: &str, node: &Node) {
    eventually(async || tree.spawn(id, Till::spec(0).on(node.id().unwrap())).await.is_ok()).await;
}

async fn places(root: &Node, tree: &Tree) -> Vec<PeerKey> {
    let workers = tree.children().await.into_iter().filter(|child| !child.is_supervisor);
    workers.map(|child| child.node.or_else(|| root.id()).unwrap().key).collect()
}

/// DT-3.
#[tokio::test]
async fn children_return_to_their_nodes_after_a_full_stop() {
    let Some(database) = Database::postgres() else { return };
    let mut keys = [(); 3].map(|()| Identity::generate());
    let (mut nodes, mut tree) = cluster(&database, &keys).await;
    for n in 0..20 {
        tree.spawn(n.to_string(), Till::spec(n).anywhere()).await.unwrap();
    }
    pin(&tree, "fixed", &nodes[1]).await;
    // A suspected node does not get its children back, so the full stop may have to be repeated.
    eventually(async || {
        let before = places(&nodes[0], &tree).await;
        nodes.clear();
        keys.reverse();
        (nodes, tree) = cluster(&database, &keys).await;
        places(&nodes[0], &tree).await == before
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_node_takes_over_after_a_death_and_after_a_stop() {
    let Some(database) = Database::postgres() else { return };
    let (mut nodes, tree) = cluster(&database, &[(); 3].map(|()| Identity::generate())).await;
    let worker =
        member().join(nodes[1].addresses()).host::<Till>().label("worker").start().await.unwrap();
    join_all(nodes.iter().map(|node| meet(node, 4))).await;
    pin(&tree, "far", &worker).await;
    let child = async |path| worker.durable_child("store", path).await.unwrap().unwrap();
    let (front, far) = (child("front").await, child("far").await);
    try_add(&front, 5).await.unwrap();
    let tip = async || far.call(|reply| TillMsg::Tip(1, reply)).timeout(PATIENCE).await;
    assert_eq!(tip().await, Ok(1));
    drop(nodes.remove(0));
    assert_eq!(child("front").await, front);
    assert_eq!((try_add(&child("front").await, 1).await, tip().await), (Ok(6), Ok(2)));
    let root = usize::from(nodes[0].tree("store").await.is_none());
    nodes.remove(root).stop().await;
    assert_eq!((try_add(&child("front").await, 1).await, tip().await), (Ok(7), Ok(3)));
    assert_eq!(worker.durable_child::<TillMsg>("store", "back/nobody").await, Ok(None));
}
