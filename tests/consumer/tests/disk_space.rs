//! A service that is built on the library: messages between nodes, rights, status, drain and shutdown.

use std::time::Duration;

use mobula::metrics;
use mobula::metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, SharedString, Unit};
use mobula::net::{Certificate, ClusterKey, Identity, Rights};
use mobula::prelude::*;
use mobula_consumer::disk_space::{DiskSpace, DiskSpaceMsg, DiskSpaceNode};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

/// Longer than anything here takes.
const PATIENCE: Duration = Duration::from_secs(20);
const HOUR: Duration = Duration::from_secs(3_600);

/// A member of the cluster of `key`, with the rights to ask for these things.
fn member(key: &ClusterKey, rights: Rights) -> mobula::node::NodeBuilder {
    let identity = Identity::generate();
    let certificate: Certificate = key.admit_with(identity.peer_key(), HOUR, rights).unwrap();
    Node::builder().key(identity).members(certificate).listen("/ip4/127.0.0.1/tcp/0")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_tells_its_free_disk_space() {
    let key = ClusterKey::generate();
    let folder = std::env::temp_dir();
    let first = member(&key, Rights::all()).with(DiskSpace::of(&folder)).start().await.unwrap();
    let second = member(&key, Rights::of([])).with(DiskSpace::of(&folder));
    let second = second.join(first.addresses()).start().await.unwrap();
    // The third one does not have the service.
    let third = member(&key, Rights::all()).join(first.addresses()).start().await.unwrap();
    for node in [&first, &second, &third] {
        assert!(node.until(PATIENCE, |members| members.len() == 3).await);
    }

    let free = first.free_disk_bytes().await;
    let mut with_service = vec![first.id().unwrap(), second.id().unwrap()];
    with_service.sort_unstable();
    assert_eq!(free.keys().copied().collect::<Vec<_>>(), with_service);
    assert!(free.values().all(|bytes| *bytes > 0), "{free:?}");

    // Without the right to it a node gets no answer, and reads which right is missing.
    let refused = second.extension_on::<DiskSpace>(first.id().unwrap()).unwrap();
    let refused = refused.call(DiskSpaceMsg::Free).await.unwrap_err();
    assert!(matches!(refused, CallError::Rejected(Why::Denied(_))), "{refused}");

    let observer = member(&key, Rights::all()).join(first.addresses()).observe(PATIENCE).await;
    let seen = observer.unwrap().extension::<DiskSpace>(PATIENCE).await.unwrap();
    assert_eq!(seen.nodes.keys().copied().collect::<Vec<_>>(), with_service);
    assert!(seen.nodes.values().all(Option::is_some) && seen.silent.is_empty());

    let service = first.extension::<DiskSpace>().unwrap();
    second.stop().await;
    let gone = |members: &[Member]| members.iter().any(|m| m.standing == Standing::Gone);
    assert!(first.until(PATIENCE, gone).await);
    first.stop().await;
    third.stop().await;
    assert_eq!(service.events(), ["start", "node died", "drain", "stop"]);
}

#[tokio::test]
async fn a_node_does_not_start_without_its_services() {
    let nowhere = DiskSpace::of("/no/such/folder");
    let refused = Node::builder().with(nowhere).start().await.unwrap_err().to_string();
    assert!(refused.contains("consumer.disk-space/1"), "{refused}");
}

/// A recorder that passes on which gauges are registered.
struct Gauges(UnboundedSender<String>);

impl metrics::Recorder for Gauges {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
        Counter::noop()
    }
    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        let _ = self.0.send(key.name().to_owned());
        Gauge::noop()
    }
    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_reports_metrics_to_the_recorder() {
    let (told, mut heard) = unbounded_channel();
    metrics::set_global_recorder(Gauges(told)).unwrap();
    let node = Node::builder().with(DiskSpace::of(std::env::temp_dir())).start().await.unwrap();
    let reported = tokio::time::timeout(PATIENCE, async {
        while heard.recv().await.unwrap() != "consumer_disk_free_bytes" {}
    });
    assert!(reported.await.is_ok());
    node.stop().await;
}
