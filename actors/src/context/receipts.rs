//! The outcome of checkpoints: replies that wait until one is stored, and reports of failures.
//!
//! Invariant **RP-1**: a waiting reply is sent only after a checkpoint has been stored that was taken after
//! the reply was handed over. If that becomes impossible, the reply is dropped.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use thiserror::Error;
use tokio::runtime::Handle;

use crate::exit::Fault;
use crate::runtime::background::SpawnBoxed;

/// Why a checkpoint was not stored. The previous checkpoint remains valid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CheckpointError {
    /// The actor has no supervisor that could store checkpoints.
    #[error("the actor has no supervisor: start it as a child of a tree")]
    Unsupervised,
    /// [`Actor::checkpoint`](crate::Actor::checkpoint) returned `None`.
    #[error("the actor returned no state: implement `Actor::saved_state`")]
    NoState,
    /// [`Actor::checkpoint`](crate::Actor::checkpoint) returned this fault.
    #[error("the state could not be encoded: {0}")]
    Failed(Fault),
    /// The state exceeds the size limit.
    #[error("the state has {bytes} bytes and the limit is {max}: keep large data in objects")]
    TooLarge {
        /// The size of the state.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The supervisor refused the checkpoint or could not be reached. It may have been stored nevertheless.
    #[error(
        "the supervisor did not confirm it: its node is unreachable or its tree is full; see the log"
    )]
    Unconfirmed,
}

/// Sends a reply when it is called, and fails the call when it is dropped.
type WaitingReply = Box<dyn FnOnce() + Send>;
type Report = Arc<dyn Fn(CheckpointError) + Send + Sync>;

/// Tracks the checkpoints of one run. Checkpoints in transit keep it alive, so their replies are sent even
/// if the run ends first.
pub(crate) struct Receipts {
    runtime: Handle,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Each reply with the first checkpoint that covers it, in ascending order.
    waiting: VecDeque<(u64, WaitingReply)>,
    /// The sequence number of the last checkpoint that was sent.
    newest: u64,
    report: Option<Report>,
}

/// Accompanies one checkpoint, which counts as lost if this is dropped without being confirmed.
pub(crate) struct Receipt {
    receipts: Option<Arc<Receipts>>,
    sequence: u64,
}

impl Receipts {
    pub(crate) fn new(runtime: Handle) -> Self {
        Self { runtime, state: Mutex::default() }
    }

    pub(crate) fn defer(&self, sequence: u64, reply: WaitingReply) {
        self.state().waiting.push_back((sequence, reply));
    }

    pub(crate) fn report_to(&self, report: Report) {
        self.state().report = Some(report);
    }

    pub(crate) fn issue(self: Arc<Self>, sequence: u64) -> Receipt {
        self.state().newest = sequence;
        Receipt { receipts: Some(self), sequence }
    }

    /// Fails the calls that wait for the checkpoint `sequence`, and reports the error.
    pub(crate) fn fail(&self, sequence: u64, error: CheckpointError) {
        let replies = self.take_covered(sequence);
        let report = self.state().report.clone();
        // A receipt can be dropped under any lock, so user code runs in a task.
        self.runtime.spawn_boxed(async move {
            if let Some(report) = report {
                report(error);
            }
            drop(replies);
        });
    }

    fn take_covered(&self, sequence: u64) -> Vec<WaitingReply> {
        let mut state = self.state();
        let covered = state.waiting.partition_point(|(needed, _)| *needed <= sequence);
        state.waiting.drain(..covered).map(|(_, reply)| reply).collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Receipt {
    /// Sends the replies that this checkpoint covers.
    pub(crate) fn confirm(mut self) {
        let Some(receipts) = self.receipts.take() else { return };
        let replies = receipts.take_covered(self.sequence);
        if !replies.is_empty() {
            // Encoding a reply runs user code, which must not delay the runtime of the network.
            receipts
                .runtime
                .spawn_boxed(async move { replies.into_iter().for_each(|send| send()) });
        }
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        let Some(receipts) = self.receipts.take() else { return };
        let is_superseded = receipts.state().newest > self.sequence;
        if !is_superseded {
            receipts.fail(self.sequence, CheckpointError::Unconfirmed);
        }
    }
}
