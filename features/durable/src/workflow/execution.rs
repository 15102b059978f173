//! The state that the code of a workflow shares with its driver.
//!
//! Both run in one task, and the code is not polled during a commit. The code waits for the driver
//! with [`Execution::until`]. Code that cannot continue gets *stuck*: it notes the reason and
//! awaits a future that never ends. Only a new activation runs it again.
//!
//! Invariants:
//! - **DX-1** A step is recorded when it is first reached. A replay goes past it only with the same
//!   operation and name, and otherwise gets stuck before the step runs.
//! - **DX-2** Code that ends before the last recorded step gets stuck instead of ending the
//!   workflow.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use metrics::counter;
use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;
use serde_bytes::ByteBuf;
use tokio::sync::Notify;

use super::format::{Amounts, Command, Entry, Site, StepError, StepResult};
use super::history::History;
use super::options::Options;
use super::published::Published;
use super::settlement::Proposal;
use crate::codec::{Name, decode};
use crate::journal::{Outgoing, queries};
use crate::limits::STEPS_MAX;
use crate::runtime::Runtime;
use crate::status::{Condition, REFUSED_SIGNAL, Status};
use crate::store::{FORMAT, Statement};
use crate::time::{Millis, millis};

/// Counts the workflows that have ended with an error.
pub(crate) const FAILED_METRIC: &str = "mobula_durable_workflows_failed_total";

pub(super) struct Execution {
    pub(super) runtime: Arc<Runtime>,
    pub(super) name: Name,
    state: Mutex<State>,
    /// Notified when the driver has changed the state.
    pub(super) changed: Notify,
}

#[derive(Default)]
pub(super) struct State {
    /// Includes the unsaved entries.
    pub(super) history: History,
    /// The entries of the next commit.
    pub(super) unsaved: Vec<Entry>,
    /// The unsaved commands to other workflows, such as the parent and the children.
    pub(super) outgoing: Vec<(Name, Command)>,
    /// The unsaved messages to entities.
    pub(super) messages: Vec<Outgoing>,
    /// The unsaved requests for places in queues, with their tickets.
    pub(super) asks: Vec<(String, Outgoing)>,
    /// Further statements of the next commit.
    pub(super) statements: Vec<Statement>,
    /// How often the driver has saved this state. The code waits for a commit by watching it.
    pub(super) commits: u64,
    /// The number of attempts under way.
    pub(super) busy: usize,
    /// What each waiting step waits for.
    pub(super) waits: BTreeMap<u32, Condition>,
    /// Whether code in another process is working out its next steps.
    pub(super) is_in_turn: bool,
    /// The number of steps that such code awaits. The workflow waits only if all of them do.
    pub(super) open_steps: usize,
    /// The open steps that it has cancelled, or that clean up.
    #[cfg(feature = "python")]
    pub(super) unwinding: BTreeSet<u32>,
    /// Why the code cannot continue, if it is stuck.
    pub(super) stuck: Option<String>,
    /// The reason for its status that the journal had when the workflow was loaded.
    pub(super) stored_reason: String,
    /// The step that is stuck has to be settled or corrected even if the workflow is cancelled.
    pub(super) must_be_settled: bool,
    /// An operator has cancelled the workflow while it was listed as stuck.
    pub(super) gives_up_doubt: bool,
    /// Other code could continue the workflow, and clean up after a cancellation.
    pub(super) awaits_other_code: bool,
    /// The steps whose children are to be cancelled with this workflow.
    pub(super) dependent_children: Vec<u32>,
    /// Whether the children that the stuck code has not reached have been cancelled.
    has_cancelled_the_rest: bool,
    /// The patches that are recorded with the next step, since they mean nothing without it.
    pub(super) new_patches: BTreeSet<String>,
    /// The patches of the history that this run of the code has asked for.
    pub(super) known_patches: BTreeSet<String>,
    /// The step that the reason for being stuck names as in doubt.
    pub(super) named_doubt: Option<u32>,
    /// Whether the workflow has to leave this node once its running attempts have ended.
    pub(super) evicted: bool,
    /// The code waits until the driver has read the stored messages once more.
    pub(super) wants_messages: bool,
    /// The driver has applied only some of the stored messages, so no wait may time out.
    pub(super) is_reading: bool,
    /// The input with which the code wants to continue as new.
    pub(super) next_input: Option<ByteBuf>,
    /// Whether a replay that differs gets stuck.
    pub(super) is_strict: bool,
    /// Whether a step whose retries are spent waits for an operator.
    pub(super) waits_for_operator: bool,
    /// How long the workflow is kept after its end.
    pub(super) keep: Duration,
    /// Whether the code only replays the history for a check, and what it has found to differ there.
    pub(super) is_rehearsal: bool,
    pub(super) differences: Vec<String>,
    pub(super) proposal: Option<Proposal>,
    /// The values that the code has published since it last waited.
    pub(super) publishing: Published,
    /// The number of events that an earlier run of the code has got.
    #[cfg_attr(not(feature = "python"), expect(dead_code, reason = "only Python's log needs it"))]
    pub(super) seen_events: usize,
}

