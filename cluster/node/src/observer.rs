//! A peer that only sends status queries and takes no part in the cluster.
//!
//! An observer is admitted like any member, and declares in its hello that it is not a node (OV-1 to OV-3
//! of `status`). It listens on no address and hosts nothing.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{StreamExt, stream};
use mobula_actors::id::{NodeId, PeerKey};
use mobula_actors::wire::Wire;
use mobula_actors::{CallError, Engine, Protocol, Reply, Why};
use parking_lot::{Mutex, MutexGuard};
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::System;
use crate::builder::NodeBuilder;
use crate::cluster::Cluster;
use crate::error::NodeError;
use crate::extension::{Extension, ExtensionStatus};
use crate::members::boot::unix_ms;
use crate::members::member::Standing;
use crate::members::peers::origin_of;
use crate::members::seeds::Seeds;
use crate::observe::status::{NODES_PER_ANSWER, NodeStatus, StatusQuery, StoreStatus};
use crate::placing::queue::Unplaced;
use crate::routing::frames::REPLY;
use crate::trees::lines::TreeLine;
use mobula_net::{DialOutcome, Inbound, Link, Message, Net, NetError};

/// Nodes that are queried at the same time.
const ASKED_AT_A_TIME: usize = 32;

/// A peer that reads the status of a cluster without being a member of it. Dropping it disconnects it.
#[derive(Debug)]
pub struct Observer {
    cluster: Arc<Cluster>,
    refused: Arc<Refused>,
    /// The first of the given nodes that accepted the observer.
    first: NodeId,
    _runtime: System,
}

/// The nodes of a cluster, ordered by id.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The node whose view this is.
    pub asked: NodeId,
    /// All nodes in that view, including the queried node.
    pub nodes: Vec<NodeStatus>,
    /// Nodes in that view that are not gone and did not reply in time.
    pub silent: Vec<NodeId>,
}

/// The supervision trees of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Trees {
    /// The lines of each node that replied.
    pub nodes: BTreeMap<NodeId, Vec<TreeLine>>,
    /// The nodes that are not gone and did not reply in time.
    pub silent: Vec<NodeId>,
}

/// The objects of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stores {
    /// The store of each node that replied.
    pub nodes: BTreeMap<NodeId, StoreStatus>,
    /// The nodes that are not gone and did not reply in time.
    pub silent: Vec<NodeId>,
}

/// The demand in a cluster for which no node has the capacity.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pending {
    /// The demand that was placed from each node that replied.
    pub nodes: BTreeMap<NodeId, Unplaced>,
    /// The nodes that are not gone and did not reply in time.
    pub silent: Vec<NodeId>,
}

/// An error of an observer.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ObserverError {
    /// The key, the certificate or the network is invalid or failed.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// No address of a node was given.
    #[error("no node to connect to: name one by its address /ip4/HOST/tcp/PORT/p2p/KEY")]
    Nobody,
    /// No node accepted the observer.
    #[error("no node accepted this observer: {why}")]
    Unreached {
        /// The error of the last attempt.
        why: String,
    },
    /// The queried node did not answer.
    #[error("the node did not answer: {0}")]
    Unanswered(#[from] CallError),
}

impl NodeBuilder {
    /// Connects to one of the configured seeds as an observer, within `timeout`. It uses the identity and
    /// the certificate (or list of members) of this builder. Hosted kinds, capacity and listening addresses
    /// are ignored. Give the observer a key of its own, since the key of a running node is refused.
    ///
    /// # Errors
    /// Returns [`ObserverError`]. In that case, no connection or task remains.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime, like `tokio::spawn`.
    pub async fn observe(mut self, timeout: Duration) -> Result<Observer, ObserverError> {
        let seeds = self.take_seeds()?;
        // Smaller than the boot number of every node, and increasing like those (OV-3).
        let boot = unix_ms() / 2;
        let mut config = self.take_config(boot)?;
        config.observer = true;
        let id = NodeId { key: config.identity.peer_key(), boot };
        let runtime = System::start().map_err(NodeError::System)?;
        let engine = Engine::new(origin_of(id), Handle::current());
        let system =
            runtime.handle().map_or_else(|| engine.clone(), |handle| engine.beside(handle));
        let cluster = Cluster::new(self.foundation(id, &engine, &system, Seeds::default())?);
        let refused = Arc::<Refused>::default();
        let window = Window { cluster: Arc::downgrade(&cluster), refused: refused.clone() };
        let starting = system.runtime().spawn(Net::start(config, Arc::new(window)));
        let started = starting.await.map_err(|failed| std::io::Error::other(failed).into());
        cluster.peers.set_net(Some(started.and_then(|net| net.map_err(NodeError::Net))?));
        let first = first(&cluster, &refused, &seeds, Instant::now() + timeout).await?;
        Ok(Observer { cluster, refused, first, _runtime: runtime })
    }
}

