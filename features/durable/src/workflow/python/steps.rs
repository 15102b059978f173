//! The steps that foreign code has reached, and that have no result yet.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{AbortHandle, Abortable, BoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;

use serde_bytes::ByteBuf;
use tokio::sync::Semaphore;

use super::bodies::{attempt, call, settle};
use super::protocol::{Action, Reached};
use super::waits::OpenWaits;
use super::workers::Worker;
use crate::codec::{Name, encode};
use crate::limits::CONCURRENT_STEPS_MAX;
use crate::time::Millis;
use crate::workflow::execution::{Execution, State};
use crate::workflow::format::StepError;
use crate::workflow::step::Step;

/// How long new steps wait for a failure that is on its way through the tasks of the code.
const UNWINDING_TIMEOUT: Duration = Duration::from_secs(30);
/// They do not wait if a timer of the code is due within this time, since that may be their timeout.
const NEAR_TIMER: Duration = Duration::from_mins(5);

/// What has to happen before the steps may advance further.
pub(super) enum Due {
    Turn,
    /// The code has to say whether the wait of this step takes this value.
    Check(u32, ByteBuf),
    LeaveSpare,
}

pub(super) struct OpenSteps<'a> {
    execution: &'a Execution,
    worker: &'a Worker,
    /// Each returns the number of its step.
    futures: FuturesUnordered<Abortable<BoxFuture<'a, u32>>>,
    open: BTreeMap<u32, Open>,
    waits: OpenWaits,
    /// By the name of their queue, so that a backlog in one holds up no other steps.
    lanes: HashMap<QueueName, Lane>,
}

type QueueName = Option<Cow<'static, str>>;

/// The open steps with a body, of which only so many run at a time.
struct Lane {
    slots: Arc<Semaphore>,
    steps: usize,
}

struct Open {
    abort: AbortHandle,
    has_body: bool,
    /// Set if it has to report its outcome once it has begun. Any other step is simply closed.
    is_withdrawn: Option<Arc<AtomicBool>>,
    queue: QueueName,
}

impl<'a> OpenSteps<'a> {
    pub(super) fn new(execution: &'a Execution, worker: &'a Worker) -> Self {
        let (futures, open, waits, lanes) = Default::default();
        Self { execution, worker, futures, open, waits, lanes }
    }

    /// Adds the steps that have no result. They begin with the next [`advance`](Self::advance).
    pub(super) fn open(&mut self, mut steps: Vec<(u32, Reached, Millis)>) {
        let execution = self.execution;
        steps.retain(|(number, ..)| execution.state().history.progress(*number).result.is_none());

        for (number, mut step, at) in steps {
            let (abort, registration) = AbortHandle::new_pair();
            let has_body = step.action.has_body();
            step.options.calls_entity = matches!(step.action, Action::Call { .. });
            let reports = match step.action {
                Action::Run | Action::Call { .. } => step.options.reports_outcome(),
                Action::Child { .. } | Action::Retired => true,
                Action::Sleep { .. } | Action::Signal { .. } | Action::Now => false,
            };
            let is_clean_up = has_body && step.options.despite_cancel;
            if is_clean_up && execution.state().history.follows_failure(number) {
                execution.state().unwinding.insert(number);
            }
            let is_withdrawn = reports.then(Arc::default);
            step.options.is_withdrawn.clone_from(&is_withdrawn);
            let queue = step.options.queue.as_ref().map(|queue| queue.name.clone());
            let slots = has_body.then(|| self.enter_lane(queue.clone()));
            self.open.insert(number, Open { abort, has_body, is_withdrawn, queue });
            let work = self.work(number, step, at, slots);
            self.futures.push(Abortable::new(work, registration));
        }
        execution.state().open_steps = self.active();
    }

    /// Withdraws steps that the code no longer waits for. Only the code of earlier releases leaves a step that
    /// owes its outcome.
    pub(super) fn abandon(&mut self, steps: &[u32]) {
        self.withdraw(steps);
        for step in steps.iter().filter(|step| self.open.get(step).is_some_and(|it| it.has_body)) {
            let site = self.execution.state().history.steps[step].site.clone();
            let text = "runs to its end, but the code no longer waits to learn its outcome";
            self.execution.warn(&format!("step {step}, {site}, {text}"));
        }
    }

    /// Cancels steps. Steps that may have had their effect stay open until they have their outcome (DSO-1).
    pub(super) fn withdraw(&mut self, steps: &[u32]) {
        for &step in steps {
            let progress = self.execution.state().history.progress(step);
            let Some(open) = self.open.get(&step) else { continue };
            match open.is_withdrawn.as_ref().filter(|_| progress.is_under_way()) {
                Some(is_withdrawn) if is_withdrawn.swap(true, Ordering::Relaxed) => {}
                Some(_) => {
                    self.execution.state().unwinding.insert(step);
                    self.execution.state().cancel_children(&[step]);
                }
                None => {
                    self.close(step);
                    if progress.result.is_none() {
                        self.execution.state().finish(step, Err(StepError::Cancelled));
                    }
                }
            }
        }
    }

    /// Abandons all steps, and returns those whose children still run.
    pub(super) fn abandon_all(&mut self) -> Vec<u32> {
        self.abandon(&Vec::from_iter(self.open.keys().copied()));
        // The end of a child needs no process.
        self.drop_waits();
        let history = &self.execution.state().history;
        let steps = history.steps.keys().copied();
        steps.filter(|step| history.running_child(*step).is_some()).collect()
    }

    /// Keeps only the steps with a body, and records nothing.
    pub(super) fn drop_waits(&mut self) {
        let waits = self.open.iter().filter(|(_, open)| !open.has_body);
        for step in Vec::from_iter(waits.map(|(step, _)| *step)) {
            self.close(step);
        }
    }

