//! Children that are added to a tree on the cluster, and access to the tree from other nodes.

use mobula::node::{ClusterTree, ClusterTreeError};
use mobula::prelude::*;
use mobula::supervision::ChildState;

use crate::puppet::{Gate, GateMsg, Make, Msg, Puppet, notes};
use crate::support::{PATIENCE, children_when, cluster};

fn tickets() -> SupervisorSpec {
    Supervisor::spec(Strategy::OneForOne).named("tickets").on_cluster()
}

fn ticket() -> Spec<Puppet> {
    Puppet::spec(Make::Plain).needs(Demand::default().spread("ticket")).anywhere()
}

async fn ids(tree: &ClusterTree) -> Vec<String> {
    tree.status().await.unwrap().lines.into_iter().skip(1).map(|line| line.name).collect()
}

/// Ends the first node without notice, and waits until the others have declared it dead.
async fn lose_first(nodes: &mut Vec<Node>) {
    let lost = nodes.remove(0).id();
    let is_gone = |member: &Member| Some(member.node) == lost && member.standing == Standing::Gone;
    for node in nodes {
        assert!(node.until(PATIENCE, |members| members.iter().any(is_gone)).await);
    }
}

/// RW-1, RP-1. Half of the nodes could store the empty tree, but do not host its later children.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn added_children_outlive_the_root_in_their_order_and_with_their_confirmed_state() {
    let mut nodes = cluster(6, |at, node| if at < 3 { node.host::<Puppet>() } else { node }).await;
    let tree = nodes[0].supervise(tickets()).await.unwrap();
    let added = ["f", "e", "d", "a", "b", "c"];
    for (number, id) in (0..).zip(added) {
        let child = tree.spawn(id, ticket()).await.unwrap();
        child.call(|reply| Msg::NoteStored(number, reply)).timeout(PATIENCE).await.unwrap();
    }
    assert_eq!(tree.copies(), 3);
    assert!(tree.children().await.iter().any(|child| child.node == nodes[0].id()));
    lose_first(&mut nodes).await;

    let tree = nodes[4].cluster_tree("tickets");
    assert_eq!(ids(&tree).await, added);
    for (number, id) in (0..).zip(added) {
        assert_eq!(notes(&tree.child(id).await.unwrap().unwrap()).await, [number]);
    }
}

/// RW-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_root_does_not_start_added_children_that_have_ended() {
    let mut nodes = cluster(3, |_, node| node.host::<Puppet>()).await;
    let tree = nodes[0].supervise(tickets()).await.unwrap();
    tree.spawn("finished", ticket().transient()).await.unwrap().send(Msg::End).await.unwrap();
    children_when(&tree, |children| children[0].state == ChildState::Stopped).await;
    tree.spawn("failed", Puppet::spec(Make::Stillborn).anywhere()).await.unwrap_err();
    tree.spawn("local", Gate::spec(())).await.unwrap();
    for id in ["open", "cancelled", "reopened"] {
        tree.spawn(id, ticket()).await.unwrap();
    }
    tree.terminate("reopened").await.unwrap();
    tree.restart("reopened").await.unwrap();
    let remote = nodes[2].cluster_tree("tickets");
    remote.remove("cancelled").await.unwrap();
    lose_first(&mut nodes).await;

    assert_eq!(ids(&remote).await, ["open", "reopened"]);
    assert!(remote.child::<Msg>("cancelled").await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tree_is_inspected_and_stopped_from_another_node() {
    let nodes = cluster(3, |_, node| node.host::<Puppet>()).await;
    let remote = nodes[1].cluster_tree("tickets");
    assert_eq!(remote.status().await, Err(ClusterTreeError::NotFound("tickets".into())));
    let tree = nodes[0].supervise(tickets().child("first", ticket())).await.unwrap();
    let status = remote.status().await.unwrap();
    assert_eq!((Some(status.root), status.replicas), (nodes[0].id(), 3));
    assert_eq!(nodes[0].cluster_tree("tickets").status().await, Ok(status));

    remote.stop(PATIENCE).await.unwrap();
    assert!(tree.children().await.is_empty());
    assert_eq!(remote.status().await, Err(ClusterTreeError::NotFound("tickets".into())));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_added_child_that_no_longer_starts_does_not_prevent_the_take_over() {
    let label = |at| if at == 0 { "root" } else { "other" };
    let mut nodes = cluster(3, |at, node| node.host::<Puppet>().label(label(at))).await;
    let tree = nodes[0].supervise(tickets()).await.unwrap();
    // Its start calls a gate that ends with the first root.
    let gate = nodes[0].spawn(Gate::spec(())).await.unwrap();
    gate.send(GateMsg::Open).await.unwrap();
    let broken = Puppet::spec(Make::Late(gate)).needs(Demand::default().prefer_label("root"));
    tree.spawn("broken", broken.anywhere()).await.unwrap();
    tree.spawn("healthy", ticket()).await.unwrap();
    lose_first(&mut nodes).await;

    let lines = nodes[0].cluster_tree("tickets").status().await.unwrap().lines;
    assert_eq!([&lines[1].state, &lines[2].state], ["stopped", "running"]);
}
