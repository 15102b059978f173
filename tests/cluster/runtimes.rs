//! A node whose runtime of actors has ended, or is blocked.

use mobula::cluster::NodeBuilder;
use mobula::prelude::*;
use mobula::supervision::{ChildInfo, ChildState};
use mobula::testing::{Cluster, all_see, eventually, in_time};
use tokio::runtime::Runtime;

use crate::puppet::{Make, Msg, Puppet, puppet};
use crate::support::{PATIENCE, ROOMY, children_when};

const CHILDREN: usize = 40;

/// The tree gives up if the loss of the node counts as a failure of a child.
fn tree(name: &str) -> SupervisorSpec {
    let child = || Puppet::spec(Make::Plain).needs(Demand::cpu(0.01).prefer_label("doomed"));
    let spec = Supervisor::spec(Strategy::OneForOne).named(name).intensity(0, PATIENCE);
    (0..CHILDREN).fold(spec, |spec, number| spec.child(number.to_string(), child().anywhere()))
}

#[tokio::test]
async fn a_node_ends_with_its_runtime_and_its_children_and_trees_continue_elsewhere() {
    let (cluster, runtime) = (Cluster::new(), Runtime::new().unwrap());
    let host = |node: NodeBuilder| node.capacity(ROOMY).host::<Puppet>();
    let mut nodes = cluster.start(2, |_, node| host(node)).await;
    let doomed = host(cluster.member()).label("doomed").join(nodes[0].addresses());
    let doomed = runtime.spawn(doomed.start()).await.unwrap().unwrap();
    nodes.push(doomed.clone());
    all_see(&nodes, 3).await;
    let remote = nodes[0].supervise(tree("remote")).await.unwrap();
    assert!(remote.children().await.iter().any(|child| child.node == doomed.id()));
    let own = doomed.supervise(tree("own").on_cluster()).await.unwrap();
    eventually(async || own.copies() == 3).await;

    runtime.shutdown_background();
    all_see(&nodes[..2], 2).await;
    let own = eventually(async || nodes[0].tree("own").await.or(nodes[1].tree("own").await)).await;
    let has_moved = |it: &ChildInfo| it.state == ChildState::Running && it.node != doomed.id();
    for tree in [remote, own] {
        children_when(&tree, |all| all.len() == CHILDREN && all.iter().all(has_moved)).await;
    }
    assert!(!doomed.is_ready());
    in_time(doomed.stop()).await;
}

/// DC-3 of net: the reports for a supervisor share the connection that the runtime of the actors reads.
#[tokio::test]
async fn a_supervisor_restarts_a_remote_child_while_its_own_actors_are_blocked() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let cluster = Cluster::new();
    let host = |node: NodeBuilder| node.capacity(ROOMY).host::<Puppet>();
    let mut nodes = cluster.start(1, |_, node| host(node)).await;
    let blocked = host(cluster.member()).join(nodes[0].addresses());
    nodes.push(runtime.spawn(blocked.start()).await.unwrap().unwrap());
    all_see(&nodes, 2).await;
    let child = Puppet::spec(Make::Plain).on(nodes[0].id().unwrap());
    let tree = nodes[1]
        .supervise(Supervisor::spec(Strategy::OneForOne).child("child", child))
        .await
        .unwrap();
    let busy = puppet(&nodes[0], &nodes[1]).await;
    for _ in 0..1_000 {
        busy.call(Msg::Notes).timeout(PATIENCE).await.unwrap();
    }

    let (_release, released) = std::sync::mpsc::channel::<()>();
    let (blocks, is_blocked) = tokio::sync::oneshot::channel();
    runtime.spawn(async move { (blocks.send(()), released.recv()) });
    is_blocked.await.unwrap();
    let child = tree.child::<Msg>("child").unwrap();
    child.send(Msg::Panic).await.unwrap();
    eventually(async || child.call(Msg::Where).await.is_ok_and(|(_, epoch)| epoch == Epoch(2)))
        .await;
    runtime.shutdown_background();
}
