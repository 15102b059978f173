//! The results of tasks.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use mobula_actors::Wire;
use mobula_actors::carrier::BoxFuture;
use mobula_node::Node;
use mobula_resources::store::Store;

use crate::background::Background;
use crate::error::TaskError;
use crate::owner::cell::Source;
use crate::owner::handle::read;
use crate::protocol::Referent;
use crate::scope::report_waiting;
use crate::value::{Value, decode, encode};

/// The result of a task that has been started. Await it, or pass it to another task.
///
/// Dropping it cancels the task and the tasks that it started. A plain `fn` that has begun cannot be
/// interrupted and runs to its end.
///
/// # Cancel safety
/// Awaiting `&mut promise` is cancel safe.
#[must_use = "dropping a promise cancels its task"]
pub struct Promise<T>(State<T>);

enum State<T> {
    /// A task on this node, whose result is not encoded.
    Direct(Background<Result<T, TaskError>>),
    Encoded {
        source: Arc<Source>,
        reading: Option<BoxFuture<'static, Result<T, TaskError>>>,
    },
}

/// A result that can be cloned, to be awaited or passed to tasks many times. It is encoded once,
/// and a large one is sent to each node once.
///
/// Dropping the last clone cancels the task.
#[must_use = "dropping the last clone cancels the task"]
pub struct Shared<T>(Arc<Source>, PhantomData<fn() -> T>);

impl<T: Wire> Promise<T> {
    /// Waits for the result, and cancels the task if there is none after `timeout`.
    ///
    /// # Errors
    /// Returns [`TaskError::Deadline`], or the error of the task.
    pub async fn timeout(self, timeout: Duration) -> Result<T, TaskError> {
        tokio::time::timeout(timeout, self).await.unwrap_or(Err(TaskError::Deadline(timeout)))
    }

    pub(crate) fn direct(
        task: impl Future<Output = Result<T, TaskError>> + Send + 'static,
    ) -> Self {
        Self(State::Direct(Background::spawn(task)))
    }

    pub(crate) fn encoded(source: Arc<Source>) -> Self {
        Self(State::Encoded { source, reading: None })
    }

    pub(crate) fn into_source(self, store: &Store) -> Arc<Source> {
        if let State::Encoded { source, .. } = self.0 {
            return source;
        }
        let store = store.clone();
        Source::spawn(|result| async move {
            let value = async {
                let bytes = encode(self.await?)?;
                Value::store(&store, bytes).await
            };
            result.publish(value.await.map(Referent::Value));
        })
    }
}

impl<T: Wire> Future for Promise<T> {
    type Output = Result<T, TaskError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            State::Direct(task) => {
                task.poll_unpin(cx).map(|joined| joined.unwrap_or(Err(TaskError::Stopped)))
            }
            State::Encoded { source, reading } => {
                let reading = reading.get_or_insert_with(|| Box::pin(fetch(source.clone())));
                let poll = reading.poll_unpin(cx);
                if poll.is_pending() {
                    report_waiting();
                }
                poll
            }
        }
    }
}

impl<T: Wire> Shared<T> {
    /// Waits until the result exists, without moving it to this node.
    ///
    /// # Errors
    /// Returns the error of the task.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect on the task.
    pub async fn ready(&self) -> Result<(), TaskError> {
        report_waiting();
        self.0.resolve(0).await.map(drop)
    }

    pub(crate) fn new(node: &Node, promise: Promise<T>) -> Self {
        Self(promise.into_source(node.store()), PhantomData)
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), PhantomData)
    }
}

impl<T: Wire> IntoFuture for Shared<T> {
    type Output = Result<T, TaskError>;
    type IntoFuture = Promise<T>;

    fn into_future(self) -> Promise<T> {
        Promise::encoded(self.0)
    }
}

impl<T> fmt::Debug for Promise<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Promise").finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for Shared<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").finish_non_exhaustive()
    }
}

async fn fetch<T: Wire>(source: Arc<Source>) -> Result<T, TaskError> {
    decode(&read(|stale| source.resolve(stale)).await?.1)
}
