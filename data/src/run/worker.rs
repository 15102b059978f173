//! Takes one piece through all stages, on one thread.
//!
//! The order is depth first: a batch is written before the next is read or computed, so there is no
//! queue between stages, and rows keep their order.

use std::ops::Range;

use arrow::array::RecordBatch;

use super::execution::Execution;
use super::isolate::{Applied, Indexed};
use super::meter::Meter;
use crate::bad::BadRow;
use crate::error::Result;
use crate::memory::{Account, added_bytes};
use crate::output::Part;
use crate::source::Reader;

pub(super) fn process(run: &Execution<'_>, reader: &mut dyn Reader, piece: usize) -> Result<()> {
    let part = Part::new(run.output, &run.job.plan, &run.job.stored, run.buffer_bytes)?;
    let mut worker = Worker { run, account: run.budget.open(), part, unreported: 0 };
    if piece == 0 {
        worker.set_aside(&run.job.skipped)?;
    }
    let mut rows = run.job.plan.rows_of(piece);
    while !rows.is_empty() {
        run.control.check()?;
        rows.start += worker.process_chunk(reader, rows.clone())?;
    }
    let is_first = worker.write_meter().working.during(|| worker.part.publish(piece))?;
    run.counts.pieces_written.add(is_first.into());
    Ok(())
}

struct Worker<'a> {
    run: &'a Execution<'a>,
    account: Account<'a>,
    part: Part<'a>,
    /// The rows of the current chunk that do not yet count as done.
    unreported: u64,
}

impl<'a> Worker<'a> {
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
        for (index, mut row) in self.push(0, &chunk.rows, bytes + chunk.scratch_bytes)? {
            (row.file, row.row) = (chunk.place)(index);
            self.part.write_bad(&row)?;
        }
        drop(chunk);
        self.hold(0);
        self.report(taken);
        Ok(taken)
    }

    /// Takes rows through the stages from `index` on. `held` is the size of the batches before it.
    fn push(&mut self, index: usize, rows: &RecordBatch, held: usize) -> Result<Vec<Indexed>> {
        let (mut bad, mut start) = (Vec::new(), 0);
        if index == self.run.job.stages.len() {
            return self.write(rows, held).map(|()| bad);
        }
        while start < rows.num_rows() {
            let length = self.slice_rows(index).min(rows.num_rows() - start);
            let found = self.apply(index, &rows.slice(start, length), held)?;
            bad.extend(found.into_iter().map(|(at, row)| (start + at, row)));
            start += length;
        }
        Ok(bad)
    }

    /// As many rows as fit into memory after the stage, in whole calls if possible.
    fn slice_rows(&self, index: usize) -> usize {
        let stage = &self.run.job.stages[index];
        let fitting = self.run.meters[index + 1].rows_for(self.run.batch_bytes);
        match fitting / stage.rows_max {
            0 => fitting,
            calls => calls.min(stage.calls_max()) * stage.rows_max,
        }
    }

    fn apply(&mut self, index: usize, input: &RecordBatch, held: usize) -> Result<Vec<Indexed>> {
        let (run, meter) = (self.run, &self.run.meters[index + 1]);
        // The answers of a pool are copied into one batch.
        let copies = if run.job.stages[index].pool().is_some() { 2 } else { 1 };
        let first_call = meter.lock_first_call();
        if first_call.is_none() {
            self.reserve(meter, held + copies * input.num_rows() * meter.row_bytes());
        }
        let (applied, output) = meter.working.during(|| Applied::new(run, index, input))?;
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
        meter.working.during(|| self.part.write(rows))?;
        meter.good.add(rows.num_rows() as u64);
        self.report(rows.num_rows() as u64);
        Ok(())
    }

    fn set_aside(&mut self, unreadable: &[BadRow]) -> Result<()> {
        for row in unreadable {
            self.run.tolerance.add(1, row)?;
            self.part.write_bad(row)?;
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
        &self.run.meters[self.run.job.stages.len() + 1]
    }

    fn reserve(&mut self, meter: &Meter, bytes: usize) {
        meter
            .waiting_for_memory
            .during(|| self.account.reserve(self.part.buffered_bytes() + bytes));
    }

    fn hold(&mut self, bytes: usize) {
        self.account.set(self.part.buffered_bytes() + bytes);
    }
}
