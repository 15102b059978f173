//! Who is in a topic.

use mobula::prelude::*;
use mobula::testing::{Cluster, Program, eventually, in_time};
use mobula::topics::{Presence, PresenceChange, PresenceChanges, TopicError};

use super::news;

async fn presence(node: &Node) -> Presence<u32> {
    news(node).presence().await.unwrap()
}

fn list(presence: &Presence<u32>) -> String {
    Vec::from_iter(presence.list().iter().map(|it| format!("{}={}", it.key, it.value))).join(" ")
}

async fn next(changes: &mut PresenceChanges<u32>) -> String {
    match in_time(changes.next()).await.unwrap() {
        PresenceChange::Joined(it) => format!("+{}={}", it.key, it.value),
        PresenceChange::Updated(it) => format!("{}={}", it.key, it.value),
        PresenceChange::Left(it) => format!("-{}", it.key),
    }
}

/// PS-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_nodes_see_joins_values_and_leaves_and_forget_a_dead_node() {
    let (cluster, program) = (Cluster::new(), Program::new(|node| node));
    let (first, second) = (cluster.add(&program).await, cluster.add(&program).await);
    let there = presence(&first).await;
    let (anna, _ben) = (there.join("anna", 1).unwrap(), there.join("ben", 2).unwrap());
    let here = presence(&second).await;
    assert_eq!(list(&here), "anna=1 ben=2");
    let mut changes = here.changes();
    assert_eq!([next(&mut changes).await, next(&mut changes).await], ["+anna=1", "+ben=2"]);
    anna.set(3).unwrap();
    assert_eq!(next(&mut changes).await, "anna=3");
    drop(anna);
    assert_eq!(next(&mut changes).await, "-anna");
    cluster.kill(&first);
    assert_eq!(next(&mut changes).await, "-ben");
    assert_eq!(list(&here), "");
}

/// PS-1: the node that was cut off comes back as a new incarnation, as after it has been fenced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_side_of_a_partition_has_its_own_entries_and_all_agree_afterwards() {
    let (cluster, program) = (Cluster::new(), Program::new(|node| node));
    let (mut all, mut seats) = (Vec::new(), Vec::new());
    for key in ["anna", "ben", "cleo"] {
        let presence = presence(&cluster.add(&program).await).await;
        seats.push(presence.join(key, 0).unwrap());
        all.push(presence);
    }
    eventually(async || all.iter().all(|it| list(it) == "anna=0 ben=0 cleo=0")).await;
    let apart = cluster.nodes().remove(2);
    cluster.partition(std::slice::from_ref(&apart));
    seats[0].set(1).unwrap();
    eventually(async || all[..2].iter().all(|it| list(it) == "anna=1 ben=0")).await;
    eventually(async || list(&all[2]) == "cleo=0").await;
    cluster.heal();
    cluster.kill(&apart);
    all[2] = presence(&cluster.add(&program).await).await;
    let _cleo = all[2].join("cleo", 2).unwrap();
    eventually(async || all.iter().all(|it| list(it) == "anna=1 ben=0 cleo=2")).await;
}

#[tokio::test]
async fn unread_changes_are_merged_and_large_values_are_refused() {
    let node = Node::local();
    let presence = presence(&node).await;
    let mut changes = presence.changes();
    drop(presence.join("brief", 0).unwrap());
    let anna = presence.join("anna", 0).unwrap();
    (1..=100).for_each(|value| anna.set(value).unwrap());
    assert_eq!(next(&mut changes).await, "+anna=100");
    let refused = presence.join("x".repeat(4_096), 0).unwrap_err();
    assert!(matches!(refused, TopicError::TooLarge { max: 4_096, .. }), "{refused}");
    node.stop().await;
    assert_eq!(in_time(changes.next()).await, None);
}