impl State {
    /// Adds an entry to the history and to the next commit. A place in a queue that it frees is
    /// given back.
    pub(super) fn record(&mut self, entry: Entry) {
        if let Some(place) = self.history.apply(entry.clone()) {
            self.leave(place);
        }
        self.unsaved.push(entry);
    }

    pub(super) fn finish(&mut self, step: u32, result: StepResult) {
        self.record(Entry::Finished {
            step,
            result,
            spent: Amounts::new(),
            at: None,
            exception: None,
        });
    }

    /// Cancels those children of these steps that are still running.
    pub(super) fn cancel_children(&mut self, steps: &[u32]) {
        let children = steps.iter().filter_map(|step| self.history.running_child(*step));
        self.outgoing.extend(children.map(|child| (child, Command::Cancel)));
    }

    /// Cancels the dependent children if this workflow has been cancelled.
    pub(super) fn pass_cancellation_on(&mut self) {
        if !self.history.cancelled {
            return;
        }
        let mut steps = take(&mut self.dependent_children);
        // Stuck code never gets to register its remaining children, so the history has to name them.
        if self.stuck.is_some() && !self.has_cancelled_the_rest {
            self.has_cancelled_the_rest = true;
            let dependent =
                self.history.steps.iter().filter(|(_, step)| !step.progress.despite_cancel);
            steps = dependent.map(|(step, _)| *step).collect();
        }
        self.cancel_children(&steps);
    }

    /// Sends the end of this workflow, which has the name `child`, to the step that waits for it.
    pub(super) fn tell_parent(
        &mut self,
        child: &Name,
        (parent, step): (Name, u32),
        result: StepResult,
        at: Millis,
        exception: Option<ByteBuf>,
    ) {
        // The parent gets a figure for each unit of the budget. The amounts that were used replace the zeros.
        let units = self.history.start.iter().flat_map(|start| start.budget.keys());
        let spent = units.map(|unit| (unit.clone(), 0)).chain(self.history.used.clone()).collect();
        let (child, at) = (child.clone(), Some(at));
        let ended = Command::ChildEnded { step, child, result, spent, at, exception };
        self.outgoing.push((parent, ended));
    }

    /// Erases the checkpoints that failed graphs have left, once no retry can need them.
    pub(super) fn erase_left_maps(&mut self) {
        self.statements
            .extend(self.history.left_maps().flat_map(|map| queries::erase(&map, FORMAT)));
    }

    /// Whether no further attempt may begin in this activation.
    pub(super) fn is_halted(&self) -> bool {
        self.evicted || self.is_rehearsal || self.stuck.is_some()
    }

    /// Whether this activation has nothing left to do.
    pub(super) fn is_over(&self) -> bool {
        self.busy == 0
            && (self.is_halted() || self.history.start.is_none() || self.history.end.is_some())
    }

    /// Returns what the journal should say. An ended workflow is woken after `keep` to be deleted.
    pub(super) fn condition(&self) -> Condition {
        let mut condition = self.condition_without_warning();
        if let Some(warning) = self.history.warnings.first() {
            condition.add_warning(warning);
        }
        condition
    }

    fn condition_without_warning(&self) -> Condition {
        if let Some((result, at)) = &self.history.end {
            let (status, reason) = match result {
                Ok(_) => (Status::Completed, String::new()),
                Err(StepError::Cancelled) => (Status::Cancelled, String::new()),
                Err(error) => (Status::Failed, error.to_string()),
            };
            return Condition::new(status, &reason, Some(at.saturating_add(millis(self.keep))));
        }
        let next = self.waits.values().min_by_key(|wait| wait.wake_at.unwrap_or(Millis::MAX));
        let has_work = self.busy > 0 || self.is_in_turn || self.waits.len() < self.open_steps;
        match (&self.stuck, next) {
            _ if self.history.start.is_none() => Condition::IDLE,
            // A stuck workflow is never due, but scans ignore the messages of a workflow without a time.
            (Some(reason), _) if self.busy == 0 => {
                Condition::new(Status::Stuck, reason, Some(Millis::MAX))
            }
            (None, Some(wait)) if !has_work => {
                let refusing = self.waits.values().find(|it| it.reason.contains(REFUSED_SIGNAL));
                let shown = refusing.filter(|_| wait.status == Status::Waiting).unwrap_or(wait);
                Condition { wake_at: wait.wake_at, ..shown.clone() }
            }
            // A running workflow is always due, so that a scan resumes it after a crash.
            _ => Condition::new(Status::Running, "", Some(0)),
        }
    }
}

