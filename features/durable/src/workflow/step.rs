//! Runs the attempts of one step.
//!
//! An attempt is recorded before its body runs, in the same commit as the result of the previous
//! step. A step therefore costs one commit, and after a crash it is known which bodies may have run.
//!
//! Invariant **DSO-1**: a cancellation is a request. A `once` step, a call of an entity or a child that may have had its
//! effect goes on until it has its real outcome, or is in doubt. Only an operator gives it up. Code that has cancelled a
//! child goes on, with a warning, once that child waits for an operator.

use std::time::Duration;

use futures::future::BoxFuture;
use mobula_actors::Fault;
use serde_bytes::ByteBuf;
use tracing::Instrument;

use super::execution::Execution;
use super::format::{self, Amounts, Entry, Site, StepError, StepResult};
use super::history::{History, Progress};
use super::options::Options;
use super::settlement::Check;
use super::step_run::{Report, StepRun};
use crate::error::{JournalError, catch_panic, storable};
use crate::limits::{INTERRUPTIONS_MAX, LARGE_RESULTS_BYTES_MAX, RETRIES_DEFAULT, WRITE_INTERVAL};
use crate::status::{Condition, OUT_OF_RETRIES, Status};
use crate::time::Millis;

/// An attempt's fault, or its output, which may have failed to encode.
pub(super) type Attempt<'a> = BoxFuture<'a, Result<Result<ByteBuf, JournalError>, Fault>>;

