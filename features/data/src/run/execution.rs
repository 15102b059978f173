//! The worker threads of a run, and the state that they share.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::meter::{Counter, Meter};
use super::types::Types;
use crate::bad::{BadRow, Tolerance};
use crate::control::{Control, cores};
use crate::error::{DataError, Result, catch_panic};
use crate::limits::{BAD_SHARE_DEFAULT, FIRST_FAILURES_MAX, MEMORY_BYTES_MIN};
use crate::memory::{Budget, reuse_freed_memory};
use crate::progress::{Activity, Observer, Progress, StageProgress};
use crate::source::ReadOptions;
use crate::stage::Stage;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// Between functions, a batch should stay in the processor's cache. Actors prefer full batches.
const FUNCTION_BATCH_BYTES: usize = 2 << 20;
const POOL_BATCH_BYTES: usize = 256 << 20;

pub(super) struct Execution<'a> {
    pub(super) stages: &'a [Stage],
    pub(super) types: &'a Types,
    pub(super) control: &'a Control,
    pub(super) budget: Budget,
    /// The size that a batch should have, and the buffer of a writer.
    pub(super) batch_bytes: usize,
    pub(super) buffer_bytes: usize,
    pub(super) tolerance: Tolerance,
    /// For reading, each stage, and writing.
    pub(super) meters: Vec<Meter>,
    pub(super) counts: Counts,
    pub(super) workers: usize,
    input_rows: u64,
    is_lenient: bool,
}

#[derive(Default)]
pub(super) struct Counts {
    pub(super) rows_done: Counter,
    pub(super) bytes_read: Counter,
}

impl<'a> Execution<'a> {
    /// Beyond its share of the input, it tolerates `excused` bad rows.
    pub(super) fn new(
        stages: &'a [Stage],
        types: &'a Types,
        (input_rows, excused): (u64, u64),
        options: &ReadOptions,
        control: &'a Control,
    ) -> Self {
        let pools = stages.iter().filter(|stage| stage.is_costly()).count();
        // The cores stay busy while some workers wait for the disk or for a pool.
        let workers = (2 * cores() + pools).min((options.memory_bytes / MEMORY_BYTES_MIN) as usize);
        // The rest is for the allocator, and for what functions need while they run.
        let usable = options.memory_bytes as usize / 4 * 3;
        let batch_bytes_max = if pools > 0 { POOL_BATCH_BYTES } else { FUNCTION_BATCH_BYTES };
        Self {
            budget: Budget::new(usable),
            batch_bytes: batch_bytes_max.min(usable / workers / (stages.len() + 2 * pools + 4)),
            buffer_bytes: usable / workers / 4,
            tolerance: Tolerance::new(input_rows, options.bad_share, excused),
            meters: (0..stages.len() + 2).map(|_| Meter::default()).collect(),
            counts: Counts::default(),
            is_lenient: options.bad_share > BAD_SHARE_DEFAULT,
            workers,
            input_rows,
            stages,
            types,
            control,
        }
    }

    /// Calls `work` on each worker thread, and returns when all have ended.
    pub(super) fn run(
        &self,
        work: &(dyn Fn() -> Result<()> + Sync),
        observer: &Observer,
    ) -> Result<()> {
        reuse_freed_memory(self.buffer_bytes);
        let (began, rows_before) = (Instant::now(), self.counts.rows_done.get());
        let (running, ended) = mpsc::channel::<!>();
        std::thread::scope(|scope| {
            for running in std::iter::repeat_n(running, self.workers) {
                scope.spawn(move || {
                    let worked = catch_panic(work).map_err(DataError::Thread);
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

    fn progress(&self, elapsed: Duration, rows_before: u64) -> Progress {
        let rows = self.counts.rows_done.get();
        Progress {
            rows,
            input_rows: self.input_rows,
            bad_rows: self.tolerance.count(),
            bytes: self.counts.bytes_read.get(),
            rows_per_s: (rows - rows_before) as f64 / elapsed.as_secs_f64(),
            memory_bytes: self.budget.usage().bytes as u64,
            elapsed,
            stages: (0..self.meters.len()).map(|step| self.step_progress(step)).collect(),
        }
    }

    fn step_progress(&self, step: usize) -> StageProgress {
        let stage = step.checked_sub(1).and_then(|index| self.stages.get(index));
        let load = stage.and_then(Stage::pool).map(|pool| pool.load());
        let is_open = self.counts.rows_done.get() < self.input_rows;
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
