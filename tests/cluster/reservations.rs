//! Reservations, and priorities that take room from others.

use std::collections::BTreeSet;
use std::time::Duration;

use mobula::actors::SpawnError;
use mobula::node::{ActorGroupSpec, NodeBuilder, ReservationSpec};
use mobula::placement::{Capacity, Device, Layout};
use mobula::prelude::*;
use mobula::supervision::{ChildInfo, ChildState};
use mobula::testing;

use crate::puppet::{GateMsg, Make, Msg, Puppet, notes, shut_in};
use crate::support::{PATIENCE, ROOMY, children_when, cluster, eventually};

fn host(builder: NodeBuilder) -> NodeBuilder {
    builder
        .host::<Puppet>()
        .capacity(Capacity { devices: vec![Device::whole(1 << 20); 2], ..ROOMY })
}

/// A home that hosts nothing, and `hosts` nodes with eight cores and two GPUs.
async fn world(hosts: usize) -> Vec<Node> {
    cluster(hosts + 1, |i, builder| if i == 0 { builder } else { host(builder) }).await
}

fn needing(demand: Demand) -> Spec<Puppet> {
    Puppet::spec(Make::Plain).needs(demand).anywhere().placement_timeout(PATIENCE)
}

/// A tree that any restart would end.
async fn strict_tree(home: &Node, demand: Demand) -> (Tree, ActorRef<Msg>) {
    let spec = Supervisor::spec(Strategy::OneForOne).intensity(0, PATIENCE);
    // Later runs must wait for longer than this.
    let child = needing(demand).placement_timeout(Duration::from_secs(2));
    let tree = home.supervise(spec.child("child", child)).await.unwrap();
    let child = tree.child("child").unwrap();
    (tree, child)
}

async fn all_is_free(node: &Node) {
    eventually("all is free", || node.capacities().iter().all(|it| it.free == it.total)).await;
}

#[tokio::test]
async fn each_layout_puts_bundles_where_it_says() {
    let nodes = world(3).await;
    for (layout, bundles, cores, used) in [
        (Layout::Pack, 3, 4.0, 2),
        (Layout::Spread, 4, 1.0, 3),
        (Layout::StrictPack, 4, 2.0, 1),
        (Layout::StrictSpread, 3, 1.0, 3),
    ] {
        let pool = nodes[0].reserve(layout, vec![Demand::cpu(cores); bundles]).await.unwrap();
        let placed = testing::in_time(pool.ready()).await.unwrap();
        assert_eq!((placed.len(), BTreeSet::from_iter(&placed).len()), (bundles, used), "{layout}");
        pool.release().await.unwrap();
        // Only a host itself knows that its bundles have ended: the others may not have seen them yet.
        for node in &nodes {
            all_is_free(node).await;
        }
    }
}

/// RSV-1.
#[tokio::test]
async fn a_reservation_that_does_not_fit_holds_nothing_and_is_pending() {
    let nodes = world(1).await;
    let mut spec = ReservationSpec::new(Layout::StrictSpread, vec![Demand::cpu(8.0); 2]);
    spec.name = Some("pool".into());
    let pool = nodes[0].reserve_with(spec.clone()).await.unwrap();
    eventually("it waits", || nodes[0].pending().iter().any(|group| group.waiting == 2)).await;
    nodes[0].spawn(needing(Demand::cpu(8.0))).await.unwrap();
    let taken = nodes[1].reserve_with(spec).await.unwrap_err();
    assert!(taken.to_string().contains("has the name"), "{taken}");
    let listed =
        testing::eventually(async || nodes[1].reservations().await.pop().ok_or("none")).await;
    assert_eq!((listed.id, listed.nodes), (pool.id(), vec![None, None]));
    pool.release().await.unwrap();
    pool.release().await.unwrap();
    eventually("it no longer waits", || nodes[0].pending().is_empty()).await;
}

