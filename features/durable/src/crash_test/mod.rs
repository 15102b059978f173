//! Tests workflows and entities by crashing them at every commit.

pub(crate) mod plan;
pub(crate) mod script;
mod simulation;
pub(crate) mod store;

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use mobula_actors::{Fault, Reply, Wire};
use serde::Serialize;

pub use self::plan::CrashRun;
use self::plan::Plan;
use self::script::Action;
use crate::codec::{Name, decode, encode};
use crate::entity::Entity;
use crate::entity::input::Request;
use crate::feed::Feed;
use crate::service::Durable;
use crate::time::millis;
use crate::workflow::flow::{Flow, Workflow};
use crate::workflow::format::{Command, Signal};

/// Runs a workflow once without a crash, and then once for each point at which its process can die:
/// before and after every commit. Time is virtual, so days pass at once; steps should use [mocks](Self::with).
///
/// A [`once`](crate::Flow::once) step that a crash leaves in doubt is settled with what really
/// happened; one whose body has no output, as after a timeout, runs again. All methods panic if a value cannot be stored.
///
/// # Examples
/// ```
/// # use std::time::Duration;
/// # use mobula_actors::Fault;
/// # use mobula_durable::{CrashTest, Flow, Workflow};
/// # struct Refund;
/// # impl Workflow for Refund {
/// #     const KIND: &'static str = "shop.refund/1";
/// #     type Input = u64;
/// #     type Output = u64;
/// #     async fn run(flow: &mut Flow, cents: u64) -> Result<u64, Fault> {
/// #         flow.signal::<bool>("approved", Duration::from_hours(72)).await?;
/// #         Ok(flow.once().step("pay", |_| async move { Ok(cents) }).await?)
/// #     }
/// # }
/// CrashTest::<Refund>::new(500).signal(Duration::from_hours(48), "approved", true).run(|run| {
///     assert_eq!(run.result, Ok(500));
///     assert_eq!(run.count("pay"), 1);
/// });
/// ```
#[must_use = "nothing is tested until `run` is called"]
pub struct CrashTest<W> {
    plan: Plan,
    workflow: PhantomData<fn() -> W>,
}

/// The workflow of a test that has only entities. It ends at once.
#[derive(Debug)]
pub struct NoWorkflow;

impl Workflow for NoWorkflow {
    const KIND: &'static str = "mobula.nothing";
    type Input = ();
    type Output = ();

    async fn run(_: &mut Flow, (): ()) -> Result<(), Fault> {
        Ok(())
    }
}

impl CrashTest<NoWorkflow> {
    /// Creates a test that begins with [calls](Self::call), [messages](Self::send) or [feeds](Self::feed)
    /// instead of a workflow.
    pub fn entities() -> Self {
        Self::new(())
    }
}

impl<W: Workflow> CrashTest<W> {
    /// Creates a test of the workflow with this input.
    pub fn new(input: W::Input) -> Self {
        let plan = Plan::new(W::KIND, encode(&input).expect("the input can be stored"));
        Self { plan, workflow: PhantomData }.child::<W>()
    }

    /// Gives the workflow a budget.
    pub fn budget(mut self, unit: &str, amount: u64) -> Self {
        self.plan.budget.insert(unit.to_owned(), amount);
        self
    }

    /// Hosts another type of workflow, which this workflow starts as a child.
    pub fn child<C: Workflow>(self) -> Self {
        self.with(Durable::workflow::<C>)
    }

    /// Hosts what `setup` adds: entities, sinks, projections, other workflows, and mocks as [state](Durable::state).
    /// The commits of all of them are crash points, and an execution ends when their messages and
    /// effects have been handled. `setup` is called for each process, so again after a crash.
    pub fn with(mut self, setup: impl Fn(Durable) -> Durable + Send + Sync + 'static) -> Self {
        self.plan.setups.push(Box::new(move |durable, _| setup(durable)));
        self
    }

    /// Sends a signal at this time after the start.
    pub fn signal(self, after: Duration, name: &str, value: impl Serialize) -> Self {
        let value = encode(&value).expect("the signal can be stored");
        self.command(after, &Command::Signal(Signal::new(name, value, None)))
    }

    /// Cancels the workflow at this time after the start.
    pub fn cancel(self, after: Duration) -> Self {
        self.command(after, &Command::Cancel)
    }

    /// Sends a message to an entity at this time after the start, exactly once.
    pub fn send<E: Entity>(self, after: Duration, key: &str, message: E::Msg) -> Self {
        let message = encode(&message).expect("the message can be stored");
        self.add(after, Action::Store(Name::new(E::KIND, key), message.into_vec()))
    }

    /// Calls an entity at this time after the start, [with an idempotency key](crate::EntityRef::call_once)
    /// and again after a crash. [`CrashRun::answer`] has the answer.
    pub fn call<E: Entity, A: Wire>(
        self,
        after: Duration,
        key: &str,
        message: impl FnOnce(Reply<A>) -> E::Msg,
    ) -> Self {
        let calls = self
            .plan
            .script
            .iter()
            .filter(|(_, action)| matches!(action, Action::Call(..)))
            .count();
        let request = Request::new(message, Some(calls.to_string().into()));
        let request = request.expect("the message can be stored");
        self.add(after, Action::Call(Name::new(E::KIND, key), request, calls))
    }

    /// Sends a batch of a [`Feed`] at this time after the start, and again if a crash interrupts it.
    pub fn feed<E: Entity>(
        self,
        after: Duration,
        feed: &str,
        batch: impl IntoIterator<Item = (u64, String, E::Msg)>,
    ) -> Self {
        let (by_key, _) = Feed::<E>::group(batch).expect("the batch is valid");
        let batch = by_key.into_iter().map(|(key, items)| (Name::new(E::KIND, &key), items));
        self.add(after, Action::Feed(feed.to_owned(), batch.collect()))
    }

    /// Keeps each execution going until this time after the start, so that the timers of entities fire.
    pub fn wait(self, until: Duration) -> Self {
        self.add(until, Action::Wait)
    }

    /// Passes each execution to `check`, and returns the number of crash points.
    ///
    /// # Panics
    /// Panics if the workflow gets stuck, for example because its code is not deterministic, or if it
    /// never ends. This creates its own runtime, so call it from a plain `#[test]`.
    #[track_caller]
    pub fn run(self, mut check: impl FnMut(CrashRun<W::Output>)) -> usize {
        let ended = self.plan.run(|run| {
            let CrashRun { result, crash, steps, used, answers, states } = run;
            let result = match result {
                Ok(output) => Ok(decode(&output)?),
                Err(error) => Err(error),
            };
            check(CrashRun { result, crash, steps, used, answers, states });
            Ok(())
        });
        match ended {
            Ok(points) => points,
            Err(failure) => panic!("{failure}"),
        }
    }

    fn add(mut self, after: Duration, action: Action) -> Self {
        self.plan.script.push((millis(after), action));
        self
    }

    fn command(self, after: Duration, command: &Command) -> Self {
        let action = self.plan.command(command);
        self.add(after, action)
    }
}

impl<W: Workflow> fmt::Debug for CrashTest<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CrashTest({})", W::KIND)
    }
}
