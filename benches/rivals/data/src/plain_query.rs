//! The query without a pipeline, by DataFusion alone.

use std::path::Path;
use std::sync::Arc;

use datafusion::dataframe::DataFrameWriteOptions;
use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::prelude::{ParquetReadOptions, SessionConfig, SessionContext};
use rivals_harness::Outcome;

use crate::ours::{BUDGET_BYTES, QUERY, TABLES};
use crate::query_memory::QueryMemory;

/// With the same kind of join and size of batches as the pipeline. It also has the same memory pool,
/// but with the whole budget, because it runs out of memory with its own.
pub(crate) async fn join_group(input: &Path, output: &Path) -> Outcome<()> {
    let config = SessionConfig::new()
        .with_target_partitions(2)
        .with_batch_size(256)
        .with_sort_spill_reservation_bytes(BUDGET_BYTES / 64)
        .set_bool("datafusion.execution.parquet.schema_force_view_types", false)
        .set_bool("datafusion.optimizer.prefer_hash_join", false);
    let limited = RuntimeEnvBuilder::new()
        .with_memory_pool(Arc::new(QueryMemory::new(BUDGET_BYTES, BUDGET_BYTES / 16)));
    let session = SessionContext::new_with_config_rt(config, limited.build_arc()?);
    for name in TABLES {
        session
            .register_parquet(name, input.join(name).to_string_lossy(), ParquetReadOptions::new())
            .await?;
    }
    let file = output.join("all.parquet");
    session
        .sql(QUERY)
        .await?
        .write_parquet(&file.to_string_lossy(), DataFrameWriteOptions::new(), None)
        .await?;
    Ok(())
}
