//! The worker threads of a run, and the state that they share.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use arrow::datatypes::SchemaRef;
use parking_lot::Mutex;

use super::claims::Claims;
use super::meter::{Counter, Meter};
use crate::bad::{BadRow, Tolerance};
use crate::control::{Control, cores};
use crate::error::{DataError, Result, catch_panic};
use crate::limits::{BAD_SHARE_DEFAULT, FIRST_FAILURES_MAX, MEMORY_BYTES_MIN};
use crate::memory::{Budget, reuse_freed_memory};
use crate::output::{Output, Plan, Summary};
use crate::progress::{Activity, Observer, Progress, StageProgress};
use crate::source::{ReadOptions, Reader, Source};
use crate::stage::Stage;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// Between functions, a batch should stay in the processor's cache. Actors prefer full batches.
const FUNCTION_BATCH_BYTES: usize = 2 << 20;
const POOL_BATCH_BYTES: usize = 256 << 20;

/// Processes and publishes one piece.
type Process = fn(&Execution<'_>, &mut dyn Reader, usize) -> Result<()>;

pub(super) struct Prepared {
    pub(super) source: Arc<dyn Source>,
    /// The bad rows in the tables of a query, which are written with the first piece.
    pub(super) skipped: Vec<BadRow>,
    pub(super) stages: Vec<Stage>,
    /// Of the input of each stage, and of the output.
    pub(super) schemas: Vec<SchemaRef>,
    /// The schema of the parts.
    pub(super) stored: SchemaRef,
    pub(super) plan: Plan,
}

#[derive(Default)]
pub(super) struct Totals {
    pub(super) pieces_written: usize,
    pub(super) memory_peak_bytes: u64,
}

pub(super) struct Execution<'a> {
    pub(super) job: Prepared,
    pub(super) output: &'a Output,
    pub(super) control: &'a Control,
    pub(super) budget: Budget,
    /// The size that a batch should have, and the buffer of a writer.
    pub(super) batch_bytes: usize,
    pub(super) buffer_bytes: usize,
    pub(super) tolerance: Tolerance,
    /// For reading, each stage, and writing.
    pub(super) meters: Vec<Meter>,
    pub(super) counts: Counts,
    workers: usize,
    is_lenient: bool,
    /// The pieces that are left, each with the earliest time to try it.
    queue: Mutex<VecDeque<(usize, Instant)>>,
}

#[derive(Default)]
pub(super) struct Counts {
    pub(super) rows_done: Counter,
    pub(super) bytes_read: Counter,
    pub(super) pieces_written: Counter,
}

impl<'a> Execution<'a> {
    pub(super) fn new(
        job: Prepared,
        options: &ReadOptions,
        output: &'a Output,
        control: &'a Control,
    ) -> Self {
        let pools = job.stages.iter().filter_map(Stage::pool).count();
        // The cores stay busy while some workers wait for the disk or for a pool.
        let workers = (2 * cores() + pools).min((options.memory_bytes / MEMORY_BYTES_MIN) as usize);
        // The rest is for the allocator, and for what functions need while they run.
        let usable = options.memory_bytes as usize / 4 * 3;
        let batch_bytes_max = if pools > 0 { POOL_BATCH_BYTES } else { FUNCTION_BATCH_BYTES };
        Self {
            budget: Budget::new(usable),
            batch_bytes: batch_bytes_max.min(usable / workers / (job.stages.len() + 2 * pools + 4)),
            buffer_bytes: usable / workers / 4,
            tolerance: Tolerance::new(job.plan.rows(), options.bad_share, job.skipped.len() as u64),
            meters: (0..job.stages.len() + 2).map(|_| Meter::default()).collect(),
            counts: Counts::default(),
            is_lenient: options.bad_share > BAD_SHARE_DEFAULT,
            queue: Mutex::default(),
            workers,
            job,
            output,
            control,
        }
    }

