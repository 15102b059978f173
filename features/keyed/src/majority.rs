//! Keeps the hosts in the minority of a partition from serving, if their kind has `OnPartition::Wait`.
//!
//! Invariant **KJ-1**: after it has lost sight of a host, such a node claims no shard and acknowledges no checkpoint,
//! until most of the known nodes have answered it. That side is the one that goes on when the partition ends.

use std::sync::Arc;

use mobula_actors::Kind;
use mobula_actors::id::NodeId;
use mobula_node::extension;
use parking_lot::Mutex;

use crate::limits::VIEW_INTERVAL;
use crate::sharding::View;
use crate::shards::Shards;

/// What a host knows of its side. It stays empty for a kind that serves on all sides.
#[derive(Default)]
pub(crate) struct Majority(Mutex<Side>);

#[derive(Default)]
struct Side {
    /// The hosts of the latest view that needed no proof, or has got it.
    hosts: Vec<NodeId>,
    /// The latest attempt at a proof has failed.
    is_minority: bool,
}

impl Majority {
    pub(crate) fn is_lost(&self) -> bool {
        self.0.lock().is_minority
    }

    /// Whether a node may do without the hosts that this view lacks (KJ-1).
    pub(crate) fn vouches_for(&self, view: &View) -> bool {
        let side = self.0.lock();
        !side.is_minority && side.hosts.iter().all(|host| view.hosts.binary_search(host).is_ok())
    }
}

impl<A: Kind> Shards<A> {
    /// Asks for a majority whenever a host has gone, until the node ends.
    pub(crate) async fn follow_majority(self: Arc<Self>) {
        while let Some(node) = self.directory.node() {
            let view = self.directory.view();
            let proof = extension::reaches_majority(&node);
            drop(node);
            if self.majority.vouches_for(&view) || proof.await {
                *self.majority.0.lock() = Side { hosts: view.hosts.clone(), is_minority: false };
            } else {
                if !std::mem::replace(&mut self.majority.0.lock().is_minority, true) {
                    tracing::error!(
                        target: "mobula::keyed", kind = A::NAME,
                        "this node serves no key until it reaches most of the nodes: check the network, or add nodes"
                    );
                }
                self.activations.evict(|_| true);
            }
            tokio::time::sleep(VIEW_INTERVAL).await;
        }
    }
}
