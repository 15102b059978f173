//! Services that outlive the node that started them.

use std::collections::BTreeSet;
use std::time::Duration;

use mobula_actors::demand::Demand;
use mobula_actors::id::ActorId;
use mobula_actors::{OnPartition, RunState, Spec};
use mobula_node::testing::Cluster;
use mobula_node::{Node, NodeBuilder};
use mobula_serve::{Service, ServiceError, Serving};

use crate::client::{PATIENCE, eventually, soon};
use crate::cluster::{nodes, pair};
use crate::worker::{Msg, Scene, Worker};

fn near(scene: &Scene, version: u32) -> Spec<Worker> {
    scene.version(version).needs(Demand::default().label("near")).anywhere()
}

async fn start(spec: Spec<Worker>, node: &Node) -> Service<Msg> {
    let service = Service::new("shared", spec).on_cluster().start(node).await.unwrap();
    eventually(async || service.is_ready()).await;
    service
}

/// Asks until it has met `count` replicas, and returns them.
async fn replicas(service: &Service<Msg>, count: usize) -> BTreeSet<ActorId> {
    let mut met = BTreeSet::new();
    while met.len() < count {
        met.extend(soon(service.call(Msg::Identify)).await.map(|replica| replica.id()));
    }
    met
}

fn hosted(node: &Node, replicas: &BTreeSet<ActorId>) -> BTreeSet<ActorId> {
    let runs = |id: &ActorId| node.inspect(*id).is_some_and(|it| it.state == RunState::Running);
    replicas.iter().copied().filter(runs).collect()
}

/// KP-1, SU-1.
#[tokio::test]
async fn after_a_crash_a_standby_adopts_the_replicas_with_their_open_requests_and_the_canary() {
    let [host, first, second] = nodes(|node| node).await;
    let mut scene = Scene::on(host, |service| service).await;
    let controller = start(near(&scene, 1), &first).await;
    let standby = start(near(&scene, 1), &second).await;
    assert_eq!(standby.update(near(&scene, 2)).await, Err(ServiceError::NotOwner));
    soon(controller.update(near(&scene, 2))).await.unwrap();
    let found = Service::<Msg>::find(&scene.node, "shared").await.unwrap();
    let (answer, before) = tokio::join!(found.call(|reply| Msg::Hold(0, reply)), async {
        let held = scene.held().await;
        soon(controller.canary(near(&scene, 3), 1.0)).await.unwrap();
        let before = [held.replica.id(), controller.call(Msg::Identify).await.unwrap().id()];
        drop(first);
        eventually(async || standby.set_canary_share(0.5).await.is_ok()).await;
        held.reply.send(7);
        BTreeSet::from(before)
    });
    assert_eq!((answer, replicas(&standby, 2).await), (Ok(7), before.clone()));
    let lines = second.tree("service:shared").await.unwrap().children().await;
    assert_eq!(BTreeSet::from_iter(lines.iter().map(|child| child.actor)), before);
    soon(standby.promote()).await.unwrap();
    assert_eq!(standby.call(Msg::Version).await, Ok(3));
    eventually(async || hosted(&scene.node, &before).is_empty()).await;
}

/// KP-1. It would be faster than the standby, which looks for its controller only now and then.
#[tokio::test]
async fn a_node_that_starts_the_service_as_its_controller_dies_leaves_the_replicas_running() {
    let [host, first, second, third] = nodes(|node| node).await;
    let scene = Scene::on(host, |service| service).await;
    let controller = start(near(&scene, 1), &first).await;
    let _standby = start(near(&scene, 1), &second).await;
    soon(controller.scale(2..=2)).await.unwrap();
    let before = replicas(&controller, 2).await;
    drop(first);
    mobula_node::testing::all_see(std::slice::from_ref(&third), 3).await;
    let newcomer = start(near(&scene, 1), &third).await;
    assert!(before.is_superset(&replicas(&newcomer, 1).await));
    assert_eq!(hosted(&scene.node, &before), before);
}

/// SU-2.
#[tokio::test]
async fn a_leaving_controller_moves_only_its_own_replica_which_returns_to_a_new_node() {
    let cluster = Cluster::new();
    let add = |node: NodeBuilder| node.host::<Worker>().with(Serving::default());
    let [second, first] = cluster.start(2, |_, node| add(node)).await.try_into().unwrap();
    let scene = Scene::on(second, |service| service).await;
    let spec = || scene.version(1).needs(Demand::default().spread("shared")).anywhere();
    let start =
        async |node| Service::new("shared", spec()).replicas(2..=2).on_cluster().start(node).await;
    let (controller, standby) = (start(&first).await.unwrap(), start(&scene.node).await.unwrap());
    let staying = hosted(&scene.node, &replicas(&controller, 2).await);
    assert_eq!(staying.len(), 1);
    soon(first.shut_down(PATIENCE * 2)).await;
    let after = replicas(&standby, 2).await;
    assert!(after.is_superset(&staying) && hosted(&scene.node, &after) == after, "{after:?}");

    let third = add(cluster.member()).join(scene.node.addresses()).start().await.unwrap();
    eventually(async || hosted(&third, &replicas(&standby, 1).await).len() == 1).await;
    eventually(async || hosted(&scene.node, &after) == staying).await;
}

