//! A peer that only sends status queries and takes no part in the cluster.
//!
//! An observer is admitted like any member, and declares in its hello that it is not a node (OV-1 to OV-3
//! of `status`). It listens on no address and hosts nothing.

mod check;
mod connect;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use mobula_actors::id::NodeId;
use mobula_actors::wire::Wire;
use mobula_actors::{CallError, DEADLINE_MAX, Engine, Protocol, Reply, Why};
use mobula_decisions::machine::SharedSort;
use mobula_net::{DialOutcome, Net};
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::time::Instant;

use self::connect::{Refused, Window, ask_of, meet, meet_any, words};
use crate::System;
use crate::builder::NodeBuilder;
use crate::cluster::Cluster;
use crate::error::NodeError;
use crate::extension::{Extension, ExtensionStatus};
use crate::members::boot::unix_ms;
use crate::members::member::Standing;
use crate::members::peers::origin_of;
use crate::members::quorum::Majority;
use crate::members::seeds::Seeds;
use crate::observe::status::{NODES_PER_ANSWER, NodeStatus, StatusQuery, StoreStatus};
use crate::placing::queue::Unplaced;
use crate::trees::lines::TreeLine;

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
    /// How that node counts the members.
    pub majority: Majority,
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
        // Smaller than the boot number of every node, and increasing like boot numbers (OV-3).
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
        let first = first(&cluster, &refused, &seeds, deadline_after(timeout)).await?;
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
        let deadline = deadline_after(timeout);
        let mut nodes = self.nodes(self.first, deadline).await?;
        let ask = |majority| StatusQuery::Majority { majority };
        let majority = ask_of(&self.cluster, self.first, deadline, ask).await?;
        let asked = self.each(&nodes, deadline, |count| StatusQuery::Actors { count });
        let answers: HashMap<_, _> = asked.await.into_iter().collect();
        let mut silent = Vec::new();
        for status in &mut nodes {
            status.actors = answers.get(&status.node).copied().flatten();
            if status.actors.is_none() && answers.contains_key(&status.node) {
                silent.push(status.node);
            }
        }
        Ok(Status { asked: self.first, nodes, silent, majority })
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
        silent.shared_sort();
        Ok(ExtensionStatus::new(nodes, silent))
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
        let deadline = deadline_after(timeout);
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
        let deadline = deadline_after(timeout);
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
        let deadline = deadline_after(timeout);
        let known = self.nodes(self.first, deadline).await?;
        let (mut nodes, mut silent) = (BTreeMap::new(), Vec::new());
        for (node, answer) in self.each(&known, deadline, question).await {
            match answer {
                Some(answer) => drop(nodes.insert(node, answer)),
                None => silent.push(node),
            }
        }
        silent.shared_sort();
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

/// Returns the first of the seeds that accepts the observer.
async fn first(
    cluster: &Cluster,
    refused: &Refused,
    seeds: &Seeds,
    deadline: Instant,
) -> Result<NodeId, ObserverError> {
    let mut keyed = seeds.keyed.iter();
    let mut unnamed = Some(&seeds.unnamed).filter(|unnamed| !unnamed.is_empty());
    let mut failure = ObserverError::Nobody;
    loop {
        let met = if let Some((key, address)) = keyed.next() {
            meet(cluster, refused, *key, address, deadline).await
        } else if let Some(endpoints) = unnamed.take() {
            meet_any(cluster, endpoints, deadline).await
        } else {
            return Err(failure);
        };
        let why = match met {
            Ok(node) => {
                let asked = ask_of(cluster, node, deadline, |count| StatusQuery::Actors { count });
                match asked.await {
                    Ok(_) => return Ok(node),
                    Err(denied @ CallError::Rejected(Why::Denied(_))) => return Err(denied.into()),
                    // The connection was established on this side, and refused by the other.
                    Err(_) => words(&DialOutcome::Denied),
                }
            }
            Err(why) => why,
        };
        failure = ObserverError::Unreached { why };
    }
}

fn deadline_after(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(DEADLINE_MAX)
}
