//! Services: parts of a node that an application builds on top of this library.
//!
//! [`NodeBuilder::with`] adds a [`Service`] to a node. The instances on all nodes of a cluster
//! exchange messages in a protocol of their own, with the same checks as for the node's own
//! modules. A service answers status queries, reports metrics, and takes part when the node is
//! drained or stopped.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::future::{Future, ready};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::NodeId;
use mobula_actors::observe::Probe;
use mobula_actors::wire::Wire;
use mobula_actors::{Actor, ActorRef, Context, Fault, Protocol, SpawnError, wire};
use tokio::sync::SetOnce;

use crate::access::rights;
use crate::builder::NodeBuilder;
use crate::members::peer_events::PeerEvents;
use crate::members::peers::Peers;
use crate::observe::table::StatusTable;
use crate::protocol::{Received, module_id};
use crate::{Inner, Node};
use mobula_net::Verb;

/// The number of messages that may wait for a service.
const WAITING_MAX: usize = 65_536;
/// How often the services of a node report their metrics.
pub const METRICS_INTERVAL: Duration = Duration::from_secs(10);

/// A part of a node that exchanges messages with its counterparts on the other nodes.
///
/// Messages between the instances need no credit and are meant for small requests: they wait in the
/// mailbox until the service has handled the ones before, and a member that floods a node is
/// disconnected. Use ordinary actors for large or frequent messages; a service can hand out
/// references to them.
///
/// # Examples
/// A service that reports how many jobs wait on each node:
/// ```
/// # mod mobula {
/// #     pub use mobula_net as net;
/// #     pub use mobula_node as node;
/// #     pub mod prelude {
/// #         pub use mobula_actors::id::NodeId;
/// #         pub use mobula_actors::{Reply, protocol};
/// #         pub use mobula_node::Node;
/// #         pub use serde::{Deserialize, Serialize};
/// #     }
/// # }
/// use std::sync::atomic::{AtomicU64, Ordering};
///
/// use mobula::net::Verb;
/// use mobula::node::Service;
/// use mobula::prelude::*;
///
/// #[derive(Serialize, Deserialize)]
/// pub enum JobMsg {
///     Waiting(Reply<u64>),
/// }
/// protocol!(JobMsg = "shop.jobs/1");
///
/// #[derive(Default)]
/// pub struct Jobs(AtomicU64);
///
/// impl Service for Jobs {
///     type Msg = JobMsg;
///     type Status = u64;
///
///     fn right(_: &JobMsg) -> Option<Verb> {
///         Some(Verb::Find)
///     }
///
///     async fn handle(&self, _: NodeId, message: JobMsg) {
///         match message {
///             JobMsg::Waiting(reply) => reply.send(self.0.load(Ordering::Relaxed)),
///         }
///     }
///
///     async fn status(&self) -> u64 {
///         self.0.load(Ordering::Relaxed)
///     }
/// }
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let node = Node::builder().with(Jobs::default()).start().await?;
/// let here = node.id().expect("it is part of a cluster");
/// let jobs = node.service_on::<Jobs>(here).expect("it runs");
/// assert_eq!(jobs.call(JobMsg::Waiting).await?, 0);
/// # node.stop().await;
/// # Ok(())
/// # }
/// ```
pub trait Service: Send + Sync + 'static {
    /// The protocol between the instances on different nodes. Its name is also the name of the
    /// service.
    type Msg: Protocol;

    /// The status that an instance reports to observers; `()` for none. It cannot contain
    /// references or payloads.
    type Status: Wire;

    /// Returns the right that another node needs to send this message, or `None` if every member
    /// may send it. A message whose sender lacks the right is not handled, and its callers get
    /// `Rejected`.
    fn right(message: &Self::Msg) -> Option<Verb>;

    /// Handles a message from another instance or from this one. `from` is the node that sent it,
    /// regardless of the contents of the message. The next message waits until this returns, so
    /// anything slow belongs in a task or an actor.
    fn handle(&self, from: NodeId, message: Self::Msg) -> impl Future<Output = ()> + Send;

    /// Returns the answer to a status query.
    fn status(&self) -> impl Future<Output = Self::Status> + Send;

    /// Returns the tables that the dashboard shows for this instance. Called only while somebody
    /// looks at them; at most 200 rows of each are shown.
    fn tables(&self) -> impl Future<Output = Vec<StatusTable>> + Send {
        ready(Vec::new())
    }

    /// Answers an encoded query of an observer, which must not change anything (OV-1).
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    fn query(&self, _query: Bytes) -> impl Future<Output = Option<Bytes>> + Send {
        ready(None)
    }

    /// Returns a probe that is notified of the runs and turns of the actors on this node.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    fn probe(&self) -> Option<Arc<dyn Probe>> {
        None
    }

    /// Called once the node runs, before the first message. The service must not store a [`Node`],
    /// because the node would then never end.
    ///
    /// # Errors
    /// If this returns an error, the node does not start.
    fn start(&self, _node: &WeakNode) -> impl Future<Output = Result<(), Fault>> + Send {
        ready(Ok(()))
    }

    /// Updates gauges and counters. Called every 10 s. Those of [`mobula_actors::observe`] reach
    /// every recorder that receives the metrics of the node; the macros of the crate `metrics` only
    /// reach recorders of their own version.
    fn report_metrics(&self) {}

    /// Called when another node has been declared dead or has left. This must not block.
    fn node_died(&self, _node: NodeId) {}

    /// Called when the node is being drained. The service hands over everything that other nodes
    /// can continue, within `timeout`.
    fn drain(&self, _timeout: Duration) -> impl Future<Output = ()> + Send {
        ready(())
    }

    /// Called when the node stops. Its trees, actors and connections still run; they end when this
    /// returns, or after 5 s.
    fn stop(&self) -> impl Future<Output = ()> + Send {
        ready(())
    }
}

