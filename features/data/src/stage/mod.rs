//! The steps of a pipeline: functions, and pools of actors.

pub(crate) mod outcomes;
mod pool;
mod replica;
mod sampled;
mod scaler;

use std::fmt::Display;
use std::fs::File;
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, LazyLock};

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use mobula_actors::{ExponentialBackoff, Fault};
use mobula_supervision::Tree;
use tokio::sync::Semaphore;

use self::pool::Pool;
pub(crate) use self::pool::PoolSpec;
pub(crate) use self::replica::Starter;
use self::sampled::Sampled;
use crate::batch::Batch;
use crate::control::Control;
use crate::error::{DataError, Result, catch_panic, panic_message};
use crate::limits::{RETRY_PAUSE_FIRST, RETRY_PAUSE_MAX};

/// It also gets the memory budget.
pub(crate) type Function = Arc<dyn Fn(Batch, u64) -> Result<Batch, Fault> + Send + Sync>;
type AsyncFunction = Arc<dyn Fn(Batch) -> BoxFuture<'static, Result<Batch, Fault>> + Send + Sync>;

/// The output of a stage, or why it failed on these rows.
pub(crate) type Outcome = Result<RecordBatch, String>;

#[derive(Clone)]
pub(crate) struct StageSpec {
    pub(crate) name: String,
    /// Completes "the stage has …". Without one, that of the program counts.
    pub(crate) version: Option<String>,
    pub(crate) rows_max: usize,
    /// How often a row that fails alone is passed again.
    pub(crate) retries: u32,
    pub(crate) row_count: RowCount,
    pub(crate) work: Work<PoolSpec>,
}

/// How many rows a stage returns for the input rows that are not bad.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
pub(crate) enum RowCount {
    Same,
    /// Its purpose is to drop or add rows, as that of `filter` is.
    Other,
    /// It works on whole batches, and may do either.
    Unknown,
}

impl StageSpec {
    pub(crate) fn version(&self) -> String {
        static PROGRAM: LazyLock<String> = LazyLock::new(|| match program_digest() {
            Ok(digest) => format!("the code of the build {:.8}", digest.to_hex().as_str()),
            Err(_) => "the code of an unreadable program".into(),
        });
        self.version.as_ref().unwrap_or_else(|| &PROGRAM).clone()
    }
}

#[derive(Clone)]
pub(crate) enum Work<P> {
    Function(Function),
    /// With the most calls at a time.
    Async(AsyncFunction, usize),
    Pool(P),
}

pub(crate) struct Stage {
    /// The number and the name.
    pub(crate) label: String,
    /// The most rows in a call.
    pub(crate) rows_max: usize,
    pub(crate) sampled: Sampled,
    retries: u32,
    work: Work<Arc<Pool>>,
    /// For the calls of an asynchronous function.
    permits: Semaphore,
    memory_bytes: u64,
    control: Control,
}

/// Starts a replica for each pool, and the task that scales them until the job ends.
pub(crate) fn start(
    specs: &[StageSpec],
    memory_bytes: u64,
    tree: &Tree,
    control: &Control,
) -> Result<Vec<Stage>> {
    let stage = |(number, spec): (usize, &StageSpec)| {
        let label = format!("{number} ({})", spec.name);
        let (work, permits) = match &spec.work {
            Work::Function(function) => (Work::Function(function.clone()), 0),
            Work::Async(function, calls) => (Work::Async(function.clone(), *calls), *calls),
            Work::Pool(pool) => {
                (Work::Pool(Arc::new(Pool::new(&label, pool.clone(), tree.clone()))), 0)
            }
        };
        let (rows_max, retries, permits) = (spec.rows_max, spec.retries, Semaphore::new(permits));
        let (sampled, control) = (Sampled::default(), control.clone());
        Stage { label, rows_max, sampled, retries, work, permits, memory_bytes, control }
    };
    let stages: Vec<_> = (1..).zip(specs).map(stage).collect();
    let pools: Vec<_> = stages.iter().filter_map(Stage::pool).cloned().collect();
    control.block_on(scaler::start(pools, control.clone()))??;
    Ok(stages)
}

