//! A source as a table of DataFusion.

use std::fmt;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::catalog::TableProvider;
use datafusion::catalog::streaming::StreamingTable;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::stream::RecordBatchReceiverStream;
use datafusion::physical_plan::streaming::PartitionStream;
use datafusion::prelude::{ParquetReadOptions, SessionContext};

use crate::source::listing::has_wildcards;
use crate::source::{Source, chunks};
use crate::storage::{Entry, root_of};

/// DataFusion reads local Parquet files itself, because it can then skip columns and row groups.
pub(super) async fn provider(
    session: &SessionContext,
    source: &Arc<dyn Source>,
) -> Result<Arc<dyn TableProvider>> {
    let outline = source.outline();
    let paths: Option<Vec<_>> = outline.files.iter().map(literal_path).collect();
    if let Some(paths) = paths.filter(|_| source.is_plain_parquet()) {
        let options = ParquetReadOptions::new().schema(&outline.schema).file_extension("");
        return Ok(session.read_parquet(paths, options).await?.into_view());
    }
    Ok(Arc::new(StreamingTable::try_new(
        outline.schema.clone(),
        vec![Arc::new(Rows(source.clone()))],
    )?))
}

/// The path, if DataFusion will not take it for a pattern or a URL.
fn literal_path(file: &Entry) -> Option<String> {
    let path = file
        .location()
        .canonicalize()
        .ok()
        .filter(|it| root_of(&file.path).is_none() && !has_wildcards(it))?;
    path.into_os_string().into_string().ok()
}

struct Rows(Arc<dyn Source>);

impl PartitionStream for Rows {
    fn schema(&self) -> &SchemaRef {
        &self.0.outline().schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let mut stream = RecordBatchReceiverStream::builder(self.schema().clone(), 1);
        let (source, sender) = (self.0.clone(), stream.tx());
        stream.spawn_blocking(move || {
            for chunk in chunks(&*source) {
                let chunk = chunk.map_err(|cause| DataFusionError::External(cause.into()))?;
                if sender.blocking_send(Ok(chunk.rows)).is_err() {
                    break;
                }
            }
            Ok(())
        });
        stream.build()
    }
}

impl fmt::Debug for Rows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.outline().description)
    }
}