impl Execution {
    pub(super) fn new(
        runtime: Arc<Runtime>,
        name: Name,
        history: History,
        is_strict: bool,
    ) -> Arc<Self> {
        let seen_events = history.events.len();
        let state = Mutex::new(State { history, is_strict, seen_events, ..State::default() });
        Arc::new(Self { runtime, name, state, changed: Notify::new() })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns the input once the workflow has started, and never if it has ended.
    pub(super) async fn input(&self) -> ByteBuf {
        self.until(|State { history, .. }| {
            let start = history.start.as_ref().filter(|_| history.end.is_none());
            start.map(|start| start.input.clone())
        })
        .await
    }

    /// Waits until `check` returns something.
    pub(super) async fn until<T>(&self, mut check: impl FnMut(&mut State) -> Option<T>) -> T {
        loop {
            // This comes before the check, so that no notification is missed.
            let changed = self.changed.notified();
            if let Some(found) = check(&mut self.state()) {
                return found;
            }
            changed.await;
        }
    }

    /// Like `until`, but the workflow may leave memory meanwhile. Returns `None` at the deadline.
    pub(super) async fn wait<T>(
        &self,
        step: u32,
        describe: impl Fn(&History) -> Condition,
        check: impl Fn(&History) -> Option<T>,
    ) -> Option<T> {
        let deadline = describe(&self.state().history).wake_at;
        let found = self.until(|state| {
            state.waits.entry(step).or_insert_with(|| describe(&state.history));
            check(&state.history)
        });
        let found = tokio::select! {
            biased;
            found = found => Some(found),
            () = self.runtime.clock.reach(deadline, self.runtime.scan_interval) => None,
        };
        self.state().waits.remove(&step);
        found
    }

    /// Returns when the driver has applied all messages that are stored by now.
    pub(super) async fn receive_stored(&self) {
        self.state().wants_messages = true;
        self.until(|state| (!state.wants_messages).then_some(())).await;
    }

    /// Stops the code for good. The second line of `reason` is the remedy.
    pub(super) async fn get_stuck<T>(&self, reason: String) -> T {
        self.state().stuck.get_or_insert(reason);
        std::future::pending().await
    }

    /// Like `get_stuck`, for a reason that a deploy can remove. An ordinary cancellation then waits for
    /// that deploy, so that the new code can clean up.
    pub(super) async fn await_other_code<T>(&self, reason: String) -> T {
        self.state().awaits_other_code = true;
        self.get_stuck(reason).await
    }

    /// Gets stuck because the code has failed. `cause` completes the sentence "its code ...".
    pub(super) async fn code_failed<T>(&self, cause: &str) -> T {
        self.state().is_in_turn = false;
        let remedy = "deploy corrected code, or give it up with `mobula flows cancel`";
        self.await_other_code(format!("its code {cause}\n{remedy}")).await
    }

    /// Records a step, or compares it with the history (DX-1). Returns when it was first reached.
    pub(super) async fn reach(&self, step: u32, site: &Site, options: &Options) -> Millis {
        let known = self
            .state()
            .history
            .steps
            .get(&step)
            .map(|known| (known.site.clone(), known.reached_at));
        match known {
            Some((was, at)) if (was.operation, &was.name) == (site.operation, &site.name) => {
                if was.arguments.zip(site.arguments).is_some_and(|(was, is)| was != is) {
                    Box::pin(self.arguments_differ(step, &was)).await;
                }
                at
            }
            Some((was, _)) => self.code_changed(step, format!("was {was} and is now {site}")).await,
            None if step > STEPS_MAX => {
                self.get_stuck(format!("it has more than {STEPS_MAX} steps\ncancel it, and let the code continue as new, or split the work over children")).await
            }
            None => {
                if let Some(option) = options.ineffective(site.operation) {
                    self.state().must_be_settled = options.despite_cancel;
                    let reason = format!("{option} has no effect on step {step}, {site}");
                    return self.await_other_code(format!("{reason}\nremove the option, and deploy")).await;
                }
                let mut state = self.state();
                let at = self.runtime.clock.now();
                for name in take(&mut state.new_patches) {
                    state.record(Entry::Patched { name, step });
                }
                state.record(Entry::Reached { step, site: site.clone(), at });
                at
            }
        }
    }

    /// Code that lacks a patch of the history has either dropped its old branch, or is the old code after a rollback.
    /// Arguments that have never differed before show that it is the latter.
    async fn arguments_differ(&self, step: u32, site: &Site) {
        let difference = format!("step {step}, {site}, has other arguments than in its first run");
        let missing = {
            let State { history, known_patches, .. } = &*self.state();
            let mut earlier =
                history.patches.iter().filter(|(_, next)| **next <= step).map(|(name, _)| name);
            let missing = earlier.find(|name| !known_patches.contains(*name) && is_of_code(name));
            missing.filter(|_| !history.warnings.contains(&difference)).cloned()
        };
        if let Some(patch) = missing {
            let difference = format!("has other arguments in code without the patch {patch:?}");
            return self.code_changed(step, difference).await;
        }
        let remedy =
            "take what varies from a step or from `flow`, or deploy the code that began it";
        self.differs(&difference, remedy).await;
    }

    /// Gets stuck if the history goes on after the last step that the code has reached (DX-2).
    pub(super) async fn check_last(&self, last: u32, instead: &str) {
        let skipped = self.state().history.steps.get(&(last + 1)).map(|step| step.site.clone());
        if let Some(site) = skipped {
            self.code_changed(last + 1, format!("was {site}, and the code now {instead}")).await
        }
    }

    pub(super) async fn code_changed<T>(&self, step: u32, difference: String) -> T {
        self.await_other_code(format!(
            "its code has changed: step {step} {difference}\n\
             deploy the code that began it, or use `mobula flows fork --from {step}`"
        ))
        .await
    }

    /// Decodes the recorded output of a step.
    pub(super) async fn output<T: DeserializeOwned + Send>(&self, step: u32, bytes: &[u8]) -> T {
        match decode(bytes) {
            Ok(output) => output,
            Err(error) => self.code_changed(step, format!("has an output that is {error}")).await,
        }
    }

    /// Ends the workflow with what its code has returned, and what Python has recorded about its exception. A
    /// cancellation is clean only if no step has failed since.
    pub(super) fn conclude(&self, result: StepResult, exception: Option<ByteBuf>) {
        if result == Err(StepError::Cancelled) {
            let failed = self
                .state()
                .history
                .failed_after_cancellation()
                .map(|(step, it)| (step, it.site.clone()));
            if let Some((step, site)) = failed {
                self.warn(&format!("step {step}, {site}, has failed after the cancellation"));
            }
        }
        let mut state = self.state();
        let at = self.runtime.clock.now();
        if let Some(parent) = state.history.parent().cloned() {
            state.tell_parent(&self.name, parent, result.clone(), at, exception);
        }
        if result.as_ref().is_err_and(|error| *error != StepError::Cancelled) {
            counter!(FAILED_METRIC).increment(1);
        }
        state.record(Entry::Ended { result, at });
        if !state.history.may_go_on() {
            state.erase_left_maps();
        }
    }

    /// Returns the execution that takes the place of this one, if its code has continued as new.
    pub(super) fn successor(&self) -> Option<Arc<Self>> {
        let mut old = self.state();
        let input = old.next_input.take()?;
        old.leave_queues();
        old.record_published();
        old.erase_left_maps();
        // What the old code has sent is committed with the first record of the new code.
        let outgoing = take(&mut old.outgoing);
        let (messages, statements) = (take(&mut old.messages), take(&mut old.statements));
        let (evicted, is_strict, keep) = (old.evicted, old.is_strict, old.keep);
        let mut new =
            State { outgoing, messages, statements, evicted, is_strict, keep, ..State::default() };
        new.waits_for_operator = old.waits_for_operator;
        old.history.continuation(input).into_iter().for_each(|entry| new.record(entry));
        let runtime = self.runtime.clone();
        let name = self.name.clone();
        Some(Arc::new(Self { runtime, name, state: Mutex::new(new), changed: Notify::new() }))
    }

    /// Returns the idempotency key of a step.
    pub(super) fn key(&self, step: u32) -> String {
        self.state().history.key(step)
    }
}

/// Whether the code has asked for this patch by its name. Mobula makes the others for itself.
fn is_of_code(patch: &str) -> bool {
    !patch.starts_with("retired ") && !patch.starts_with("mobula.")
}
