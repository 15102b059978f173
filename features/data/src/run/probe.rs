//! Tries the stages before a job begins, to find mistakes and the types of their output.

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;

use crate::columns;
use crate::error::{DataError, Result};
use crate::limits::SAMPLE_ROWS_MAX;
use crate::source::{Source, chunks};
use crate::stage::{Stage, outcomes};
use crate::widening;

/// A quick sample passes so many rows one by one, and a thorough one begins with as many at once.
const FIRST_ROWS: usize = 8;
/// A thorough sample ends when this many rows have passed all stages, even if a column had only nulls.
const PASSED_ROWS_MAX: usize = 1_024;
const FAILURES_MAX: usize = 16;

/// How many rows [`sample`] passes through the stages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sampling {
    /// A few rows suffice, because types can still widen later. The job uses the outcomes of their calls.
    Quick,
    /// It goes on while a column has had only nulls.
    Thorough,
}

/// What is known about the types of a pipeline before it runs.
#[derive(Clone)]
pub(super) struct Probed {
    /// Of the source, and of the output of the first stages.
    pub(super) schemas: Vec<SchemaRef>,
    /// The best guess for the output, which is used as long as it has no rows.
    pub(super) output: SchemaRef,
    /// Whether that guess is only the input of a stage that has had no rows, and has refused an empty batch.
    pub(super) is_unknown: bool,
}

impl Probed {
    /// Knows only the types of the source.
    pub(super) fn blind(source: SchemaRef) -> Self {
        Self { schemas: vec![source.clone()], output: source, is_unknown: false }
    }

    /// The schemas of the input and of the stages, with that of the output last.
    pub(super) fn all(&self) -> Vec<SchemaRef> {
        [&self.schemas[..], std::slice::from_ref(&self.output)].concat()
    }

    /// Guesses the output with an empty batch, as far as the stages accept one.
    pub(super) fn guessed(schemas: Vec<SchemaRef>, stages: &[Stage]) -> Self {
        let last = schemas[schemas.len() - 1].clone();
        let derived = derive(stages, schemas.clone()).ok().map(|it| it.output);
        Self { is_unknown: derived.is_none(), output: derived.unwrap_or(last), schemas }
    }
}

/// Completes `schemas`, which starts with that of the source, by passing an empty batch to each stage.
pub(super) fn derive(stages: &[Stage], mut schemas: Vec<SchemaRef>) -> Result<Probed> {
    for (index, stage) in stages.iter().enumerate().skip(schemas.len() - 1) {
        let output = stage.call(RecordBatch::new_empty(schemas[index].clone()))?;
        let schema = output.and_then(|rows| columns::planned(rows.schema_ref()));
        schemas.push(
            schema
                .map_err(|cause| stage.error(format!("{cause} (checked with an empty batch)")))?,
        );
    }
    Ok(Probed { output: schemas[stages.len()].clone(), schemas, is_unknown: false })
}

/// Passes the first rows of the source through the stages.
pub(super) fn sample(stages: &[Stage], source: &dyn Source, sampling: Sampling) -> Result<Probed> {
    let schemas = vec![source.outline().schema.clone()];
    let mut sampler = Sampler {
        stages,
        schemas,
        sampling,
        failures: Vec::new(),
        step: FIRST_ROWS,
        read: 0,
        passed: 0,
    };
    let mut chunks = chunks(source);
    while !stages.is_empty()
        && !sampler.is_done()
        && let Some(chunk) = chunks.next()
    {
        sampler.take(&chunk?.rows)?;
    }
    match sampler.failures.into_iter().next() {
        Some(error) if sampler.passed == 0 => Err(error),
        _ => Ok(Probed::guessed(sampler.schemas, stages)),
    }
}

struct Sampler<'a> {
    stages: &'a [Stage],
    schemas: Vec<SchemaRef>,
    sampling: Sampling,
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
        let is_enough = self.passed > 0 || self.failures.is_empty();
        is_known
            || (self.sampling == Sampling::Quick && !self.keeps_calls() && is_enough)
            || self.passed >= PASSED_ROWS_MAX
            || self.failures.len() >= FAILURES_MAX
            || self.read >= SAMPLE_ROWS_MAX
    }

    /// A single row is at the start of one of the job's batches, however those are cut.
    fn keeps_calls(&self) -> bool {
        self.sampling == Sampling::Quick && self.read < FIRST_ROWS as u64
    }

    fn take(&mut self, rows: &RecordBatch) -> Result<()> {
        let mut start = 0;
        while start < rows.num_rows() && !self.is_done() {
            let length =
                if self.keeps_calls() { 1 } else { self.step.min(rows.num_rows() - start) };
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
            let input = rows.slice(0, stage.rows_max.min(rows.num_rows()));
            let outcome = stage.call(input.clone())?;
            if self.keeps_calls() {
                stage.sampled.keep(input, outcome.clone());
            }
            rows = match outcome {
                Ok(output) if output.num_rows() == 0 => {
                    return Ok(outcomes::first_failure(&output).map(|cause| stage.error(cause)));
                }
                Ok(output) => output,
                Err(cause) => return Ok(Some(stage.error(cause))),
            };
            let found = columns::planned(rows.schema_ref()).map_err(|cause| stage.error(cause))?;
            match self.schemas.get(next).map(|known| widening::widened(known, &found)) {
                None => self.schemas.push(found),
                Some(Ok(wider)) => self.schemas[next] = wider,
                Some(Err(cause)) => return Ok(Some(stage.error(cause))),
            }
        }
        self.passed += rows.num_rows();
        Ok(None)
    }
}
