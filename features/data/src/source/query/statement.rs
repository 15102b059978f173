//! A query with its tables, and the settings that keep DataFusion within the memory budget.

use std::sync::Arc;

use crate::control::cores;
use crate::source::Source;

/// Each partition sorts and merges on its own, which needs this much of the budget.
const PARTITION_BYTES_MIN: usize = 128 << 20;
/// The size of DataFusion's batches that its spilling copes with, as a fraction of a partition's memory.
const BATCHES_PER_PARTITION: usize = 256;

#[derive(Clone)]
pub(crate) struct Statement {
    pub(crate) text: String,
    pub(crate) tables: Vec<(String, Arc<dyn Source>)>,
    pub(crate) memory_bytes: usize,
    /// Whether one thread sees all rows in their order, so that sums of floats are the same in each run.
    pub(crate) is_serial: bool,
}

/// A way to run a query. Each needs less memory than the one before it, and more time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Attempt {
    /// A hash join cannot spill.
    HashJoins,
    SortMergeJoins,
    /// Each sort keeps batches of its spilled files in memory, and a query may have many sorts.
    SmallBatches,
}

impl Statement {
    pub(crate) fn attempts(&self) -> impl Iterator<Item = Attempt> {
        let first = self.has_one_large_table().then_some(Attempt::HashJoins);
        first.into_iter().chain([Attempt::SortMergeJoins, Attempt::SmallBatches])
    }

    /// The configuration of DataFusion, by the names in its manual.
    pub(crate) fn settings(&self, attempt: Attempt) -> [(&'static str, String); 6] {
        let blocks = self.tables.iter().flat_map(|(_, table)| &table.outline().blocks);
        let row_bytes =
            blocks.filter_map(|it| it.bytes.checked_div(it.rows)).max().unwrap_or(0).max(1);
        let batch_rows = (self.batch_bytes(attempt) / row_bytes as usize).clamp(1, 8_192);
        let reserve_bytes = self.partition_bytes() / 32;
        let partitions = if self.is_serial { 1 } else { self.partitions() };
        [
            ("datafusion.execution.target_partitions", partitions.to_string()),
            ("datafusion.execution.batch_size", batch_rows.to_string()),
            ("datafusion.execution.sort_spill_reservation_bytes", reserve_bytes.to_string()),
            ("datafusion.optimizer.prefer_hash_join", (attempt == Attempt::HashJoins).to_string()),
            ("datafusion.sql_parser.enable_ident_normalization", false.to_string()),
            ("datafusion.sql_parser.map_string_types_to_utf8view", false.to_string()),
        ]
    }

    pub(crate) fn batch_bytes(&self, attempt: Attempt) -> usize {
        let usual = self.partition_bytes() / BATCHES_PER_PARTITION;
        if attempt == Attempt::SmallBatches { usual / 8 } else { usual }
    }

    pub(crate) fn partition_bytes(&self) -> usize {
        self.memory_bytes / self.partitions()
    }

    /// With a single partition, DataFusion would plan a hash join whatever is preferred.
    fn partitions(&self) -> usize {
        (self.memory_bytes / PARTITION_BYTES_MIN).min(cores()).max(2)
    }

    /// Whether all tables but the largest easily fit into memory.
    fn has_one_large_table(&self) -> bool {
        let sizes = self
            .tables
            .iter()
            .map(|(_, it)| it.outline().blocks.iter().map(|it| it.bytes).sum::<u64>());
        sizes.clone().sum::<u64>() - sizes.max().unwrap_or(0) < self.memory_bytes as u64 / 16
    }
}
