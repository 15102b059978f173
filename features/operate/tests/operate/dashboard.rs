//! The dashboard of a node in this process, over HTTP.

use std::fs;
use std::time::Duration;

use mobula_actors::Actor;
use mobula_actors::demand::Demand;
use mobula_decisions::placement::Device;
use mobula_net::{ClusterKey, Identity, Rights, Verb};
use mobula_node::testing::{Cluster, Program};
use mobula_node::{Node, NodeBuilder};
use mobula_operate::{Dashboard, OperateBuilder, Recorder};
use mobula_supervision::{Strategy, Supervisor};

use crate::support::{PATIENCE, eventually, get, request};
use crate::worker::{Worker, WorkerMsg};

pub(crate) async fn start(builder: NodeBuilder) -> (Node, String) {
    let node = builder.host::<Worker>().with(Recorder::new()).start().await.unwrap();
    let url = node.extension::<Dashboard>().unwrap().url().unwrap();
    (node, url)
}

pub(crate) fn alone() -> NodeBuilder {
    Node::builder().dashboard("127.0.0.1:0")
}

fn member(cluster: &ClusterKey, rights: Rights) -> NodeBuilder {
    let key = Identity::generate();
    let certificate = cluster.admit_with(key.peer_key(), Duration::from_hours(1), rights).unwrap();
    alone().key(key).members(certificate).listen("127.0.0.1:0")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_actor_is_found_among_thousands() {
    let (node, url) = start(alone()).await;
    for _ in 0..2_500 {
        node.spawn(Worker::spec(())).await.unwrap();
    }
    let stuck = node.spawn(Worker::spec(())).await.unwrap();
    node.register_here("laggard", &stuck).unwrap();
    (0..3).for_each(|_| assert!(stuck.cast(WorkerMsg::Hang).is_ok()));
    let page = eventually("laggard", || get(&url, "/api/actors?order=mailbox"));
    assert!(page.len() < 50_000);
    eventually("2,501", || get(&url, "/api/actors"));
    eventually("is stuck in a handler", || get(&url, "/api/actor?actor=laggard"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_actor_that_has_failed_is_found_by_its_name() {
    let (node, url) = start(alone()).await;
    eventually("The cluster is healthy", || get(&url, "/api/overview"));
    let worker = node.spawn(Worker::spec(())).await.unwrap();
    node.register("ledger", &worker).await.unwrap();
    eventually("ledger is running", || get(&url, "/api/actor?actor=ledger"));
    assert!(worker.cast(WorkerMsg::Fail("disk full".into())).is_ok());
    let page = eventually("was not restarted", || get(&url, "/api/actor?actor=ledger"));
    assert!(page.contains("disk full"), "{page}");
    eventually("1 actor failure", || get(&url, "/api/overview"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_child_that_has_lost_its_only_node_is_explained() {
    let cluster = ClusterKey::generate();
    let (home, url) = start(member(&cluster, Rights::all())).await;
    let (host, _) =
        start(member(&cluster, Rights::all()).label("ssd").join(home.addresses())).await;
    assert!(home.until(PATIENCE, |all| all.iter().any(|node| !node.labels.is_empty())).await);
    let child = Worker::spec(())
        .needs(Demand::default().label("ssd"))
        .anywhere()
        .placement_timeout(PATIENCE);
    home.supervise(Supervisor::spec(Strategy::OneForOne).named("db").child("index", child))
        .await
        .unwrap();
    host.stop().await;
    let failing = home.spawn(Worker::spec(())).await.unwrap();
    assert!(failing.cast(WorkerMsg::Fail("disk full".into())).is_ok());
    eventually("actor failure", || get(&url, "/api/overview"));
    let page = eventually("db/index is not running", || get(&url, "/api/overview"));
    assert!(page.find("db/index is not running") < page.find("actor failure"), "{page}");
    let page = eventually("Why no node takes it", || get(&url, "/api/actor?actor=index"));
    assert!(page.contains("ssd"), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_is_no_restart_and_a_dead_node_keeps_its_name() {
    let cluster = Cluster::new();
    let watching = Program::new(|node| node.dashboard("127.0.0.1:0").with(Recorder::new()));
    let host = |name: &'static str| {
        Program::new(move |node| {
            node.label(format!("node={name}")).host::<Worker>().with(Recorder::new())
        })
    };
    let (home, first) = (cluster.add(&watching).await, cluster.add(&host("first-host")).await);
    let url = home.extension::<Dashboard>().unwrap().url().unwrap();
    let page = || get(&url, "/api/actor?actor=index");
    let child = Worker::spec(()).anywhere().placement_timeout(PATIENCE);
    let spec = Supervisor::spec(Strategy::OneForOne).named("db").child("index", child);
    let _tree = home.supervise(spec).await.unwrap();

    let second = cluster.replace(&first, &host("second-host")).await;
    let moved = eventually(r#"["Node",{"text":"second-host""#, page);
    assert!(moved.contains(r#"["Restarts",{"text":"0""#), "{moved}");

    cluster.add(&host("third-host")).await;
    cluster.kill(&second);
    eventually("Last exit: node second-host died", page);
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_and_devices_have_sizes_with_units() {
    let (node, url) = start(alone().device(Device::cpu(4 << 30))).await;
    let _object = node.put(vec![0; 3 << 20]).await.unwrap();
    node.spawn(Worker::spec(()).needs(Demand::device(0.5).vram(1 << 30))).await.unwrap();
    eventually("\"3.0 MiB\"", || get(&url, "/api/objects"));
    eventually("1.0 GiB of 4.0 GiB", || get(&url, "/api/devices"));
}

#[tokio::test(flavor = "multi_thread")]
async fn reading_needs_the_right_of_an_observer() {
    let cluster = ClusterKey::generate();
    let (vault, _) = start(member(&cluster, Rights::all()).label("node=vault")).await;
    let join = |verb| start(member(&cluster, Rights::of([verb])).join(vault.addresses()));
    let ((_reader, allowed), (_client, denied)) =
        (join(Verb::Members).await, join(Verb::Find).await);
    eventually("\"vault\"]},{\"text\":\"0\"", || get(&allowed, "/api/objects"));
    for _ in 0..3 {
        let page = eventually("vault", || get(&denied, "/api/objects"));
        assert!(!page.split_once("\"silent\"").unwrap().0.contains("vault"), "{page}");
    }
    vault.stop().await;
    eventually("the node has started", || get(&allowed, "/api/logs?node=vault"));
    assert!(!get(&denied, "/api/logs?node=vault").contains("the node has started"));
}

#[tokio::test(flavor = "multi_thread")]
async fn data_needs_a_token_or_a_local_host_name() {
    let (_open, url) = start(alone()).await;
    assert!(request(&url, "/api/logs", "Host: shop.example").starts_with("HTTP/1.1 403"));
    let tokens = tempfile::NamedTempFile::new().unwrap();
    fs::write(&tokens, "a-long-enough-secret-token\n").unwrap();
    let (_closed, url) =
        start(Node::builder().with(Dashboard::new("0").tokens(tokens.path()))).await;
    assert!(get(&url, "/").starts_with("HTTP/1.1 200"));
    assert!(get(&url, "/api/logs").starts_with("HTTP/1.1 401"));
    let headers = "Host: shop.example\r\nAuthorization: Bearer a-long-enough-secret-token";
    assert!(request(&url, "/api/logs", headers).starts_with("HTTP/1.1 200"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_site_may_link_to_the_page_but_not_to_its_data() {
    let (_node, url) = start(alone()).await;
    let image = "Sec-Fetch-Site: cross-site";
    let link = format!("{image}\r\nSec-Fetch-Mode: navigate\r\nSec-Fetch-Dest: document");
    assert!(request(&url, "/", &link).starts_with("HTTP/1.1 200"));
    assert!(request(&url, "/api/logs", &link).starts_with("HTTP/1.1 403"));
    assert!(request(&url, "/api/logs", image).starts_with("HTTP/1.1 403"));
    assert!(request(&url, "/api/logs", "Sec-Fetch-Site: same-origin").starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn only_loopback_is_served_without_tls() {
    let error = Node::builder().dashboard("0.0.0.0:0").start().await.unwrap_err();
    assert!(error.to_string().contains("needs TLS and tokens"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn odd_parameters_give_an_empty_page_or_a_refusal() {
    let (_node, url) = start(alone()).await;
    for page in ["actors", "actor", "node", "trees", "waiting", "objects", "services", "failures"] {
        let path = format!("/api/{page}?page={0}&before={0}&actor=%00%E2%82%AC.1", u64::MAX);
        assert!(get(&url, &path).starts_with("HTTP/1.1 200"), "{page}");
    }
    assert!(get(&url, "/api/actors?order=none").starts_with("HTTP/1.1 400"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_child_is_explained_after_its_supervisor_has_given_up() {
    let (node, url) = start(alone()).await;
    let spec = Supervisor::spec(Strategy::OneForOne).intensity(0, PATIENCE).named("db");
    let tree = node.supervise(spec.child("index", Worker::spec(()))).await.unwrap();
    eventually("db/index is running", || get(&url, "/api/actor?actor=index"));
    assert!(tree.child("index").unwrap().cast(WorkerMsg::Fail("corrupt".into())).is_ok());
    tree.wait().await;
    let page = eventually("supervision tree has ended", || get(&url, "/api/actor?actor=index"));
    assert!(page.contains("Last exit: failed: corrupt"), "{page}");
}
