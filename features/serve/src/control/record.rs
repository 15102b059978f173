//! What a standby needs, beside the current spec, to continue a service exactly as it is.

use std::collections::BTreeMap;
use std::time::Duration;

use mobula_actors::id::NodeId;
use serde::{Deserialize, Serialize};

use crate::control::version::StoredSpec;

/// What the ids of the children begin with, for the regular replicas and for those of the canary.
pub(crate) const LABELS: [&str; 2] = ["replica", "canary"];

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The node of the controller.
    pub(crate) root: NodeId,
    /// The least and the most replicas.
    pub(crate) range: (usize, usize),
    pub(crate) canary: Option<StoredSpec>,
    pub(crate) history: RecordedHistory,
    /// The numbers of the last completed version and of the canary; 0 for none.
    pub(crate) current: [u64; 2],
    pub(crate) pools: [RecordedPool; 2],
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RecordedHistory {
    pub(crate) last_number: u64,
    /// When each version that is in use was deployed, since the Unix epoch.
    pub(crate) deployed: BTreeMap<u64, Duration>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RecordedPool {
    pub(crate) last_number: u64,
    /// The most nodes that have had replicas at the same time.
    pub(crate) width: usize,
    /// The replicas that have started.
    pub(crate) replicas: Vec<RecordedReplica>,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct RecordedReplica {
    pub(crate) number: u64,
    pub(crate) version: u64,
    pub(crate) node: NodeId,
    pub(crate) is_retiring: bool,
}

impl Record {
    /// Returns the nodes of the replicas, by their ids in the tree.
    pub(crate) fn children(&self) -> BTreeMap<String, NodeId> {
        let mut children = BTreeMap::new();
        for (index, pool) in self.pools.iter().enumerate() {
            let replicas = pool.replicas.iter();
            children.extend(replicas.map(|it| (child_id(LABELS[index], it.number), it.node)));
        }
        children
    }
}

pub(crate) fn child_id(label: &str, number: u64) -> String {
    format!("{label}-{number}")
}
