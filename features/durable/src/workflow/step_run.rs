//! What the body of a step knows about its attempt, and what it reports besides its result.

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::Fault;
use mobula_node::Node;
use parking_lot::Mutex;
use serde::Serialize;
use serde_bytes::ByteBuf;
use tokio::sync::Notify;

use super::format::Amounts;
use super::stream::EVENT_BYTES;
use crate::codec::encode;
use crate::context::Context;
use crate::limits::STREAM_BYTES_MAX;

/// One attempt of a step, as its body sees it.
#[derive(Clone, Debug)]
pub struct StepRun {
    key: String,
    attempt: u32,
    shared: Arc<Shared>,
    context: Context,
}

#[derive(Debug)]
struct Shared {
    report: Mutex<Report>,
    has_items: Notify,
}

#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) spent: Amounts,
    /// The items that are not in the history yet.
    pub(super) items: Vec<ByteBuf>,
    /// The shortest pause before the next attempt.
    pub(super) retry_after: Duration,
    /// What Python says about the exception of this attempt.
    pub(super) exception: Option<ByteBuf>,
    /// How much the stream can still take; `None` once the attempt has ended.
    room: Option<usize>,
}

impl StepRun {
    /// Returns an idempotency key, which is unique to this step and the same for all its attempts.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the number of this attempt, from 1.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Returns the node on which this step runs. Do not store it.
    ///
    /// # Errors
    /// Fails if the node has ended, and in a `CrashTest`, which has none.
    pub fn node(&self) -> Result<Node, Fault> {
        self.context.node()
    }

    /// Returns the value of this type that was passed to [`Durable::state`](crate::Durable::state).
    ///
    /// # Errors
    /// Fails if this node has none.
    pub fn state<S: Send + Sync + 'static>(&self) -> Result<Arc<S>, Fault> {
        self.context.state()
    }

    /// States what the attempt has cost in total. The rest of its reservation returns to the budget;
    /// without this call, all of it counts as spent.
    pub fn spent(&self, unit: &str, amount: u64) {
        self.shared.report.lock().spent.insert(unit.to_owned(), amount);
    }

    /// States that the next attempt, if this one fails, must not begin before this time has passed. Pass what
    /// a server has asked for with `Retry-After`.
    pub fn retry_after(&self, pause: Duration) {
        self.shared.report.lock().retry_after = pause;
    }

    /// Adds an item to the stream of the workflow, which callers [read](crate::WorkflowRef::read). It is
    /// committed within 50 ms, or with the result. If the attempt fails, readers are told to discard it.
    ///
    /// # Errors
    /// Returns a permanent fault if the item exceeds 512 KiB or the stream 64 MiB, or if the attempt has
    /// ended.
    ///
    /// # Examples
    /// ```
    /// async fn greet(run: mobula_durable::StepRun) -> Result<String, mobula_actors::Fault> {
    ///     run.write("Hel")?;
    ///     run.write("lo")?;
    ///     Ok("Hello".into())
    /// }
    /// ```
    pub fn write(&self, item: &(impl Serialize + ?Sized)) -> Result<(), Fault> {
        self.write_encoded(encode(item).map_err(|error| Fault::permanent(error.to_string()))?)
    }

    pub(super) fn new(key: String, attempt: u32, context: Context, stream_bytes: usize) -> Self {
        let room = Some(STREAM_BYTES_MAX.saturating_sub(stream_bytes));
        let report = Mutex::new(Report { room, ..Report::default() });
        Self {
            key,
            attempt,
            shared: Arc::new(Shared { report, has_items: Notify::new() }),
            context,
        }
    }

    pub(super) fn write_encoded(&self, item: ByteBuf) -> Result<(), Fault> {
        let mut report = self.shared.report.lock();
        let room = report.room.ok_or_else(|| Fault::permanent("the attempt has ended"))?;
        report.room = Some(room.checked_sub(EVENT_BYTES + item.len()).ok_or_else(|| {
            Fault::permanent(format!(
                "the stream has reached {STREAM_BYTES_MAX} bytes: write less, or continue as new"
            ))
        })?);
        report.items.push(item);
        self.shared.has_items.notify_one();
        Ok(())
    }

    /// Waits until something has been written, and takes it. Cancel safe.
    pub(super) async fn next_items(&self) -> Vec<ByteBuf> {
        self.shared.has_items.notified().await;
        std::mem::take(&mut self.shared.report.lock().items)
    }

    #[cfg(feature = "python")]
    pub(super) fn set_exception(&self, exception: Option<ByteBuf>) {
        self.shared.report.lock().exception = exception;
    }

    /// Ends the attempt, and returns what it has reported.
    pub(super) fn close(&self) -> Report {
        std::mem::take(&mut *self.shared.report.lock())
    }
}
