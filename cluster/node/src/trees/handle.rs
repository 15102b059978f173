//! A handle to a tree on the cluster that works on every node.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::demand::Demand;
use mobula_actors::{ActorRef, CallError, Lost, Protocol, Reply, Why};
use thiserror::Error;
use tokio::time::{Instant, sleep};

use crate::Node;
use crate::trees::Trees;
use crate::trees::protocol::TreeMsg;
use crate::trees::requests::{RootRequest, TreeStatus};

/// How long a request to a tree on the cluster may take, including the wait for a new root.
pub const TREE_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before the root is looked up again.
const ASK_AGAIN: Duration = Duration::from_millis(20);

/// A tree [on the cluster](mobula_supervision::SupervisorSpec::on_cluster), addressed by its name.
///
/// Each request goes to the current root, and waits up to 30 s while the tree starts or is taken over. A
/// request whose future is dropped may still be carried out. The handle does not keep its node alive.
///
/// # Examples
/// ```
/// # async fn show(node: mobula_node::Node) -> Result<(), mobula_node::ClusterTreeError> {
/// let tickets = node.cluster_tree("tickets");
/// for line in tickets.status().await?.lines {
///     println!("{}: {} on {}", line.name, line.state, line.node);
/// }
/// tickets.remove("ticket-17").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct ClusterTree {
    trees: Weak<Trees>,
    name: String,
}

/// A failed request to a [`ClusterTree`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ClusterTreeError {
    /// No reachable node reports a tree with this name.
    #[error(
        "found no tree {0:?}: start it with `.on_cluster()`; this node needs the right `start` to find it"
    )]
    NotFound(String),
    /// The node has ended or is not part of a cluster.
    #[error("this node has ended or is not part of a cluster: use `Node::tree` for its own trees")]
    NoCluster,
    /// The root denied the request or did not answer in time.
    #[error("the request to the root of the tree failed: {0}")]
    Call(#[from] CallError),
}

impl Node {
    /// Returns a handle to the tree on the cluster with this name, wherever its root runs.
    #[must_use]
    pub fn cluster_tree(&self, name: impl Into<String>) -> ClusterTree {
        let trees = self.cluster().map(|cluster| Arc::downgrade(&cluster.trees));
        ClusterTree::new(trees.unwrap_or_default(), name.into())
    }
}

impl ClusterTree {
    /// Returns the root, the number of replicas and the state of the children.
    ///
    /// # Errors
    /// Fails if the tree cannot be reached, or if this node lacks the right `members`.
    pub async fn status(&self) -> Result<TreeStatus, ClusterTreeError> {
        let status = self.ask(TREE_REQUEST_TIMEOUT, RootRequest::Status).await?;
        let root = self.trees()?.peers.module(status.root).ok_or(ClusterTreeError::NoCluster)?;
        let message = |reply| TreeMsg::Root {
            name: self.name.clone(),
            request: RootRequest::SpecDiffers(reply),
        };
        // A root that has just left has nothing more to say.
        Ok(TreeStatus { spec_differs: root.call(message).await.ok().flatten(), ..status })
    }

    /// Returns a reference to a child, or `None` if there is no such child or it has stopped. The reference
    /// stays valid over restarts and take-overs. Messages of the wrong protocol are refused as incompatible.
    ///
    /// # Errors
    /// Fails if the tree cannot be reached, or if this node lacks the right `find`.
    pub async fn child<M: Protocol>(
        &self,
        id: &str,
    ) -> Result<Option<ActorRef<M>>, ClusterTreeError> {
        let address =
            self.ask(TREE_REQUEST_TIMEOUT, |reply| RootRequest::Child(id.into(), reply)).await?;
        let trees = self.trees()?;
        if let Some(address) = address {
            trees.routing.verify(address).await;
        }
        Ok(address.map(|address| ActorRef::at(&trees.peers.engine, trees.routing.clone(), address)))
    }

    /// Stops a child and removes it from the tree, if there is such a child. A child of the tree's original
    /// spec is started again by the next root.
    ///
    /// # Errors
    /// Fails if the tree cannot be reached, or if this node lacks the right `end`.
    pub async fn remove(&self, id: &str) -> Result<(), ClusterTreeError> {
        self.ask(TREE_REQUEST_TIMEOUT, |reply| RootRequest::Remove(id.into(), reply)).await
    }

