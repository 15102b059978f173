//! Runs the attempts of one step.
//!
//! An attempt is recorded before its body runs, in the same commit as the result of the previous
//! step. A step therefore costs one commit, and after a crash it is known which bodies may have run.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use mobula_actors::Fault;
use parking_lot::Mutex;
use serde_bytes::ByteBuf;
use tracing::Instrument;

use super::execution::Execution;
use super::format::{Amounts, Entry, Site, StepError, StepResult};
use super::history::{History, Progress};
use crate::error::{JournalError, catch_panic, storable};
use crate::limits::{INTERRUPTIONS_MAX, RETRIES_DEFAULT};
use crate::status::{Condition, Status};
use crate::time::backoff;

/// One attempt of a step, as its body sees it.
#[derive(Clone, Debug)]
pub struct StepRun {
    key: String,
    attempt: u32,
    spent: Arc<Mutex<Amounts>>,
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

    /// States what the attempt has cost in total. The rest of its reservation returns to the budget;
    /// without this call, all of it counts as spent.
    pub fn spent(&self, unit: &str, amount: u64) {
        self.spent.lock().insert(unit.to_owned(), amount);
    }
}

/// The options of the next step.
#[derive(Default)]
pub(super) struct Options {
    pub(super) retries: Option<u32>,
    pub(super) timeout: Option<Duration>,
    pub(super) once: bool,
    pub(super) reserve: Amounts,
    pub(super) despite_cancel: bool,
}

impl Options {
    pub(super) fn is_cancelled(&self, history: &History) -> bool {
        history.cancelled && !self.despite_cancel
    }
}

/// An attempt's fault, or its output, which may have failed to encode.
pub(super) type Attempt<'a> = BoxFuture<'a, Result<Result<ByteBuf, JournalError>, Fault>>;

enum Ending {
    Final(StepResult),
    Fault(String),
    /// The body did not return, so it is unknown how far it got.
    Aborted(String),
}

/// A step that the code has reached.
pub(super) struct Step<'a> {
    pub(super) execution: &'a Execution,
    pub(super) number: u32,
    pub(super) site: &'a Site,
    pub(super) options: &'a Options,
}

impl Step<'_> {
    pub(super) async fn run<'b>(
        &self,
        body: &(dyn Fn(StepRun) -> Attempt<'b> + Sync),
    ) -> StepResult {
        loop {
            let progress = self.execution.state().history.progress(self.number);
            if let Some(result) = progress.result {
                return result;
            }
            self.recover(&progress).await;
            if self.begin(None).await {
                let _busy = Busy::new(self.execution);
                let commits = self.execution.state().commits;
                self.execution.until(|state| (state.commits > commits).then_some(())).await;
                let run = StepRun {
                    key: self.execution.key(self.number),
                    attempt: progress.attempts + 1,
                    spent: Arc::default(),
                };
                let ending = self.attempt(body(run.clone())).await;
                self.conclude(ending, progress.failures, std::mem::take(&mut run.spent.lock()));
            }
        }
    }

    /// Records an attempt and returns true, or finishes the step with the reason why there is none.
    pub(super) async fn begin(&self, child: Option<crate::codec::Name>) -> bool {
        let (step, reserved) = (self.number, self.options.reserve.clone());
        self.execution.until(|state| (!state.is_halted()).then_some(())).await;
        let mut state = self.execution.state();
        let cancelled = self.options.is_cancelled(&state.history).then_some(StepError::Cancelled);
        if let Some(error) = cancelled.or_else(|| state.history.afford(&reserved).err()) {
            state.finish(step, Err(error));
            return false;
        }
        state.record(Entry::Attempted { step, reserved, child });
        true
    }

    /// Deals with the previous attempt, which has failed or was interrupted.
    async fn recover(&self, progress: &Progress) {
        let Self { execution, number: step, site, options } = *self;
        if progress.open.is_some() && !options.is_cancelled(&execution.state().history) {
            if options.once || progress.interruptions >= INTERRUPTIONS_MAX {
                execution.state().stuck_in_cleanup = options.despite_cancel;
                let (attempt, key) = (progress.attempts, execution.key(step));
                return execution.get_stuck(format!(
                    "in doubt: attempt {attempt} of step {step}, {site}, began with the key {key}, and its outcome is unknown\n\
                     find out what happened, then use `mobula flows settle` with --done or --again"
                )).await;
            }
            execution.state().record(Entry::Interrupted { step });
        }
        if let Some((error, retry_at)) = &progress.retry {
            let reason = format!("{site}, attempt {}: {error}", progress.attempts);
            let wait = |_: &History| Condition::new(Status::Failing, &reason, Some(*retry_at));
            execution.wait(step, wait, |history| options.is_cancelled(history).then_some(())).await;
        }
    }

    async fn attempt(&self, body: Attempt<'_>) -> Ending {
        let span = tracing::info_span!(target: "mobula::durable", "step", workflow = self.execution.name.name, name = self.site.name);
        let timeout = self.options.timeout.unwrap_or(Duration::MAX);
        let cancelled =
            self.execution.until(|state| self.options.is_cancelled(&state.history).then_some(()));
        tokio::select! {
            biased;
            () = cancelled => Ending::Final(Err(StepError::Cancelled)),
            ended = catch_panic(body).instrument(span) => match ended {
                Ok(Ok(output)) => Ending::Final(output.map_err(|error| StepError::Failed(error.to_string()))),
                Ok(Err(fault)) => Ending::Fault(storable(&fault.to_string())),
                Err(panic) => Ending::Aborted(storable(&panic)),
            },
            () = tokio::time::sleep(timeout) => Ending::Aborted(format!("no result within {timeout:?}")),
        }
    }

    fn conclude(&self, ending: Ending, failures: u32, spent: Amounts) {
        let Self { execution, number: step, options, site } = *self;
        if let Some(observe) = &execution.runtime.step_observer {
            let output = if let Ending::Final(Ok(output)) = &ending {
                Some(output.as_slice())
            } else {
                None
            };
            observe(&execution.name, step, &site.name, output);
        }
        let may_retry = !options.once && failures < options.retries.unwrap_or(RETRIES_DEFAULT);
        execution.state().record(match ending {
            Ending::Final(result) => Entry::Finished { step, result, spent },
            // The attempt stays open, which puts the step in doubt.
            Ending::Aborted(_) if options.once => return,
            Ending::Fault(error) | Ending::Aborted(error) if may_retry => Entry::Failed {
                step,
                error,
                spent,
                retry_at: execution.runtime.clock.after(backoff(failures)),
            },
            Ending::Fault(error) | Ending::Aborted(error) => {
                Entry::Finished { step, result: Err(StepError::Failed(error)), spent }
            }
        });
    }
}

/// Keeps the workflow on this node during an attempt.
struct Busy<'a>(&'a Execution);

impl<'a> Busy<'a> {
    fn new(execution: &'a Execution) -> Self {
        execution.state().busy += 1;
        Self(execution)
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.state().busy -= 1;
    }
}
