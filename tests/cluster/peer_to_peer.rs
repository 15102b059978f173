//! Relays and mDNS. Each test runs in a network namespace of its own.

use mobula::node::NodeBuilder;
use mobula::prelude::*;
use mobula::testing::{Cluster, PATIENCE, all_see, eventually};
use test_support::namespace;

use crate::support::ROOMY;

/// Answers with the size of its argument.
struct Scale(usize);
kind!(Scale = "test.scale");

#[derive(Serialize, Deserialize)]
struct Weigh(Reply<usize>);
protocol!(Weigh = "test.scale/1");

impl Actor for Scale {
    type Args = String;
    type Msg = Weigh;

    async fn start(text: String, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(text.len()))
    }

    async fn handle(&mut self, Weigh(reply): Weigh, _: &mut Context<Self>) -> Result<(), Fault> {
        reply.send(self.0);
        Ok(())
    }
}

/// A member that does not listen.
fn member(cluster: &Cluster) -> NodeBuilder {
    let key = Identity::generate();
    let certificate = cluster.key().admit(key.peer_key(), 10 * PATIENCE);
    Node::builder().key(key).members(certificate).capacity(ROOMY).host::<Scale>()
}

/// Starts an actor whose argument needs the bulk lane, and is more than libp2p's relay allows by default.
async fn spawn_large(from: &Node, to: &Node) -> ActorRef<Weigh> {
    let to = to.id().unwrap();
    eventually(async || from.connections().contains(&to)).await;
    let scale = from.spawn(Scale::spec("x".repeat(200_000)).on(to)).await.unwrap();
    assert_eq!(scale.call(Weigh).timeout(PATIENCE).await, Ok(200_000));
    scale
}

/// RY-2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relayed_members_call_each_other_and_outlive_their_relay() {
    if !namespace::is_inside() {
        return;
    }
    let cluster = Cluster::new();
    let plain = cluster.member().start().await.unwrap();
    let relay = || cluster.member().join(plain.addresses()).relay().start();
    let laptop = || member(&cluster).join(plain.addresses()).relayed().start();
    let first_relay = relay().await.unwrap();
    let laptops = [laptop().await.unwrap(), laptop().await.unwrap()];
    let [a, b] = &laptops;
    all_see(&[a.clone(), b.clone(), plain.clone()], 4).await;
    let scales = [spawn_large(a, b).await, spawn_large(b, a).await, spawn_large(&plain, a).await];

    drop(first_relay);
    eventually(async || a.connections() == [plain.id().unwrap()]).await;
    all_see(&laptops, 3).await;
    let _second_relay = relay().await.unwrap();
    for scale in &scales {
        assert_eq!(eventually(async || scale.call(Weigh).await).await, 200_000);
    }

    all_see(std::slice::from_ref(&plain), 4).await;
    let observer = member(&cluster).join(plain.addresses()).observe(PATIENCE).await.unwrap();
    eventually(async || observer.status(PATIENCE).await.unwrap().silent.is_empty()).await;
}

/// MD-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_find_each_other_by_mdns_and_refuse_those_of_another_cluster() {
    if !namespace::is_inside() {
        return;
    }
    let cluster = Cluster::new();
    let stranger = member(&Cluster::new()).listen("10.97.0.1:0").mdns().start().await.unwrap();
    let nodes = [
        member(&cluster).listen("10.97.0.1:0").mdns().start().await.unwrap(),
        member(&cluster).listen("0.0.0.0:0").mdns().start().await.unwrap(),
        member(&cluster).mdns().start().await.unwrap(),
    ];
    eventually(async || nodes[0].counts().denied > 0).await;
    all_see(&nodes, 3).await;
    assert_eq!(stranger.members().len(), 1);

    for node in nodes.iter().chain([&stranger]) {
        node.stop().await;
    }
    let udp_sockets = || std::fs::read_to_string("/proc/net/udp").unwrap().lines().skip(1).count();
    eventually(async || udp_sockets() == 0).await;
}

#[tokio::test]
async fn options_that_cannot_act_are_refused() {
    if !namespace::is_inside() {
        return;
    }
    let cluster = Cluster::new();
    for (builder, option) in [
        (member(&cluster).relay(), "`relay`"),
        (member(&cluster).listen("10.97.0.1:0").relayed(), "`relayed`"),
        (member(&cluster).announce("10.97.0.1:7000").relayed(), "`relayed`"),
        (member(&cluster).listen("127.0.0.1:0").mdns(), "`mdns`"),
        (member(&cluster).listen("[::]:0").mdns(), "`mdns`"),
    ] {
        let error = builder.start().await.unwrap_err().to_string();
        assert!(error.contains(option), "{error}");
    }
}
