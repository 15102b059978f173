//! DataFusion as a part of this program.

use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion::common::TableReference;
use datafusion::error::DataFusionError;
use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::prelude::{DataFrame, SQLOptions, SessionConfig, SessionContext};
use futures::TryStreamExt;
use tokio::runtime::Runtime;

use super::engine::{Engine, Failure, Planner};
use super::memory::QueryMemory;
use super::statement::{Attempt, Statement};
use super::table;
use crate::control::Control;
use crate::error::{DataError, Result};

#[derive(Debug)]
pub(crate) struct Embedded;

impl Engine for Embedded {
    fn planner<'a>(&'a self, control: &'a Control) -> Result<Planner<'a>, Failure> {
        Ok(Box::new(|statement| {
            let frame = block_on(control, plan(statement, Attempt::SortMergeJoins))??;
            let columns = frame.schema().inner().clone();
            // Some mistakes show only here.
            frame.into_optimized_plan()?;
            Ok(columns)
        }))
    }

    fn execute(
        &self,
        statement: &Statement,
        attempt: Attempt,
        control: &Control,
        write: &mut dyn FnMut(&RecordBatch) -> Result<()>,
    ) -> Result<(), Failure> {
        block_on(control, async {
            let mut batches = plan(statement, attempt).await?.execute_stream().await?;
            while let Some(batch) = batches.try_next().await? {
                write(&batch)?;
            }
            Ok(())
        })?
    }
}

impl From<DataFusionError> for Failure {
    fn from(error: DataFusionError) -> Self {
        match error.find_root() {
            DataFusionError::ResourcesExhausted(_) => Self::OutOfMemory(error.to_string()),
            _ => Self::Query(error.to_string()),
        }
    }
}

/// Uses a runtime of its own: operators compute for a long time, which must not delay the actors of the
/// node.
fn block_on<T>(control: &Control, work: impl Future<Output = T>) -> Result<T> {
    let runtime = Runtime::new().map_err(|cause| DataError::Thread(cause.to_string()))?;
    runtime.block_on(control.guard(work))
}

async fn plan(statement: &Statement, attempt: Attempt) -> Result<DataFrame, DataFusionError> {
    // DataFusion counts only the state of its operators, not readers and batches in flight.
    let pool = QueryMemory::new(statement.memory_bytes / 4, statement.partition_bytes() / 8);
    let resources = RuntimeEnvBuilder::new().with_memory_pool(Arc::new(pool)).build_arc()?;
    let mut config = SessionConfig::new();
    for (name, value) in statement.settings(attempt) {
        config.options_mut().set(name, &value)?;
    }
    let session = SessionContext::new_with_config_rt(config, resources);
    for (name, source) in &statement.tables {
        let provider = table::provider(&session, source).await?;
        session.register_table(TableReference::bare(name.as_str()), provider)?;
    }
    let read_only =
        SQLOptions::new().with_allow_ddl(false).with_allow_dml(false).with_allow_statements(false);
    Box::pin(session.sql_with_options(&statement.text, read_only)).await
}
