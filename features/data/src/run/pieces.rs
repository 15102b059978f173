//! Processes the pieces of one round that the folder does not have yet.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use arrow::array::RecordBatch;
use arrow::datatypes::{Metadata, SchemaRef};
use parking_lot::Mutex;

use super::claims::Claims;
use super::execution::Execution;
use super::meter::Counter;
use super::worker::{Sink, Worker};
use crate::bad::{BadRow, Failed};
use crate::error::{DataError, Result};
use crate::memory::Account;
use crate::output::{Output, Part, Plan, Retries, Summary, storable};
use crate::progress::Observer;
use crate::rules::Rules;
use crate::source::Source;

/// Where the rows of a round come from.
pub(super) enum Feed<'a> {
    /// With the bad rows in the tables of a query, which are written with the first piece.
    Source(&'a dyn Source, &'a [BadRow]),
    /// The bad rows of the pieces of the earlier rounds.
    Retries(&'a [Summary]),
}

pub(super) struct Pieces<'a> {
    pub(super) run: &'a Execution<'a>,
    pub(super) feed: Feed<'a>,
    pub(super) plan: &'a Plan,
    pub(super) output: &'a Output,
    pub(super) claims: Claims,
    pub(super) written: &'a Counter,
}

/// The pieces that are left, each with the earliest time to try it.
type Queue = Mutex<VecDeque<(usize, Instant)>>;

impl Pieces<'_> {
    /// Returns when all are done, here or elsewhere.
    pub(super) fn run(&self, observer: &Observer) -> Result<()> {
        let (missing, queue) = (self.output.missing(self.plan)?, Queue::default());
        for piece in self.plan.pieces() {
            if missing.contains(&piece) || !self.count_if_done(piece)? {
                queue.lock().push_back((piece, Instant::now()));
            }
        }
        self.run.run(&|| self.work(&queue).or_else(|error| self.unless_overtaken(error)), observer)
    }

    /// A run that finishes the job removes the drafts of slower runs, which then have nothing left to do.
    /// Their workers must not fail, because the first failure stops the whole run.
    fn unless_overtaken(&self, error: DataError) -> Result<()> {
        let concerns_a_file = matches!(error, DataError::Input { .. } | DataError::Output { .. });
        let is_finished = || self.output.missing(self.plan).is_ok_and(|it| it.is_empty());
        if concerns_a_file && is_finished() { Ok(()) } else { Err(error) }
    }

    fn work(&self, queue: &Queue) -> Result<()> {
        let mut reader = None;
        loop {
            let Some((piece, due)) = queue.lock().pop_front() else { return Ok(()) };
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            // The claim comes first, because another node publishes a piece before it releases it.
            let claim = self.run.control.block_on(self.claims.claim(piece))?;
            if self.count_if_done(piece)? {
                continue;
            }
            if claim.is_none() {
                // Two nodes that have yielded to each other must not try again together.
                let pause = Duration::from_millis(fastrand::u64(100..400));
                queue.lock().push_back((piece, Instant::now() + pause));
                continue;
            }
            let part = Some(Part::new(self.output, self.plan, piece, self.run.buffer_bytes));
            let mut sink = PartSink { pieces: self, part };
            let worker = Worker::new(self.run, &mut sink);
            match self.feed {
                Feed::Source(source, skipped) => {
                    let reader = reader.get_or_insert_with(|| source.reader(self.run.batch_bytes));
                    worker.process(
                        &mut **reader,
                        self.plan.rows_of(piece),
                        if piece == 0 { skipped } else { &[] },
                    )?;
                }
                Feed::Retries(parts) => {
                    let earlier = parts.get(self.plan.retried[piece - self.plan.first_piece]);
                    let file = earlier.and_then(|part| part.retry_file.as_ref());
                    let file = file
                        .ok_or_else(|| self.output.changed("some of its pieces were replaced"))?;
                    worker.retry(Retries::open(self.output, file)?)?;
                }
            }
        }
    }

    /// Whether another run has done the piece.
    fn count_if_done(&self, piece: usize) -> Result<bool> {
        let Some(summary) = Summary::of(self.output, self.plan, piece)? else { return Ok(false) };
        if let Some(schema) = summary.schema.as_ref().filter(|_| summary.rows > 0) {
            self.run.types.include(schema).map_err(|cause| self.output.changed(cause))?;
        }
        let (rows, file) = (self.plan.rows_of(piece), summary.bad_file.unwrap_or_default());
        self.run.counts.rows_done.add(rows.end - rows.start);
        let see = format!("see {}", self.output.folder.join(file).display());
        self.run.tolerance.add(summary.bad_rows, &see).map(|()| true)
    }

    /// The schema of a part that is written now.
    fn stored(&self) -> SchemaRef {
        let metadata = match self.feed {
            Feed::Source(source, _) if self.run.stages.is_empty() => {
                source.outline().metadata.clone()
            }
            _ => Metadata::new(),
        };
        match self.plan.rules {
            Rules::FORMAT_1 => self.run.types.output(),
            _ => storable(&self.run.types.output(), metadata),
        }
    }
}

struct PartSink<'a> {
    pieces: &'a Pieces<'a>,
    /// None once it is published.
    part: Option<Part<'a>>,
}

impl Sink for PartSink<'_> {
    fn write(&mut self, rows: &RecordBatch, _: &mut Account<'_>) -> Result<()> {
        self.part.as_mut().map_or(Ok(()), |part| part.write(rows, &self.pieces.stored()))
    }

    fn write_bad(&mut self, failed: Failed) -> Result<()> {
        self.part.as_mut().map_or(Ok(()), |part| part.write_bad(&failed))
    }

    fn buffered_bytes(&self) -> usize {
        self.part.as_ref().map_or(0, Part::buffered_bytes)
    }

    fn finish(&mut self, _: &mut Account<'_>) -> Result<()> {
        let is_first =
            self.part.take().map_or(Ok(false), |part| part.publish(&self.pieces.stored()))?;
        self.pieces.written.add(is_first.into());
        Ok(())
    }
}
