//! The interface for the code of a workflow.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::panic::Location;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::{BoxFuture, join_all};
use mobula_actors::{Fault, Wire};
use serde_bytes::ByteBuf;
use tokio::sync::Semaphore;

use super::execution::Execution;
use super::format::{Operation, Site, StepError};
use super::options::Options;
use super::step::{Attempt, Step};
use super::step_run::StepRun;
use super::waits::Awaited;
use crate::codec::{decode, encode_readable, encode_result, readable};
use crate::limits::CONCURRENT_STEPS_MAX;
use crate::queue::Queue;
use crate::time::{Millis, duration, millis};

/// An async function that continues where it was after a crash.
///
/// To continue, [`run`](Self::run) is called again from the top, and each step that has a recorded
/// result returns it without running. The code between steps must therefore do the same every time:
/// clocks, random numbers and all I/O belong inside steps.
///
/// # Examples
/// ```
/// use std::time::Duration;
///
/// use mobula_actors::Fault;
/// use mobula_durable::{Durable, DurableBuilder, DurableNode, Flow, Journal, Workflow};
///
/// struct Refund;
///
/// impl Workflow for Refund {
///     const KIND: &'static str = "shop.refund/1";
///     type Input = u64;
///     type Output = u64;
///
///     async fn run(flow: &mut Flow, cents: u64) -> Result<u64, Fault> {
///         if flow.signal("approved", Duration::from_hours(72)).await? != Some(true) {
///             return Ok(0);
///         }
///         Ok(flow.once().step("pay", |_| async move { Ok(cents) }).await?)
///     }
/// }
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Fault> {
/// let durable = Durable::new(Journal::memory().await?).workflow::<Refund>();
/// let node = mobula_node::Node::builder().durable(durable).start().await?;
/// let refund = node.workflow::<Refund>("order-7").start(500).await?;
/// refund.signal("approved", true).await?;
/// assert_eq!(refund.result().await?, 500);
/// # Ok(())
/// # }
/// ```
pub trait Workflow: 'static {
    /// The name and version under which workflows of this type are stored, such as `"shop.refund/1"`.
    /// Code with other steps needs another version or a [patch](Flow::patched).
    /// An id names one workflow across all versions.
    const KIND: &'static str;
    /// How long a workflow is kept after its end. Its id is then free again.
    const KEEP: Duration = Duration::from_hours(7 * 24);
    /// Whether a workflow is stuck when a replay gives a step other [arguments](Flow::arguments). By default it
    /// goes on with a warning.
    const STRICT: bool = false;
    /// Whether a step whose [retries](Flow::retries) are spent waits for an operator. The workflow is then stuck
    /// until `mobula flows retry`, and only a permanent fault reaches its code. By default the step fails.
    const WAITS_WHEN_OUT_OF_RETRIES: bool = false;

    /// The argument of the workflow.
    type Input: Wire;
    /// The result of the workflow.
    type Output: Wire;

    /// The code of the workflow.
    ///
    /// # Errors
    /// A fault ends the workflow for good. After a panic it is stuck until the code is corrected.
    fn run(
        flow: &mut Flow,
        input: Self::Input,
    ) -> impl Future<Output = Result<Self::Output, Fault>> + Send;
}

/// Runs the steps of a [`Workflow`].
///
/// Each step borrows the flow, so steps cannot race in a way that a replay could not repeat. Options
/// such as [`retries`](Self::retries) apply to the next step only, and an option that could have no
/// effect on it leaves the workflow stuck. All steps can fail with a [`StepError`].
/// They are not cancel safe: await each to its end, and use [`timeout`](Self::timeout) for timeouts. Code that
/// drops a [`once`](Self::once) step, a [`call`](Self::call) or a [`child`](Self::child) after it has begun is stuck.
pub struct Flow {
    pub(super) execution: Arc<Execution>,
    /// The number of steps reached so far.
    pub(super) steps: u32,
    /// The latest steps that owe their outcome to the code once they have begun.
    pub(super) owing: Range<u32>,
    /// The steps whose children run beside the code.
    pub(super) spawned: Vec<u32>,
    /// The spawned steps whose results the code has got.
    pub(super) joined: BTreeSet<u32>,
    /// The patches that this workflow has passed before they existed.
    pub(super) unpatched: BTreeSet<String>,
    /// The step before which it has last drawn random values, and the number of the latest of those values.
    pub(super) draws: (u32, u64),
    /// The sizes of the values that it has published.
    pub(super) published: BTreeMap<String, usize>,
    pub(super) options: Options,
}

