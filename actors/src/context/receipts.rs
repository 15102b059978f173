//! The outcome of checkpoints: what waits until one is stored, and reports of failures.
//!
//! Invariants:
//! - **RP-1** A waiting reply or publication is sent only after the checkpoint that it waits for, or a later one, has
//!   been stored. Those that wait for the same checkpoint keep their order.
//! - **RP-2** A lost checkpoint with a pending change is taken again, for as long as the run lasts.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use thiserror::Error;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::error::{CallError, Lost};
use crate::exit::Fault;
use crate::runtime::background::SpawnBoxed;

/// How long answers wait while checkpoints are lost. It is below the default deadline, so that callers get the reason.
const PATIENCE: Duration = Duration::from_secs(3);
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);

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
    #[error(
        "the state has {bytes} bytes and the limit is {max}: keep large data in objects, or split it over several actors"
    )]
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

/// What waits for a checkpoint.
pub(crate) enum Output {
    /// It gets an error in place of its answer if the checkpoint fails.
    Reply(Box<dyn FnOnce(Result<(), CallError>) + Send>),
    /// Nobody could be told of a failure, so it waits for a later checkpoint.
    Publication(Box<dyn FnOnce() + Send>),
}

type Report = Arc<dyn Fn(CheckpointError) + Send + Sync>;
/// Asks the run for a checkpoint.
pub(crate) type Retry = Box<dyn Fn() + Send + Sync>;

/// Tracks the checkpoints of one run. Checkpoints in transit keep it alive, so their replies are sent even
/// if the run ends first.
pub(crate) struct Receipts {
    runtime: Handle,
    retry: Retry,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Each output with the first checkpoint that covers it, in ascending order.
    waiting: VecDeque<(u64, Output)>,
    /// The sequence number of the last checkpoint that was sent.
    sent: u64,
    /// That of the last checkpoint that was stored.
    stored: u64,
    /// That of the checkpoint with the latest change that nobody may see before it is stored.
    required: u64,
    /// Somebody is sending the outputs of stored checkpoints, so others must queue theirs.
    is_releasing: bool,
    /// When the first checkpoint since the last stored one was lost.
    failing_since: Option<Instant>,
    report: Option<Report>,
}

/// Accompanies one checkpoint, which counts as lost if this is dropped without being confirmed.
pub(crate) struct Receipt {
    receipts: Option<Arc<Receipts>>,
    sequence: u64,
}

impl Receipts {
    pub(crate) fn new(runtime: Handle, retry: Retry) -> Self {
        Self { runtime, retry, state: Mutex::default() }
    }

    /// Notes that the checkpoint `sequence` will have a change that nobody may see earlier.
    pub(crate) fn require(&self, sequence: u64) {
        self.state().required = sequence;
    }

    /// Returns the checkpoint for which an output has to wait, unless it can be sent at once. By default, that is the
    /// one with the latest change.
    pub(crate) fn pending(&self, sequence: Option<u64>) -> Option<u64> {
        let state = self.state();
        let sequence = sequence.unwrap_or(state.required);
        (sequence > state.stored || state.is_releasing).then_some(sequence)
    }

    pub(crate) fn last_sent(&self) -> u64 {
        self.state().sent
    }

    pub(crate) fn waiting(&self) -> usize {
        self.state().waiting.len()
    }

    /// Sends an output once the checkpoint `sequence` is stored.
    pub(crate) fn defer(&self, sequence: u64, output: Output) {
        let mut state = self.state();
        let place = state.waiting.partition_point(|(awaited, _)| *awaited <= sequence);
        state.waiting.insert(place, (sequence, output));
        let is_due = state.begin_release();
        drop(state);
        if is_due {
            self.release();
        }
    }

    pub(crate) fn report_to(&self, report: Report) {
        self.state().report = Some(report);
    }

    pub(crate) fn issue(self: Arc<Self>, sequence: u64) -> Receipt {
        self.state().sent = sequence;
        Receipt { receipts: Some(self), sequence }
    }

