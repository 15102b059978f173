//! A query by DataFusion as a source.
//!
//! A query may return its rows in another order each time, so they cannot be numbered. The result is
//! therefore stored in the output folder first, and the pieces are cut from that file.

use std::fmt::Display;
use std::sync::Arc;

use datafusion::common::TableReference;
use datafusion::error::DataFusionError;
use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::prelude::{DataFrame, SQLOptions, SessionConfig, SessionContext};
use futures::TryStreamExt;
use tempfile::NamedTempFile;
use tokio::runtime::{Builder, Runtime};

use super::listing::{Format, Listing};
use super::query_memory::QueryMemory;
use super::{Outline, Source, chunks, parquet, table};
use crate::bad::{BadRow, Tolerance};
use crate::columns;
use crate::control::{Control, cores};
use crate::error::{DataError, Result};
use crate::output::{Output, ParquetWriter, QUERY_PREFIX};

/// Each partition sorts and merges on its own, which needs this much of the budget.
const PARTITION_BYTES_MIN: usize = 128 << 20;
/// The size of DataFusion's batches that its spilling copes with, as a fraction of a partition's memory.
const BATCHES_PER_PARTITION: usize = 256;

pub(crate) struct Query {
    pub(super) outline: Outline,
    statement: Statement,
    bad_share: f64,
    /// Operators compute for a long time, which must not delay the actors of the node.
    runtime: Runtime,
}

struct Statement {
    text: String,
    tables: Vec<(String, Arc<dyn Source>)>,
    memory_bytes: usize,
}

#[derive(Clone, Copy, PartialEq)]
enum Join {
    /// Faster, but cannot spill.
    Hash,
    SortMerge,
}

impl Query {
    pub(super) fn plan(
        text: &str,
        tables: Vec<(String, Arc<dyn Source>)>,
        memory_bytes: u64,
        bad_share: f64,
    ) -> Result<Self> {
        let runtime = Builder::new_multi_thread().enable_all().build().map_err(failed)?;
        let files = tables.iter().flat_map(|(_, table)| table.outline().files.clone()).collect();
        let names: Vec<_> =
            tables.iter().map(|(name, table)| describe_table(name, table.outline())).collect();
        let description = format!("the query `{text}` over {}", names.join(", "));
        let statement =
            Statement { text: text.into(), tables, memory_bytes: memory_bytes as usize };
        let frame = runtime
            .block_on(statement.plan(Join::SortMerge))
            .map_err(|cause| statement.refusal(&cause))?;
        let schema = columns::planned(frame.schema().as_arrow()).map_err(failed)?;
        Ok(Self {
            outline: Outline { description, files, schema, blocks: Vec::new() },
            statement,
            bad_share,
            runtime,
        })
    }

    /// The rows of the tables that cannot be read, and that the query leaves out.
    pub(super) fn bad_rows(&self) -> Result<Vec<BadRow>> {
        let mut all = Vec::new();
        for (_, source) in self.statement.tables.iter().filter(|it| !table::is_parquet(&*it.1)) {
            let tolerance = Tolerance::new(source.outline().rows(), self.bad_share, 0);
            for chunk in chunks(&**source) {
                let bad = chunk?.bad;
                bad.iter().try_for_each(|row| tolerance.add(1, row))?;
                all.extend(bad);
            }
        }
        Ok(all)
    }

    /// Runs the query, unless an earlier run has stored its result.
    pub(super) fn result(&self, output: &Output, control: &Control) -> Result<Arc<dyn Source>> {
        let name = self.result_name();
        if output.plan()?.is_none() && output.find(&name)?.is_none() {
            let result = self.runtime.block_on(control.guard(self.execute(output)))?;
            output.publish(result.map_err(|cause| explain(&cause))?, &name)?;
        }
        let file =
            output.find(&name)?.ok_or_else(|| output.changed("some of its files were removed"))?;
        let (storage, control) = (output.storage.clone(), control.clone());
        parquet::open(Listing { format: Format::Parquet, storage, files: vec![file], control })
    }

    fn result_name(&self) -> String {
        let mut digest = blake3::Hasher::new();
        digest.update(self.outline.description.as_bytes());
        for file in &self.outline.files {
            digest.update(
                format!("\n{} {} {}", file.name(), file.bytes, file.modified_us).as_bytes(),
            );
        }
        format!("{QUERY_PREFIX}{:.16}", digest.finalize().to_hex().as_str())
    }

