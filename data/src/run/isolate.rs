//! Finds the rows on which a stage fails, and the input rows that they came from.
//!
//! Both are bisections, and rely on a stage treating each row independently of the others.

use std::ops::Range;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;

use super::execution::Execution;
use crate::bad::BadRow;
use crate::columns;
use crate::error::Result;
use crate::stage::{Outcome, Stage};

/// A bad row, with its index in the batch at hand.
pub(super) type Indexed = (usize, BadRow);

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
    /// Returns the output for all good rows.
    pub(super) fn new(
        run: &'a Execution<'a>,
        index: usize,
        input: &'a RecordBatch,
    ) -> Result<(Self, RecordBatch)> {
        let mut this =
            Self { run, index, input, outputs: Vec::new(), calls: Vec::new(), bad: Vec::new() };
        let (stage, rows) = (this.stage(), input.num_rows());
        let ranges = (0..rows)
            .step_by(stage.rows_max)
            .map(|start| start..start + stage.rows_max.min(rows - start));
        this.call(&ranges.collect::<Vec<_>>())?;
        let output =
            concat_batches(&run.job.schemas[index + 1], &std::mem::take(&mut this.outputs));
        Ok((this, output.map_err(|cause| stage.error(cause))?))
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
        &self.run.job.stages[self.index]
    }

    fn call(&mut self, ranges: &[Range<usize>]) -> Result<()> {
        let outcomes = self.stage().call_each(self.input, ranges)?;
        ranges
            .iter()
            .zip(outcomes)
            .try_for_each(|(range, outcome)| self.take(range.clone(), outcome))
    }

    fn take(&mut self, range: Range<usize>, outcome: Outcome) -> Result<()> {
        let (stage, meter) = (self.stage(), &self.run.meters[self.index + 1]);
        match outcome {
            Ok(output) => {
                meter.good.add(range.len() as u64);
                self.calls.push((range, output.num_rows()));
                if output.num_rows() > 0 {
                    let output = columns::conform(&output, &self.run.job.schemas[self.index + 1]);
                    let varies = |cause| {
                        stage.error(format!(
                            "{cause}; return the same types for every batch, by stating them if \
                             they are inferred from values"
                        ))
                    };
                    self.outputs.push(output.map_err(varies)?);
                }
            }
            Err(reason) if range.len() == 1 => {
                let row = BadRow::failed(&stage.label, reason, &self.input.slice(range.start, 1));
                self.run.count_bad(meter, &row)?;
                self.bad.push((range.start, row));
            }
            Err(_) => self.call(&halves(&range))?,
        }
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