impl Observer {
    /// Returns the nodes in the view of the first node. Each of them reports the number of its actors. If
    /// some do not reply, this takes the full `timeout`.
    ///
    /// # Errors
    /// Returns [`ObserverError::Unanswered`] if the first node does not reply.
    pub async fn status(&self, timeout: Duration) -> Result<Status, ObserverError> {
        let deadline = Instant::now() + timeout;
        let mut nodes = self.nodes(self.first, deadline).await?;
        let asked = self.each(&nodes, deadline, |count| StatusQuery::Actors { count });
        let answers: HashMap<_, _> = asked.await.into_iter().collect();
        let mut silent = Vec::new();
        for status in &mut nodes {
            status.actors = answers.get(&status.node).copied().flatten();
            if status.actors.is_none() && answers.contains_key(&status.node) {
                silent.push(status.node);
            }
        }
        Ok(Status { asked: self.first, nodes, silent })
    }

    /// Returns the supervision trees of all nodes in the view of the first node. If some do not reply, this
    /// takes the full `timeout`.
    ///
    /// # Errors
    /// Returns [`ObserverError::Unanswered`] if the first node does not reply.
    pub async fn trees(&self, timeout: Duration) -> Result<Trees, ObserverError> {
        let (nodes, silent) = self.all(timeout, |lines| StatusQuery::Trees { lines }).await?;
        Ok(Trees { nodes, silent })
    }

    /// Returns the objects of all nodes in the view of the first node. If some do not reply, this takes the
    /// full `timeout`.
    ///
    /// # Errors
    /// Returns [`ObserverError::Unanswered`] if the first node does not reply.
    pub async fn objects(&self, timeout: Duration) -> Result<Stores, ObserverError> {
        let (nodes, silent) = self.all(timeout, |objects| StatusQuery::Objects { objects }).await?;
        Ok(Stores { nodes, silent })
    }

    /// Returns the demand that was placed from all nodes in the view of the first node and found no
    /// capacity. If some nodes do not reply, this takes the full `timeout`.
    ///
    /// # Errors
    /// Returns [`ObserverError::Unanswered`] if the first node does not reply.
    pub async fn pending(&self, timeout: Duration) -> Result<Pending, ObserverError> {
        let (nodes, silent) = self.all(timeout, |demand| StatusQuery::Pending { demand }).await?;
        Ok(Pending { nodes, silent })
    }

    /// Returns the status of an extension's instances on all nodes in the view of the first node. If some do
    /// not reply, this takes the full `timeout`.
    ///
    /// # Errors
    /// Returns [`ObserverError::Unanswered`] if the first node does not reply.
    pub async fn extension<S: Extension>(
        &self,
        timeout: Duration,
    ) -> Result<ExtensionStatus<S::Status>, ObserverError> {
        let ask = |status| StatusQuery::Service { name: S::Msg::NAME.into(), status };
        let (answers, mut silent) = self.all(timeout, ask).await?;
        let mut nodes = BTreeMap::new();
        for (node, status) in answers {
            let Some(status) = status else { continue };
            match postcard::from_bytes(&status) {
                Ok(status) => drop(nodes.insert(node, status)),
                // The node has another version of the extension.
                Err(_) => silent.push(node),
            }
        }
        silent.sort_unstable();
        Ok(ExtensionStatus::new(nodes, silent))
    }

    #[doc(hidden)]
    pub async fn service<S: Extension>(
        &self,
        timeout: Duration,
    ) -> Result<ExtensionStatus<S::Status>, ObserverError> {
        self.extension::<S>(timeout).await
    }

    /// Returns the nodes in the view of `node`, or of the first node, without querying them.
    ///
    /// Unstable.
    ///
    /// # Errors
    /// Returns the errors of any call.
    pub async fn view(
        &self,
        node: Option<&NodeStatus>,
        timeout: Duration,
    ) -> Result<Vec<NodeStatus>, CallError> {
        let deadline = Instant::now() + timeout;
        let asked = match node {
            Some(node) => self.connect(node, deadline).await?,
            None => self.first,
        };
        self.nodes(asked, deadline).await
    }