    /// Returns when all pieces are done, here or elsewhere.
    pub(super) fn run(&self, claims: &Claims, process: Process, observer: &Observer) -> Result<()> {
        reuse_freed_memory(self.buffer_bytes);
        self.enqueue_missing()?;
        let (began, rows_before) = (Instant::now(), self.counts.rows_done.get());
        let (running, ended) = mpsc::channel::<Infallible>();
        std::thread::scope(|scope| {
            for running in std::iter::repeat_n(running, self.workers) {
                scope.spawn(move || {
                    let worked =
                        catch_panic(|| self.work(claims, process)).map_err(DataError::Thread);
                    worked.flatten().unwrap_or_else(|error| self.control.fail(error));
                    drop(running);
                });
            }
            while ended.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                observer(&self.progress(began.elapsed(), rows_before));
            }
        });
        self.control.check().inspect(|()| observer(&self.progress(began.elapsed(), rows_before)))
    }

    /// Counts a row on which a stage has failed.
    pub(super) fn count_bad(&self, meter: &Meter, row: &BadRow) -> Result<()> {
        // The job counts first, so that its error includes every row that the stage has counted.
        let tolerated = self.tolerance.add(1, row);
        meter.bad.add(1);
        tolerated?;
        let never_works = meter.good.get() == 0 && meter.bad.get() >= FIRST_FAILURES_MAX;
        if never_works && !self.is_lenient { Err(self.tolerance.exceeded()) } else { Ok(()) }
    }

    pub(super) fn totals(&self) -> Totals {
        let pieces_written = self.counts.pieces_written.get() as usize;
        Totals { pieces_written, memory_peak_bytes: self.budget.usage().peak_bytes as u64 }
    }

    fn enqueue_missing(&self) -> Result<()> {
        let missing = self.output.missing(&self.job.plan)?;
        for piece in 0..self.job.plan.pieces() {
            if missing.contains(&piece) || !self.count_if_done(piece)? {
                self.queue.lock().push_back((piece, Instant::now()));
            }
        }
        Ok(())
    }

    fn work(&self, claims: &Claims, process: Process) -> Result<()> {
        let mut reader = self.job.source.reader(self.batch_bytes);
        loop {
            let Some((piece, due)) = self.queue.lock().pop_front() else { return Ok(()) };
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            // The claim comes first, because another node publishes a piece before it releases it.
            let claim = self.control.block_on(claims.claim(piece))?;
            match (self.count_if_done(piece)?, &claim) {
                (true, _) => {}
                (false, Some(_)) => process(self, &mut *reader, piece)?,
                (false, None) => {
                    // Two nodes that have yielded to each other must not try again together.
                    let pause = Duration::from_millis(fastrand::u64(100..400));
                    self.queue.lock().push_back((piece, Instant::now() + pause));
                }
            }
        }
    }

    /// Whether another run has done the piece.
    fn count_if_done(&self, piece: usize) -> Result<bool> {
        let Some(summary) = Summary::of(self.output, &self.job.plan, piece)? else {
            return Ok(false);
        };
        let (rows, file) = (self.job.plan.rows_of(piece), summary.bad_file.unwrap_or_default());
        self.counts.rows_done.add(rows.end - rows.start);
        self.tolerance
            .add(summary.bad_rows, &format!("see {}", self.output.folder.join(file).display()))?;
        Ok(true)
    }

    fn progress(&self, elapsed: Duration, rows_before: u64) -> Progress {
        let rows = self.counts.rows_done.get();
        Progress {
            rows,
            input_rows: self.job.plan.rows(),
            bad_rows: self.tolerance.count(),
            bytes: self.counts.bytes_read.get(),
            rows_per_s: (rows - rows_before) as f64 / elapsed.as_secs_f64(),
            memory_bytes: self.budget.usage().bytes as u64,
            elapsed,
            stages: (0..self.meters.len()).map(|step| self.step_progress(step)).collect(),
        }
    }

    fn step_progress(&self, step: usize) -> StageProgress {
        let stage = step.checked_sub(1).and_then(|index| self.job.stages.get(index));
        let load = stage.and_then(Stage::pool).map(|pool| pool.load());
        let is_open = self.counts.rows_done.get() < self.job.plan.rows();
        let activity = match self.meters[step].activity() {
            _ if load.is_some_and(|load| load.waiting > 0) => Activity::WaitsForReplica,
            Some(activity) => activity,
            None if self.meters[step..].iter().any(|it| it.activity().is_some()) => {
                Activity::WaitsForOutput
            }
            None if step == 0 && is_open && self.budget.usage().bytes == 0 => {
                Activity::WaitsForNodes
            }
            None => Activity::WaitsForInput,
        };
        let name =
            stage.map_or(if step == 0 { "read" } else { "write" }, |stage| &stage.label).into();
        StageProgress {
            name,
            rows: self.meters[step].good.get(),
            replicas: load.map(|it| it.replicas),
            activity,
        }
    }
}
