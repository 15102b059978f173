//! Requests to a running stream, from any node.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use mobula_actors::{CallError, Why};
use mobula_connectors::LIKELY_SECONDS;
use mobula_node::keys::Directory;
use mobula_node::{Node, WeakNode};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use super::Streams;
use crate::actor::StreamActor;
use crate::error::StreamError;
use crate::limits::{BACKOFF_MIN, REQUEST_TIMEOUT};
use crate::protocol::{
    Action, Answer, CURRENT_WINDOW, Found, Question, Request, Rewind, StreamsMsg, label,
};
use crate::status::{StreamState, StreamStatus};
use crate::steps::Form;
use crate::time::{Millis, age};

/// Adds streams to a [`Node`], which need not run them.
pub trait StreamsNode {
    /// Returns a handle of the stream with this name.
    fn stream(&self, name: &str) -> StreamRef;
}

/// A handle of a stream. Cloning is cheap, and it does not keep its node alive.
///
/// Requests wait while the stream restarts, and fail with [`StreamError::Unavailable`] after 30 s.
///
/// # Examples
/// ```
/// # use mobula_streams::{StreamError, StreamsNode};
/// # async fn show(node: mobula_node::Node) -> Result<(), StreamError> {
/// let status = node.stream("fraud").status().await?;
/// println!("{}, {} records behind", status.state, status.lag);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct StreamRef {
    pub(super) name: Arc<str>,
    node: WeakNode,
    hosts: Arc<Directory>,
    /// The index of the host that has answered last.
    hint: Arc<AtomicUsize>,
}

/// A copy of the state of a key.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Reading<A> {
    /// The state.
    pub state: A,
    /// The event time that its stage has reached, at which windows should be read.
    pub time: Millis,
}

impl<A> Reading<A> {
    /// Returns how far its [`time`](Self::time) is behind the clock. This grows while the stream is stuck.
    #[must_use]
    pub fn age(&self) -> Duration {
        age(self.time)
    }
}

impl StreamsNode for Node {
    fn stream(&self, name: &str) -> StreamRef {
        let hosts = Directory::of(self, &label(name));
        StreamRef { name: name.into(), node: self.downgrade(), hosts, hint: Arc::default() }
    }
}

impl StreamRef {
    /// Returns the state of a key, or `None` if it has none. It includes all events whose results have been
    /// delivered. While the stream is stuck, waits for a model or moves to other nodes, it is the state of the
    /// last checkpoint.
    ///
    /// # Errors
    /// Fails if the stream has no such stage, is stuck without a checkpoint, or does not answer.
    pub async fn read<A: StreamActor>(&self, key: &str) -> Result<Option<Reading<A>>, StreamError> {
        let Some((time, bytes)) = self.find(A::KIND, key, Form::State).await? else {
            return Ok(None);
        };
        let invalid = |why| {
            StreamError::Invalid(format!("the state of {key:?} does not fit its type: {why}"))
        };
        Ok(Some(Reading { state: rmp_serde::from_slice(&bytes).map_err(invalid)?, time }))
    }

