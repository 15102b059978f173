//! Stores the states of one run of a Python actor, and holds back the answers that wait for them (PA-2).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::Reply;
use mobula_actors::wire::why_unreadable;
use mobula_node::topics::internals::Publication;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep;

use super::blob_store::{Digest, File};
use super::copies::{Copies, file_of};
use crate::background::Background;
use crate::error::TaskError;
use crate::limits::STATE_INLINE_BYTES_MAX;
use crate::owner::Owner;
use crate::protocol::Report;
use crate::python::frames::Notice;
use crate::value::{Data, Value};

/// The pause before a checkpoint is sent again. It is lost while a tree is being taken over.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Sends a checkpoint to the supervisor, as the result of `Context::keeper` does.
pub(super) type Keep = Box<dyn Fn(u64, Bytes, Box<dyn FnOnce() + Send>) + Send + Sync>;

/// The states of a run are numbered from 1. Of the states that wait, only the newest is stored.
pub(crate) struct Checkpoints {
    newest: watch::Sender<(u64, Result<Value, TaskError>)>,
    outcomes: mpsc::UnboundedReceiver<(u64, Result<(), TaskError>)>,
    /// The last state that was stored or refused.
    settled: (u64, Result<(), TaskError>),
    held: VecDeque<(u64, Reply<Report>, Report)>,
    /// They outlast a state that is refused, since nobody could be told.
    publications: VecDeque<(u64, Publication)>,
    _writer: Background,
}

/// What the supervisor keeps.
#[derive(Serialize, Deserialize)]
enum Checkpoint {
    Inline(Bytes),
    // Stored checkpoints know this variant by its earlier name.
    #[serde(rename = "Shelved")]
    InBlobStore(Digest),
}

struct Writer {
    owner: Arc<Owner>,
    keep: Keep,
    sequence: u64,
    copies: Copies,
    /// The file of the checkpoint that the supervisor has, if that needs one.
    state_file: Option<File>,
}

impl Checkpoints {
    /// Also returns the state in `restored`, which is the last checkpoint of an earlier run.
    pub(super) async fn resume(
        owner: Arc<Owner>,
        keep: Keep,
        copies: Copies,
        restored: Option<Bytes>,
    ) -> Result<(Self, Option<Value>), TaskError> {
        let restored = restored.map(|bytes| postcard::from_bytes(&bytes)).transpose();
        let (state, state_file) =
            match restored.map_err(|why| TaskError::Encoding(why_unreadable(why).to_owned()))? {
                None => (None, None),
                Some(Checkpoint::Inline(bytes)) => (Some(Value::inline(bytes)), None),
                Some(Checkpoint::InBlobStore(digest)) => {
                    let file = copies.fetch(digest).await?;
                    (Some(Data::Object(file.object.clone()).into()), Some(file))
                }
            };
        let (newest, states) = watch::channel((0, Ok(Value::inline(""))));
        let (report, outcomes) = mpsc::unbounded_channel();
        let writer = Writer { owner, keep, sequence: 0, copies, state_file };
        let _writer = Background::spawn(writer.run(states, report));
        let held = VecDeque::new();
        let publications = VecDeque::new();
        Ok((Self { newest, outcomes, settled: (0, Ok(())), held, publications, _writer }, state))
    }

    /// Begins to store a state. One that could not be received counts as refused.
    pub(crate) fn save(&mut self, state: Result<Value, TaskError>) {
        self.newest.send_modify(|newest| *newest = (newest.0 + 1, state));
    }

    /// Returns the number of the newest state.
    pub(crate) fn newest(&self) -> u64 {
        self.newest.borrow().0
    }

    /// Sends messages once the newest state, or a later one, is stored.
    pub(crate) fn publish_when_stored(&mut self, publications: Vec<Publication>) {
        let newest = self.newest();
        self.publications.extend(publications.into_iter().map(|it| (newest, it)));
        self.release();
    }

