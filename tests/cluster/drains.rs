//! Nodes that are emptied before they leave.

use std::time::Instant;

use futures::FutureExt;
use mobula::node::Drained;
use mobula::prelude::*;
use mobula::supervision::ChildState;
use mobula_node::extension;

use crate::puppet::{Gate, GateMsg, Make, Msg, Puppet, notes, shut_in};
use crate::support::{AT_ONCE, PATIENCE, all_see, children_when, cluster, member, members};

const STEP: u64 = 1_000;

/// A home, two nodes that host, and one that does neither.
async fn world() -> Vec<Node> {
    let hosts = |i, builder: mobula::node::NodeBuilder| match i {
        1 | 2 => builder.host::<Puppet>(),
        _ => builder,
    };
    let nodes = cluster(4, hosts).await;
    // A node that is drained must know where there is room.
    let both = |all: &[Member]| all.iter().filter(|member| !member.kinds.is_empty()).count() == 2;
    for node in &nodes {
        assert!(node.until(PATIENCE, both).await);
    }
    nodes
}

fn movable() -> Spec<Puppet> {
    Puppet::spec(Make::Plain).needs(Demand::cpu(1.0)).anywhere()
}

/// The node that the only child of a tree runs on, and its run.
async fn place<'a>(tree: &Tree, nodes: &'a [Node]) -> (&'a Node, Epoch) {
    let children = tree.children().await;
    let node = nodes.iter().find(|node| node.id() == children[0].node).unwrap();
    (node, children[0].epoch)
}

async fn note_all(child: &ActorRef<Msg>, numbers: std::ops::Range<u64>) {
    for number in numbers {
        child.send(Msg::Note(number)).timeout(PATIENCE).await.unwrap();
    }
}

/// DR-1, DR-2, FW-1: of three senders nothing is lost, and nothing overtakes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn actors_of_a_drained_node_go_on_elsewhere_with_their_state_and_their_mailboxes() {
    let nodes = world().await;
    // No restart is allowed, and this is none.
    let spec = Supervisor::spec(Strategy::OneForAll).intensity(0, PATIENCE);
    let tree = nodes[0].supervise(spec.child("child", movable())).await.unwrap();
    let child: ActorRef<Msg> = tree.child("child").unwrap();
    let (first, epoch) = place(&tree, &nodes).await;
    assert_eq!(epoch, Epoch(1));
    nodes[0].register("child", &child).await.unwrap();
    let (near, far) =
        (first.lookup("child").await.unwrap(), nodes[3].lookup("child").await.unwrap());
    let senders: [&ActorRef<Msg>; 3] = [&child, &near, &far];
    for (sender, base) in senders.iter().zip([0, STEP, 2 * STEP]) {
        note_all(sender, base..base + 20).await;
    }
    notes(&child).await;
    let gate = shut_in(&nodes[0], &child).await;
    for (sender, base) in senders.iter().zip([0, STEP, 2 * STEP]) {
        note_all(sender, base + 20..base + 30).await;
    }
    let open = async { gate.send(GateMsg::Open).await.unwrap() };
    let (drained, (), (), (), ()) = tokio::join!(
        first.drain(PATIENCE),
        note_all(senders[0], 30..200),
        note_all(senders[1], STEP + 30..STEP + 200),
        note_all(senders[2], 2 * STEP + 30..2 * STEP + 200),
        open,
    );
    assert_eq!(drained, Drained { moved: 1, left: 0 });
    let there = children_when(&tree, |all| all[0].state == ChildState::Running).await;
    assert!(there[0].node != first.id() && there[0].epoch == Epoch(2), "{there:?}");
    // Each sender hears of what it has sent.
    for sender in senders {
        notes(sender).await;
    }
    let all = notes(&child).await;
    for base in [0, STEP, 2 * STEP] {
        let of_one = all.iter().copied().filter(|number| (base..base + STEP).contains(number));
        assert!(of_one.eq(base..base + 200), "{all:?}");
    }
    assert_eq!(tree.children().await[0].restarts, 0);
    // It takes no more.
    assert!(nodes[0].until(PATIENCE, |all| all.iter().filter(|m| m.draining).count() == 1).await);
    for _ in 0..6 {
        nodes[0].spawn(movable()).await.unwrap();
    }
    assert_eq!(first.drain(AT_ONCE).await, Drained::default());
}

/// DR-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_has_nowhere_to_go_stays_on_a_drained_node() {
    let nodes = world().await;
    let [one, other] = [1, 2].map(|host: usize| nodes[host].id().unwrap());
    let spec = Supervisor::spec(Strategy::OneForOne)
        .child("temporary", Puppet::spec(Make::Plain).on(one).temporary())
        .child("pinned", Puppet::spec(Make::Plain).on(one))
        .child("large", Puppet::spec(Make::Plain).needs(Demand::cpu(8.0)).anywhere());
    let tree = nodes[0].supervise(spec).await.unwrap();
    let large = tree.children().await.last().unwrap().node.unwrap();
    let filled = if large == one { other } else { one };
    let filler = Puppet::spec(Make::Plain).needs(Demand::cpu(0.5)).on(filled);
    nodes[0].spawn(filler).await.unwrap();
    let full = |all: &[Member]| all.iter().any(|m| m.node == filled && m.cpu_milli.1 < 8_000);
    for node in &nodes {
        assert!(node.until(PATIENCE, full).await);
    }
    let asked = Instant::now();
    for node in &nodes[1..3] {
        assert_eq!(node.drain(PATIENCE).await.moved, 0);
    }
    assert!(asked.elapsed() < AT_ONCE);
    for child in ["temporary", "pinned", "large"] {
        let (_, epoch) = tree.child::<Msg>(child).unwrap().call(Msg::Where).await.unwrap();
        assert_eq!(epoch, Epoch(1), "{child}");
    }
}