    /// Returns the result so far of the window of a key that ends next, or `None` if it has no events. For hopping
    /// windows of a day, that is the last 24 hours. `T` is the type of the results of the stage `kind`.
    ///
    /// # Errors
    /// Fails like [`read`](Self::read), if the stage is no `aggregate` or has sessions, and if it has seen only a
    /// part of that window.
    ///
    /// # Examples
    /// ```
    /// # async fn show(stream: mobula_streams::StreamRef) -> Result<(), mobula_streams::StreamError> {
    /// let payments = stream.read_window::<u64>("card", "4711").await?.map_or(0, |it| it.state);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn read_window<T: DeserializeOwned>(
        &self,
        kind: &str,
        key: &str,
    ) -> Result<Option<Reading<T>>, StreamError> {
        let found = self.find(&format!("{kind}{CURRENT_WINDOW}"), key, Form::View).await?;
        let Some((time, json)) = found else { return Ok(None) };
        let invalid = |why| {
            StreamError::Invalid(format!("the window of {key:?} does not fit its type: {why}"))
        };
        Ok(Some(Reading { state: serde_json::from_slice(&json).map_err(invalid)?, time }))
    }

    /// Returns the state and the figures of the stream, which are at most about 50 ms old.
    ///
    /// # Errors
    /// Fails if no node answers for the stream.
    pub async fn status(&self) -> Result<StreamStatus, StreamError> {
        self.request(Request::Status).await.map(|status| status.0.unpacked())
    }

    /// Waits until the input has ended and all results are delivered, however long that takes.
    ///
    /// # Errors
    /// Fails if the stream gets stuck, or if no node answers for it.
    pub async fn finished(&self) -> Result<StreamStatus, StreamError> {
        loop {
            let status = self.status().await?;
            match status.state {
                StreamState::Finished => return Ok(status),
                StreamState::Stuck => {
                    return Err(StreamError::Stuck(status.reason.unwrap_or_default()));
                }
                _ => sleep(BACKOFF_MIN).await,
            }
        }
    }

    /// Starts a stuck stream again from its checkpoint, after the cause was corrected.
    ///
    /// # Errors
    /// Fails if the stream is not stuck.
    pub async fn retry(&self) -> Result<(), StreamError> {
        self.repair(Action::Retry).await
    }

    /// Sets aside the event that the status names, or the bad records of which there are too many.
    ///
    /// # Errors
    /// Fails unless the status offers that.
    pub async fn skip(&self) -> Result<(), StreamError> {
        self.repair(Action::Skip).await
    }

    /// Accepts the consequence that the status of a stuck stream names, such as repeated output, going on
    /// without a removed source, or the loss of the state of a removed stage.
    ///
    /// # Errors
    /// Fails unless the stream is stuck for such a reason.
    pub async fn accept(&self) -> Result<(), StreamError> {
        self.repair(Action::Accept).await
    }

    /// **Deletes the state of all keys**, and reads each source again from its first record with a broker's
    /// timestamp from `time` on. This fills a window that a deploy has added, or repeats the work with corrected
    /// code. Choose a time from which all state can be built again. Windows that begin before it are withheld.
    ///
    /// # Errors
    /// Fails if a source cannot be read from a time on, as files cannot, or if the time looks like seconds. Nothing
    /// has changed then.
    pub async fn rewind(&self, time: Millis, output: Rewind) -> Result<(), StreamError> {
        check_unit(time)?;
        self.request(|reply| Request::Ask(Question::Rewind { time, output, reply })).await
    }

    /// Moves one source to its first record with a broker's timestamp from `time` on, or without a time to its
    /// start, and keeps the state. `source` is a name as the status has it, such as `kafka:payments`.
    ///
    /// Records that it reads again are handled again, as late events, and their effects have new keys.
    ///
    /// # Errors
    /// Fails if the stream has no such source, if that cannot be read from a time on, or if the time looks like
    /// seconds. Nothing has changed then.
    pub async fn reset(&self, source: &str, time: Option<Millis>) -> Result<(), StreamError> {
        time.map_or(Ok(()), check_unit)?;
        self.request(|reply| Request::Ask(Question::Reset { source: source.into(), time, reply }))
            .await
    }

    pub(crate) async fn repair(&self, action: Action) -> Result<(), StreamError> {
        self.request(|reply| Request::Ask(Question::Repair(action, reply))).await
    }

    pub(crate) async fn find(
        &self,
        kind: &str,
        key: &str,
        form: Form,
    ) -> Result<Found, StreamError> {
        self.request(|reply| {
            Request::Ask(Question::Read { kind: kind.into(), key: key.into(), form, reply })
        })
        .await
    }

    /// Asks the hosts in turn until the coordinator answers.
    async fn request<T: Send + 'static>(
        &self,
        request: impl Fn(Answer<T>) -> Request,
    ) -> Result<T, StreamError> {
        let (name, deadline) = (&self.name, Instant::now() + REQUEST_TIMEOUT);
        while Instant::now() < deadline && self.hosts.node().is_some() {
            let (view, first) = (self.hosts.view(), self.hint.load(Ordering::Relaxed));
            for turn in 0..view.hosts.len() {
                let index = (first + turn) % view.hosts.len();
                let host = self
                    .node
                    .upgrade()
                    .and_then(|node| node.extension_on::<Streams>(view.hosts[index]));
                let Some(host) = host else { continue };
                let call = host
                    .call(|reply| StreamsMsg { stream: name.to_string(), request: request(reply) });
                match call.timeout(deadline - Instant::now()).await {
                    Ok(answer) => {
                        self.hint.store(index, Ordering::Relaxed);
                        return answer;
                    }
                    Err(CallError::Rejected(why @ (Why::Denied(_) | Why::TooLarge { .. }))) => {
                        return Err(StreamError::Invalid(why.to_string()));
                    }
                    Err(_) => {}
                }
            }
            sleep(BACKOFF_MIN).await;
        }
        Err(StreamError::Unavailable(match self.hosts.view().hosts.len() {
            0 => format!("no node has a stream with the name {name:?}"),
            _ => format!(
                "the stream {name} does not answer: `mobula streams` shows what it waits for"
            ),
        }))
    }
}

fn check_unit(time: Millis) -> Result<(), StreamError> {
    if LIKELY_SECONDS.contains(&time) {
        let why = format!("the time {time} looks like seconds: give milliseconds since 1970");
        return Err(StreamError::Invalid(why));
    }
    Ok(())
}
