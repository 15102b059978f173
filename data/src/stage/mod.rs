//! The steps of a pipeline: functions, and pools of actors.

mod pool;
mod replica;
mod scaler;

use std::fmt::Display;
use std::fs::File;
use std::ops::Range;
use std::sync::{Arc, LazyLock};

use arrow::array::RecordBatch;
use futures::{StreamExt, TryStreamExt, stream};
use mobula_actors::Fault;
use mobula_supervision::Tree;

use self::pool::Pool;
pub(crate) use self::pool::PoolSpec;
pub(crate) use self::replica::Starter;
use crate::batch::Batch;
use crate::control::Control;
use crate::error::{DataError, Result, catch_panic};

type Function = Arc<dyn Fn(Batch) -> Result<Batch, Fault> + Send + Sync>;

/// The output of a stage, or why it failed on these rows.
pub(crate) type Outcome = Result<RecordBatch, String>;

pub(crate) struct StageSpec {
    pub(crate) name: String,
    /// Completes "the stage has …". Without one, that of the program counts.
    pub(crate) version: Option<String>,
    pub(crate) rows_max: usize,
    pub(crate) work: Work<PoolSpec>,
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

pub(crate) enum Work<P> {
    Function(Function),
    Pool(P),
}

pub(crate) struct Stage {
    /// The number and the name.
    pub(crate) label: String,
    /// The most rows in a call.
    pub(crate) rows_max: usize,
    work: Work<Arc<Pool>>,
    control: Control,
}

/// Starts a replica for each pool, and the task that scales them until the job ends.
pub(crate) fn start(specs: &[StageSpec], tree: &Tree, control: &Control) -> Result<Vec<Stage>> {
    let stage = |(number, spec): (usize, &StageSpec)| {
        let label = format!("{number} ({})", spec.name);
        let work = match &spec.work {
            Work::Function(function) => Work::Function(function.clone()),
            Work::Pool(pool) => Work::Pool(Arc::new(Pool::new(&label, pool.clone(), tree.clone()))),
        };
        Stage { label, rows_max: spec.rows_max, work, control: control.clone() }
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
            Work::Function(function) => {
                let called = catch_panic(|| function(rows.into())?.arrow().cloned());
                Ok(called.and_then(|result| result.map_err(|fault| fault.to_string())))
            }
            Work::Pool(pool) => self.control.block_on(pool.call(rows))?,
        }
    }

    /// Makes a call for each range of the rows, on several replicas at once.
    pub(crate) fn call_each(
        &self,
        rows: &RecordBatch,
        ranges: &[Range<usize>],
    ) -> Result<Vec<Outcome>> {
        let slices = ranges.iter().map(|range| rows.slice(range.start, range.len()));
        let Some(pool) = self.pool() else { return slices.map(|rows| self.call(rows)).collect() };
        let calls = stream::iter(slices).map(|rows| pool.call(rows));
        self.control.block_on(calls.buffered(self.calls_max()).try_collect())?
    }

    /// How many calls of one worker keep the stage busy.
    pub(crate) fn calls_max(&self) -> usize {
        self.pool().map_or(1, |pool| 2 * pool.spec.replicas.end())
    }

    pub(crate) fn pool(&self) -> Option<&Arc<Pool>> {
        match &self.work {
            Work::Function(_) => None,
            Work::Pool(pool) => Some(pool),
        }
    }

    pub(crate) fn error(&self, cause: impl Display) -> DataError {
        DataError::Stage { stage: self.label.clone(), cause: cause.to_string() }
    }
}

/// A new build may have replaced the file of this process.
fn program_digest() -> std::io::Result<blake3::Hash> {
    let file = File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?))?;
    Ok(blake3::Hasher::new().update_reader(file)?.finalize())
}