    /// Sends an encoded query to the instance of an extension on one node.
    ///
    /// Unstable.
    ///
    /// # Errors
    /// Returns the errors of any call.
    pub async fn query<S: Extension>(
        &self,
        node: &NodeStatus,
        query: Vec<u8>,
        timeout: Duration,
    ) -> Result<Option<Vec<u8>>, CallError> {
        let deadline = Instant::now() + timeout;
        if self.connect(node, deadline).await? != node.node {
            return Err(CallError::Rejected(Why::Unreachable));
        }
        let ask = |answer| StatusQuery::Query { name: S::Msg::NAME.into(), query, answer };
        ask_of(&self.cluster, node.node, deadline, ask).await
    }

    /// Connects to the current incarnation of a node.
    async fn connect(&self, node: &NodeStatus, deadline: Instant) -> Result<NodeId, CallError> {
        let met = meet(&self.cluster, &self.refused, node.node.key, &node.address, deadline).await;
        met.map_err(|_| CallError::Rejected(Why::Unreachable))
    }

    /// Queries all nodes in the view of the first node. Returns the answers, and the nodes that did not
    /// reply.
    async fn all<T: Wire>(
        &self,
        timeout: Duration,
        question: impl Fn(Reply<T>) -> StatusQuery + Copy + Send,
    ) -> Result<(BTreeMap<NodeId, T>, Vec<NodeId>), ObserverError> {
        let deadline = Instant::now() + timeout;
        let known = self.nodes(self.first, deadline).await?;
        let (mut nodes, mut silent) = (BTreeMap::new(), Vec::new());
        for (node, answer) in self.each(&known, deadline, question).await {
            match answer {
                Some(answer) => drop(nodes.insert(node, answer)),
                None => silent.push(node),
            }
        }
        silent.sort_unstable();
        Ok((nodes, silent))
    }

    async fn nodes(&self, asked: NodeId, deadline: Instant) -> Result<Vec<NodeStatus>, CallError> {
        let mut nodes: Vec<NodeStatus> = Vec::new();
        loop {
            let after = nodes.last().map(|status| status.node);
            let ask = |nodes| StatusQuery::Nodes { after, nodes };
            let more = ask_of(&self.cluster, asked, deadline, ask).await?;
            let last = more.len() < NODES_PER_ANSWER;
            nodes.extend(more);
            if last {
                return Ok(nodes);
            }
        }
    }

    /// Queries all nodes that are not gone, with `None` for each one that does not reply in time.
    async fn each<'a, T: Wire>(
        &self,
        nodes: &'a [NodeStatus],
        deadline: Instant,
        question: impl Fn(Reply<T>) -> StatusQuery + Copy + Send,
    ) -> Vec<(NodeId, Option<T>)> {
        let living = nodes.iter().filter(|status| status.standing != Standing::Gone);
        let ask = |status: &'a NodeStatus| async move {
            let key = status.node.key;
            let met = meet(&self.cluster, &self.refused, key, &status.address, deadline).await;
            let answer = match met {
                Ok(node) if node == status.node => {
                    ask_of(&self.cluster, node, deadline, question).await.ok()
                }
                _ => None,
            };
            (status.node, answer)
        };
        // Relayed nodes come last, when the relays are connected.
        let (relayed, direct): (Vec<_>, Vec<_>) = living.partition(|it| it.address.is_empty());
        let [direct, relayed] = [direct, relayed].map(|nodes| {
            let answers: Vec<_> = nodes.into_iter().map(ask).collect();
            stream::iter(answers).buffer_unordered(ASKED_AT_A_TIME)
        });
        direct.chain(relayed).collect().await
    }
}

/// The outcomes of failed dials, until the next attempt.
#[derive(Debug, Default)]
struct Refused(Mutex<HashMap<PeerKey, DialOutcome>>);

impl Refused {
    fn all(&self) -> MutexGuard<'_, HashMap<PeerKey, DialOutcome>> {
        self.0.lock()
    }
}

