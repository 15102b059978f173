//! What a query needs of DataFusion, wherever that runs.

use std::fmt::Debug;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;

use super::statement::{Attempt, Statement};
use crate::control::Control;
use crate::error::{DataError, Result};

/// Checks a query, and returns the columns of its result.
pub(crate) type Planner<'a> = Box<dyn Fn(&Statement) -> Result<SchemaRef, Failure> + 'a>;

/// Plans and runs queries. Its functions block the thread of the job.
pub(crate) trait Engine: Debug + Send + Sync {
    fn planner<'a>(&'a self, control: &'a Control) -> Result<Planner<'a>, Failure>;

    /// Runs the query, and passes its result to `write`, batch by batch.
    fn execute(
        &self,
        statement: &Statement,
        attempt: Attempt,
        control: &Control,
        write: &mut dyn FnMut(&RecordBatch) -> Result<()>,
    ) -> Result<(), Failure>;
}

pub(crate) enum Failure {
    /// Another attempt may succeed.
    OutOfMemory(String),
    /// DataFusion has refused the query, or failed on a value.
    Query(String),
    /// The input, the output or the job has failed.
    Job(DataError),
}

impl From<DataError> for Failure {
    fn from(error: DataError) -> Self {
        Self::Job(error)
    }
}
