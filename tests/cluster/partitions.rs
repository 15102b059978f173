//! What a supervisor does when it may be the one that is cut off.

use std::time::Duration;

use mobula::actors::OnPartition;
use mobula::net::Identity;
use mobula::node::{Member, Standing};
use mobula::prelude::*;
use mobula::supervision::{ChildInfo, ChildState, SuperviseError};

use crate::process::Process;
use crate::puppet::{Make, Msg, Puppet, notes};
use crate::support::{PATIENCE, all_see, children_when, cluster, member, members};

/// A child that does not run on its supervisor's node.
fn child(on_partition: OnPartition) -> Spec<Puppet> {
    Puppet::spec(Make::Plain).needs(away_from_home()).anywhere().on_partition(on_partition)
}

fn away_from_home() -> Demand {
    Demand::cpu(0.5).without_label("home")
}

fn is_patient(child: &ChildInfo) -> bool {
    child.id.starts_with("patient")
}

/// L-3: three of five nodes are gone, and the others cannot know whether they are dead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_children_that_wait_are_not_started_again_and_the_others_are() {
    let (keys, list) = members(5);
    let mut nodes = Vec::new();
    for key in &keys {
        let builder = member(key.clone(), &list, nodes.first()).host::<Puppet>();
        let builder = match nodes.len() {
            0 => builder.label("home"),
            2 => builder.label("third"),
            _ => builder,
        };
        nodes.push(builder.start().await.unwrap());
    }
    all_see(&nodes, 5).await;
    let is_third = |member: &Member| member.labels.iter().any(|label| label == "third");
    assert!(nodes[0].until(PATIENCE, |members| members.iter().any(is_third)).await);
    // The node that dies last must have children of both sorts, wherever the others are placed.
    let on_third = away_from_home().prefer_label("third");
    let mut spec = Supervisor::spec(Strategy::OneForOne)
        .child("eager 0", child(OnPartition::Restart).needs(on_third.clone()))
        .child("patient 0", child(OnPartition::Wait).needs(on_third));
    for number in 1..6 {
        spec = spec
            .child(format!("eager {number}"), child(OnPartition::Restart))
            .child(format!("patient {number}"), child(OnPartition::Wait));
    }
    let tree = nodes[0].supervise(spec).await.unwrap();
    let (second, third) = (nodes[1].id(), nodes[2].id());
    let on = |child: &ChildInfo, nodes: &[Option<NodeId>]| {
        child.state == ChildState::Running && nodes.contains(&child.node)
    };
    // Three of five are a majority: all are started again.
    nodes.truncate(3);
    let children =
        children_when(&tree, |all| all.len() == 12 && all.iter().all(|c| on(c, &[second, third])))
            .await;
    let lost: Vec<_> = children.into_iter().filter(|child| child.node == third).collect();
    assert!(lost.iter().any(is_patient) && !lost.iter().all(is_patient), "{lost:?}");
    let first_lost = lost.iter().find(|child| is_patient(child)).unwrap();
    let patient: ActorRef<Msg> = tree.child(&first_lost.id).unwrap();
    nodes[0].register("patient", &patient).await.unwrap();
    let far: ActorRef<Msg> = nodes[1].lookup("patient").await.unwrap();
    far.call(|reply| Msg::NoteAsk(1, reply)).timeout(PATIENCE).await.unwrap();

    // Two are none.
    nodes.truncate(2);
    let was_lost = |child: &ChildInfo| lost.iter().any(|lost| lost.id == child.id);
    children_when(&tree, |children| {
        children.iter().all(|child| match is_patient(child) && was_lost(child) {
            true => child.waits.is_some() && child.state == ChildState::Restarting,
            false => on(child, &[second]),
        })
    })
    .await;
    let print = tree.print().await;
    assert!(print.contains("waiting: 2 of 5 nodes answer, which is not a majority"), "{print}");
    // It is nowhere, and both who know it are told to try again.
    for reference in [&patient, &far] {
        assert_eq!(reference.cast(Msg::Note(2)).unwrap_err().why, Why::Moving);
    }

    nodes.push(back(&keys[2], &keys, &nodes[0]).await);
    let all = |children: &[ChildInfo]| children.iter().all(|c| c.state == ChildState::Running);
    assert!(children_when(&tree, all).await.iter().all(|child| child.waits.is_none()));
    far.call(|reply| Msg::NoteAsk(3, reply)).timeout(PATIENCE).await.unwrap();
    assert_eq!(notes(&patient).await, [3]);
}