/// A weak reference to a node, which a [`Service`] can store without keeping its node alive.
#[derive(Clone)]
pub struct WeakNode(Weak<Inner>);

impl WeakNode {
    /// Returns the node if it has not ended.
    #[must_use]
    pub fn upgrade(&self) -> Option<Node> {
        self.0.upgrade().map(Node)
    }
}

impl NodeBuilder {
    /// Adds a service to the node. Other nodes can reach it if they have the same service.
    pub fn with<S: Service>(mut self, service: S) -> Self {
        self.services
            .0
            .push(Arc::new(Running { service: Arc::new(service), started: SetOnce::new() }));
        self
    }
}

impl Node {
    /// Returns a reference to this node that does not keep it alive.
    #[must_use]
    pub fn downgrade(&self) -> WeakNode {
        WeakNode(Arc::downgrade(&self.0))
    }

    /// Returns the instance of a service on this node, or `None` if the node was built without it.
    #[must_use]
    pub fn service<S: Service>(&self) -> Option<Arc<S>> {
        let services = &self.cluster()?.services;
        services.0.iter().find_map(|part| part.clone().service().downcast().ok())
    }

    /// Whether another node has a right on this one. A service checks this before it sends data
    /// that the other node has not asked for. Without a connection the answer is false; in a large
    /// cluster, one is then opened for the next check.
    #[must_use]
    pub fn grants(&self, peer: NodeId, right: Verb) -> bool {
        let Some(peers) = self.cluster().map(|cluster| &cluster.peers) else { return false };
        if peers.link(peer).is_none() {
            peers.request_link(peer);
        }
        peers.grants(peer, right)
    }

    /// Whether another node may start actors of a kind on this one, regardless of its quotas.
    #[must_use]
    pub fn grants_start(&self, peer: NodeId, kind: &str) -> bool {
        let link = self.cluster().and_then(|cluster| cluster.peers.link_with_rights(peer));
        self.id() == Some(peer) || link.is_some_and(|link| link.may_start(kind, || [0; 5]).is_ok())
    }

    /// Returns the [tables](Service::tables) of all services on this node.
    pub async fn service_tables(&self) -> Vec<StatusTable> {
        let Some(cluster) = self.cluster() else { return Vec::new() };
        let mut tables = Vec::new();
        for part in &cluster.services.0 {
            tables.extend(part.tables().await);
        }
        tables
    }

    /// Returns a reference to the instance of a service on a node, which may be this one. Messages
    /// to a node without the service are refused. Returns `None` if this node is not part of a
    /// cluster or is stopping.
    #[must_use]
    pub fn service_on<S: Service>(&self, node: NodeId) -> Option<ActorRef<S::Msg>> {
        self.cluster()?.peers.module(node)
    }
}

/// The services of a node, in the order in which they were added.
#[derive(Clone, Default)]
pub(crate) struct Services(Vec<Arc<dyn Part>>);

impl Services {
    /// Starts the actors that receive the messages of the services. Messages wait until the
    /// services have started.
    pub(crate) async fn receive(&self, peers: &Arc<Peers>) -> Result<(), SpawnError> {
        for part in &self.0 {
            part.clone().receive(peers).await?;
        }
        Ok(())
    }

    /// # Errors
    /// Returns the protocol name and the fault of the service that failed to start.
    pub(crate) async fn start(&self, node: &Node) -> Result<(), (&'static str, Fault)> {
        for part in &self.0 {
            part.start(node.downgrade()).await.map_err(|fault| (part.name(), fault))?;
        }
        Ok(())
    }

    /// Returns the encoded status of a service, or `None` if this node does not have it.
    pub(crate) async fn status(&self, name: &str) -> Option<Vec<u8>> {
        let part = self.0.iter().find(|part| part.name() == name)?;
        part.status().await
    }

    /// Returns the answer of a service to a query, or `None` if this node does not have it.
    pub(crate) async fn query(&self, name: &str, query: Bytes) -> Option<Bytes> {
        self.0.iter().find(|part| part.name() == name)?.query(query).await
    }

    pub(crate) async fn drain(&self, timeout: Duration) {
        let drained = self.0.iter().map(|part| part.drain(timeout));
        // Anything that has not been handed over by then ends with the node.
        let _ = tokio::time::timeout(timeout, futures::future::join_all(drained)).await;
    }

