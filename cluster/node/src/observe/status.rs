//! The status of a node, for observers.
//!
//! An observer is admitted like every other peer, but is not a node: it connects, sends queries and
//! disconnects. It can reach only one actor of each node, whose protocol consists of queries. Therefore no
//! message of an observer can change anything.
//!
//! Invariants:
//! - **OV-1** An observer can only send queries to this actor, with replies to itself. Anything else closes
//!   its connection.
//! - **OV-2** An observer is not a member: it is not announced to any node, and receives nothing but
//!   answers.
//! - **OV-3** An observer never replaces a node that has the same key.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::id::NodeId;
use mobula_actors::{Engine, Reply, protocol};
use mobula_decisions::machine::SharedSort;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use crate::Node;
use crate::access::authority::Violation;
use crate::check::{Finding, Outline, Rehearsal};
use crate::cluster::Cluster;
use crate::members::member::{Member, Standing};
use crate::members::quorum::Majority;
use crate::members::records::{free, total};
use crate::placing::queue::Unplaced;
use crate::protocol::{NodeProtocol, module_id};
use crate::routing::frames::MessageHead;
use crate::trees::lines::{TREE_LINES_MAX, TreeLine, line, silent};
use mobula_decisions::placement::Capacity;
use mobula_resources::store::{ObjectInfo, Store, StoreUsage};

/// How long a node waits for its supervisors to list their children.
pub const TREE_LOOK_TIMEOUT: Duration = Duration::from_secs(1);
/// Objects of one node in one answer.
pub const OBJECTS_TOLD_MAX: usize = 100;
/// Holders listed for each of these objects.
const HOLDERS_TOLD_MAX: usize = 8;
/// Nodes in one answer, few enough that their records always fit into a message.
pub(crate) const NODES_PER_ANSWER: usize = 32;

/// A node as seen by another node, for observers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The id of the node.
    pub node: NodeId,
    /// Its state in the view of the queried node.
    pub standing: Standing,
    /// Whether the node is draining: it accepts no more actors, and moves those that it hosts to other
    /// nodes.
    pub draining: bool,
    /// The address at which it can be dialled.
    pub address: String,
    /// The age of the record from which the following fields are taken; `None` until one has arrived.
    pub record_age: Option<Duration>,
    /// Its total capacity.
    pub total: Capacity,
    /// Its free capacity.
    pub free: Capacity,
    /// The kinds of actors that it hosts.
    pub kinds: Vec<String>,
    /// Its labels.
    pub labels: Vec<String>,
    /// The number of actors that it runs, including internal actors and supervisors, as reported by the
    /// node itself; `None` if it did not reply.
    pub actors: Option<u64>,
}

impl NodeStatus {
    /// Returns the name that the node was given, or else the first digits of its key.
    #[must_use]
    pub fn name(&self) -> String {
        crate::members::member::name_in(self.node, &self.labels)
    }

    /// Whether it is a script or a command, which joins while it runs and offers the cluster nothing.
    #[must_use]
    pub fn is_visitor(&self) -> bool {
        crate::members::member::has_visitor_label(&self.labels)
    }
}

/// The object store of a node, for observers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreStatus {
    /// The memory and disk space in use.
    pub usage: StoreUsage,
    /// The largest objects, at most [`OBJECTS_TOLD_MAX`], each with at most eight of its holders.
    pub largest: Vec<ObjectInfo>,
}

impl Node {
    /// Returns the nodes in the view of this node with their full capacity, ordered by id. Their
    /// `actors` are `None`.
    #[must_use]
    pub fn statuses(&self) -> Vec<NodeStatus> {
        self.cluster().map_or_default(|cluster| known_nodes(cluster))
    }

    /// Returns the supervision trees that were started on this node, as an observer sees them.
    pub async fn tree_lines(&self) -> Vec<TreeLine> {
        let Some(cluster) = self.cluster() else { return Vec::new() };
        tree_lines(cluster).await
    }
}

