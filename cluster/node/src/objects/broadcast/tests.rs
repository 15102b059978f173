use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::join_all;
use mobula_actors::{CallError, Why, protocol};
use mobula_net::{ClusterKey, Identity, Rights, Verb};
use mobula_resources::store::{ObjectError, ObjectRef, StoreConfig};
use serde::{Deserialize, Serialize};
use test_support::eventually;

use super::*;
use crate::Node;
use crate::access::authority::Violation;
use crate::objects::protocol::Holding;
use crate::objects::pulls::{Begun, Order, Refusal};
use crate::protocol::NodeProtocol;

const HOUR: Duration = Duration::from_secs(3_600);

/// Nodes that transfer objects as between hosts. The first node has put an object.
struct Audience {
    nodes: Vec<Node>,
    object: ObjectRef,
    bytes: Bytes,
}

impl Audience {
    async fn new(readers: usize, size: u64) -> Self {
        Self::with_rights(vec![Rights::all(); readers], size).await
    }

    async fn with_rights(rights: Vec<Rights>, size: u64) -> Self {
        let (cluster_key, readers) = (ClusterKey::generate(), rights.len());
        let mut nodes: Vec<Node> = Vec::new();
        for rights in [Rights::all()].into_iter().chain(rights) {
            let key = Identity::generate();
            let certificate = cluster_key.admit_with(key.peer_key(), HOUR, rights).unwrap();
            let builder = Node::builder().key(key).members(certificate);
            let builder = builder.store(StoreConfig::default().private());
            let seed = nodes.first().map(|seed| seed.addresses()[0].clone());
            nodes.push(builder.listen("/ip4/127.0.0.1/tcp/0").join(seed).start().await.unwrap());
        }
        let are_linked = |node| objects(node).peers.linked().len() == readers;
        eventually("all are connected", || nodes.iter().all(are_linked)).await;
        let mut bytes = vec![0; size as usize];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        let bytes = Bytes::from(bytes);
        let object = nodes[0].put(bytes.clone()).await.unwrap();
        Self { nodes, object, bytes }
    }

    /// Returns a reference to the object on a node.
    fn reference(&self, node: usize) -> ObjectRef {
        let address = self.nodes[0].store().address(self.object.id()).unwrap();
        self.nodes[node].store().hold(address)
    }

    /// Reads the object on a node, which keeps its copy as long as the result lives.
    async fn read(&self, node: usize) -> ObjectRef {
        let reference = self.reference(node);
        assert!(reference.get().await.unwrap() == self.bytes);
        reference
    }

    /// Makes the second node the source for the next reader, who is told this digest.
    async fn forwarder(&self, digest: blake3::Hash) -> ObjectRef {
        let (reference, node) = (self.read(1).await, self.nodes[1].id().unwrap());
        let (owner, digest) = (objects(&self.nodes[0]), *digest.as_bytes());
        owner.broadcasts.change(self.object.id(), |sources| sources.digest = Some(digest));
        let expected = Some(Source::Forwarder { node, digest });
        eventually("it is a forwarder", || self.next_source() == expected).await;
        reference
    }

    fn next_source(&self) -> Option<Source> {
        let owner = objects(&self.nodes[0]);
        let broadcasts = owner.broadcasts.objects.lock();
        broadcasts[&self.object.id()].sources.least_busy(Instant::now())
    }

    fn sent_bytes(&self, node: usize) -> u64 {
        objects(&self.nodes[node]).pulls.sent_bytes.load(Ordering::Relaxed)
    }
}