    /// Runs `send`, which sends a checkpoint. If that is confirmed at once, as a supervisor on this node does, its
    /// outputs leave without the detour through another task.
    pub(crate) fn sending(&self, send: impl FnOnce()) {
        let was_releasing = std::mem::replace(&mut self.state().is_releasing, true);
        send();
        if !was_releasing {
            self.release();
        }
    }

    /// Fails the calls that wait for a checkpoint which could not be taken, and reports the error.
    pub(crate) fn fail(&self, error: CheckpointError) {
        let mut state = self.state();
        let sent = state.sent;
        let replies = state.take_replies(|awaited| awaited > sent);
        let report = state.report.clone();
        drop(state);
        self.runtime.spawn_boxed(async move {
            report.inspect(|report| report(error.clone()));
            fail_all(replies, &error);
        });
    }

    /// Sends the outputs of stored checkpoints. The caller has set `is_releasing`.
    fn release(&self) {
        loop {
            let mut state = self.state();
            let stored = state.stored;
            let Some((_, output)) = state.waiting.pop_front_if(|(awaited, _)| *awaited <= stored)
            else {
                state.is_releasing = false;
                return;
            };
            drop(state);
            // An answer that panics while it is encoded fails its own call, and must not hold up the others.
            let _ = catch_unwind(AssertUnwindSafe(|| match output {
                Output::Reply(send) => send(Ok(())),
                Output::Publication(send) => send(),
            }));
        }
    }

    /// Deals with the loss of the checkpoint `sequence`, which was the last one to be sent.
    async fn recover(self: Arc<Self>, sequence: u64) {
        let (report, failing_for) = {
            let mut state = self.state();
            let is_required = state.required > state.stored;
            let since = is_required.then(|| *state.failing_since.get_or_insert_with(Instant::now));
            (state.report.clone(), since.map(|since| since.elapsed()))
        };
        report.inspect(|report| report(CheckpointError::Unconfirmed));
        let take_replies = || self.state().take_replies(|awaited| awaited <= sequence);
        let Some(failing_for) = failing_for else { return drop(take_replies()) };
        if failing_for >= PATIENCE {
            fail_all(take_replies(), &CheckpointError::Unconfirmed);
        }
        sleep(failing_for.clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX)).await;
        if self.last_sent() == sequence {
            (self.retry)();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Returns whether the caller has to call `release`.
    fn begin_release(&mut self) -> bool {
        let is_due = self.waiting.front().is_some_and(|(awaited, _)| *awaited <= self.stored);
        is_due && !std::mem::replace(&mut self.is_releasing, true)
    }

    /// Takes the replies that wait for one of the failed checkpoints.
    fn take_replies(&mut self, has_failed: impl Fn(u64) -> bool) -> Vec<Output> {
        let is_failed = |(awaited, output): &(u64, Output)| {
            *awaited > self.stored && has_failed(*awaited) && matches!(output, Output::Reply(_))
        };
        let (failed, others): (VecDeque<_>, _) =
            std::mem::take(&mut self.waiting).into_iter().partition(is_failed);
        self.waiting = others;
        failed.into_iter().map(|(_, reply)| reply).collect()
    }
}

fn fail_all(replies: Vec<Output>, error: &CheckpointError) {
    for reply in replies {
        if let Output::Reply(send) = reply {
            send(Err(CallError::Unknown(Lost::NotStored(error.to_string()))));
        }
    }
}

impl Receipt {
    /// Sends what waits for this checkpoint.
    pub(crate) fn confirm(mut self) {
        let Some(receipts) = self.receipts.take() else { return };
        let mut state = receipts.state();
        state.stored = state.stored.max(self.sequence);
        state.failing_since = None;
        let is_due = state.begin_release();
        drop(state);
        if is_due {
            // Encoding a reply runs user code, which must not delay the runtime of the network.
            receipts.runtime.clone().spawn_boxed(async move { receipts.release() });
        }
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        let Some(receipts) = self.receipts.take() else { return };
        let is_superseded = receipts.last_sent() > self.sequence;
        if !is_superseded {
            // A receipt can be dropped under any lock, so user code runs in a task.
            receipts.runtime.clone().spawn_boxed(receipts.recover(self.sequence));
        }
    }
}
