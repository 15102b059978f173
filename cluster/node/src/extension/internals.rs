//! Access to the internals of a node.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mobula_actors::carrier::Carrier;
use mobula_actors::demand::Demand;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::spawner::Hosted;
use mobula_actors::{Engine, Exit};
use mobula_net::Verb;

use crate::builder::{NodeBuilder, Prepare};
use crate::hosting::exclusive::OwnershipAuthority;
use crate::observe::status::StatusQuery;
use crate::placing::claims::HeldRoom;
use crate::placing::growth;
use crate::routing::oversized::Exemption;
use crate::{Member, Node, Standing, TreeLine, WeakNode};

/// How long a starting node waits for the records of the other members.
const RECORDS_WITHIN: Duration = Duration::from_secs(3);

/// Part of the error of a start that a node has refused for lack of memory. Such errors travel as text.
pub const REFUSED_FOR_MEMORY: &str = "has too little free memory";
/// Part of the error of a process that its node has ended for lack of memory.
pub const ENDED_FOR_MEMORY: &str = "was running out of memory";

/// Runs `preparation` before the network of the node starts.
pub fn prepare(mut builder: NodeBuilder, preparation: impl Prepare) -> NodeBuilder {
    builder.preparations.push(Box::new(preparation));
    builder
}

/// Returns the engine that runs the actors of the node.
#[must_use]
pub fn engine(node: &Node) -> &Engine {
    &node.0.engine
}

/// Returns the node of an engine, unless it has ended.
#[doc(hidden)]
#[must_use]
pub fn node_of(engine: &Engine) -> Option<Node> {
    Node::of_engine(engine).ok()
}

/// Returns the transport to other nodes; `None` for a node without a cluster.
#[must_use]
pub fn carrier(node: &Node) -> Option<Arc<dyn Carrier>> {
    Some(node.cluster()?.routing.clone())
}

/// Returns whether a member has ended without leaving in order.
#[must_use]
pub fn has_died(node: &Node, member: NodeId) -> bool {
    node.cluster().is_some_and(|cluster| cluster.peers.membership.has_died(member))
}

/// Returns whether a member, or a node that an autoscaler can add, has the labels and the size for a demand.
#[must_use]
pub fn could_hold(node: &Node, demand: &Demand) -> bool {
    node.statuses().iter().filter(|member| member.standing != Standing::Gone).any(|member| {
        let is_labelled = demand.required_labels.iter().all(|it| member.labels.contains(it));
        (is_labelled && member.total.fits(demand))
            || member.labels.iter().any(|label| growth::holds(label, demand) == Some(true))
    })
}

/// Lets this node exchange calls of any size with some actors, for as long as `exemption` exists.
pub fn exempt_from_size_limit(node: &Node, exemption: Weak<dyn Exemption>) {
    if let Some(cluster) = node.cluster() {
        cluster.routing.exemptions.add(exemption);
    }
}

/// Keeps what becomes free on `host` for an actor with this demand that this node will place. Returns once `host` knows.
pub async fn hold_room(node: Node, host: NodeId, demand: Demand) -> Option<HeldRoom> {
    let placer = node.0.cluster.as_ref()?.placer.clone();
    drop(node);
    Some(placer.hold_room(host, demand).await)
}

/// Describes an exit for people. The exit itself has only the id of a dead node, whereas they know its name.
#[must_use]
pub fn describe_exit(node: &WeakNode, exit: &Exit) -> String {
    let described = node.upgrade().and_then(|node| Some(node.cluster()?.peers.describe(exit)));
    described.unwrap_or_else(|| exit.to_string())
}

/// Returns how many of the actors that are running on a node have demanded this label.
#[must_use]
pub fn running_with_label(node: &Node, label: &str) -> usize {
    node.cluster().map_or(0, |cluster| cluster.hosting.running_with_label(label))
}

/// Gives a running node a further label.
pub fn add_label(node: &Node, label: String) {
    node.cluster().into_iter().for_each(|cluster| cluster.hosting.add_label(label.clone()));
}

/// Returns the supervision trees that a member has started, or `None` if it does not tell.
pub async fn trees_of(node: &Node, member: NodeId) -> Option<Vec<TreeLine>> {
    let status = node.cluster()?.peers.module::<StatusQuery>(member)?;
    status.call(|lines| StatusQuery::Trees { lines }).await.ok()
}

/// Returns whether a member has the right `code`, or `None` if there is no connection that could tell.
#[must_use]
pub fn code_right(node: &Node, member: NodeId) -> Option<bool> {
    node.cluster()?.peers.code_right(member)
}

