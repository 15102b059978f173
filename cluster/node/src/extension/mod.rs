//! Extensions: parts of a node that are built on top of this library.
//!
//! [`NodeBuilder::with`] adds an [`Extension`] to a node. The instances on all nodes of a cluster
//! exchange messages in a protocol of their own, with the same checks as for the node's own
//! modules. An extension answers status queries, reports metrics, and takes part when the node is
//! drained or stopped.
//!
//! The functions of this module reach into the node, as tasks, journals and serving do. They and all
//! else that says *Unstable* can change in any release.

mod internals;
pub(crate) mod running;

use std::collections::BTreeMap;
use std::fmt;
use std::future::{Future, ready};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::id::NodeId;
use mobula_actors::observe::Probe;
use mobula_actors::wire::Wire;
use mobula_actors::{ActorRef, Fault, Protocol};
use mobula_net::Verb;

pub use self::internals::{
    ENDED_FOR_MEMORY, REFUSED_FOR_MEMORY, add_label, carrier, code_right, could_hold,
    describe_exit, engine, exempt_from_size_limit, fenced, gone, has_died, has_own_right,
    has_sure_majority, hold_room, hosted, is_of_previous_release, joined, lacks_right, lend_cores,
    node_of, prepare, reaches_majority, ready_when, reclaim_cores, running_with_label,
    set_authority, started, trees_of,
};
pub(crate) use self::running::Extensions;
#[doc(hidden)]
pub use crate::access::requests::{Effect, Guard, REQUESTS, Row};
use crate::builder::NodeBuilder;
pub use crate::builder::Prepare;
use crate::check::{Description, Finding};
pub use crate::hosting::exclusive::{OwnershipAuthority, Permit};
pub use crate::observe::table::{StatusTable, StatusValue};
pub use crate::observe::timeline::TimelineBar;
pub use crate::placing::claims::HeldRoom;
#[doc(hidden)]
pub use crate::placing::failed_drivers::driver_failure_label;
pub use crate::routing::oversized::Exemption;
pub use crate::trees::stored_root::StoredRoot;
use crate::{Inner, Node};

/// A part of a node that exchanges messages with its counterparts on the other nodes.
///
/// Messages between the instances need no credit and are meant for small requests: they wait in the
/// mailbox until the extension has handled the earlier messages, and a member that floods a node is
/// disconnected. Use ordinary actors for large or frequent messages; an extension can hand out
/// references to them.
///
/// # Examples
/// An extension that reports how many jobs wait on each node:
/// ```
/// # mod mobula {
/// #     pub use mobula_net as net;
/// #     pub use mobula_node::extension;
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
/// use mobula::extension::Extension;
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
/// impl Extension for Jobs {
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
/// let jobs = node.extension_on::<Jobs>(here).expect("it runs");
/// assert_eq!(jobs.call(JobMsg::Waiting).await?, 0);
/// # node.stop().await;
/// # Ok(())
/// # }
/// ```
pub trait Extension: Send + Sync + 'static {
    /// The protocol between the instances on different nodes. Its name is also the name of the
    /// extension.
    type Msg: Protocol;

    /// The status that an instance reports to observers; `()` for none. It cannot contain
    /// references or payloads.
    type Status: Wire;

    /// Returns the right that another node needs to send this message, or `None` if every member
    /// may send it. A message whose sender lacks the right is not handled, and its callers get
    /// `Rejected`. Mobula's own extensions return `None`, since the node has a table of their rights.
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

    /// Returns further tables for the page with this name, such as the steps of a workflow. Search
    /// and `mobula why` also ask for names that [`tables`](Self::tables) does not list, and for
    /// the names of other extensions. Tables without rows are left out.
    fn details(&self, _name: &str) -> impl Future<Output = Vec<StatusTable>> + Send {
        ready(Vec::new())
    }

    /// Returns what this instance adds to the timeline of tasks. Of each node, the 200 bars that end
    /// last are shown.
    fn timeline(&self) -> Vec<TimelineBar> {
        Vec::new()
    }

    /// Answers an encoded query of an observer, which must not change anything (OV-1).
    ///
    /// Unstable.
    fn query(&self, _query: Bytes) -> impl Future<Output = Option<Bytes>> + Send {
        ready(None)
    }

    /// Returns a probe that is notified of the runs and turns of the actors on this node.
    ///
    /// Unstable.
    fn probe(&self) -> Option<Arc<dyn Probe>> {
        None
    }

    /// Adds the types that the extension sends or stores, and facts about it, for `mobula check`. This is
    /// also called on an instance that is never started.
    fn describe(&self, _program: &mut Description) {}

    /// Says what a deploy of this instance would do to a running version with these
    /// [facts](Description::fact). `mobula check` calls this instead of [`start`](Self::start), and it must
    /// change nothing.
    fn findings(&self, _running: &Description) -> impl Future<Output = Vec<Finding>> + Send {
        ready(Vec::new())
    }

    /// Called once the node runs, before the first message. The extension must not store a [`Node`],
    /// because the node would then never end.
    ///
    /// # Errors
    /// If this returns an error, the node does not start.
    fn start(&self, _node: &WeakNode) -> impl Future<Output = Result<(), Fault>> + Send {
        ready(Ok(()))
    }

    /// Updates gauges and counters. Called every 10 s. The gauges and counters of [`mobula_actors::observe`]
    /// reach every recorder that receives the metrics of the node; the macros of the crate `metrics` only
    /// reach recorders of their own version.
    fn report_metrics(&self) {}

    /// Called when another node has been declared dead or has left. This must not block.
    fn node_died(&self, _node: NodeId) {}

    /// Whether other nodes have all the copies that this instance wants them to have. A simulation that fails one
    /// node at a time waits for that.
    ///
    /// Unstable.
    fn has_made_copies(&self) -> bool {
        true
    }

    /// Called when the node is being drained. The extension hands over everything that other nodes
    /// can continue, within `timeout`.
    fn drain(&self, _timeout: Duration) -> impl Future<Output = ()> + Send {
        ready(())
    }

    /// Called when the node stops. Its trees, actors and connections still run; they end when this
    /// returns, or after 12 s.
    fn stop(&self) -> impl Future<Output = ()> + Send {
        ready(())
    }
}