    /// Sends a report once the state with this number, or a later one, is stored.
    pub(crate) fn hold(&mut self, number: u64, reply: Reply<Report>, report: Report) {
        self.held.push_back((number, reply, report));
        self.release();
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.settled.0 == self.newest()
    }

    /// Waits until one more state is settled, and returns what the process is told of that. Cancel safe.
    pub(crate) async fn advance(&mut self) -> (Notice, u64) {
        let stopped = || (self.newest.borrow().0, Err(TaskError::Stopped));
        self.settled = self.outcomes.recv().await.unwrap_or_else(stopped);
        self.release();
        let (number, outcome) = &self.settled;
        (if outcome.is_ok() { Notice::Stored } else { Notice::NotStored }, *number)
    }

    /// Waits a while for the states that are on their way, and then fails the calls that still wait.
    pub(crate) async fn close(mut self, timeout: Duration, cause: &str) {
        let settle = async {
            while !self.is_settled() {
                self.advance().await;
            }
        };
        // What is left after the timeout is answered below.
        let _ = tokio::time::timeout(timeout, settle).await;
        for (_, reply, _) in self.held {
            reply.send(Report::Crashed(cause.to_owned()));
        }
    }

    fn release(&mut self) {
        let (settled, outcome) = &self.settled;
        let is_due = |(number, _): &mut (u64, _)| *number <= *settled && outcome.is_ok();
        while let Some((_, publication)) = self.publications.pop_front_if(is_due) {
            publication.send();
        }
        // Calls that run at the same time can finish in another order than their states.
        for (number, reply, report) in std::mem::take(&mut self.held) {
            match outcome {
                _ if number > *settled => self.held.push_back((number, reply, report)),
                Ok(()) => reply.send(report),
                Err(error) => reply.send(Report::failed(error.clone())),
            }
        }
    }
}

impl Writer {
    async fn run(
        mut self,
        mut states: watch::Receiver<(u64, Result<Value, TaskError>)>,
        report: mpsc::UnboundedSender<(u64, Result<(), TaskError>)>,
    ) {
        // A node of 0.5.0 can hold files that it has got from an older node, and these have no role yet.
        if !self.copies.permanent.is_empty()
            && let Err(error) = self.copies.store(self.state_file.as_slice()).await
        {
            tracing::warn!(target: "mobula::tasks", %error, "a detached actor's files were not copied");
        }
        while states.changed().await.is_ok() {
            let (number, state) = states.borrow_and_update().clone();
            let outcome = self.write(state).await;
            if let Err(error) = &outcome {
                tracing::warn!(target: "mobula::tasks", %error, "an actor's state was not stored");
            }
            // Without a receiver, the run has ended.
            let _ = report.send((number, outcome));
        }
    }

    async fn write(&mut self, state: Result<Value, TaskError>) -> Result<(), TaskError> {
        let state = state?;
        let is_large = state.object().is_some_and(|it| it.bytes() > STATE_INLINE_BYTES_MAX);
        let (checkpoint, file) = if is_large {
            let file = file_of(&self.owner, state).await?;
            // Until the supervisor has the new checkpoint, a next run would need the previous file.
            let both = Vec::from_iter(self.state_file.iter().chain([&file]).cloned());
            self.copies.store(&both).await?;
            (Checkpoint::InBlobStore(file.digest), Some(file))
        } else {
            (Checkpoint::Inline(state.read().await?), None)
        };
        let encoded = postcard::to_vec(&checkpoint);
        let encoded = Bytes::from(encoded.map_err(|why| TaskError::Encoding(why.to_string()))?);
        while !self.send(encoded.clone()).await {
            sleep(RETRY_PAUSE).await;
        }
        self.state_file = file;
        Ok(())
    }

    /// Returns whether the supervisor has confirmed the checkpoint.
    async fn send(&mut self, checkpoint: Bytes) -> bool {
        let (confirm, confirmed) = oneshot::channel();
        self.sequence += 1;
        (self.keep)(self.sequence, checkpoint, Box::new(move || confirm.send(()).unwrap_or(())));
        confirmed.await.is_ok()
    }
}
