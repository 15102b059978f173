//! Asks the brokers for the lag while a stream does not advance, since its readers then no longer ask.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use mobula_connectors::Position;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::batch::PartitionId;
use crate::graph::{Graph, SourceSpec};
use crate::limits::PARTITIONS_MAX;
use crate::status::{PartitionStatus, StreamStatus};

const INTERVAL: Duration = Duration::from_secs(2);

/// Dropping this ends the asking.
pub(super) struct Lags {
    /// The number of the round of the checkpoint from which they are counted.
    pub(super) checkpoint: u64,
    by_name: Arc<Mutex<BTreeMap<String, u64>>>,
    _task: JoinSet<()>,
}

impl Lags {
    pub(super) fn start(
        graph: Arc<Graph>,
        checkpoint: u64,
        slots: Vec<u16>,
        positions: HashMap<PartitionId, Position>,
    ) -> Self {
        let (by_name, mut task) = (Arc::<Mutex<BTreeMap<_, _>>>::default(), JoinSet::new());
        let known = by_name.clone();
        task.spawn(async move {
            loop {
                for (source, slot) in graph.sources.iter().zip(&slots) {
                    // A source that cannot be reached keeps its last figures.
                    let lags = lags_of(source, *slot, &positions).await;
                    known.lock().extend(lags.unwrap_or_default());
                }
                sleep(INTERVAL).await;
            }
        });
        Self { checkpoint, by_name, _task: task }
    }

    /// Returns lags that leave the figures of a status as they are.
    pub(super) fn unknown(checkpoint: u64) -> Self {
        Self { checkpoint, by_name: Arc::default(), _task: JoinSet::new() }
    }

    pub(super) fn correct(&self, status: &mut StreamStatus) {
        for (name, &lag) in &*self.by_name.lock() {
            match status.partitions.iter_mut().find(|it| it.name == *name) {
                Some(partition) => {
                    (partition.lag, partition.is_idle) = (lag, partition.is_idle && lag == 0)
                }
                None => status.partitions.push(PartitionStatus {
                    name: name.clone(),
                    lag,
                    newest: None,
                    is_idle: false,
                }),
            }
        }
        status.lag = status.partitions.iter().map(|partition| partition.lag).sum();
    }
}

async fn lags_of(
    spec: &SourceSpec,
    slot: u16,
    positions: &HashMap<PartitionId, Position>,
) -> Option<Vec<(String, u64)>> {
    if spec.input.ends() {
        return None;
    }
    let count = spec.input.partitions().await.ok()?.min(PARTITIONS_MAX);
    let position = |number| positions.get(&PartitionId { source: slot, number }).cloned();
    let from: Vec<_> = (0..count).map(|number| (number, position(number as u16))).collect();
    let lags = spec.input.lags(&from).await.ok()?;
    Some(lags.into_iter().map(|(number, lag)| (spec.partition_name(number, count), lag)).collect())
}
