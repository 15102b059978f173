//! Tests workflows and entities by crashing them at every commit.

mod script;
mod simulation;
mod store;

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::marker::PhantomData;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use mobula_actors::{Fault, Reply, Wire};
use serde::Serialize;

use self::script::{Action, Answer};
use self::simulation::Simulation;
use crate::codec::{Name, decode, encode, encode_unbounded};
use crate::context::Context;
use crate::entity::Entity;
use crate::entity::client::read_answer;
use crate::entity::input::{EntityError, Request};
use crate::feed::Feed;
use crate::service::Durable;
use crate::time::{Millis, millis};
use crate::workflow::flow::{Flow, Workflow};
use crate::workflow::format::{Amounts, Command, Signal, Start};
use crate::workflow::protocol::WorkflowError;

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
    start: Start,
    script: Vec<(Millis, Action)>,
    setups: AssertUnwindSafe<Vec<Box<dyn Fn(Durable) -> Durable + Send + Sync>>>,
    workflow: PhantomData<fn() -> W>,
}

/// One execution in a [`CrashTest`].
#[derive(Debug)]
#[non_exhaustive]
pub struct CrashRun<T> {
    /// How the workflow has ended.
    pub result: Result<T, WorkflowError>,
    /// The number of the crash point; `None` for the execution without a crash.
    pub crash: Option<usize>,
    /// The names of the steps whose bodies have run, including repeats and the steps of children.
    pub steps: Vec<String>,
    answers: BTreeMap<usize, Answer>,
    states: HashMap<Name, Vec<u8>>,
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

impl<T> CrashRun<T> {
    /// Returns how often the bodies of the steps with this name have run.
    #[must_use]
    pub fn count(&self, step: &str) -> usize {
        self.steps.iter().filter(|name| *name == step).count()
    }

    /// Returns the stored state of an entity at the end, which is the default if it has stored nothing.
    #[must_use]
    pub fn entity<E: Entity>(&self, key: &str) -> E {
        let state = self.states.get(&Name::new(E::KIND, key));
        state.map(|state| decode(state).expect("the state can be read")).unwrap_or_default()
    }

    /// Returns the answer to a [call](CrashTest::call). They are numbered from 0, as they were added.
    ///
    /// # Errors
    /// Fails if the handler has failed, or if the answer is no `A`.
    ///
    /// # Panics
    /// Panics if there is no such call.
    #[track_caller]
    pub fn answer<A: Wire>(&self, call: usize) -> Result<A, EntityError> {
        read_answer(&self.answers.get(&call).expect("the test has such a call").clone()?)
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
        let start = Start::new(encode(&input).expect("the input can be stored"), Amounts::new());
        let (script, setups) = Default::default();
        Self { start, script, setups, workflow: PhantomData }.child::<W>()
    }

    /// Gives the workflow a budget.
    pub fn budget(mut self, unit: &str, amount: u64) -> Self {
        self.start.budget.insert(unit.to_owned(), amount);
        self
    }

    /// Hosts another type of workflow, which this one starts as a child.
    pub fn child<C: Workflow>(self) -> Self {
        self.with(Durable::workflow::<C>)
    }

    /// Hosts what `setup` adds: entities, sinks, projections, other workflows, and mocks as [state](Durable::state).
    /// The commits of all of them are crash points, and an execution ends when their messages and
    /// effects have been handled. `setup` is called for each process, so again after a crash.
    pub fn with(mut self, setup: impl Fn(Durable) -> Durable + Send + Sync + 'static) -> Self {
        self.setups.push(Box::new(setup));
        self
    }

    /// Sends a signal at this time after the start.
    pub fn signal(self, after: Duration, name: &str, value: impl Serialize) -> Self {
        let value = encode(&value).expect("the signal can be stored");
        self.add(after, Self::command(&Command::Signal(Signal::new(name, value, None))))
    }

    /// Cancels the workflow at this time after the start.
    pub fn cancel(self, after: Duration) -> Self {
        self.add(after, Self::command(&Command::Cancel))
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
        let calls =
            self.script.iter().filter(|(_, action)| matches!(action, Action::Call(..))).count();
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
        let mut crash = None;
        loop {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .start_paused(true)
                .build();
            match (
                runtime
                    .map_err(Fault::from)
                    .and_then(|runtime| runtime.block_on(self.execute(crash))),
                crash,
            ) {
                (Ok(run), Some(points)) if run.crash.is_none() => {
                    check(run);
                    return points;
                }
                (Ok(run), _) => check(run),
                (Err(fault), Some(point)) => panic!("after a crash at point {point}: {fault}"),
                (Err(fault), None) => panic!("without a crash: {fault}"),
            }
            crash = Some(crash.map_or(0, |point| point + 1));
        }
    }

    fn add(mut self, after: Duration, action: Action) -> Self {
        self.script.push((millis(after), action));
        self
    }

    fn root() -> Name {
        Name::new(W::KIND, "test")
    }

    fn command(command: &Command) -> Action {
        Action::Store(Self::root(), encode_unbounded(command).expect("a command can be stored"))
    }

    async fn execute(&self, mut crash_at: Option<usize>) -> Result<CrashRun<W::Output>, Fault> {
        let start = Command::Start(Start::new(self.start.input.clone(), self.start.budget.clone()));
        let script =
            std::iter::once((0, Self::command(&start))).chain(self.script.clone()).collect();
        let mut simulation = Simulation::new(Self::root(), script).await?;
        let mut crash = None;
        let result = loop {
            let empty = Durable::new(simulation.journal.clone());
            let Durable { hosts, states, .. } =
                self.setups.iter().fold(empty, |durable, setup| setup(durable));
            let hosts: BTreeMap<_, _> =
                hosts.into_iter().map(|it| (it.kind().to_owned(), it)).collect();
            let hosts = Vec::from_iter(hosts.into_values());
            match simulation.run(&hosts, Context::new(None, states), crash_at).await? {
                Some(Ok(output)) => break Ok(decode(&output)?),
                Some(Err(error)) => break Err(WorkflowError::from_end(error)),
                None => crash = crash_at.take(),
            }
        };
        let steps = simulation.executed.lock().iter().map(|step| step.name.clone()).collect();
        Ok(CrashRun {
            result,
            crash,
            steps,
            answers: simulation.answers,
            states: simulation.states,
        })
    }
}

impl<W: Workflow> fmt::Debug for CrashTest<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CrashTest({})", W::KIND)
    }
}