/// The queries that an observer may send. A query that is added here must not change anything (OV-1).
#[derive(Serialize, Deserialize)]
pub(crate) enum StatusQuery {
    /// Requests the known nodes, ordered by id, starting after the given one.
    Nodes { after: Option<NodeId>, nodes: Reply<Vec<NodeStatus>> },
    /// Requests the number of actors on this node.
    Actors { count: Reply<u64> },
    /// Requests the supervision trees that were started here.
    Trees { lines: Reply<Vec<TreeLine>> },
    /// Requests the objects in the store of this node.
    Objects { objects: Reply<StoreStatus> },
    /// Requests the demand that was placed from this node and found no capacity.
    Pending { demand: Reply<Unplaced> },
    /// Requests the encoded status of a service; `None` if the node does not have it.
    Service { name: String, status: Reply<Option<Vec<u8>>> },
    /// Passes an encoded query to a service; the answer is `None` if the node does not have it.
    Query { name: String, query: Vec<u8>, answer: Reply<Option<Vec<u8>>> },
    /// Requests the types of this node's program.
    Outline { outline: Reply<Outline> },
    /// Asks what the deploy of a program would do here, and which of its trees have their roots here.
    Judge { new: Box<Rehearsal>, findings: Reply<(Vec<Finding>, Vec<String>)> },
    /// Requests how this node counts the members.
    Majority { majority: Reply<Majority> },
}

protocol!(StatusQuery = "mobula.status/1", cold);

/// The only messages that an observer may send.
impl NodeProtocol for StatusQuery {
    type Module = Cluster;

    const WAITING_MAX: usize = 64;

    fn check(&self, _: NodeId, _: &Cluster) -> Result<(), Violation> {
        Ok(())
    }

    async fn handle(self, _: NodeId, cluster: Arc<Cluster>) {
        match self {
            Self::Nodes { after, nodes } => nodes.send(statuses(&cluster, after)),
            Self::Actors { count } => count.send(cluster.peers.engine.actors_count() as u64),
            Self::Trees { lines } => lines.send(tree_lines(&cluster).await),
            Self::Objects { objects } => objects.send(store(&cluster.objects.store)),
            Self::Pending { demand } => demand.send(cluster.pending.unplaced()),
            Self::Majority { majority } => majority.send(cluster.peers.membership.majority()),
            Self::Service { name, status } => status.send(cluster.extensions.status(&name).await),
            Self::Outline { outline } => {
                if let Some(own) = super::check::outline(cluster).await {
                    outline.send(own)
                }
            }
            Self::Judge { new, findings } => {
                if let Some(found) = super::check::judge(cluster, *new).await {
                    findings.send(found)
                }
            }
            Self::Query { name, query, answer } => {
                answer.send(cluster.extensions.query(&name, query.into()).await.map(Vec::from));
            }
        }
    }
}

async fn tree_lines(cluster: &Cluster) -> Vec<TreeLine> {
    let here = cluster.peers.id;
    let trees = cluster.trees.started.all();
    let deadline = Instant::now() + TREE_LOOK_TIMEOUT;
    let mut lines: Vec<TreeLine> = Vec::new();
    for tree in trees {
        let room = TREE_LINES_MAX.saturating_sub(lines.len()).max(1);
        match timeout_at(deadline, tree.outline(room)).await {
            Ok(outline) => {
                let first = lines.len();
                lines.extend(outline.iter().map(|branch| line(&cluster.peers, branch)));
                lines
                    .get_mut(first)
                    .into_iter()
                    .for_each(|root| name_root(root, &cluster.peers.system));
            }
            Err(_) => lines.push(silent(here)),
        }
    }
    lines
}

/// An outline calls every root "tree", but its supervisor is registered under the tree's name.
fn name_root(root: &mut TreeLine, engine: &Engine) {
    let supervisor = root.actor.and_then(|actor| engine.inspect(actor));
    if let Some(name) = supervisor.and_then(|supervisor| supervisor.names.into_iter().next()) {
        root.name = name;
    }
}

