//! A crash test with encoded values, which runs its executions one after another.

use std::collections::{BTreeMap, HashMap};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use mobula_actors::{Fault, Wire};
use serde_bytes::ByteBuf;

use super::script::{Action, Answer};
use super::simulation::Simulation;
use super::store::Crashing;
use crate::codec::{Name, decode, encode_unbounded};
use crate::context::Context;
use crate::entity::Entity;
use crate::entity::client::read_answer;
use crate::entity::input::EntityError;
use crate::service::Durable;
use crate::time::Millis;
use crate::workflow::format::{Amounts, Command, Start};
use crate::workflow::protocol::WorkflowError;

/// One execution in a [`CrashTest`](crate::CrashTest).
#[derive(Debug)]
#[non_exhaustive]
pub struct CrashRun<T> {
    /// How the workflow has ended.
    pub result: Result<T, WorkflowError>,
    /// The number of the crash point; `None` for the execution without a crash.
    pub crash: Option<usize>,
    /// The names of the steps whose bodies have run, including repeats and the steps of children.
    pub steps: Vec<String>,
    /// What the workflow has spent or reserved in the end, by unit.
    pub used: BTreeMap<String, u64>,
    pub(super) answers: BTreeMap<usize, Answer>,
    pub(crate) states: HashMap<Name, Vec<u8>>,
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
        state.map_or_default(|state| decode(state).expect("the state can be read"))
    }

    /// Returns the answer to a [call](crate::CrashTest::call). They are numbered from 0, as they were added.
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

pub(crate) struct Plan {
    root: Name,
    input: ByteBuf,
    pub(crate) budget: Amounts,
    pub(crate) script: Vec<(Millis, Action)>,
    pub(crate) setups: AssertUnwindSafe<Vec<Setup>>,
}

/// Adds hosts to a simulated process, whose store it gets too.
type Setup = Box<dyn Fn(Durable, &Arc<Crashing>) -> Durable + Send + Sync>;

impl Plan {
    pub(crate) fn new(kind: &str, input: ByteBuf) -> Self {
        let (budget, script, setups) = Default::default();
        Self { root: Name::new(kind, "test"), input, budget, script, setups }
    }

    /// Returns the action that sends a command to the workflow.
    pub(crate) fn command(&self, command: &Command) -> Action {
        let command = encode_unbounded(command).expect("a command can be stored");
        Action::Store(self.root.clone(), command)
    }

    /// Passes each execution to `check`. Returns the number of crash points, or what has gone wrong where.
    pub(crate) fn run(
        &self,
        mut check: impl FnMut(CrashRun<ByteBuf>) -> Result<(), Fault>,
    ) -> Result<usize, String> {
        let mut crash = None;
        loop {
            let checked = self.execute_anew(crash).and_then(|run| {
                let has_crashed = run.crash.is_some();
                check(run).map(|()| has_crashed)
            });
            match (checked, crash) {
                (Ok(false), Some(points)) => return Ok(points),
                (Ok(_), _) => crash = Some(crash.map_or(0, |point| point + 1)),
                (Err(fault), Some(at)) => {
                    return Err(format!("after a crash at point {at}: {fault}"));
                }
                (Err(fault), None) => return Err(format!("without a crash: {fault}")),
            }
        }
    }

    fn execute_anew(&self, crash_at: Option<usize>) -> Result<CrashRun<ByteBuf>, Fault> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().start_paused(true).build()?.block_on(self.execute(crash_at))
    }

    async fn execute(&self, mut crash_at: Option<usize>) -> Result<CrashRun<ByteBuf>, Fault> {
        let start = Command::Start(Start::new(self.input.clone(), self.budget.clone()));
        let script =
            std::iter::once((0, self.command(&start))).chain(self.script.clone()).collect();
        let mut simulation = Simulation::new(self.root.clone(), script).await?;
        let mut crash = None;
        let result = loop {
            let store = Crashing::new(simulation.journal.store.clone(), crash_at);
            let empty = Durable::new(simulation.journal.clone()).queues();
            let Durable { hosts, states, .. } =
                self.setups.iter().fold(empty, |durable, setup| setup(durable, &store));
            let hosts: BTreeMap<_, _> =
                hosts.into_iter().map(|it| (it.kind().to_owned(), it)).collect();
            let hosts = Vec::from_iter(hosts.into_values());
            match simulation.run(&hosts, Context::new(None, states), store).await? {
                Some(result) => break result.map_err(WorkflowError::from_end),
                None => crash = crash_at.take(),
            }
        };
        let steps = simulation.executed.lock().iter().map(|step| step.name.clone()).collect();
        let Simulation { used, answers, states, .. } = simulation;
        Ok(CrashRun { result, crash, steps, used, answers, states })
    }
}