impl Flow {
    /// Returns the id of this workflow.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.execution.name.name
    }

    /// Retries the next step up to `times` (default 10), after pauses that double from 200 ms to 5 min.
    /// A [permanent](Fault::permanent) fault is not retried.
    pub fn retries(&mut self, times: u32) -> &mut Self {
        self.options.retries = Some(times);
        self
    }

    /// Sets the pause before the first retry of the next step, and the longest one up to which it doubles.
    pub fn pauses(&mut self, first: Duration, longest: Duration) -> &mut Self {
        self.options.pauses = Some((first, longest));
        self
    }

    /// Limits the time of each attempt of the next step (default: no limit).
    pub fn timeout(&mut self, timeout: Duration) -> &mut Self {
        self.options.timeout = Some(timeout);
        self
    }

    /// Never repeats the next step. If a crash, a panic, a timeout or its [fault](Fault::is_unknown)
    /// leaves its outcome unknown, the workflow is stuck until an operator
    /// [settles](crate::Journal::settle) the step. A cancellation does not interrupt it.
    pub fn once(&mut self) -> &mut Self {
        self.options.once = true;
        self
    }

    /// Takes `amount` from a [budget](crate::WorkflowRef::budget) before each attempt of the next
    /// step, which does not run if less is left. For a child, the amount becomes its budget.
    /// If the workflow has budgets, but none for this unit, it is stuck.
    pub fn reserve(&mut self, unit: &str, amount: u64) -> &mut Self {
        self.options.reserve.insert(unit.to_owned(), amount);
        self
    }

    /// Lets the next step wait until the workflow is [given more](crate::WorkflowRef::add_budget), if too little
    /// is left of what it [reserves](Self::reserve). By default it fails with [`StepError::OverBudget`].
    pub fn wait_for_budget(&mut self) -> &mut Self {
        self.options.wait_for_budget = true;
        self
    }

    /// Lets each attempt of the next step wait for its turn in a queue. A [timeout](Self::timeout) begins
    /// after that.
    pub fn queue(&mut self, queue: &Queue) -> &mut Self {
        self.options.queue = Some(queue.clone());
        self
    }

    /// Runs the next step even if the workflow has been cancelled, for cleaning up.
    pub fn despite_cancel(&mut self) -> &mut Self {
        self.options.despite_cancel = true;
        self
    }

    /// Runs `body` and records its output. It runs again after a fault, and if the node ends before
    /// the output is stored; [`StepRun::key`] lets the receiver of an effect detect that.
    #[track_caller]
    pub fn step<'a, T, F, Fut>(
        &'a mut self,
        name: &str,
        body: F,
    ) -> BoxFuture<'a, Result<T, StepError>>
    where
        T: Wire,
        F: Fn(StepRun) -> Fut + Send + Sync + 'a,
        Fut: Future<Output = Result<T, Fault>> + Send + 'a,
    {
        let all = self.all(name, [()], move |run, ()| body(run));
        Box::pin(async { all.await.remove(0) })
    }

    /// Runs one step for each item, up to 64 at a time, and returns the results in the same order.
    #[track_caller]
    pub fn all<'a, I, T, F, Fut>(
        &'a mut self,
        name: &str,
        items: impl IntoIterator<Item = I>,
        body: F,
    ) -> BoxFuture<'a, Vec<Result<T, StepError>>>
    where
        I: Clone + Send + Sync + 'a,
        T: Wire,
        F: Fn(StepRun, I) -> Fut + Send + Sync + 'a,
        Fut: Future<Output = Result<T, Fault>> + Send + 'a,
    {
        let (site, options) = self.prepare(Operation::Step, name);
        let items = Vec::from_iter(items);
        Box::pin(async move {
            let (body, slots) = (&body, &Semaphore::new(CONCURRENT_STEPS_MAX));
            let mut running = Vec::new();
            for (step, item) in
                self.reach_all(items.len(), &site, &options).await.into_iter().zip(&items)
            {
                running.push(async move {
                    let _slot = slots.acquire().await;
                    let attempt = |run| -> Attempt<'_> {
                        Box::pin(async move {
                            Ok(encode_result(&body(run, item.clone()).await?)
                                .and_then(readable::<T>))
                        })
                    };
                    let result = step.run(&attempt, &check_output::<T>).await;
                    Ok(step.execution.output(step.number, &result?).await)
                });
            }
            join_all(running).await
        })
    }

    /// Waits for `duration`, which a replay cannot change. A workflow that waits for more than a few seconds uses no memory.
    #[track_caller]
    pub fn sleep(&mut self, duration: Duration) -> BoxFuture<'_, Result<(), StepError>> {
        let (site, options) = self.prepare(Operation::Sleep, "");
        Box::pin(async move {
            self.reach(&site, &options).await;
            let deadline = self.execution.deadline(self.steps, millis(duration));
            self.numbered(self.steps, &site, &options).wait_until(deadline, &[]).await.map(drop)
        })
    }

    /// Returns the next signal with this name, which may have arrived earlier, or `None` if none was
    /// stored within `timeout`. A signal that is not a valid `T` is skipped, which `mobula flows` shows.
    #[track_caller]
    pub fn signal<T: Wire>(
        &mut self,
        name: &str,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Option<T>, StepError>> {
        let (site, options) = self.prepare(Operation::Signal, name);
        Box::pin(async move {
            self.reach(&site, &options).await;
            let deadline = self.execution.deadline(self.steps, millis(timeout));
            let step = self.numbered(self.steps, &site, &options);
            let awaited = [Awaited::signal::<T>(&site.name)];
            Ok(match step.wait_until(deadline, &awaited).await? {
                Some((_, value)) => Some(self.execution.output(self.steps, &value).await),
                None => None,
            })
        })
    }

    /// Returns the time at which the workflow first got here, to the millisecond.
    #[track_caller]
    pub fn now(&mut self) -> BoxFuture<'_, SystemTime> {
        let (site, options) = self.prepare(Operation::Now, "");
        Box::pin(
            async move { SystemTime::UNIX_EPOCH + duration(self.reach(&site, &options).await) },
        )
    }

    /// Starts this workflow, which is `W`, again with another input and an empty history, so that it can go
    /// on forever. It keeps its id, its parent, what is left of its budget, its unreceived signals and the end
    /// of its stream. Callers that wait for its result keep waiting.
    ///
    /// # Errors
    /// This returns only with an error: after a cancellation, if the input cannot be stored, if `W` is another
    /// workflow, or if a [spawned](Self::spawn) child has not been joined.
    ///
    /// # Examples
    /// ```
    /// # use std::time::Duration;
    /// # use mobula_actors::Fault;
    /// # use mobula_durable::{Flow, Workflow};
    /// struct Poll;
    ///
    /// impl Workflow for Poll {
    ///     const KIND: &'static str = "shop.poll/1";
    ///     type Input = u64;
    ///     type Output = ();
    ///
    ///     async fn run(flow: &mut Flow, round: u64) -> Result<(), Fault> {
    ///         flow.sleep(Duration::from_secs(60)).await?;
    ///         flow.continue_as_new::<Self>(round + 1).await
    ///     }
    /// }
    /// ```
    pub fn continue_as_new<W: Workflow>(
        &mut self,
        input: W::Input,
    ) -> BoxFuture<'_, Result<W::Output, Fault>> {
        let input = encode_readable(&input);
        Box::pin(async move {
            let (input, kind) = (input?, &self.execution.name.kind);
            if W::KIND != kind {
                return Err(Fault::new(format!("{kind} cannot continue as {}", W::KIND)));
            }
            if self.execution.state().history.cancelled {
                return Err(StepError::Cancelled.into());
            }
            if let Some(step) = self.spawned.iter().find(|step| !self.joined.contains(step)) {
                return Err(Fault::new(format!(
                    "it cannot continue as new before it has joined the child of step {step}"
                )));
            }
            self.check_awaited().await;
            self.execution.check_last(self.steps, "continues as new before it").await;
            self.execution.state().next_input = Some(input);
            std::future::pending().await
        })
    }

    pub(super) fn new(execution: Arc<Execution>) -> Self {
        let (spawned, joined, unpatched, draws, published, options) = Default::default();
        Self {
            execution,
            steps: 0,
            owing: 0..0,
            spawned,
            joined,
            unpatched,
            draws,
            published,
            options,
        }
    }

    #[track_caller]
    pub(super) fn prepare(&mut self, operation: Operation, name: &str) -> (Site, Options) {
        let caller = Location::caller();
        let file = caller.file().rsplit(['/', '\\']).next().unwrap_or_default();
        let site = Site {
            operation,
            name: name.to_owned(),
            location: format!("{file}:{}", caller.line()),
            arguments: self.options.arguments,
        };
        (site, std::mem::take(&mut self.options))
    }

    pub(super) async fn reach(&mut self, site: &Site, options: &Options) -> Millis {
        self.check_awaited().await;
        self.steps += 1;
        self.execution.reach(self.steps, site, options).await
    }

    /// Gets stuck if the code goes on without an outcome that it is owed, as it does when a timeout of tokio has
    /// dropped the future of a step.
    pub(super) async fn check_awaited(&mut self) {
        let dropped = std::mem::take(&mut self.owing).find_map(|step| {
            let history = &self.execution.state().history;
            let state = history.steps.get(&step).filter(|it| it.progress.is_under_way())?;
            Some(format!("step {step}, {}", state.site))
        });
        if let Some(step) = dropped {
            let remedy = "await it to its end, and deploy: a step has `flow.timeout`, and a child `flow.spawn` with `flow.first`";
            let reason =
                format!("its code has dropped {step}, which may have its effect\n{remedy}");
            self.execution.await_other_code(reason).await
        }
    }

    /// Compares all steps of a group with the history before any of them runs.
    pub(super) async fn reach_all<'a>(
        &'a mut self,
        count: usize,
        site: &'a Site,
        options: &'a Options,
    ) -> Vec<Step<'a>> {
        let first = self.steps + 1;
        for _ in 0..count {
            self.reach(site, options).await;
        }
        if options.reports_outcome() || site.operation == Operation::Child {
            self.owing = first..self.steps + 1;
        }
        (first..=self.steps).map(|number| self.numbered(number, site, options)).collect()
    }

    pub(super) fn numbered<'a>(
        &'a self,
        number: u32,
        site: &'a Site,
        options: &'a Options,
    ) -> Step<'a> {
        Step { execution: &self.execution, number, site, options }
    }
}

/// Accepts the output that an operator has settled a step with if it is a `T`.
pub(super) fn check_output<'a, T: Wire>(output: ByteBuf) -> BoxFuture<'a, Result<ByteBuf, String>> {
    let problem = decode::<T>(&output).err().map(|error| format!("it is {error}"));
    Box::pin(std::future::ready(problem.map_or(Ok(output), Err)))
}

impl fmt::Debug for Flow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Flow({} at step {})", self.id(), self.steps)
    }
}