    /// Stops the services in reverse order, each within `timeout`.
    pub(crate) async fn stop(&self, timeout: Duration) {
        for part in self.0.iter().rev() {
            if tokio::time::timeout(timeout, part.stop()).await.is_err() {
                tracing::warn!(target: "mobula::node", service = part.name(), "a service did not stop in time");
            }
        }
    }

    /// Makes all services report their metrics until the node stops.
    pub(crate) async fn keep_metrics(self: Arc<Self>) {
        if self.0.is_empty() {
            return;
        }
        let mut interval = tokio::time::interval(METRICS_INTERVAL);
        loop {
            interval.tick().await;
            self.0.iter().for_each(|part| part.report_metrics());
        }
    }
}

impl PeerEvents for Services {
    fn died(&self, peer: NodeId) {
        self.0.iter().for_each(|part| part.node_died(peer));
    }
}

/// A service with its types erased.
trait Part: Send + Sync {
    fn name(&self) -> &'static str;
    fn service(self: Arc<Self>) -> Arc<dyn Any + Send + Sync>;
    fn receive<'a>(self: Arc<Self>, peers: &'a Arc<Peers>)
    -> BoxFuture<'a, Result<(), SpawnError>>;
    fn start(&self, node: WeakNode) -> BoxFuture<'_, Result<(), Fault>>;
    fn status(&self) -> BoxFuture<'_, Option<Vec<u8>>>;
    fn tables(&self) -> BoxFuture<'_, Vec<StatusTable>>;
    fn query(&self, query: Bytes) -> BoxFuture<'_, Option<Bytes>>;
    fn report_metrics(&self);
    fn node_died(&self, node: NodeId);
    fn drain(&self, timeout: Duration) -> BoxFuture<'_, ()>;
    fn stop(&self) -> BoxFuture<'_, ()>;
}

struct Running<S> {
    service: Arc<S>,
    started: SetOnce<()>,
}

impl<S: Service> Part for Running<S> {
    fn name(&self) -> &'static str {
        S::Msg::NAME
    }

    fn service(self: Arc<Self>) -> Arc<dyn Any + Send + Sync> {
        self.service.clone()
    }

    fn receive<'a>(
        self: Arc<Self>,
        peers: &'a Arc<Peers>,
    ) -> BoxFuture<'a, Result<(), SpawnError>> {
        Box::pin(async move {
            if let Some(probe) = self.service.probe() {
                peers.engine.set_probe(probe);
            }
            let receiver = Receiver::<S>::spec((self, Arc::downgrade(peers))).mailbox(WAITING_MAX);
            let receiver = peers.system.spawn(receiver).await?;
            peers.engine.export_as(module_id::<S::Msg>(peers.id), &receiver);
            Ok(())
        })
    }

    fn start(&self, node: WeakNode) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            self.service.start(&node).await?;
            // This is the only place that sets it.
            let _ = self.started.set(());
            Ok(())
        })
    }

    fn status(&self) -> BoxFuture<'_, Option<Vec<u8>>> {
        Box::pin(async move { postcard::to_allocvec(&self.service.status().await).ok() })
    }

    fn tables(&self) -> BoxFuture<'_, Vec<StatusTable>> {
        Box::pin(self.service.tables())
    }

    fn query(&self, query: Bytes) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(self.service.query(query))
    }

    fn report_metrics(&self) {
        self.service.report_metrics();
    }

    fn node_died(&self, node: NodeId) {
        self.service.node_died(node);
    }

    fn drain(&self, timeout: Duration) -> BoxFuture<'_, ()> {
        Box::pin(self.service.drain(timeout))
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.service.stop())
    }
}

/// The actor that receives the messages of a service.
struct Receiver<S> {
    running: Arc<Running<S>>,
    peers: Weak<Peers>,
}

impl<S: Service> Actor for Receiver<S> {
    type Args = (Arc<Running<S>>, Weak<Peers>);
    type Msg = Received<S::Msg>;

    async fn start((running, peers): Self::Args, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self { running, peers })
    }

    async fn handle(&mut self, msg: Self::Msg, _: &mut Context<Self>) -> Result<(), Fault> {
        self.running.started.wait().await;
        let Received { from, message } = msg;
        let missing = S::right(&message)
            .filter(|right| !self.peers.upgrade().is_some_and(|peers| peers.grants(from, *right)));
        match missing {
            Some(missing) => wire::discarding(rights::reason(missing), || drop(message)),
            None => self.running.service.handle(from, message).await,
        }
        Ok(())
    }
}

/// The status of a service on all nodes, as reported to an observer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServiceStatus<T> {
    /// The status by node, for the nodes that have the service and replied.
    pub nodes: BTreeMap<NodeId, T>,
    /// The nodes that did not reply in time, without those that have left or been declared dead.
    pub silent: Vec<NodeId>,
}

impl<T> ServiceStatus<T> {
    pub(crate) fn new(nodes: BTreeMap<NodeId, T>, silent: Vec<NodeId>) -> Self {
        Self { nodes, silent }
    }
}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|part| part.name())).finish()
    }
}

impl fmt::Debug for WeakNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WeakNode")
    }
}