enum Ending {
    Final(StepResult),
    Fault(Fault),
    /// The body did not return, or does not know how far it got.
    Unknown(Fault),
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
        check: &Check<'_>,
    ) -> StepResult {
        loop {
            let progress = self.execution.state().history.progress(self.number);
            if let Some(result) = progress.result {
                return result;
            }
            if self.execution.state().is_rehearsal {
                return std::future::pending().await;
            }
            if progress.open.is_some() && Box::pin(self.settle(progress.attempts, check)).await {
                continue;
            }
            if progress.open.is_some() && self.is_given_up() {
                self.execution.state().finish(self.number, Err(StepError::Cancelled));
                continue;
            }
            self.recover(&progress).await;
            if self.options.wait_for_budget {
                Box::pin(self.await_budget()).await;
            }
            if let Some(queue) = &self.options.queue {
                Box::pin(self.await_admission(queue)).await;
            }
            let delays_drain = self.execution.runtime.attempts.admit(self.options.once).await;
            if self.begin(None).await {
                let busy = Busy::new(self.execution);
                let commits = self.execution.state().commits;
                self.execution.until(|state| (state.commits > commits).then_some(())).await;
                let run = self.new_run(progress.attempts + 1);
                let ending = self.attempt(body(run.clone()), &run).await;
                drop((busy, delays_drain));
                let mut report = run.close();
                self.record_items(std::mem::take(&mut report.items));
                let spent = report.spent.clone();
                self.conclude(ending, report).await;
                self.report_units(&spent).await;
            }
        }
    }

    /// Whether the step is asked to end, and may (DSO-1).
    pub(super) fn is_cancelled(&self, history: &History) -> bool {
        self.options.is_cancelled(history)
            && !self.options.owes_outcome(&history.progress(self.number))
    }

    fn is_given_up(&self) -> bool {
        let state = self.execution.state();
        state.gives_up_doubt && self.options.is_cancelled(&state.history)
    }

    /// Records an attempt and returns true, or finishes the step with the reason why there is none. A step
    /// that waits for more budget stays open.
    pub(super) async fn begin(&self, child: Option<crate::codec::Name>) -> bool {
        let (step, reserved) = (self.number, self.options.reserve.clone());
        self.execution.until(|state| (!state.is_halted()).then_some(())).await;
        self.check_limits().await;
        let mut state = self.execution.state();
        if self.shortage(&state.history).is_some() {
            // Other steps have taken the budget while this one was in its queue.
            if state.history.places.contains_key(&step) {
                state.record(Entry::Dequeued { step });
            }
            return false;
        }
        let cancelled = self.is_cancelled(&state.history).then_some(StepError::Cancelled);
        if let Some(error) = cancelled.or_else(|| state.history.afford(&reserved).err()) {
            state.finish(step, Err(error));
            return false;
        }
        let despite_cancel = self.options.despite_cancel && child.is_some();
        state.record(Entry::Attempted { step, reserved, child, despite_cancel });
        true
    }

    /// Gets stuck if no attempt may begin until a person has acted.
    pub(super) async fn check_limits(&self) {
        self.check_units().await;
        self.check_size().await;
    }

    /// A misspelt unit would have no limit.
    async fn check_units(&self) {
        let is_cancelled = self.is_cancelled(&self.execution.state().history);
        if let Some(unit) = self.unknown_unit(&self.options.reserve).filter(|_| !is_cancelled) {
            let Self { number: step, site, .. } = self;
            self.execution.state().must_be_settled = self.options.despite_cancel;
            self.execution.get_stuck(format!(
                "step {step}, {site}, reserves {unit}\n\
                 correct the unit and deploy, or cancel it and start another whose budget has that unit"
            )).await
        }
    }

    /// The whole history is in memory whenever the workflow runs.
    async fn check_size(&self) {
        let is_too_large = {
            let history = &self.execution.state().history;
            history.large_bytes >= LARGE_RESULTS_BYTES_MAX && !history.cancelled
        };
        if is_too_large {
            self.execution
                .get_stuck(format!(
                    "its large results have reached {LARGE_RESULTS_BYTES_MAX} bytes\n\
                 cancel it, and let the code continue as new, or store such results elsewhere"
                ))
                .await
        }
    }

    /// The attempt has run, so it is too late to refuse it.
    async fn report_units(&self, spent: &Amounts) {
        if let Some(unit) = self.unknown_unit(spent) {
            let detail = format!("{}: {} has spent {unit}", self.execution.name.kind, self.site);
            self.execution.runtime.report("unknown unit", detail).await;
        }
    }

    /// Describes a unit that the budgets of the workflow lack, if it has any.
    fn unknown_unit(&self, amounts: &Amounts) -> Option<String> {
        let state = self.execution.state();
        let budget = &state.history.start.as_ref().filter(|start| !start.budget.is_empty())?.budget;
        let unit = amounts.keys().find(|unit| !budget.contains_key(*unit))?;
        Some(format!("{unit:?}, but its budget has only {:?}", Vec::from_iter(budget.keys())))
    }

    /// Deals with the previous attempt, which has failed or was interrupted.
    async fn recover(&self, progress: &Progress) {
        let Self { execution, number: step, site, options } = *self;
        if progress.open.is_some() {
            if self.is_cancelled(&execution.state().history) {
                return;
            }
            if options.once || progress.interruptions >= INTERRUPTIONS_MAX {
                return self.stay_in_doubt(progress.attempts, None).await;
            }
            execution.state().record(Entry::Interrupted { step });
        }
        if let Some((error, retry_at)) = &progress.retry {
            let reason = format!("{site}, attempt {}: {error}", progress.attempts);
            if progress.is_held() && !self.is_cancelled(&execution.state().history) {
                execution.state().must_be_settled |= options.despite_cancel;
                let remedy = "correct the cause, then use `mobula flows retry`; or give it up with `mobula flows cancel`";
                return execution
                    .await_other_code(format!("{OUT_OF_RETRIES} step {step}, {reason}\n{remedy}"))
                    .await;
            }
            let wait = |_: &History| Condition::new(Status::Failing, &reason, Some(*retry_at));
            execution.wait(step, wait, |history| self.is_cancelled(history).then_some(())).await;
        }
    }

    fn new_run(&self, attempt: u32) -> StepRun {
        let (key, context) = (self.execution.key(self.number), &self.execution.runtime.context);
        StepRun::new(key, attempt, context.clone(), self.execution.state().history.stream.bytes)
    }

    /// The first item is recorded at once, and the later ones share commits.
    async fn record_stream(&self, run: &StepRun) -> ! {
        loop {
            self.record_items(run.next_items().await);
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    }

    fn record_items(&self, items: Vec<ByteBuf>) {
        if !items.is_empty() {
            self.execution.state().record(Entry::Wrote { step: self.number, items });
        }
    }

    async fn attempt(&self, body: Attempt<'_>, run: &StepRun) -> Ending {
        let span = tracing::info_span!(target: "mobula::durable", "step", workflow = self.execution.name.name, name = self.site.name);
        let timeout = self.options.timeout.unwrap_or(Duration::MAX);
        let cancelled =
            self.execution.until(|state| self.is_cancelled(&state.history).then_some(()));
        tokio::select! {
            biased;
            () = cancelled => Ending::Final(Err(StepError::Cancelled)),
            ended = catch_panic(body).instrument(span) => match ended {
                Ok(Ok(Ok(output))) => Ending::Final(Ok(output)),
                Ok(Ok(Err(error))) => Ending::Unknown(Fault::permanent(format!("its output is lost: {error}"))),
                Ok(Err(fault)) if fault.is_unknown() => Ending::Unknown(fault),
                Ok(Err(fault)) => Ending::Fault(fault),
                Err(panic) => Ending::Unknown(Fault::new(panic)),
            },
            () = tokio::time::sleep(timeout) => Ending::Unknown(Fault::new(format!("no result within {timeout:?}"))),
            never = self.record_stream(run) => match never {},
        }
    }

    async fn conclude(&self, ending: Ending, report: Report) {
        let Report { spent, retry_after, exception, .. } = report;
        let at = Some(self.execution.runtime.clock.now());
        let Self { execution, number: step, options, site } = *self;
        if let Some(observe) = &execution.runtime.step_observer {
            let output = if let Ending::Final(Ok(output)) = &ending {
                Some(output.as_slice())
            } else {
                None
            };
            observe(execution.key(step), &site.name, output);
        }
        let progress = execution.state().history.progress(step);
        let (fault, is_unknown) = match ending {
            Ending::Final(result) => {
                let finished = Entry::Finished { step, result, spent, at, exception: None };
                return execution.state().record(finished);
            }
            Ending::Fault(fault) => (fault, false),
            Ending::Unknown(fault) => (fault, true),
        };
        // Only Python has exceptions. Its `Fatal` states that there was no effect, whatever its words are.
        let is_refusal = fault.is_permanent() && exception.is_some();
        if is_unknown && options.once && !is_refusal {
            // The attempt stays open.
            return self.stay_in_doubt(progress.attempts, Some(&fault.to_string())).await;
        }
        let may_retry = !options.once
            && !fault.is_permanent()
            && progress.failures < options.retries.unwrap_or(RETRIES_DEFAULT);
        let is_held = !fault.is_permanent() && execution.state().waits_for_operator;
        let error = describe(&fault, is_unknown, progress.may_have_run && !may_retry);
        execution.state().record(if may_retry {
            let retry_at =
                execution.runtime.clock.after(options.pause(progress.failures).max(retry_after));
            Entry::Failed { step, error, spent, retry_at }
        } else if is_held {
            Entry::Failed { step, error, spent, retry_at: Millis::MAX }
        } else {
            Entry::Finished { step, result: Err(StepError::Failed(error)), spent, at, exception }
        });
    }
}

/// Returns the text that is stored for a fault. It says so if the step may have had its effect.
fn describe(fault: &Fault, is_unknown: bool, follows_unknown: bool) -> String {
    let text = storable(&fault.to_string());
    match (format::is_unknown(&text), is_unknown, follows_unknown) {
        (false, true, _) => Fault::unknown(text).to_string(),
        (false, _, true) => format!("an earlier attempt may have run, and the last failed: {text}"),
        _ => text,
    }
}

/// Keeps the workflow on this node during an attempt.
pub(super) struct Busy<'a>(&'a Execution);

impl<'a> Busy<'a> {
    pub(super) fn new(execution: &'a Execution) -> Self {
        execution.state().busy += 1;
        Self(execution)
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.state().busy -= 1;
    }
}
