//! The form in which the status of a stream travels between nodes. Nodes of 0.5.0 read no other.

use serde::{Deserialize, Serialize};

use crate::status::{self, PartitionStatus, SetAside, StageStatus, StreamState};
use crate::time::Millis;

/// A status that is [packed](status::StreamStatus::packed).
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Status(#[serde(with = "StreamStatus")] pub(crate) status::StreamStatus);

#[derive(Serialize, Deserialize)]
#[serde(remote = "status::StreamStatus", rename = "StreamStatus")]
struct StreamStatus {
    name: String,
    state: StreamState,
    reason: Option<String>,
    nodes: usize,
    records: u64,
    lag: u64,
    late: u64,
    bad: u64,
    latest_bad: Vec<SetAside>,
    watermark: Option<Millis>,
    held_back_by: Option<String>,
    checkpoint_at: Option<Millis>,
    partitions: Vec<PartitionStatus>,
    stages: Vec<StageStatus>,
    #[serde(skip)]
    left_out: u64,
    #[serde(skip)]
    warnings: Vec<String>,
}
