//! Takes one piece through all stages, on one thread.
//!
//! The order is depth first: a batch is written before the next is read or computed, so there is no
//! queue between stages, and rows keep their order.

use std::ops::Range;

use arrow::array::RecordBatch;

use super::execution::Execution;
use super::isolate::{Applied, Indexed};
use super::meter::Meter;
use crate::bad::{BadRow, Failed};
use crate::categories;
use crate::error::Result;
use crate::limits::CALL_ROWS_DEFAULT;
use crate::memory::{Account, added_bytes, bytes_of};
use crate::source::{Chunk, Reader};
use crate::stage::Outcome;

/// Where the rows of one piece go.
pub(super) trait Sink {
    /// Is shown each chunk of the input before its rows are processed.
    fn begin_chunk(&mut self, _chunk: &Chunk) {}

    fn write(&mut self, rows: &RecordBatch, account: &mut Account<'_>) -> Result<()>;

    fn write_bad(&mut self, failed: Failed) -> Result<()>;

    fn buffered_bytes(&self) -> usize;

    fn finish(&mut self, account: &mut Account<'_>) -> Result<()>;
}

pub(super) struct Worker<'a> {
    run: &'a Execution<'a>,
    account: Account<'a>,
    sink: &'a mut dyn Sink,
    /// The rows of the current chunk that do not yet count as done.
    unreported: u64,
}

impl<'a> Worker<'a> {
    pub(super) fn new(run: &'a Execution<'a>, sink: &'a mut dyn Sink) -> Self {
        Self { run, account: run.budget.open(), sink, unreported: 0 }
    }

    /// Processes a piece. `skipped` are bad rows that were found elsewhere.
    pub(super) fn process(
        mut self,
        reader: &mut dyn Reader,
        mut rows: Range<u64>,
        skipped: &[BadRow],
    ) -> Result<()> {
        self.set_aside(skipped)?;
        while !rows.is_empty() {
            self.run.control.check()?;
            rows.start += self.process_chunk(reader, rows.clone())?;
        }
        self.finish()
    }

    /// Processes a piece of bad rows, each from the stage that has failed on it.
    pub(super) fn retry(mut self, all: impl Iterator<Item = Result<Failed>>) -> Result<()> {
        let (mut all, mut group) = (all.peekable(), Vec::new());
        let mut bytes = 0;
        while let Some(Failed { row, input }) = all.next().transpose()? {
            let Some((stage, input)) = input else {
                self.set_aside(&[row])?;
                self.run.counts.rows_done.add(1);
                continue;
            };
            let is_alike = |next: &Failed| {
                next.input
                    .as_ref()
                    .is_some_and(|it| it.0 == stage && it.1.schema() == input.schema())
            };
            bytes += bytes_of(&input);
            let has_room = bytes < self.run.batch_bytes && group.len() < CALL_ROWS_DEFAULT;
            let goes_on =
                has_room && all.peek().is_some_and(|next| next.as_ref().is_ok_and(is_alike));
            group.push((row, input));
            if !goes_on {
                self.retry_group(stage, &std::mem::take(&mut group), std::mem::take(&mut bytes))?;
            }
        }
        self.finish()
    }

    fn retry_group(
        &mut self,
        stage: usize,
        group: &[(BadRow, RecordBatch)],
        bytes: usize,
    ) -> Result<()> {
        let rows = categories::concat(group[0].1.schema_ref(), group.iter().map(|it| &it.1));
        let rows = rows.map_err(|cause| self.run.stages[stage].error(cause))?;
        for (index, mut failed) in self.push(stage, &rows, bytes)? {
            (failed.row.file, failed.row.row) = (group[index].0.file.clone(), group[index].0.row);
            self.sink.write_bad(failed)?;
        }
        self.run.counts.rows_done.add(group.len() as u64);
        Ok(())
    }

    fn finish(&mut self) -> Result<()> {
        self.write_meter().working.during(|| self.sink.finish(&mut self.account))
    }