    /// Runs the open steps to their end.
    pub(super) async fn finish(&mut self) {
        while let Some(ended) = self.futures.next().await {
            ended.into_iter().for_each(|step| self.close(step));
        }
    }

    /// Runs the open steps until something is due, given the number of events that the code has got.
    /// The driver polls this after each change of the history, so such changes need no waker.
    pub(super) async fn advance(&mut self, told: usize) -> Due {
        poll_fn(|cx| {
            while self.due(told).is_none() {
                match self.futures.poll_next_unpin(cx) {
                    Poll::Ready(Some(Ok(step))) => self.close(step),
                    Poll::Ready(Some(Err(_))) => continue,
                    Poll::Ready(None) | Poll::Pending => break,
                }
            }
            if self.worker.is_spare() && self.execution.state().busy == 0 {
                return Poll::Ready(Due::LeaveSpare);
            }
            self.due(told).map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Notes what the code says about the value of a signal.
    pub(super) fn judge(&self, step: u32, value: ByteBuf, refusal: Option<String>) {
        self.waits.judge(step, value, refusal);
        self.execution.state().waits.remove(&step);
        self.execution.changed.notify_waiters();
    }

    fn due(&self, told: usize) -> Option<Due> {
        let history = &self.execution.state().history;
        if history.events.len() > told {
            return Some(Due::Turn);
        }
        self.waits.unchecked(history).map(|(step, value)| Due::Check(step, value))
    }

    fn close(&mut self, step: u32) {
        if let Some(open) = self.open.remove(&step) {
            open.abort.abort();
            if let Some(lane) = self.lanes.get_mut(&open.queue).filter(|_| open.has_body) {
                lane.steps -= 1;
            }
        }
        let has_unwound = self.execution.state().unwinding.remove(&step);
        if self.waits.close(step) || has_unwound {
            // Another step may be next now.
            self.execution.changed.notify_waiters();
        }
        let State { waits, open_steps, .. } = &mut *self.execution.state();
        waits.remove(&step);
        *open_steps = self.active();
    }

    /// Returns the number of open steps without those that only wait for a slot.
    fn active(&self) -> usize {
        let waiting = self.lanes.values().map(|it| it.steps.saturating_sub(CONCURRENT_STEPS_MAX));
        self.open.len() - waiting.sum::<usize>()
    }

    fn enter_lane(&mut self, queue: QueueName) -> Arc<Semaphore> {
        let empty = || Lane { slots: Arc::new(Semaphore::new(CONCURRENT_STEPS_MAX)), steps: 0 };
        let lane = self.lanes.entry(queue).or_insert_with(empty);
        lane.steps += 1;
        lane.slots.clone()
    }

    /// Returns the future that gives a step its result. The code gets that from the history.
    fn work(
        &mut self,
        number: u32,
        reached: Reached,
        at: Millis,
        slots: Option<Arc<Semaphore>>,
    ) -> BoxFuture<'a, u32> {
        let (execution, worker) = (self.execution, self.worker);
        let (site, Reached { action, options, .. }) = (reached.site(), reached);
        let (deadline, signal) = match action {
            Action::Sleep { duration_ms } => (Some(execution.deadline(number, duration_ms)), None),
            Action::Signal { timeout_ms } => {
                (Some(execution.deadline(number, timeout_ms)), Some(&*site.name))
            }
            _ => (None, None),
        };
        let awaited = deadline.and_then(|deadline| self.waits.open(number, deadline, signal));
        let waits = self.waits.clone();
        Box::pin(async move {
            let step = Step { execution, number, site: &site, options: &options };
            let has_effect = action.has_body() || matches!(action, Action::Child { .. });
            if has_effect && !options.despite_cancel && !execution.state().unwinding.is_empty() {
                Box::pin(await_unwinding(execution, number)).await;
            }
            let _slot = OptionFuture::from(slots.map(Semaphore::acquire_owned)).await;
            let check = |output| settle(worker, number, output);
            match action {
                Action::Run => drop(step.run(&|run| attempt(worker, number, run), &check).await),
                Action::Call { kind, key, invocation } => {
                    let entity = Name { kind, name: key };
                    let body = |run| call(&step, worker, &entity, &invocation, run);
                    drop(step.call_entity(&entity, &body, &check).await);
                }
                Action::Sleep { .. } | Action::Signal { .. } => {
                    let deadline = deadline.unwrap_or(Millis::MAX);
                    drop(step.wait_among(deadline, awaited.as_slice(), &waits).await);
                }
                Action::Child { input } => {
                    step.start_child(&site.name, Ok(input)).await;
                    Box::pin(step.await_child()).await;
                }
                Action::Retired => execution.retire(number).await,
                Action::Now => {
                    let time = encode(&at).map_err(|error| StepError::Failed(error.to_string()));
                    execution.state().finish(number, time);
                }
            }
            number
        })
    }
}

/// A failure ends the workflow only after the steps that it has cancelled have ended. If other tasks began further
/// steps meanwhile, the workflow could not be retried (DRS-1).
async fn await_unwinding(execution: &Execution, step: u32) {
    if execution.state().history.follows_failure(step) {
        let soon = execution.runtime.clock.after(NEAR_TIMER);
        let unwound = execution.until(|state| {
            let mut open = state.history.steps.values().filter(|it| it.progress.result.is_none());
            let has_near_timer = open.any(|it| it.deadline.is_some_and(|at| at < soon));
            (state.unwinding.is_empty() || state.history.cancelled || has_near_timer).then_some(())
        });
        // After that, the other tasks matter more than a retry.
        let _ = tokio::time::timeout(UNWINDING_TIMEOUT, unwound).await;
    }
}
