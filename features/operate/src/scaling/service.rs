//! The part of the autoscaler on every node: it reports the load, and drains the node on request.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use futures::future::BoxFuture;
use mobula_actors::id::NodeId;
use mobula_actors::{Fault, Reply, SpawnBoxed, protocol};
use mobula_environments::PythonCode;
use mobula_net::Verb;
use mobula_node::extension::StoredRoot;
use mobula_node::limits::DRAIN_TIMEOUT_DEFAULT;
use mobula_node::{Extension, Member, Node, NodeStatus, StatusTable, StatusValue, WeakNode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use super::snapshot::{NodeLoad, Offer, Phase};
use crate::jobs::Jobs;
use crate::report::ROWS_MAX;

/// Marks the nodes that have this service.
pub(super) const LABEL: &str = "mobula.autoscaler";

type StartDriver = Box<dyn Fn(Node) -> BoxFuture<'static, Result<(), Fault>> + Send + Sync>;

pub(super) struct Scaling {
    start_driver: StartDriver,
    node: OnceLock<WeakNode>,
    drained: Arc<AtomicBool>,
    /// The decisions that were made on this node, the latest first.
    decisions: Mutex<VecDeque<(SystemTime, String, String)>>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum ScalingMsg {
    Load(Reply<Option<NodeLoad>>),
    /// Begins to drain the node, unless it has been given work since its last report.
    Drain(Reply<()>),
}
protocol!(ScalingMsg = "mobula.scaling/1", cold);

impl Scaling {
    pub(super) fn new(start_driver: StartDriver) -> Self {
        Self {
            start_driver,
            node: OnceLock::new(),
            drained: Arc::default(),
            decisions: Mutex::default(),
        }
    }

    pub(super) fn record(&self, decision: String, reason: String) {
        tracing::info!(target: "mobula::autoscaler", "autoscaler: {decision}: {reason}");
        let mut decisions = self.decisions.lock();
        decisions.push_front((SystemTime::now(), decision, reason));
        decisions.truncate(ROWS_MAX);
    }

    async fn load(&self, node: &Node) -> Option<NodeLoad> {
        // Read first: after the drain, no work can arrive between this and the figures below.
        let drained = self.drained.load(Ordering::SeqCst);
        let NodeStatus { total, free, kinds, labels, draining, .. } = own_status(node)?;
        let mut pending = node.pending();
        pending.truncate(ROWS_MAX);
        // A new node runs whichever version of a service it declares.
        #[cfg(feature = "cli")]
        for group in &mut pending {
            let labels = &mut group.demand.required_labels;
            labels.retain(|label| !mobula_command::declared::is_version_label(label));
        }
        let has_work = free != total
            || node.extension::<Jobs>().is_some_and(|jobs| jobs.has_work())
            || pending.iter().any(|group| group.waiting > 0)
            || node.store().objects().iter().any(|object| {
                Some(object.id.owner) == node.id() && !PythonCode::is_copy(node, object.id)
            })
            || has_trees(node).await;
        let phase = match (drained, draining) {
            (true, _) => Phase::Drained,
            (false, true) => Phase::Draining,
            (false, false) => Phase::Active,
        };
        Some(NodeLoad {
            free: Offer { capacity: free, kinds, labels },
            total,
            pending,
            has_work,
            phase,
        })
    }
}

impl Extension for Scaling {
    type Msg = ScalingMsg;
    type Status = ();

    fn right(_: &ScalingMsg) -> Option<Verb> {
        None
    }

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        let Some(node) = self.node.get_or_init(|| node.clone()).upgrade() else { return Ok(()) };
        (self.start_driver)(node).await
    }

    async fn handle(&self, _: NodeId, message: ScalingMsg) {
        let Some(node) = self.node.get().and_then(WeakNode::upgrade) else { return };
        let load = self.load(&node).await;
        match message {
            ScalingMsg::Load(reply) => reply.send(load),
            ScalingMsg::Drain(reply) => {
                if load.is_some_and(|load| !load.has_work && load.phase == Phase::Active) {
                    Handle::current().spawn_boxed(drain(node, self.drained.clone()));
                }
                reply.send(());
            }
        }
    }

    async fn status(&self) {}

    async fn tables(&self) -> Vec<StatusTable> {
        let mut table = StatusTable::new("Autoscaler decisions", ["Time", "Decision", "Reason"]);
        for (time, decision, reason) in self.decisions.lock().iter().cloned() {
            table.push([StatusValue::Time(time), decision.into(), reason.into()]);
        }
        // Visitors make no decisions.
        let is_visitor = |node: Node| node.members().first().is_some_and(Member::is_visitor);
        let is_visitor = self.node.get().and_then(WeakNode::upgrade).is_some_and(is_visitor);
        if is_visitor { Vec::new() } else { vec![table] }
    }
}

pub(super) fn own_status(node: &Node) -> Option<NodeStatus> {
    node.statuses().into_iter().find(|status| Some(status.node) == node.id())
}

async fn drain(node: Node, drained: Arc<AtomicBool>) {
    node.drain(DRAIN_TIMEOUT_DEFAULT).await;
    drained.store(true, Ordering::SeqCst);
}

/// Whether the node has a tree with children, other than that of a service which a standby would continue.
async fn has_trees(node: &Node) -> bool {
    let lines = node.tree_lines().await;
    let mut trees = lines.chunk_by(|_, next| next.depth > 0);
    trees.any(|tree| match tree {
        [root] => root.actor.is_none(),
        [root, ..] => !StoredRoot::has_successor(node, &root.name),
        [] => false,
    })
}