    /// Returns how many of the rows it has taken.
    fn process_chunk(&mut self, reader: &mut dyn Reader, rows: Range<u64>) -> Result<u64> {
        let meter = &self.run.meters[0];
        self.reserve(meter, reader.chunk_bytes(rows.start).unwrap_or(self.run.batch_bytes));
        let chunk = meter.working.during(|| reader.read(rows))?;
        let (taken, bytes) = (chunk.input_rows(), chunk.bytes);
        meter.good.add(taken);
        self.run.counts.bytes_read.add(bytes as u64);
        self.unreported = taken;
        self.hold(bytes);
        self.set_aside(&chunk.bad)?;
        self.sink.begin_chunk(&chunk);
        self.run.types.observe_input(&chunk.rows);
        for (index, mut failed) in self.push(0, &chunk.rows, bytes + chunk.scratch_bytes)? {
            (failed.row.file, failed.row.row) = (chunk.place)(index);
            self.sink.write_bad(failed)?;
        }
        drop(chunk);
        self.hold(0);
        self.report(taken);
        Ok(taken)
    }

    /// Takes rows through the stages from `index` on. `held` is the size of the batches before it.
    fn push(&mut self, index: usize, rows: &RecordBatch, held: usize) -> Result<Vec<Indexed>> {
        let (mut bad, mut start) = (Vec::new(), 0);
        if index == self.run.stages.len() && rows.num_rows() > 0 {
            return self.write(rows, held).map(|()| bad);
        }
        while start < rows.num_rows() {
            let rest = rows.slice(start, rows.num_rows() - start);
            let (length, sampled) = self.run.stages[index].sampled.take(&rest).unzip();
            let length = length.unwrap_or_else(|| self.slice_rows(index).min(rest.num_rows()));
            let found = self.apply(index, &rest.slice(0, length), sampled, held)?;
            bad.extend(found.into_iter().map(|(at, row)| (start + at, row)));
            start += length;
        }
        Ok(bad)
    }

    /// As many rows as fit into memory after the stage, in whole calls if possible.
    fn slice_rows(&self, index: usize) -> usize {
        let stage = &self.run.stages[index];
        let fitting = self.run.meters[index + 1].rows_for(self.run.batch_bytes);
        match fitting / stage.rows_max {
            0 => fitting,
            calls => calls.min(stage.calls_max()) * stage.rows_max,
        }
    }

    fn apply(
        &mut self,
        index: usize,
        input: &RecordBatch,
        sampled: Option<Outcome>,
        held: usize,
    ) -> Result<Vec<Indexed>> {
        let (run, meter) = (self.run, &self.run.meters[index + 1]);
        // The answers of a pool are copied into one batch.
        let copies = if run.stages[index].is_costly() { 2 } else { 1 };
        let first_call = meter.lock_first_call();
        if first_call.is_none() {
            self.reserve(meter, held + copies * input.num_rows() * meter.row_bytes());
        }
        let (applied, output) =
            meter.working.during(|| Applied::new(run, index, input, sampled))?;
        let bytes = added_bytes(input, &output);
        meter.record(input.num_rows(), bytes);
        self.hold(held + bytes);
        drop(first_call);
        let later = self.push(index + 1, &output, held + bytes)?;
        drop(output);
        applied.into_bad(later)
    }

    fn write(&mut self, rows: &RecordBatch, held: usize) -> Result<()> {
        let meter = self.write_meter();
        // The writer encodes the values, and copies them into a page.
        let sizes =
            rows.columns().iter().filter_map(|it| it.to_data().get_slice_memory_size().ok());
        self.reserve(meter, held + 2 * sizes.sum::<usize>());
        meter.working.during(|| self.sink.write(rows, &mut self.account))?;
        meter.good.add(rows.num_rows() as u64);
        self.report(rows.num_rows() as u64);
        Ok(())
    }

    fn set_aside(&mut self, unreadable: &[BadRow]) -> Result<()> {
        for row in unreadable {
            self.run.tolerance.add(1, row)?;
            self.sink.write_bad(row.clone().into())?;
        }
        Ok(())
    }

    /// Lets the progress advance within a chunk, which can take a model minutes.
    fn report(&mut self, rows: u64) {
        let rows = rows.min(self.unreported);
        self.unreported -= rows;
        self.run.counts.rows_done.add(rows);
    }

    fn write_meter(&self) -> &'a Meter {
        &self.run.meters[self.run.stages.len() + 1]
    }

    fn reserve(&mut self, meter: &Meter, bytes: usize) {
        meter
            .waiting_for_memory
            .during(|| self.account.reserve(self.sink.buffered_bytes() + bytes));
    }

    fn hold(&mut self, bytes: usize) {
        self.account.set(self.sink.buffered_bytes() + bytes);
    }
}