/// DR-3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_ends_when_the_node_that_had_room_leaves_as_well() {
    let nodes = world().await;
    let spec = Supervisor::spec(Strategy::OneForOne).child("child", movable());
    let tree = nodes[0].supervise(spec).await.unwrap();
    let (first, _) = place(&tree, &nodes).await;
    let gate = shut_in(&nodes[0], &tree.child("child").unwrap()).await;
    let mut drain = std::pin::pin!(first.drain(2 * PATIENCE));
    assert!(drain.as_mut().now_or_never().is_none());
    for other in nodes.iter().filter(|node| node.id() != first.id()) {
        other.drain(PATIENCE).await;
    }
    assert!(nodes[0].until(PATIENCE, |all| all.iter().all(|member| member.draining)).await);
    gate.send(GateMsg::Open).await.unwrap();
    let drained = tokio::time::timeout(PATIENCE, drain).await.unwrap();
    assert_eq!(drained, Drained { moved: 0, left: 1 });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_stops_has_its_actors_go_on_elsewhere_before() {
    let nodes = world().await;
    let spec = Supervisor::spec(Strategy::OneForOne).child("child", movable());
    let tree = nodes[0].supervise(spec).await.unwrap();
    let child: ActorRef<Msg> = tree.child("child").unwrap();
    note_all(&child, 0..5).await;
    let (first, _) = place(&tree, &nodes).await;
    first.stop().await;
    let children = children_when(&tree, |all| all[0].epoch == Epoch(2)).await;
    assert_eq!((children[0].restarts, children[0].last_exit.as_ref()), (0, Some(&Exit::Drained)));
    // Nobody has asked for a checkpoint but the end.
    assert_eq!(notes(&child).await, [0, 1, 2, 3, 4]);
}

/// FW-2: the next run does not come to life.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_that_wait_for_an_actor_that_cannot_go_on_are_answered() {
    let nodes = world().await;
    let cradle = nodes[0].spawn(Gate::spec(())).await.unwrap();
    cradle.send(GateMsg::Open).await.unwrap();
    let child = Puppet::spec(Make::Late(cradle.clone())).anywhere();
    let spec = Supervisor::spec(Strategy::OneForOne).intensity(0, PATIENCE);
    let tree = nodes[0].supervise(spec.child("child", child)).await.unwrap();
    let child: ActorRef<Msg> = tree.child("child").unwrap();
    let (first, _) = place(&tree, &nodes).await;
    let gate = shut_in(&nodes[0], &child).await;
    let ask = || tokio::spawn(child.call(Msg::Notes).timeout(PATIENCE).into_future());
    let calls: Vec<_> = (0..20).map(|_| ask()).collect();
    cradle.kill();
    let open = async { gate.send(GateMsg::Open).await.unwrap() };
    tokio::join!(first.drain(PATIENCE), open);
    for call in calls {
        let answer = call.await.unwrap();
        let late = [CallError::Unknown(Lost::Deadline), CallError::Rejected(Why::Expired)];
        assert!(answer.as_ref().err().is_none_or(|why| !late.contains(why)), "{answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_through_a_reference_from_before_a_move_arrive() {
    let (keys, list) = members(4);
    let mut nodes = vec![member(keys[0].clone(), &list, None).start().await.unwrap()];
    for key in &keys[1..3] {
        let host = member(key.clone(), &list, Some(&nodes[0])).host::<Puppet>();
        nodes.push(host.start().await.unwrap());
    }
    let both = |all: &[Member]| all.iter().filter(|member| !member.kinds.is_empty()).count() == 2;
    for node in &nodes {
        assert!(node.until(PATIENCE, both).await);
    }
    let spec = Supervisor::spec(Strategy::OneForOne).child("child", movable());
    let tree = nodes[0].supervise(spec).await.unwrap();
    let child: ActorRef<Msg> = tree.child("child").unwrap();
    let old_address = child.address(&extension::carrier(&nodes[0]).unwrap()).unwrap();
    assert_eq!(place(&tree, &nodes).await.0.drain(PATIENCE).await.moved, 1);

    // Nobody has told this node of the move.
    nodes.push(member(keys[3].clone(), &list, Some(&nodes[0])).start().await.unwrap());
    all_see(&nodes, 4).await;
    let carrier = extension::carrier(&nodes[3]).unwrap();
    let outdated = ActorRef::at(&carrier.engine(), carrier.clone(), old_address);
    note_all(&outdated, 0..3).await;
    assert_eq!(notes(&outdated).await, [0, 1, 2]);
}
