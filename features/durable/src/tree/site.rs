//! What a tree needs from the node on which its root may run.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::Engine;
use mobula_actors::id::NodeId;
use mobula_keyed::limits::VIEW_INTERVAL;
use mobula_keyed::sharding::Directory;
use mobula_node::extension::StoredRoot;
use mobula_node::{Member, Standing};
use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep};

use super::format::Record;
use crate::changes::Changes;
use crate::codec::Name;
use crate::error::storable;
use crate::runtime::Runtime;

/// How long a tree waits after a full stop for the nodes on which its children ran.
const NODES_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Site {
    pub(super) name: Name,
    pub(super) me: NodeId,
    pub(super) engine: Engine,
    pub(super) root: StoredRoot,
    pub(super) runtime: Arc<Runtime>,
    /// The nodes that have the journal.
    pub(super) directory: Arc<Directory>,
    pub(super) stopping: Arc<SetOnce<()>>,
}

impl Site {
    pub(super) fn changes(&self) -> Changes {
        Changes::new(self.runtime.clone(), std::slice::from_ref(&self.directory))
    }

    /// Returns the living node with the same key.
    pub(super) fn incarnation(&self, node: NodeId) -> Option<NodeId> {
        self.member(node)
            .filter(|member| member.standing != Standing::Gone)
            .map(|member| member.node)
    }

    /// Whether the cluster knows that this incarnation has ended.
    pub(super) fn has_ended(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| {
            member.node.boot > node.boot
                || (member.node == node && member.standing == Standing::Gone)
        })
    }

    /// After a full stop, waits for the nodes of a tree, so that the first does not get all children.
    pub(super) async fn wait_for_nodes(&self, tree: &Record) {
        let nodes: BTreeSet<_> = tree.children.values().filter_map(|child| child.node).collect();
        let is_takeover =
            tree.root.is_some_and(|root| self.member(root).is_some_and(|known| known.node == root));
        if is_takeover || nodes.iter().all(|node| Some(*node) == tree.root) {
            return;
        }
        let deadline = Instant::now() + NODES_TIMEOUT;
        let is_settled = |member: Member| {
            member.standing == Standing::Gone || member.kinds.len() + member.labels.len() > 0
        };
        while !nodes.iter().all(|node| self.member(*node).is_some_and(is_settled))
            && Instant::now() < deadline
        {
            sleep(VIEW_INTERVAL).await;
        }
    }

    /// Waits until this node has ended or was declared dead.
    pub(super) async fn node_ended(&self) {
        self.directory.node_ended().await;
    }

    pub(super) fn report_left_out(&self, child: &str, why: &str) {
        let detail = storable(&format!("{child:?} of the tree {:?}: {why}", self.name.name));
        let runtime = self.runtime.clone();
        self.engine
            .runtime()
            .spawn(async move { runtime.report("child not restored", detail).await });
    }

    fn member(&self, node: NodeId) -> Option<Member> {
        self.runtime.members().into_iter().find(|member| member.node.key == node.key)
    }
}
