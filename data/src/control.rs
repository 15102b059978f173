//! What connects the threads of a job to the runtime, and stops them together.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::SetOnce;

use crate::error::{DataError, Result};

#[derive(Clone, Debug)]
pub(crate) struct Control {
    pub(crate) runtime: Handle,
    failure: Arc<SetOnce<DataError>>,
}

impl Control {
    pub(crate) fn new() -> Self {
        Self { runtime: Handle::current(), failure: Arc::default() }
    }

    pub(crate) fn fail(&self, error: DataError) {
        // Later errors are consequences of the first one.
        let _ = self.failure.set(error);
    }

    pub(crate) fn check(&self) -> Result<()> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Runs a future until it is ready or the job fails.
    pub(crate) async fn guard<T>(&self, future: impl Future<Output = T>) -> Result<T> {
        tokio::select! {
            biased;
            error = self.failure.wait() => Err(error.clone()),
            value = future => Ok(value),
        }
    }

    pub(crate) fn block_on<T>(&self, future: impl Future<Output = T>) -> Result<T> {
        self.runtime.block_on(self.guard(future))
    }
}

pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}