    /// Starts the children of a tree that has given up, without waiting for the end of its pause. Returns
    /// `false` if the tree was not paused, and then changes nothing. A detached Python actor that has used up its
    /// restarts starts again from its [retained checkpoint](Node::retained_states).
    ///
    /// # Errors
    /// Fails if the tree cannot be reached, or if this node lacks the right `start`.
    pub async fn retry(&self) -> Result<bool, ClusterTreeError> {
        match self.ask(TREE_REQUEST_TIMEOUT, RootRequest::Retry).await {
            Err(error @ ClusterTreeError::NotFound(_)) => {
                self.ask_all(RootRequest::Retry).await.ok_or(error)
            }
            answer => answer,
        }
    }

    /// Deletes the [retained checkpoint](Node::retained_states) of a child that a deploy has removed, if there
    /// is one. A rollback then starts the child without a state.
    ///
    /// # Errors
    /// Fails if the tree cannot be reached, or if this node lacks the right `end`.
    pub async fn delete_retained(&self, id: &str) -> Result<(), ClusterTreeError> {
        let request = |reply| RootRequest::DeleteRetained(id.into(), reply);
        let of_ended = self.ask_all(request).await;
        match self.ask(TREE_REQUEST_TIMEOUT, request).await {
            Err(error @ ClusterTreeError::NotFound(_)) => of_ended.ok_or(error),
            answer => answer,
        }
    }

    /// Stops the tree for the whole cluster. Children that have not ended after `timeout` are killed.
    ///
    /// # Errors
    /// Fails if the tree cannot be reached, or if this node lacks the right `end`.
    pub async fn stop(&self, timeout: Duration) -> Result<(), ClusterTreeError> {
        let within = timeout.saturating_add(TREE_REQUEST_TIMEOUT);
        self.ask(within, |reply| RootRequest::Stop(timeout, reply)).await
    }

    /// Declares the spec that the tree has, with this demand for each child. The children restart with it once
    /// all nodes that declare the tree agree.
    ///
    /// # Errors
    /// Fails if the tree cannot be reached, or if its root does not tell its spec.
    #[doc(hidden)]
    pub async fn declare_demand(&self, demand: &Demand) -> Result<(), ClusterTreeError> {
        let began = Instant::now();
        while began.elapsed() < TREE_REQUEST_TIMEOUT {
            let root = self.ask(TREE_REQUEST_TIMEOUT, RootRequest::Status).await?.root;
            if self.trees()?.declare_demand(root, &self.name, demand).await {
                return Ok(());
            }
            sleep(ASK_AGAIN).await;
        }
        Err(CallError::Unknown(Lost::Deadline).into())
    }

    pub(super) fn new(trees: Weak<Trees>, name: String) -> Self {
        Self { trees, name }
    }

    /// Sends an idempotent request until the current root answers it.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        timeout: Duration,
        request: impl Fn(Reply<T>) -> RootRequest,
    ) -> Result<T, ClusterTreeError> {
        let began = Instant::now();
        while let Some(rest) = timeout.checked_sub(began.elapsed()) {
            let message =
                |reply| TreeMsg::Root { name: self.name.clone(), request: request(reply) };
            let root = self.root().await?;
            match root.call(message).timeout(rest).await {
                Ok(answer) => return Ok(answer),
                Err(error @ CallError::Rejected(Why::Denied(_) | Why::Incompatible(_))) => {
                    return Err(error.into());
                }
                Err(_) => sleep(ASK_AGAIN).await,
            }
        }
        Err(CallError::Unknown(Lost::Deadline).into())
    }

    /// Sends a request to all nodes, since any of them may keep a tree that has ended. Returns one of the answers.
    async fn ask_all<T: Send + 'static>(
        &self,
        request: impl Fn(Reply<T>) -> RootRequest,
    ) -> Option<T> {
        let peers = self.trees().ok()?.peers.clone();
        let nodes = peers.everybody_but_visitors().await.into_iter().chain([peers.id]);
        let modules = Vec::from_iter(nodes.filter_map(|node| peers.module(node)));
        let message = |reply| TreeMsg::Root { name: self.name.clone(), request: request(reply) };
        let calls = Vec::from_iter(modules.iter().map(|module| module.call(message).into_future()));
        join_all(calls).await.into_iter().flatten().next()
    }

    async fn root(&self) -> Result<ActorRef<TreeMsg>, ClusterTreeError> {
        let trees = self.trees()?;
        let root = trees.find_tree(&self.name).await;
        let root = root.ok_or_else(|| ClusterTreeError::NotFound(self.name.clone()))?;
        trees.peers.module(root).ok_or(ClusterTreeError::NoCluster)
    }

    fn trees(&self) -> Result<Arc<Trees>, ClusterTreeError> {
        self.trees.upgrade().ok_or(ClusterTreeError::NoCluster)
    }
}

impl fmt::Debug for ClusterTree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterTree({:?})", self.name)
    }
}
