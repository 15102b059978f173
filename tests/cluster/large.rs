//! Clusters in which connections are opened on demand. The limit of the full mesh is lowered, so
//! that a few nodes make such a cluster.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use mobula::net::Limits;
use mobula::node::Standing;
use mobula::prelude::*;

use crate::puppet::{Make, Msg, Puppet, notes, puppet};
use crate::support::{PATIENCE, children_when, cluster, eventually};

const NODES: usize = 20;

async fn large() -> Vec<Node> {
    let mut limits = Limits::default();
    limits.idle_timeout = Duration::from_millis(50);
    cluster(NODES, |number, builder| {
        let builder = builder.full_mesh_up_to(8).limits(limits.clone());
        builder.host::<Puppet>().label(format!("number={number}"))
    })
    .await
}

fn are_connected(a: &Node, b: &Node) -> bool {
    a.connections().contains(&b.id().unwrap()) || b.connections().contains(&a.id().unwrap())
}

/// Two nodes that are not neighbours: their connection closes after it was used.
async fn strangers(nodes: &[Node]) -> (&Node, &Node) {
    let pairs = nodes.iter().zip(nodes.iter().skip(1));
    join_all(pairs.clone().map(|(a, b)| puppet(a, b))).await;
    let found = Cell::new(None);
    eventually("a connection is closed", || {
        found.set(pairs.clone().find(|(a, b)| !are_connected(a, b)));
        found.get().is_some()
    })
    .await;
    found.get().unwrap()
}

async fn disconnected(a: &Node, b: &Node) {
    eventually("the idle connection is closed", || !are_connected(a, b)).await;
}

/// CN-1, OX-1, OX-2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_and_answers_reopen_a_connection_and_keep_their_order() {
    let nodes = large().await;
    let (here, there) = strangers(&nodes).await;
    let actor = puppet(here, there).await;
    let waiting = tokio::spawn(actor.call(Msg::Keep).timeout(PATIENCE));
    for round in 0..5 {
        disconnected(here, there).await;
        actor.cast(Msg::Note(100 * round)).map_err(|refused| refused.why).unwrap();
        for number in 100 * round + 1..100 * (round + 1) {
            actor
                .send(Msg::Note(number))
                .timeout(PATIENCE)
                .await
                .map_err(|refused| refused.why)
                .unwrap();
        }
    }
    assert_eq!(notes(&actor).await, Vec::from_iter(0..500));

    let _name = here.register("keeper", &actor).await.unwrap();
    let local = there.lookup::<Msg>("keeper").await.unwrap();
    disconnected(here, there).await;
    local.call(|done| Msg::Answer(7, done)).timeout(PATIENCE).await.unwrap();
    assert_eq!(waiting.await.unwrap(), Ok(7));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn placement_reaches_every_node_and_refuses_what_none_could_hold() {
    let nodes = large().await;
    let spawn = |demand| {
        nodes[0]
            .spawn(Puppet::spec(Make::Plain).needs(demand).anywhere().placement_timeout(PATIENCE))
    };
    let mut actors = Vec::new();
    for number in 0..NODES {
        actors.push(spawn(Demand::default().label(format!("number={number}"))).await.unwrap());
        // No node has room for two of these.
        actors.push(spawn(Demand::cpu(5.0)).await.unwrap());
    }
    let refused = spawn(Demand::default().label("absent")).await.unwrap_err().to_string();
    assert!(refused.contains("absent"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_and_monitors_work_between_nodes_without_a_connection() {
    let nodes = large().await;
    let (here, there) = strangers(&nodes).await;
    let [ours, theirs] = [here, there].map(|node| node.group::<Msg>("pool").unwrap());
    let actor = there.spawn(Puppet::spec(Make::Plain)).await.unwrap();
    theirs.join(&actor).unwrap();
    eventually("the member is announced", || ours.members().len() == 1).await;

    // A group of this node monitors its remote member.
    let watched = here.group::<Msg>("watched").unwrap();
    watched.join(&ours.members()[0]).unwrap();
    disconnected(here, there).await;
    actor.kill();
    eventually("its end is known", || ours.members().is_empty() && watched.members().is_empty())
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_child_on_a_node_without_a_connection_is_restarted_when_that_node_dies() {
    let mut nodes = large().await;
    let (here, there) = strangers(&nodes).await;
    let (here, dead) = (here.clone(), there.id().unwrap());
    let label = there.members().remove(0).labels.remove(0);
    let child = Puppet::spec(Make::Plain).needs(Demand::default().prefer_label(label)).anywhere();
    let tree =
        here.supervise(Supervisor::spec(Strategy::OneForOne).child("puppet", child)).await.unwrap();
    let first = tree.children().await.remove(0);
    assert_eq!(first.node, Some(dead));
    disconnected(&here, there).await;
    drop(nodes.remove(nodes.iter().position(|node| node.id() == Some(dead)).unwrap()));
    for node in &nodes {
        let gone = || node.members().into_iter().filter(|member| member.standing == Standing::Gone);
        eventually("the death is known", || gone().count() > 0).await;
        assert_eq!(gone().map(|member| member.node).collect::<BTreeSet<_>>(), [dead].into());
    }
    children_when(&tree, |children| children[0].epoch > first.epoch).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_stops_sends_what_it_holds() {
    let nodes = large().await;
    let (here, there) = strangers(&nodes).await;
    let local = there.spawn(Puppet::spec(Make::Plain)).await.unwrap();
    let _name = there.register("last", &local).await.unwrap();
    let remote = here.lookup::<Msg>("last").await.unwrap();
    disconnected(here, there).await;
    remote.cast(Msg::End).map_err(|refused| refused.why).unwrap();
    here.stop().await;
    eventually("the message has arrived", || there.inspect(local.id()).is_none()).await;
}

/// GM-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_are_complete_when_nodes_were_given_different_sizes_of_the_full_mesh() {
    let nodes = cluster(6, |number, builder| match number {
        0 | 1 => builder.full_mesh_up_to(3),
        2 => builder.full_mesh_up_to(200),
        _ => builder,
    })
    .await;
    let (mut groups, mut actors) = (Vec::new(), Vec::new());
    for node in &nodes {
        assert!(node.members().iter().all(|member| member.labels.is_empty()));
        let group = node.group::<Msg>("pool").unwrap();
        let actor = node.spawn(Puppet::spec(Make::Plain)).await.unwrap();
        group.join(&actor).unwrap();
        groups.push(group);
        actors.push(actor);
    }
    eventually("all groups are complete", || groups.iter().all(|it| it.members().len() == 6)).await;
}

/// TP-1: the nodes first have to find each other as users of the topic.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_reaches_a_subscriber_to_which_there_is_no_connection() {
    let nodes = large().await;
    let (here, there) = strangers(&nodes).await;
    let mut numbers = there.topic::<u32>("numbers").unwrap().stream().await.unwrap();
    for number in 0..3 {
        disconnected(here, there).await;
        here.topic("numbers").unwrap().publish(number).await.unwrap();
        assert_eq!(mobula::testing::in_time(numbers.next()).await, Some(Ok(number)));
    }
}