impl Stage {
    pub(crate) fn call(&self, rows: RecordBatch) -> Result<Outcome> {
        self.control.check()?;
        match &self.work {
            Work::Function(function) if self.retries == 0 => Ok(self.apply(function, rows)),
            _ => self.control.block_on(self.call_with_retries(rows))?,
        }
    }

    /// Makes a call for each range of the rows, several at once if the stage allows it.
    pub(crate) fn call_each(
        &self,
        rows: &RecordBatch,
        ranges: &[Range<usize>],
    ) -> Result<Vec<Outcome>> {
        let slices = ranges.iter().map(|range| rows.slice(range.start, range.len()));
        if matches!(self.work, Work::Function(_)) {
            return slices.map(|rows| self.call(rows)).collect();
        }
        let calls = stream::iter(slices).map(|rows| self.call_with_retries(rows));
        self.control.block_on(calls.buffered(self.calls_max()).try_collect())?
    }

    /// How many calls of one worker keep the stage busy.
    pub(crate) fn calls_max(&self) -> usize {
        match &self.work {
            Work::Function(_) => 1,
            Work::Async(_, calls) => 2 * calls,
            Work::Pool(pool) => 2 * pool.spec.replicas.end(),
        }
    }

    /// Whether a row that has failed among others gets further tries alone.
    pub(crate) fn retries(&self) -> bool {
        self.retries > 0
    }

    /// Whether its calls are likely to be slow.
    pub(crate) fn is_costly(&self) -> bool {
        !matches!(self.work, Work::Function(_))
    }

    pub(crate) fn pool(&self) -> Option<&Arc<Pool>> {
        match &self.work {
            Work::Pool(pool) => Some(pool),
            _ => None,
        }
    }

    pub(crate) fn error(&self, cause: impl Display) -> DataError {
        DataError::Stage { stage: self.label.clone(), cause: cause.to_string() }
    }

    async fn call_with_retries(&self, rows: RecordBatch) -> Result<Outcome> {
        let (mut retries, mut pause) =
            (if rows.num_rows() == 1 { self.retries } else { 0 }, RETRY_PAUSE_FIRST);
        loop {
            let outcome = self.call_once(rows.clone()).await?;
            if retries == 0
                || outcome.as_ref().is_ok_and(|rows| outcomes::first_failure(rows).is_none())
            {
                return Ok(outcome);
            }
            tokio::time::sleep(pause.mul_f64(0.5 + fastrand::f64())).await;
            retries -= 1;
            pause = ExponentialBackoff::new(RETRY_PAUSE_FIRST, RETRY_PAUSE_MAX).pause_after(pause);
        }
    }

    async fn call_once(&self, rows: RecordBatch) -> Result<Outcome> {
        match &self.work {
            // It may block, and even wait for a runtime, which this thread is doing already.
            Work::Function(function) => {
                let applied =
                    std::thread::scope(|scope| scope.spawn(|| self.apply(function, rows)).join());
                applied.map_err(|panic| DataError::Thread(panic_message(panic)))
            }
            Work::Async(function, _) => {
                let _permit = self.permits.acquire().await.map_err(|_| DataError::Stopped)?;
                let call =
                    AssertUnwindSafe(async { function(rows.into()).await?.arrow().cloned() });
                let called = call.catch_unwind().await.map_err(panic_message);
                Ok(called.and_then(|result| result.map_err(|fault| fault.to_string())))
            }
            Work::Pool(pool) => pool.call(rows).await,
        }
    }

    fn apply(&self, function: &Function, rows: RecordBatch) -> Outcome {
        let _context = self.control.runtime.enter();
        let called = catch_panic(|| function(rows.into(), self.memory_bytes)?.arrow().cloned());
        called.and_then(|result| result.map_err(|fault| fault.to_string()))
    }
}

/// A new build may have replaced the file of this process.
fn program_digest() -> std::io::Result<blake3::Hash> {
    let file = File::open(mobula_platform::host::own_program())
        .or_else(|_| File::open(std::env::current_exe()?))?;
    Ok(blake3::Hasher::new().update_reader(file)?.finalize())
}