/// RSV-3.
#[tokio::test]
async fn members_share_their_bundle_and_end_with_it() {
    let nodes = world(1).await;
    let pool = nodes[0].reserve(Layout::Pack, vec![Demand::gpu_share(1.0); 2]).await.unwrap();
    let (half, whole) = (Demand::gpu_share(0.5), Demand::gpu_share(1.0));
    let (tree, child) = strict_tree(&nodes[0], half.clone().within(pool.bundle(1))).await;
    let device = async |actor: &ActorRef<Msg>| actor.call(Msg::Device).await.unwrap();
    let beside = nodes[1].spawn(needing(half.within(pool.bundle(1)))).await.unwrap();
    let other = nodes[0].spawn(needing(whole.clone().within(&pool))).await.unwrap();
    assert_eq!(device(&child).await, device(&beside).await);
    assert_ne!(device(&child).await, device(&other).await);

    let full = needing(whole.within(&pool)).placement_timeout(Duration::from_millis(50));
    assert!(matches!(nodes[0].spawn(full).await, Err(SpawnError::NoCapacity(_))));
    let large = nodes[0].spawn(needing(Demand::cpu(1.0).within(&pool))).await.unwrap_err();
    assert!(large.to_string().contains("its bundle is too small"), "{large}");

    pool.release().await.unwrap();
    children_when(&tree, |children| children[0].state == ChildState::Stopped).await;
    all_is_free(&nodes[0]).await;
    let late = nodes[0].spawn(needing(Demand::default().within(&pool))).await.unwrap_err();
    assert!(late.to_string().contains("has ended"), "{late}");
}

/// RSV-2.
#[tokio::test]
async fn a_member_follows_its_bundle_through_a_drain_and_a_death() {
    let mut nodes = world(4).await;
    let pool = nodes[0].reserve(Layout::StrictSpread, vec![Demand::cpu(2.0); 2]).await.unwrap();
    let first = testing::in_time(pool.ready()).await.unwrap();
    let (tree, child) = strict_tree(&nodes[0], Demand::cpu(2.0).within(pool.bundle(0))).await;
    child.call(|done| Msg::NoteAsk(1, done)).await.unwrap();

    let drained = nodes.iter().find(|node| node.id() == Some(first[0])).unwrap();
    assert_eq!(drained.drain(PATIENCE).await.left, 0);
    child.call(|done| Msg::NoteStored(2, done)).timeout(PATIENCE).await.unwrap();
    let second = testing::in_time(pool.ready()).await.unwrap();
    assert_eq!(tree.children().await[0].node, Some(second[0]));

    nodes.retain(|node| node.id() != Some(second[0]));
    let runs_again =
        |child: &ChildInfo| child.state == ChildState::Running && child.node != Some(second[0]);
    let node = children_when(&tree, |children| runs_again(&children[0])).await[0].node;
    assert_eq!(pool.status().await.unwrap().nodes, [node, Some(first[1])]);
    assert_eq!(BTreeSet::from([first[0], first[1], second[0], node.unwrap()]).len(), 4);
    assert_eq!(notes(&child).await, [1, 2]);
}

#[tokio::test]
async fn bundles_end_with_the_node_that_reserved_them() {
    let mut nodes = world(2).await;
    let pool = nodes[0].reserve(Layout::Pack, vec![Demand::cpu(8.0)]).await.unwrap();
    nodes[1].spawn(needing(Demand::cpu(1.0).within(&pool))).await.unwrap();
    drop(nodes.remove(0));
    all_is_free(&nodes[0]).await;
}

#[tokio::test]
async fn a_reservation_on_the_cluster_outlives_its_keeper() {
    let build = |i, builder| {
        if i < 2 {
            host(builder)
        } else {
            NodeBuilder::host_reservations(builder).capacity(Capacity { cpu_milli: 1, ..ROOMY })
        }
    };
    let mut nodes = cluster(5, build).await;
    let spec = ReservationSpec::new(Layout::Pack, vec![Demand::cpu(8.0)]);
    let pool = nodes[4].reserve_on_cluster(spec).await.unwrap();
    let (tree, member) = strict_tree(&nodes[0], Demand::cpu(1.0).within(&pool)).await;
    member.call(|done| Msg::NoteAsk(1, done)).await.unwrap();
    let keeps = |node: &Node| {
        node.actors()
            .any(|actor| actor.kind.ends_with("Keeper") || actor.kind == "mobula.code.reservation")
    };
    nodes.remove(nodes.iter().position(keeps).unwrap());
    let has_moved =
        |child: &ChildInfo| (child.state, child.epoch) == (ChildState::Running, Epoch(2));
    children_when(&tree, |children| has_moved(&children[0])).await;
    assert_eq!(notes(&member).await, [1]);
    nodes[0].reservation(pool.id()).await.unwrap().unwrap().release().await.unwrap();
    children_when(&tree, |children| children[0].state == ChildState::Stopped).await;
}