/// L-3: three of five processes fall silent, one of them with the root of a tree on the cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_takes_no_tree_over_and_starts_no_child_that_waits() {
    let (keys, list) = members(5);
    let home = member(keys[0].clone(), &list, None).host::<Puppet>().label("home");
    let home = home.start().await.unwrap();
    let other = member(keys[1].clone(), &list, Some(&home)).host::<Puppet>();
    let nodes = [home, other.start().await.unwrap()];
    let mut silent = Vec::new();
    for (key, tree) in keys[2..].iter().zip(["", "", "+kept"]) {
        silent.push(Process::with_tree(key.clone(), &keys, &nodes[0], tree).await);
    }
    all_see(&nodes, 5).await;
    let mut spec = Supervisor::spec(Strategy::OneForOne);
    for number in 0..8 {
        spec = spec
            .child(format!("eager {number}"), child(OnPartition::Restart))
            .child(format!("patient {number}"), child(OnPartition::Wait));
    }
    let tree = nodes[0].supervise(spec).await.unwrap();
    silent.iter().for_each(Process::freeze);
    let runs =
        |child: &ChildInfo| child.state == ChildState::Running && child.node == nodes[1].id();
    let waits = |child: &ChildInfo| is_patient(child) && child.waits.is_some();
    let children = children_when(&tree, |all| all.iter().all(|c| runs(c) || waits(c))).await;
    assert!(children.iter().any(waits) && !children.iter().all(waits), "{children:?}");
    for node in &nodes {
        let gone = |members: &[Member]| {
            members.iter().filter(|member| member.standing == Standing::Gone).count() == 3
        };
        assert!(node.until(PATIENCE, gone).await);
        let again = Supervisor::spec(Strategy::OneForOne).named("tree").on_cluster();
        // What a member knows of the council may be older than the death of its majority.
        match node.supervise(again).await.unwrap_err() {
            SuperviseError::Exists { node, .. } => assert_eq!(node, silent[2].id),
            why => assert!(why.to_string().contains("its node reaches 2 of 5 nodes"), "{why}"),
        }
    }
}

/// L-3, QU-1: one of five is killed while two others are silent, which nobody has noticed yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_child_waits_while_those_who_still_count_as_alive_do_not_answer() {
    let (keys, list) = members(5);
    let home = member(keys[0].clone(), &list, None).host::<Puppet>().label("home");
    let home = home.start().await.unwrap();
    let other = member(keys[1].clone(), &list, Some(&home)).host::<Puppet>();
    let nodes = [home, other.start().await.unwrap()];
    let mut others = Vec::new();
    for key in &keys[2..] {
        others.push(Process::start(key.clone(), &keys, &nodes[0]).await);
    }
    all_see(&nodes, 5).await;
    let mut spec = Supervisor::spec(Strategy::OneForOne);
    for number in 0..12 {
        let demand = Demand::cpu(0.01).without_label("home").spread("patient");
        let patient = Puppet::spec(Make::Plain).needs(demand).anywhere();
        spec = spec.child(number.to_string(), patient.on_partition(OnPartition::Wait));
    }
    let tree = nodes[0].supervise(spec).await.unwrap();
    let victim = others[0].id;
    let children = tree.children().await;
    assert!(children.iter().any(|child| child.node == Some(victim)), "{children:?}");
    others[1..].iter().for_each(Process::freeze);
    others[0].kill();
    let waits = |child: &ChildInfo| child.waits.as_ref().is_some_and(|why| why.contains("2 of 5"));
    let lost =
        |child: &ChildInfo| children.iter().any(|c| c.id == child.id && c.node == Some(victim));
    children_when(&tree, |all| all.iter().filter(|child| lost(child)).all(waits)).await;
    others[1..].iter().for_each(Process::thaw);
    children_when(&tree, |all| all.iter().all(|c| c.state == ChildState::Running)).await;
}

async fn back(key: &Identity, keys: &[Identity], seed: &Node) -> Node {
    let list = keys.iter().map(Identity::peer_key).collect();
    member(key.clone(), &list, Some(seed)).host::<Puppet>().start().await.unwrap()
}

/// An end is not believed for ever: what an operator stopped is found when it is started again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_child_that_was_terminated_and_restarted_is_found_by_those_who_were_told_of_its_end() {
    let nodes = cluster(3, |_, builder| builder.host::<Puppet>()).await;
    let there = Puppet::spec(Make::Plain).on(nodes[1].id().unwrap());
    let spec = Supervisor::spec(Strategy::OneForOne).child("child", there);
    let tree = nodes[0].supervise(spec).await.unwrap();
    let child: ActorRef<Msg> = tree.child("child").unwrap();
    nodes[0].register("child", &child).await.unwrap();
    let far: ActorRef<Msg> = nodes[2].lookup("child").await.unwrap();
    assert!(notes(&far).await.is_empty());
    tree.terminate("child").await.unwrap();
    let ended =
        async { while far.call(Msg::Notes).await != Err(CallError::Rejected(Why::Stopped)) {} };
    tokio::time::timeout(PATIENCE, ended).await.unwrap();
    tree.restart("child").await.unwrap();
    let found = async {
        let mut interval = tokio::time::interval(Duration::from_millis(5));
        while far.call(Msg::Notes).await.is_err() {
            interval.tick().await;
        }
    };
    tokio::time::timeout(PATIENCE, found).await.unwrap();
}