fn objects(node: &Node) -> Arc<Objects> {
    node.cluster().unwrap().objects.clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_owner_sends_fewer_than_eight_copies_to_eight_nodes() {
    let audience = Audience::new(8, BROADCAST_BYTES_MIN).await;
    // Like the nodes of Python workers, the readers keep no reference.
    join_all((1..=8).map(async |node| drop(audience.read(node).await))).await;
    let copies: Vec<u64> =
        (0..=8).map(|it| audience.sent_bytes(it) / BROADCAST_BYTES_MIN).collect();
    assert!(copies[0] < 8 && copies.iter().sum::<u64>() == 8, "{copies:?}");
    let Audience { nodes, object, .. } = audience;
    drop(object);
    let owner = objects(&nodes[0]);
    eventually("the owner has forgotten it", || owner.broadcasts.objects.lock().is_empty()).await;
    assert!(nodes.iter().all(|node| node.counts().violations == 0));
}

/// BR-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_resumes_at_the_owner_when_its_forwarder_dies() {
    let size = 4 * BROADCAST_BYTES_MIN;
    let mut audience = Audience::new(2, size).await;
    let _copy = audience.forwarder(blake3::hash(&audience.bytes)).await;
    let reader = objects(&audience.nodes[2]);
    let reading = tokio::spawn(audience.reference(2).get().into_future());
    while reader.pulls.progress(1).unwrap_or(0) == 0 && !reading.is_finished() {
        tokio::task::yield_now().await;
    }
    drop(audience.nodes.remove(1));
    assert!(reading.await.unwrap().unwrap() == audience.bytes);
    assert!(audience.sent_bytes(0) < 2 * size, "what had arrived was sent again");
}

/// BR-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_data_with_another_digest_is_replaced_by_the_owners() {
    let audience = Audience::new(2, BROADCAST_BYTES_MIN).await;
    let _copy = audience.forwarder(blake3::hash(b"other data")).await;
    audience.read(2).await;
    let sent = [audience.sent_bytes(0), audience.sent_bytes(1)];
    assert_eq!(sent, [2 * BROADCAST_BYTES_MIN, BROADCAST_BYTES_MIN]);
}

/// BR-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarder_that_has_no_copy_any_more_is_passed_over() {
    let audience = Audience::new(2, BROADCAST_BYTES_MIN).await;
    drop(audience.forwarder(blake3::hash(&audience.bytes)).await);
    let (owner, id) = (objects(&audience.nodes[0]), audience.object.id());
    eventually("the owner knows", || audience.next_source() == Some(Source::Owner)).await;
    // A node that evicts its copy does not say so.
    owner.broadcasts.change(id, |sources| sources.add_forwarder(audience.nodes[1].id().unwrap()));
    audience.read(2).await;
    assert_eq!(audience.sent_bytes(0), 2 * BROADCAST_BYTES_MIN);
}

/// BR-2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_the_right_to_objects_learns_of_no_forwarder() {
    let rights = vec![Rights::all(), Rights::of([Verb::Message])];
    let audience = Audience::with_rights(rights, BROADCAST_BYTES_MIN).await;
    let _copy = audience.forwarder(blake3::hash(&audience.bytes)).await;
    let address = audience.nodes[0].store().address(audience.object.id()).unwrap();
    assert_eq!(objects(&audience.nodes[2]).source_of(&address).await, Source::Owner);
    let refused = audience.reference(2).get().await.unwrap_err();
    assert!(matches!(refused, ObjectError::Denied(_)), "{refused}");
    assert_eq!(audience.sent_bytes(1), 0);
}

/// The beginning of the protocol, as a release without broadcasts has it.
#[derive(Serialize, Deserialize)]
#[serde(rename = "ObjectMsg")]
enum OlderMsg {
    Hold { owner: NodeId, objects: Vec<Holding> },
    Copy { object: Address, kept: Reply<Result<(), String>> },
    Pull { order: Order, begun: Reply<Result<Begun, Refusal>> },
}

protocol!(OlderMsg = "mobula.objects/1");

impl NodeProtocol for OlderMsg {
    type Module = Objects;

    fn check(&self, _: NodeId, _: &Objects) -> Result<(), Violation> {
        Ok(())
    }

    async fn handle(self, from: NodeId, objects: Arc<Objects>) {
        if let Self::Pull { order, begun } = self {
            objects.send_object(from, order, begun);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_of_an_older_release_sends_its_objects_itself() {
    let audience = Audience::new(1, BROADCAST_BYTES_MIN).await;
    let owner = objects(&audience.nodes[0]);
    owner.peers.receive::<OlderMsg>(&owner).unwrap();
    let service = objects(&audience.nodes[1]).peers.module(owner.peers.id).unwrap();
    let refused = service.call(|source| ObjectMsg::Source { object: audience.object.id(), source });
    assert!(matches!(refused.await, Err(CallError::Rejected(Why::Incompatible(_)))));
    audience.read(1).await;
    assert_eq!(audience.nodes[0].counts().violations, 0);
}