/// A weak reference to a node, which an [`Extension`] can store without keeping its node alive.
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
    /// Adds an extension to the node. Other nodes can reach it if they have the same extension.
    pub fn with<S: Extension>(mut self, extension: S) -> Self {
        self.extensions.add(extension);
        self
    }
}

impl Node {
    /// Returns a reference to this node that does not keep it alive.
    #[must_use]
    pub fn downgrade(&self) -> WeakNode {
        WeakNode(Arc::downgrade(&self.0))
    }

    /// Returns the instance of an extension on this node, or `None` if the node was built without it.
    #[must_use]
    pub fn extension<S: Extension>(&self) -> Option<Arc<S>> {
        self.cluster()?.extensions.find()
    }

    /// Whether another node has a right on this node. An extension checks this before it sends data
    /// that the other node has not asked for. Without a connection the answer is false; in a large
    /// cluster, one is then opened for the next check.
    #[must_use]
    pub fn grants(&self, peer: NodeId, right: Verb) -> bool {
        let Some(peers) = self.cluster().map(|cluster| &cluster.peers) else { return false };
        peers.ensure_link(peer);
        peers.grants(peer, right)
    }

    /// Whether another node may start actors of a kind on this node, regardless of its quotas.
    #[must_use]
    pub fn grants_start(&self, peer: NodeId, kind: &str) -> bool {
        let link = self.cluster().and_then(|cluster| cluster.peers.link_with_rights(peer));
        self.id() == Some(peer) || link.is_some_and(|link| link.may_start(kind, || [0; 5]).is_ok())
    }

    /// Returns the [tables](Extension::tables) of all extensions on this node, and the tables of its topics,
    /// its dead letters, a lost majority and the lost state of trees if it has any.
    pub async fn extension_tables(&self) -> Vec<StatusTable> {
        let Some(cluster) = self.cluster() else { return Vec::new() };
        let mut tables = cluster.extensions.tables().await;
        tables.extend(crate::observe::table::lost_majority(&self.majority()));
        tables.extend(crate::observe::topics::table(&cluster.topics));
        tables.extend(cluster.trees.losses.table());
        tables.extend(crate::observe::table::dead_letters(&self.0.engine));
        tables
    }

    /// Returns the [details](Extension::details) that the extensions on this node have for a name.
    pub async fn extension_details(&self, name: &str) -> Vec<StatusTable> {
        let Some(cluster) = self.cluster() else { return Vec::new() };
        cluster.extensions.details(name).await
    }

    /// Returns the [timelines](Extension::timeline) of all extensions on this node.
    #[must_use]
    pub fn extension_timeline(&self) -> Vec<TimelineBar> {
        self.cluster().map_or_default(|cluster| cluster.extensions.timeline())
    }

    /// Returns a reference to the instance of an extension on a node, which may be this node. Messages
    /// to a node without the extension are refused. Returns `None` if this node is not part of a
    /// cluster or is stopping.
    #[must_use]
    pub fn extension_on<S: Extension>(&self, node: NodeId) -> Option<ActorRef<S::Msg>> {
        self.cluster()?.peers.module(node)
    }
}

/// The status of an extension on all nodes, as reported to an observer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExtensionStatus<T> {
    /// The status by node, for the nodes that have the extension and replied.
    pub nodes: BTreeMap<NodeId, T>,
    /// The nodes that did not reply in time, without those that have left or been declared dead.
    pub silent: Vec<NodeId>,
}

impl<T> ExtensionStatus<T> {
    pub(crate) fn new(nodes: BTreeMap<NodeId, T>, silent: Vec<NodeId>) -> Self {
        Self { nodes, silent }
    }
}

impl fmt::Debug for WeakNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WeakNode")
    }
}
