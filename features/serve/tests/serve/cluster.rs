//! Services on several nodes.

use std::time::Duration;

use futures::StreamExt;
use mobula_actors::demand::Demand;
use mobula_actors::expansion::Storing;
use mobula_actors::{Actor, CallError, Context, Fault, Payload, Reply, Why, kind, protocol};
use mobula_node::testing::Cluster;
use mobula_node::{Node, NodeBuilder};
use mobula_serve::{Part, RequestOptions, Service, ServiceError, Serving, Upload};

use crate::client::{PATIENCE, ask, eventually, read, send, soon};
use crate::worker::{BROKEN, Msg, Scene, Worker, listen};

/// A cluster whose first node is labelled "near", and all others "far".
pub(crate) async fn nodes<const N: usize>(add: impl Fn(NodeBuilder) -> NodeBuilder) -> [Node; N] {
    let nodes = Cluster::new()
        .start(N, |number, node| {
            let label = if number == 0 { "near" } else { "far" };
            add(node.host::<Worker>()).with(Serving::default()).label(label)
        })
        .await;
    nodes.try_into().unwrap()
}

pub(crate) async fn pair() -> (Node, Node) {
    nodes(|node| node).await.into()
}

#[tokio::test]
async fn another_node_finds_a_service_scales_it_and_cancels_its_requests() {
    let (near, far) = pair().await;
    let mut scene = Scene::on(near, |service| service.replicas(1..=2)).await;
    let found = Service::<Msg>::find(&far, "worker").await.unwrap();
    let server = listen(&found).await;
    let hold = async || send(server.address(), "POST /hold", "1").await;
    let requests = [hold().await, hold().await];
    let held = [scene.held().await, scene.held().await];
    assert_ne!(held[0].replica, held[1].replica);
    assert_eq!(far.extension_tables().await[0].rows[0][..2], ["worker".into(), 2_u64.into()]);
    drop(requests);
    soon(held[0].reply.abandoned()).await;
    assert_eq!(found.stop().await, Err(ServiceError::NotOwner));
}

/// LY-2.
#[tokio::test]
async fn an_update_waits_for_the_open_requests_of_other_nodes() {
    let (near, far) = pair().await;
    let mut scene = Scene::on(near, |service| service).await;
    let found = Service::<Msg>::find(&far, "worker").await.unwrap();
    let server = listen(&found).await;
    let open = send(server.address(), "POST /hold", "1").await;
    let held = scene.held().await;
    let (updated, ()) = tokio::join!(soon(scene.service.update(scene.version(2))), async {
        assert_eq!(found.call(Msg::Version).await, Ok(2));
        assert_eq!(held.replica.call(Msg::Version).timeout(PATIENCE).await, Ok(1));
        held.reply.send(7);
    });
    assert_eq!((updated, read(open).await.body.as_str()), (Ok(()), "7"));
    soon(scene.service.stop()).await.unwrap();
    eventually(async || !found.is_ready()).await;
}

#[tokio::test]
async fn a_dead_node_costs_only_the_request_that_it_had() {
    let (near, far) = pair().await;
    let mut scene = Scene::on(near, |service| service).await;
    let spec = scene.version(2).needs(Demand::default().prefer_label("far")).anywhere();
    scene.service.update(spec).await.unwrap();
    let open = send(scene.at, "POST /block", "1").await;
    let held = scene.held().await;
    assert!(far.inspect(&held.replica).is_some());
    let waiting = send(scene.at, "POST /divide", "[]").await;
    drop(far);
    assert_eq!(read(open).await.status, 502);
    assert_eq!(read(waiting).await.status, 200);
    assert_eq!(ask(scene.at, "GET /version", "").await.body, "2");
}

#[tokio::test]
async fn requests_do_not_wait_for_a_canary_that_has_lost_its_node() {
    let (near, far) = pair().await;
    let mut scene = Scene::on(near, |service| service).await;
    let spec = scene.version(2).needs(Demand::default().label("far")).anywhere();
    scene.service.canary(spec, 1.0).await.unwrap();
    let _open = send(scene.at, "POST /block", "1").await;
    let _held = scene.held().await;
    let waiting = send(scene.at, "GET /version", "").await;
    eventually(async || scene.service.status().canary.unwrap().waiting == 1).await;
    drop(far);
    assert_eq!(read(waiting).await.body, "1");
}

