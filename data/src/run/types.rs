//! Finds the schema of the input of each stage, and of the output.

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;

use crate::columns;
use crate::error::{DataError, Result};
use crate::limits::SAMPLE_ROWS_MAX;
use crate::source::{Source, chunks};
use crate::stage::Stage;

/// The size of the first sample.
const FIRST_ROWS: usize = 8;
/// Sampling ends when this many rows have passed all stages, even if a column had only nulls.
const PASSED_ROWS_MAX: usize = 1_024;
const FAILURES_MAX: usize = 16;

/// Completes `schemas`, which starts with that of the source, by passing an empty batch to each stage.
pub(super) fn derive(stages: &[Stage], mut schemas: Vec<SchemaRef>) -> Result<Vec<SchemaRef>> {
    for (index, stage) in stages.iter().enumerate().skip(schemas.len() - 1) {
        let output = stage.call(RecordBatch::new_empty(schemas[index].clone()))?;
        let schema = output.and_then(|rows| columns::planned(rows.schema_ref()));
        schemas.push(
            schema
                .map_err(|cause| stage.error(format!("{cause} (checked with an empty batch)")))?,
        );
    }
    Ok(schemas)
}

/// Passes the first rows of the source through the stages.
pub(super) fn sample(stages: &[Stage], source: &dyn Source) -> Result<Vec<SchemaRef>> {
    let schemas = vec![source.outline().schema.clone()];
    let mut sampler =
        Sampler { stages, schemas, failures: Vec::new(), step: FIRST_ROWS, read: 0, passed: 0 };
    let mut chunks = chunks(source);
    while !sampler.is_done()
        && let Some(chunk) = chunks.next()
    {
        sampler.take(&chunk?.rows)?;
    }
    match sampler.failures.into_iter().next() {
        Some(error) if sampler.passed == 0 => Err(error),
        _ => derive(stages, sampler.schemas),
    }
}

struct Sampler<'a> {
    stages: &'a [Stage],
    schemas: Vec<SchemaRef>,
    failures: Vec<DataError>,
    /// The size of the next sample.
    step: usize,
    read: u64,
    passed: usize,
}

impl Sampler<'_> {
    fn is_done(&self) -> bool {
        let mut fields = self.schemas.iter().skip(1).flat_map(|schema| schema.fields());
        let is_known = self.passed > 0 && !fields.any(|it| columns::is_unknown(it.data_type()));
        is_known
            || self.passed >= PASSED_ROWS_MAX
            || self.failures.len() >= FAILURES_MAX
            || self.read >= SAMPLE_ROWS_MAX
    }

    fn take(&mut self, rows: &RecordBatch) -> Result<()> {
        let mut start = 0;
        while start < rows.num_rows() && !self.is_done() {
            let length = self.step.min(rows.num_rows() - start);
            let failure = self.pass(rows.slice(start, length))?;
            self.step = if failure.is_some() { 1 } else { 2 * length };
            // After a failure, the same rows are tried one by one.
            if failure.is_none() || length == 1 {
                start += length;
                self.read += length as u64;
            }
            self.failures.extend(failure);
        }
        Ok(())
    }

    /// Returns the error of a stage that fails on these rows.
    fn pass(&mut self, mut rows: RecordBatch) -> Result<Option<DataError>> {
        for (next, stage) in (1..).zip(self.stages) {
            rows = match stage.call(rows.slice(0, stage.rows_max.min(rows.num_rows())))? {
                Ok(output) if output.num_rows() == 0 => return Ok(None),
                Ok(output) => output,
                Err(cause) => return Ok(Some(stage.error(cause))),
            };
            if self.schemas.len() == next {
                self.schemas.push(rows.schema());
            }
            self.schemas[next] = columns::merged(&self.schemas[next], rows.schema_ref())
                .map_err(|it| stage.error(it))?;
        }
        self.passed += rows.num_rows();
        Ok(None)
    }
}