/// L-5.
#[tokio::test]
async fn a_preempted_actor_loses_nothing_and_gets_its_gpus_back() {
    for nodes in [cluster(1, |_, builder| host(builder)).await, world(1).await] {
        let (home, both) = (&nodes[0], Demand::gpu_share(2.0));
        let (tree, batch) = strict_tree(home, both.clone()).await;
        batch.send(Msg::Note(0)).await.unwrap();
        let gate = shut_in(home, &batch).await;
        batch.send(Msg::Note(1)).await.unwrap();
        let open = async {
            eventually("it waits", || !home.pending().is_empty()).await;
            batch.send(Msg::Note(2)).await.unwrap();
            gate.send(GateMsg::Open).await.unwrap();
        };
        let (serving, ()) = tokio::join!(home.spawn(needing(both.priority(1))), open);
        children_when(&tree, |children| children[0].state == ChildState::Restarting).await;
        let end = async {
            let is_old = |group: &mobula::placement::PendingDemand| group.oldest.as_secs() >= 3;
            eventually("it outwaits its timeout", || home.pending().iter().any(is_old)).await;
            serving.unwrap().stop();
        };
        let (noted, ()) =
            tokio::join!(batch.call(|done| Msg::NoteAsk(3, done)).timeout(PATIENCE), end);
        noted.unwrap();
        assert_eq!(notes(&batch).await, [0, 1, 2, 3]);
        assert_eq!(tree.children().await[0].epoch, Epoch(2));
    }
}

/// RSV-2.
#[tokio::test]
async fn a_preempted_bundle_comes_back_with_its_members() {
    let nodes = world(1).await;
    let both = Demand::gpu_share(2.0);
    let pool = nodes[0].reserve(Layout::Pack, vec![both.clone()]).await.unwrap();
    let (_tree, member) = strict_tree(&nodes[0], both.clone().within(&pool)).await;
    member.call(|done| Msg::NoteAsk(1, done)).await.unwrap();
    let urgent = nodes[1].reserve(Layout::Pack, vec![both.priority(1)]).await.unwrap();
    testing::in_time(urgent.ready()).await.unwrap();
    urgent.release().await.unwrap();
    assert_eq!(notes(&member).await, [1]);
}

#[tokio::test]
async fn a_gang_that_needs_everything_starts_among_endless_small_actors() {
    let nodes = world(2).await;
    let churn = async |home: &Node| {
        let mut last = None;
        loop {
            // Each starts before the one before it ends, so the node is never empty.
            let next = needing(Demand::cpu(1.0)).on(home.id().unwrap());
            let next = home.spawn(next.placement_timeout(Duration::from_millis(100))).await.ok();
            std::mem::replace(&mut last, next).iter().for_each(ActorRef::stop);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let gang = async {
        let is_used = |it: &mobula::placement::Offer<_>| it.free != it.total;
        eventually("both are used", || {
            nodes[0].capacities().iter().filter(|it| is_used(it)).count() == 2
        })
        .await;
        nodes[0]
            .spawn_gang(Layout::Pack, vec![needing(Demand::cpu(8.0)), needing(Demand::cpu(8.0))])
            .await
    };
    tokio::select! {
        () = churn(&nodes[1]) => {}
        () = churn(&nodes[2]) => {}
        started = gang => assert_eq!(started.unwrap().len(), 2),
    }
}

#[tokio::test]
async fn a_group_is_called_sliced_and_restarted_as_one_and_then_gives_its_room_back() {
    let nodes = world(2).await;
    let members = (0..3).map(|_| needing(Demand::gpu_share(1.0)));
    let spec = ActorGroupSpec::new(Layout::Pack, members).intensity(1, PATIENCE);
    let group = nodes[0].supervise_group(spec).await.unwrap().timeout(PATIENCE);
    group.call(|rank, reply| Msg::NoteStored(rank as u64, reply)).await.unwrap();
    assert_eq!(group.slice(1..).call(|_, reply| Msg::Notes(reply)).await.unwrap(), [[1], [2]]);
    group.members()[1].send(Msg::Panic).await.unwrap();
    children_when(group.tree(), |all| {
        all.iter().all(|child| child.state == ChildState::Running && child.epoch == Epoch(2))
    })
    .await;
    assert_eq!(group.call(|_, reply| Msg::Notes(reply)).await.unwrap(), [[0], [1], [2]]);
    group.tree().stop(PATIENCE).await;
    all_is_free(&nodes[0]).await;
}