async fn first(
    cluster: &Cluster,
    refused: &Refused,
    seeds: &[(PeerKey, String)],
    deadline: Instant,
) -> Result<NodeId, ObserverError> {
    let mut why = None;
    for (key, address) in seeds {
        match meet(cluster, refused, *key, address, deadline).await {
            Ok(node) => {
                let asked = ask_of(cluster, node, deadline, |count| StatusQuery::Actors { count });
                match asked.await {
                    Ok(_) => return Ok(node),
                    Err(denied @ CallError::Rejected(Why::Denied(_))) => return Err(denied.into()),
                    // The connection was established on this side, and refused by the other.
                    Err(_) => why = Some(words(&DialOutcome::Denied)),
                }
            }
            Err(failed) => why = Some(failed),
        }
    }
    why.map_or(Err(ObserverError::Nobody), |why| Err(ObserverError::Unreached { why }))
}

/// Queries a connected node, for as long as the connection lasts.
async fn ask_of<T: Wire>(
    cluster: &Cluster,
    node: NodeId,
    deadline: Instant,
    question: impl FnOnce(Reply<T>) -> StatusQuery,
) -> Result<T, CallError> {
    let looks = cluster.peers.module(node).ok_or(CallError::Rejected(Why::NoRoute))?;
    let cut = async {
        loop {
            let changed = cluster.peers.changed.notified();
            if cluster.peers.link(node).is_none() {
                return;
            }
            changed.await;
        }
    };
    tokio::select! {
        answer = looks.call(question).timeout(deadline.saturating_duration_since(Instant::now())) => answer,
        () = cut => Err(CallError::Rejected(Why::Unreachable)),
    }
}

/// Connects to a node, or returns the reason why that failed.
async fn meet(
    cluster: &Cluster,
    refused: &Refused,
    key: PeerKey,
    address: &str,
    deadline: Instant,
) -> Result<NodeId, String> {
    refused.all().remove(&key);
    let linked = || cluster.peers.net(|net| net.link(&key)).flatten().map(|link| link.node());
    let met = async {
        let mut dialled = false;
        loop {
            let changed = cluster.peers.changed.notified();
            if let Some(node) = linked().filter(|node| cluster.peers.link(*node).is_some()) {
                return Ok(node);
            }
            if let Some(outcome) = refused.all().remove(&key) {
                return Err(words(&outcome));
            }
            if !dialled {
                match cluster.peers.dial(key, address) {
                    Err(NetError::Busy) => {}
                    Err(error) => return Err(error.to_string()),
                    Ok(()) => dialled = true,
                }
            }
            changed.await;
        }
    };
    let late = |_| Err(format!("{address} did not answer in time"));
    tokio::time::timeout_at(deadline, met).await.unwrap_or_else(late)
}

fn words(outcome: &DialOutcome) -> String {
    match outcome {
        DialOutcome::Refused => {
            "nothing listens at its address: check the address and start the node".into()
        }
        DialOutcome::TimedOut => "the node did not answer in time".into(),
        DialOutcome::Denied => "it was turned away: admit its key to the cluster (see \
             `mobula admit`), and do not use the key of a running node"
            .into(),
        DialOutcome::WrongKey => {
            "a node with another key answers at its address: check the address".into()
        }
        DialOutcome::Other(why) => why.clone(),
    }
}

/// The network events that matter to an observer: connections and answers.
struct Window {
    cluster: Weak<Cluster>,
    refused: Arc<Refused>,
}

impl Inbound for Window {
    fn connected(&self, node: NodeId, link: Link, _: String) {
        let Some(cluster) = self.cluster.upgrade() else { return };
        cluster.peers.add_link(node, link);
        cluster.peers.changed.notify_waiters();
    }

    fn disconnected(&self, node: NodeId, _: bool, unwritten: Vec<Message>) {
        let Some(cluster) = self.cluster.upgrade() else { return };
        cluster.peers.remove_link(node);
        // The node may accept the connection and close it again before `meet` has seen it.
        self.refused.all().insert(node.key, DialOutcome::Denied);
        drop(unwritten);
        cluster.routing.calls.fail_all(node);
        cluster.peers.changed.notify_waiters();
    }

    fn dial_outcome(&self, peer: PeerKey, outcome: DialOutcome) {
        self.refused.all().insert(peer, outcome);
        if let Some(cluster) = self.cluster.upgrade() {
            cluster.peers.changed.notify_waiters();
        }
    }

    fn message(&self, from: NodeId, _: &Link, message: Message) {
        let Some(cluster) = self.cluster.upgrade() else { return };
        if message.kind == REPLY && cluster.routing.answered(from, &(&message).into()).is_none() {
            cluster.peers.net(|net| net.accuse(&from.key));
        }
    }
}
