//! The types that release 0.3.0 has in this protocol. Its nodes refuse every message of a protocol in which
//! one type has another shape, so these must stay as they are.

use serde::{Deserialize, Serialize};

use crate::batch::Cause;
use crate::site::letters::ReaderPlan;
use crate::status::{self, PartitionStatus, SetAside, StageStatus, StreamState};
use crate::time::Millis;

/// No node sends this to one of a later release, since their definitions have other labels.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    stream: String,
    created_at: Millis,
    readers: Vec<ReaderPlan>,
    workers: Vec<usize>,
    watermark: Millis,
    skipped: Vec<Stamp>,
}

/// A status that is [packed](status::StreamStatus::packed).
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Status(#[serde(with = "StreamStatus")] pub(crate) status::StreamStatus);

#[derive(Debug, Serialize, Deserialize)]
struct Stamp {
    time: Millis,
    cause: Cause,
    offset: u64,
    path: Vec<u8>,
}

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
