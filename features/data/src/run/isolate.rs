//! Finds the rows on which a stage fails, and the input rows that they came from.
//!
//! Both are bisections, and rely on a stage treating each row independently of the others.

use std::ops::Range;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;

use super::execution::Execution;
use crate::bad::{BadRow, Failed};
use crate::categories;
use crate::error::Result;
use crate::stage::outcomes::{self, RowOutcome};
use crate::stage::{Outcome, Stage};
use crate::widening;

/// A bad row, with its index in the batch at hand.
pub(super) type Indexed = (usize, Failed);

/// The application of a stage to one batch.
pub(super) struct Applied<'a> {
    run: &'a Execution<'a>,
    index: usize,
    input: &'a RecordBatch,
    outputs: Vec<RecordBatch>,
    /// The input rows of each successful call, and the length of its output.
    calls: Vec<(Range<usize>, usize)>,
    bad: Vec<Indexed>,
}

impl<'a> Applied<'a> {
    /// Returns the output for all good rows. `sampled` is the outcome of an earlier call with this input.
    pub(super) fn new(
        run: &'a Execution<'a>,
        index: usize,
        input: &'a RecordBatch,
        sampled: Option<Outcome>,
    ) -> Result<(Self, RecordBatch)> {
        let mut this =
            Self { run, index, input, outputs: Vec::new(), calls: Vec::new(), bad: Vec::new() };
        let (stage, rows) = (this.stage(), input.num_rows());
        let ranges = (0..rows)
            .step_by(stage.rows_max)
            .map(|start| start..start + stage.rows_max.min(rows - start));
        match sampled {
            Some(outcome) => this.take(0..rows, outcome)?,
            None => this.call(&ranges.collect::<Vec<_>>())?,
        }
        let outputs = std::mem::take(&mut this.outputs);
        let output = match run.types.after(index + 1) {
            Some(schema) if !outputs.is_empty() => {
                let converted: Result<Vec<_>, _> =
                    outputs.iter().map(|it| widening::convert(it, &schema)).collect();
                categories::concat(&schema, &converted.map_err(|it| stage.error(it))?)
                    .map_err(|it| stage.error(it))?
            }
            _ => input.slice(0, 0),
        };
        Ok((this, output))
    }

    /// Adds the rows of the output that later stages have found bad, all by their index in the input.
    pub(super) fn into_bad(mut self, mut later: Vec<Indexed>) -> Result<Vec<Indexed>> {
        let (mut rest, mut start) = (&mut later[..], 0);
        for (input, length) in &self.calls {
            let (these, others) =
                rest.split_at_mut(rest.partition_point(|it| it.0 < start + length));
            self.trace(input.clone(), start..start + length, these)?;
            (rest, start) = (others, start + length);
        }
        self.bad.append(&mut later);
        self.bad.sort_by_key(|(index, _)| *index);
        Ok(self.bad)
    }

    fn stage(&self) -> &'a Stage {
        &self.run.stages[self.index]
    }

    fn call(&mut self, ranges: &[Range<usize>]) -> Result<()> {
        let outcomes = self.stage().call_each(self.input, ranges)?;
        ranges
            .iter()
            .zip(outcomes)
            .try_for_each(|(range, outcome)| self.take(range.clone(), outcome))
    }

    fn take(&mut self, range: Range<usize>, outcome: Outcome) -> Result<()> {
        let fitted = outcome.and_then(|output| {
            let outcomes = outcomes::of(&output, range.len());
            let is_empty = output.num_rows() == 0;
            Ok((
                if is_empty { output } else { self.run.types.fit(self.index + 1, &output)? },
                outcomes,
            ))
        });
        match fitted {
            Ok((output, Some(outcomes))) => self.take_rows(range, &output, outcomes),
            Ok((output, None)) => {
                self.calls.push((range.clone(), output.num_rows()));
                self.keep(range.len(), output);
                Ok(())
            }
            Err(reason) if range.len() == 1 => self.set_aside(range.start, reason),
            Err(_) => self.call(&halves(&range)),
        }
    }

    /// Takes the output of a stage that has said what became of each row.
    fn take_rows(
        &mut self,
        range: Range<usize>,
        output: &RecordBatch,
        outcomes: Vec<RowOutcome>,
    ) -> Result<()> {
        let (mut good, mut pending) = (0, 0..0);
        for (row, outcome) in range.clone().zip(outcomes) {
            match outcome {
                RowOutcome::Rows(rows) => {
                    self.calls.push((row..row + 1, rows));
                    (good, pending.end) = (good + 1, pending.end + rows);
                }
                RowOutcome::Failed(reason) => {
                    self.keep(
                        std::mem::take(&mut good),
                        output.slice(pending.start, pending.len()),
                    );
                    pending.start = pending.end;
                    match self.stage().retries() && range.len() > 1 {
                        true => self.call(std::slice::from_ref(&(row..row + 1)))?,
                        false => self.set_aside(row, reason)?,
                    }
                }
            }
        }
        self.keep(good, output.slice(pending.start, pending.len()));
        Ok(())
    }

    fn keep(&mut self, input_rows: usize, output: RecordBatch) {
        self.run.meters[self.index + 1].good.add(input_rows as u64);
        self.outputs.extend((output.num_rows() > 0).then_some(output));
    }

    fn set_aside(&mut self, index: usize, reason: String) -> Result<()> {
        let input = self.input.slice(index, 1);
        let row = BadRow::failed(&self.stage().label, reason, &input);
        self.run.count_bad(&self.run.meters[self.index + 1], &row)?;
        // A copy lets the rest of the batch be freed.
        let input = take_record_batch(&input, &UInt32Array::from(vec![0])).unwrap_or(input);
        self.bad.push((index, Failed { row, input: Some((self.index, input)) }));
        Ok(())
    }

    /// Turns indices in `output` into indices in `input`. If the stage has dropped or added rows, it
    /// is called again to see how many of them belong to the first half.
    fn trace(&self, input: Range<usize>, output: Range<usize>, rows: &mut [Indexed]) -> Result<()> {
        if rows.is_empty() || input.len() == 1 || input.len() == output.len() {
            for (index, _) in rows {
                *index = (input.start + *index - output.start).min(input.end - 1);
            }
            return Ok(());
        }
        let [first, second] = halves(&input);
        let repeated = self.stage().call(self.input.slice(first.start, first.len()))?;
        let middle = output.end.min(output.start + repeated.map_or(0, |it| it.num_rows()));
        let (early, late) = rows.split_at_mut(rows.partition_point(|(index, _)| *index < middle));
        self.trace(first, output.start..middle, early)?;
        self.trace(second, middle..output.end, late)
    }
}

fn halves(range: &Range<usize>) -> [Range<usize>; 2] {
    let middle = range.start.midpoint(range.end);
    [range.start..middle, middle..range.end]
}