#[tokio::test]
async fn a_drain_waits_until_a_replica_has_been_replaced_and_has_answered() {
    let (near, far) = pair().await;
    let mut scene = Scene::on(near, |service| service).await;
    let spec = scene.version(2).needs(Demand::default().prefer_label("far")).anywhere();
    scene.service.update(spec).await.unwrap();
    let open = send(scene.at, "POST /hold", "1").await;
    let held = scene.held().await;
    let (drained, ()) = tokio::join!(soon(far.drain(PATIENCE * 2)), async {
        assert!(scene.node.inspect(&scene.service.call(Msg::Identify).await.unwrap()).is_some());
        assert!(far.inspect(&held.replica).is_some());
        held.reply.send(7);
    });
    assert!(far.inspect(&held.replica).is_none(), "{drained:?}");
    assert_eq!(read(open).await.body, "7");
}

/// OS-1, OS-2.
#[tokio::test]
async fn requests_answers_and_items_of_any_size_reach_a_replica_on_another_node() {
    let (near, far) = pair().await;
    let scene = Scene::on(near, |service| service).await;
    let found = Service::<Msg>::find(&far, "worker").await.unwrap();
    let upload = |bytes: usize| Upload {
        parts: vec![Part { data: Payload(vec![7; bytes].into()), ..Part::default() }],
    };
    // There are more requests than a sender has credit for at first.
    for bytes in [20 << 20].into_iter().chain([(1 << 20) + 1; 40]) {
        let size = found.call(|reply| Msg::Size(upload(bytes), reply)).await;
        assert_eq!(size, Ok(Ok(bytes)));
    }

    let long = "x".repeat(2 << 20);
    let text = format!("{}{long} last", "word ".repeat(20));
    let words = found
        .stream(RequestOptions::default(), |sender| Msg::Words(text.clone(), sender))
        .await
        .unwrap();
    assert!(words.map(Result::unwrap).collect::<String>().await == text);

    let server = listen(&found).await;
    let body = serde_json::json!({"input": vec!["ab"; 100]}).to_string();
    let answer = ask(server.address(), "POST /v3/embeddings", &body).await;
    assert_eq!(answer.body.matches("[2.0]").count(), 100);

    let replica = found.call(Msg::Identify).await.unwrap();
    server.drain().await;
    drop(found);
    eventually(async || {
        let call = replica.call(|reply| Msg::Size(upload(2 << 20), reply));
        matches!(call.await, Err(CallError::Rejected(Why::TooLarge { .. })))
    })
    .await;
    assert_eq!(scene.service.call(Msg::Version).await, Ok(1));
}

#[tokio::test]
async fn waiting_work_does_not_get_the_room_that_the_only_replica_makes() {
    let (near, far) = pair().await;
    let cores = far.members()[0].cpu_milli.0 as f32 / 1_000.0;
    let scene = Scene::on(near, |service| service).await;
    let filling =
        |version| scene.version(version).needs(Demand::cpu(cores).label("far")).anywhere();
    let version = |number| filling(number).placement_timeout(Duration::from_millis(200));
    let service = Service::new("full", version(1)).start(&scene.node).await.unwrap();

    let rival = async { far.spawn(filling(9).placement_timeout(PATIENCE * 2)).await };
    let mut rival = std::pin::pin!(rival);
    let updates = async {
        eventually(async || !far.pending().is_empty()).await;
        service.update(version(2)).await.unwrap();
        assert_eq!(service.call(Msg::Version).await, Ok(2));
        service.update(version(BROKEN)).await.unwrap_err();
        assert_eq!(service.call(Msg::Version).await, Ok(2));
    };
    tokio::select! {
        _ = &mut rival => panic!("the waiting actor has taken the room"),
        () = soon(updates) => {}
    }
    soon(service.stop()).await.unwrap();
    soon(rival).await.unwrap();
}

/// Otherwise the loss of the controller's node would stop all replicas.
#[tokio::test]
async fn a_replica_does_not_wait_for_its_checkpoints() {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Count(Reply<u32>);
    protocol!(Count = "test.tally/1");

    /// It would store every change, and cannot store any.
    struct Tally(u32);
    kind!(Tally = "test.tally");

    impl Actor for Tally {
        type Args = ();
        type Msg = Count;
        const STORING: Storing = Storing::EveryChange;

        async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
            Ok(Self(0))
        }

        async fn handle(&mut self, count: Count, ctx: &mut Context<Self>) -> Result<(), Fault> {
            self.0 += 1;
            ctx.checkpoint_now();
            count.0.send(self.0);
            Ok(())
        }

        fn checkpoint(&self) -> Option<Result<bytes::Bytes, Fault>> {
            Some(Err(Fault::new("not today")))
        }
    }

    let [near, far] = nodes(NodeBuilder::host::<Tally>).await;
    for (name, host) in [("local", &near), ("remote", &far)] {
        let spec = Tally::spec(()).on(host.id().unwrap());
        let tally = Service::new(name, spec).replicas(1..=1).start(&near).await.unwrap();
        for count in 1..=2 {
            assert_eq!(tally.call(Count).await, Ok(count));
        }
    }
}