    async fn execute(&self, output: &Output) -> Result<NamedTempFile, DataFusionError> {
        if self.statement.has_one_large_table() {
            match self.execute_with(Join::Hash, output).await {
                Err(cause) if is_out_of_memory(&cause) => {}
                result => return result,
            }
        }
        self.execute_with(Join::SortMerge, output).await
    }

    async fn execute_with(
        &self,
        join: Join,
        output: &Output,
    ) -> Result<NamedTempFile, DataFusionError> {
        let draft = output.draft().map_err(|cause| DataFusionError::External(cause.into()))?;
        let schema = &self.outline.schema;
        let mut writer = ParquetWriter::new(draft, schema, self.statement.memory_bytes / 32)?;
        let mut batches = self.statement.plan(join).await?.execute_stream().await?;
        while let Some(batch) = batches.try_next().await? {
            writer.write(&columns::conform(&batch, schema).map_err(DataFusionError::Execution)?)?;
        }
        Ok(writer.finish(None)?)
    }
}

impl Statement {
    async fn plan(&self, join: Join) -> Result<DataFrame, DataFusionError> {
        // DataFusion counts only the state of its operators, not readers and batches in flight.
        let pool = Arc::new(QueryMemory::new(
            self.memory_bytes / 4,
            self.memory_bytes / self.partitions() / 8,
        ));
        let resources = RuntimeEnvBuilder::new().with_memory_pool(pool).build_arc()?;
        let session = SessionContext::new_with_config_rt(self.config(join), resources);
        for (name, source) in &self.tables {
            session.register_table(
                TableReference::bare(name.as_str()),
                table::provider(&session, source).await?,
            )?;
        }
        let read_only = SQLOptions::new()
            .with_allow_ddl(false)
            .with_allow_dml(false)
            .with_allow_statements(false);
        Box::pin(session.sql_with_options(&self.text, read_only)).await
    }

    /// Adds the names of the tables, and leaves out advice about a setting that users cannot change.
    fn refusal(&self, error: &DataFusionError) -> DataError {
        const SETTING: &str =
            " or disable the datafusion.sql_parser.enable_ident_normalization configuration";
        let names: Vec<_> = self.tables.iter().map(|(name, _)| name.as_str()).collect();
        failed(format!("{} (tables: {})", error.to_string().replace(SETTING, ""), names.join(", ")))
    }

    /// With a single partition, DataFusion would plan a hash join whatever is preferred.
    fn partitions(&self) -> usize {
        (self.memory_bytes / PARTITION_BYTES_MIN).min(cores()).max(2)
    }

    fn config(&self, join: Join) -> SessionConfig {
        let partitions = self.partitions();
        let partition_bytes = self.memory_bytes / partitions;
        let blocks = self.tables.iter().flat_map(|(_, table)| &table.outline().blocks);
        let row_bytes =
            blocks.filter_map(|it| it.bytes.checked_div(it.rows)).max().unwrap_or(0).max(1);
        SessionConfig::new()
            .with_target_partitions(partitions)
            .with_batch_size(
                (partition_bytes / BATCHES_PER_PARTITION / row_bytes as usize).clamp(1, 8_192),
            )
            .with_sort_spill_reservation_bytes(partition_bytes / 32)
            .set_bool("datafusion.optimizer.prefer_hash_join", join == Join::Hash)
            .set_bool("datafusion.sql_parser.enable_ident_normalization", false)
            .set_bool("datafusion.sql_parser.map_string_types_to_utf8view", false)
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

fn is_out_of_memory(error: &DataFusionError) -> bool {
    matches!(error.find_root(), DataFusionError::ResourcesExhausted(_))
}

fn explain(error: &DataFusionError) -> DataError {
    if is_out_of_memory(error) { failed(format!("{error}; raise `memory`")) } else { failed(error) }
}

fn failed(cause: impl Display) -> DataError {
    DataError::Query(cause.to_string())
}

/// Names the files of a table too, so that a job with two tables swapped counts as another job.
fn describe_table(name: &str, outline: &Outline) -> String {
    let files: Vec<String> = outline.files.iter().map(|file| file.name()).collect();
    let digest = blake3::hash(files.join("\n").as_bytes()).to_hex();
    format!("{name} ({}, files {})", outline.description, &digest[..8])
}