/// RU-1. The node that takes its place can start only after it has left.
#[tokio::test]
async fn a_drain_does_not_wait_for_a_replacement_that_no_node_has_room_for() {
    let (staying, leaving) = pair().await;
    let cores = staying.members()[0].cpu_milli.0 as f32 / 1_000.0;
    let scene = Scene::on(staying, |service| service).await;
    let spec = scene.version(1).needs(Demand::cpu(cores)).anywhere();
    let spec = spec.placement_timeout(Duration::from_millis(500));
    let service = Service::new("shared", spec).replicas(2..=2).start(&scene.node).await.unwrap();
    let before = replicas(&service, 2).await;
    soon(leaving.drain(PATIENCE * 2)).await;
    assert_eq!((hosted(&leaving, &before).len(), hosted(&scene.node, &before).len()), (0, 1));
    assert_eq!(service.call(Msg::Version).await, Ok(1));
}

#[tokio::test]
async fn a_new_number_of_replicas_outlasts_the_controller() {
    let [host, first, second] = nodes(|node| node).await;
    let scene = Scene::on(host, |service| service).await;
    let controller = start(near(&scene, 1), &first).await;
    let standby = start(near(&scene, 1), &second).await;
    assert!(matches!(controller.scale(0..=0).await, Err(ServiceError::Setting(_))));
    soon(controller.scale(3..=3)).await.unwrap();
    assert_eq!(controller.status().stable.replicas, 3);
    let before = replicas(&controller, 3).await;
    drop(first);
    eventually(async || standby.discard().await.is_ok()).await;
    assert_eq!(
        (standby.status().stable.replicas, replicas(&standby, 3).await),
        (3, before.clone())
    );
    soon(standby.scale(1..=1)).await.unwrap();
    eventually(async || hosted(&scene.node, &before).len() == 1).await;
}

#[tokio::test]
async fn nodes_that_stop_together_do_not_wait_for_each_other() {
    let (second, first) = pair().await;
    let scene = Scene::on(second, |service| service).await;
    let controller = start(near(&scene, 1), &first).await;
    let _standby = start(near(&scene, 1), &scene.node).await;
    let before = replicas(&controller, 1).await;
    soon(futures::future::join(first.drain(PATIENCE * 2), scene.node.drain(PATIENCE * 2))).await;
    assert_eq!(hosted(&scene.node, &before), before);
}

#[tokio::test]
async fn a_drain_does_not_wait_for_the_ended_replica_of_a_dead_controller() {
    let [host, first, _staying] = nodes(|node| node).await;
    let scene = Scene::on(host, |service| service).await;
    let _controller = start(near(&scene, 1), &first).await;
    let found = Service::<Msg>::find(&scene.node, "shared").await.unwrap();
    let replica = soon(found.call(Msg::Identify)).await.unwrap();
    // The replica is left to a standby, which dies too.
    let _standby = start(near(&scene, 1), &first).await;
    drop(first);
    replica.stop();
    let state = || scene.node.inspect(&replica).map(|replica| replica.state);
    eventually(async || state() != Some(RunState::Running)).await;
    let ended = state();
    soon(scene.node.drain(PATIENCE * 2)).await;
    assert_eq!(state(), ended, "the drain has waited until the node forgot the replica");
}

#[tokio::test]
async fn a_service_that_was_stopped_is_not_taken_over() {
    let (second, first) = pair().await;
    let scene = Scene::on(second, |service| service).await;
    let controller = start(near(&scene, 1), &first).await;
    let standby = start(near(&scene, 1), &scene.node).await;
    soon(controller.stop()).await.unwrap();
    assert_eq!(standby.discard().await, Err(ServiceError::Stopped));
    assert!(!standby.is_ready());
}

#[tokio::test]
async fn a_service_that_could_not_be_taken_over_does_not_start() {
    let [node] = nodes(|node| node).await;
    let scene = Scene::on(node, |service| service).await;
    for (name, spec, expected) in
        [("other", scene.version(1), "`.anywhere()`"), ("worker", near(&scene, 1), "is taken")]
    {
        let error = Service::new(name, spec).on_cluster().start(&scene.node).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_minority_does_not_take_control_of_a_service_that_waits() {
    let (node, other) = pair().await;
    let scene = Scene::on(node, |service| service).await;
    let service = || Service::new("shared", near(&scene, 1)).on_partition(OnPartition::Wait);
    let refused = service().start(&scene.node).await.unwrap_err();
    assert_eq!(refused.to_string(), "`on_partition` needs `on_cluster`");
    drop(other);
    mobula_node::testing::all_see(std::slice::from_ref(&scene.node), 1).await;
    let refused = service().on_cluster().start(&scene.node).await.unwrap_err();
    assert_eq!(refused, ServiceError::Minority);
}