/// Returns whether an observer may send this message to `me`: it must be a status query whose replies go to
/// the observer itself (OV-1).
pub(crate) fn is_status_query(me: NodeId, from: NodeId, head: &MessageHead) -> bool {
    head.actor == module_id::<StatusQuery>(me) && head.calls(from).all(|call| call.origin == from)
}

fn store(store: &Store) -> StoreStatus {
    let mut largest = store.objects();
    largest.shared_sort_by_key(|object| Reverse(object.bytes));
    largest.truncate(OBJECTS_TOLD_MAX);
    largest.iter_mut().for_each(|object| object.leases.truncate(HOLDERS_TOLD_MAX));
    StoreStatus { usage: store.usage(), largest }
}

fn statuses(cluster: &Cluster, after: Option<NodeId>) -> Vec<NodeStatus> {
    let mut nodes = known_nodes(cluster);
    nodes.retain(|status| after.is_none_or(|after| status.node > after));
    nodes.truncate(NODES_PER_ANSWER);
    nodes
}

fn known_nodes(cluster: &Cluster) -> Vec<NodeStatus> {
    let mut nodes = cluster.peers.membership.known(|member, record| {
        let Member { node, standing, kinds, labels, address, draining, .. } = member;
        NodeStatus {
            node,
            standing,
            draining,
            address,
            record_age: record.map(|(_, age)| age),
            total: record.map_or_default(|(record, _)| total(record)),
            free: record.map_or_default(|(record, _)| free(record)),
            kinds,
            labels,
            actors: None,
        }
    });
    // Every script and command that has ever joined would otherwise be listed.
    let membership = &cluster.peers.membership;
    nodes.retain(|status| status.standing != Standing::Gone || !membership.is_visitor(status.node));
    nodes.retain(|status| !membership.has_left_unknown(status.node));
    for status in nodes.iter_mut().filter(|status| status.labels.is_empty()) {
        status.labels.extend(membership.name_label_of(status.node));
    }
    nodes.shared_sort_by_key(|status| status.node);
    nodes
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::{ActorId, Epoch};
    use mobula_actors::wire::CallId;

    use super::*;
    use crate::hostile::{Scene, ask};
    use crate::members::protocol::MemberMsg;
    use crate::routing::frames::{self, MESSAGE};
    use crate::routing::inbound::NetworkHandler;
    use mobula_net::{Inbound, Message};

    /// A query as an observer sends it, with the reply going to `call`.
    fn question(from: NodeId, actor: ActorId, call: CallId) -> Message {
        let mut head = MessageHead::to(actor, Epoch(1));
        head.calls.push(((call.origin != from).then(|| Box::new(call.origin)), call.number));
        frames::bare(MESSAGE, &head)
    }

    /// OV-1, OV-2.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_observer_that_sends_more_than_queries_is_disconnected_and_changes_nothing() {
        let mut scene = Scene::observed().await;
        let (me, there) = (scene.cluster.peers.id, scene.scribe.node());
        scene.until("it is connected", |cluster| cluster.peers.link(there).is_some()).await;
        let link = scene.cluster.peers.link(there).unwrap();
        assert_eq!(scene.node.members().len(), 1);
        assert!(scene.cluster.peers.linked().is_empty(), "it receives nothing");
        let target = scene.target_id;
        let mut more = frames::samples(target, me);
        more.push(scene.recorded(ask(|reply| MemberMsg::List { reply })).await);
        let own = CallId { origin: there, number: 1 };
        more.push(question(there, target, own));
        more.push(question(there, module_id::<StatusQuery>(me), CallId { origin: me, number: 1 }));
        for (n, frame) in (1..).zip(more) {
            NetworkHandler::new(&scene.cluster.routing, &scene.cluster.objects)
                .message(there, &link, frame);
            assert_eq!(scene.node.counts().violations, n, "frame {n}");
        }
        scene.lives().await;
    }
}