/// Returns whether a member is connected and runs the release before that of this node.
#[doc(hidden)]
#[must_use]
pub fn is_of_previous_release(node: &Node, member: NodeId) -> bool {
    let link = node.cluster().and_then(|cluster| cluster.peers.link(member));
    link.is_some_and(|link| link.is_of_previous_release())
}

/// Returns whether the certificate or the grant of this node gives it a right on other nodes.
#[must_use]
pub fn has_own_right(node: &Node, right: Verb) -> bool {
    node.cluster()
        .and_then(|cluster| cluster.peers.net(|net| net.has_own_right(right)))
        .unwrap_or(true)
}

/// Returns whether a member is known to lack a right. Without a connection, that is not known.
#[must_use]
pub fn lacks_right(node: &Node, member: NodeId, right: Verb) -> bool {
    let link = node.cluster().and_then(|cluster| cluster.peers.link_with_rights(member));
    link.is_some_and(|link| link.may(right).is_err())
}

/// Frees the cores of a run on this node that waits for other work. It keeps its other resources.
pub fn lend_cores(node: &Node, actor: ActorId, epoch: Epoch) {
    if let Some(cluster) = node.cluster() {
        cluster.hosting.book(|ledger| ledger.lend_cores(actor, epoch));
    }
}

/// Gives a run the cores that it has lent out, as soon as they are free.
pub fn reclaim_cores(node: &Node, actor: ActorId, epoch: Epoch) {
    if let Some(cluster) = node.cluster() {
        cluster.hosting.book(|ledger| ledger.reclaim_cores(actor, epoch));
    }
}

/// Returns the entry for a kind that the node hosts, which decodes the arguments of that kind.
#[must_use]
pub fn hosted(node: &Node, kind: &str) -> Option<Hosted> {
    node.cluster()?.hosting.kinds.get(kind).cloned()
}

/// Waits until all extensions of the node have started, which they do one after the other. Never
/// await this in [`Extension::start`](super::Extension::start).
pub fn started(node: &Node) -> impl Future<Output = ()> + Send + use<> {
    let extensions = node.cluster().map_or_default(|cluster| cluster.extensions.clone());
    async move { extensions.started().await }
}

/// Waits until the node has joined and has the labels and kinds of all members that its seeds know. Gives
/// up after a few seconds, because a node starts even if its seeds are missing.
pub async fn joined(node: &Node) {
    let Some(cluster) = node.cluster() else { return };
    let (others, membership) = (cluster.peers.everybody().await, &cluster.peers.membership);
    let has_all_records = |members: &[Member]| {
        if members.iter().filter_map(|it| cluster.lists.of(it)).any(|list| !list.has_arrived()) {
            return false;
        }
        let recorded = membership.known(|member, record| record.map(|_| member.node));
        others.iter().all(|other| recorded.contains(&Some(*other)) || membership.is_gone(*other))
    };
    node.until(RECORDS_WITHIN, has_all_records).await;
}

/// Waits until a member that this node knows has left or died. The future does not keep the node alive.
pub fn gone(node: &Node, member: NodeId) -> impl Future<Output = ()> + Send + use<> {
    let peers = node.cluster().map(|cluster| cluster.peers.clone());
    async move {
        if let Some(peers) = peers {
            peers.until(|| !peers.membership.is_living(member)).await;
        }
    }
}

/// Waits like [`Node::fenced`], but does not keep the node from [rejoining](crate::OnFenced::Rejoin).
pub async fn fenced(node: &Node) {
    let Some(cluster) = node.cluster() else { return std::future::pending().await };
    cluster.peers.fenced().await;
}

/// Lets the node run exclusive actors in a cluster.
pub fn set_authority(node: &Node, authority: Arc<dyn OwnershipAuthority>) {
    if let Some(cluster) = node.cluster() {
        // A node has one journal, so there is no second authority.
        let _ = cluster.hosting.authority.set(authority);
    }
}

/// Whether most of the known nodes answer. The future does not keep the node alive.
pub fn reaches_majority(node: &Node) -> impl Future<Output = bool> + Send + use<> {
    let peers = node.cluster().map(|cluster| cluster.peers.clone());
    async move {
        let Some(peers) = peers else { return true };
        peers.most_are_there().await.is_ok()
    }
}

/// Like [`reaches_majority`], but false on a node that has begun alone although it has seeds.
#[doc(hidden)]
pub fn has_sure_majority(node: &Node) -> impl Future<Output = bool> + Send + use<> {
    let peers = node.cluster().map(|cluster| cluster.peers.clone());
    async move {
        let Some(peers) = peers else { return true };
        peers.has_sure_majority().await.is_ok()
    }
}

/// Adds a condition for [`Node::is_ready`]. It must not block.
#[doc(hidden)]
pub fn ready_when(node: &Node, condition: fn(&Node) -> bool) {
    node.0.lifecycle.conditions.lock().push(condition);
}
