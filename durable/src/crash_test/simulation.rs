//! One execution of a workflow in virtual time, with at most one crash.

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::Fault;
use parking_lot::Mutex;
use serde_bytes::ByteBuf;
use tokio::time::{Instant, sleep};

use super::store::Crashing;
use crate::codec::Name;
use crate::context::Context;
use crate::host::Host;
use crate::journal::Journal;
use crate::runtime::Runtime;
use crate::status::Status;
use crate::store::sql;
use crate::time::{Clock, Millis, duration};
use crate::workflow::format::{Command, StepResult};

const TICK: Duration = Duration::from_millis(500);
/// The number of ticks after which a workflow is taken to run forever. Sleeping takes none.
const TICKS_MAX: usize = 200_000;

/// A run of the body of a step.
pub(super) struct Executed {
    workflow: Name,
    step: u32,
    pub(super) name: String,
    output: Option<ByteBuf>,
}

pub(super) struct Simulation {
    pub(super) journal: Journal,
    pub(super) executed: Arc<Mutex<Vec<Executed>>>,
    root: Name,
    clock: Clock,
    /// The commands that are still to be sent, the earliest last.
    script: Vec<(Millis, Command)>,
}

impl Simulation {
    pub(super) async fn new(root: Name, mut script: Vec<(Millis, Command)>) -> Result<Self, Fault> {
        script.sort_by_key(|(at, _)| *at);
        script.reverse();
        let (journal, clock) = (Journal::memory().await?, Clock::Virtual(Instant::now()));
        Ok(Self { journal, executed: Arc::default(), root, clock, script })
    }

    /// Runs one process until the workflow ends. Returns `None` if the process crashes first.
    pub(super) async fn run(
        &mut self,
        hosts: &[Arc<dyn Host>],
        context: Context,
        crash_at: Option<usize>,
    ) -> Result<Option<StepResult>, Fault> {
        let store = Crashing::new(self.journal.store.clone(), crash_at);
        let runtime = self.runtime(store.clone(), context);
        hosts.iter().try_for_each(|host| host.start(&runtime, None))?;
        for _ in 0..TICKS_MAX {
            self.tick(&runtime, hosts).await?;
            if store.has_crashed() {
                hosts.iter().for_each(|host| host.abort());
                return Ok(None);
            }
            if hosts.iter().any(|host| host.is_workflow() && host.active() > 0) {
                continue;
            }
            self.settle().await?;
            if let Some(result) = self.result().await? {
                return Ok(Some(result));
            }
            if hosts.iter().all(|host| host.active() == 0) {
                self.skip_ahead(hosts).await?;
            }
        }
        Err(Fault::new("the workflow does not end"))
    }

    fn runtime(&self, store: Arc<Crashing>, context: Context) -> Arc<Runtime> {
        let (mut journal, executed) = (self.journal.clone(), self.executed.clone());
        journal.store = store;
        let mut runtime = Runtime::new(journal, context, self.clock);
        runtime.step_observer = Some(Box::new(move |workflow, step, name, output| {
            let (workflow, name) = (workflow.clone(), name.to_owned());
            executed.lock().push(Executed {
                workflow,
                step,
                name,
                output: output.map(ByteBuf::from),
            });
        }));
        Arc::new(runtime)
    }

    async fn tick(&mut self, runtime: &Runtime, hosts: &[Arc<dyn Host>]) -> Result<(), Fault> {
        while let Some((_, command)) = self.script.pop_if(|(at, _)| *at <= self.clock.now()) {
            self.journal.command(self.root.clone(), &command).await?;
        }
        for host in hosts {
            for name in runtime.due(host.kind()).await {
                host.wake(&name);
            }
        }
        sleep(TICK).await;
        Ok(())
    }

    /// Returns the result of the workflow once nothing that it has caused is left to do.
    async fn result(&self) -> Result<Option<StepResult>, Fault> {
        let due =
            sql!("SELECT id FROM mobula_message WHERE due_at <= $1 LIMIT 1", self.clock.now());
        let has_backlog = !self.journal.store.read(due).await?.is_empty();
        let end = self.journal.history(&self.root).await?.1.end;
        Ok(end.filter(|_| !has_backlog).map(|(result, _)| result))
    }

    /// Settles steps in doubt as an operator would who knows what has happened.
    async fn settle(&self) -> Result<(), Fault> {
        for actor in self.journal.overview(u32::MAX).await?.actors {
            if actor.status != Status::Stuck {
                continue;
            }
            let workflow = Name::new(&actor.kind, &actor.id);
            let history = self.journal.history(&workflow).await;
            let doubt = history.ok().and_then(|(_, history)| history.in_doubt());
            // There is one crash, so a second attempt in doubt is the fault of the step.
            let Some((step, 1)) = doubt.filter(|_| actor.reason.starts_with("in doubt")) else {
                return Err(Fault::new(format!("{} is stuck: {}", actor.kind, actor.reason)));
            };
            let output = self
                .executed
                .lock()
                .iter()
                .rfind(|run| run.workflow == workflow && run.step == step)
                .and_then(|run| run.output.clone());
            self.journal.resolve(workflow, output).await?;
        }
        Ok(())
    }

    async fn skip_ahead(&self, hosts: &[Arc<dyn Host>]) -> Result<(), Fault> {
        let work = sql!(
            "SELECT kind, wake_at FROM mobula_actor UNION SELECT kind, due_at FROM mobula_message"
        );
        let work: Vec<_> =
            self.journal.select(work, |row| Ok((row.text(0)?.to_owned(), row.optional(1)))).await?;
        if let Some((kind, _)) =
            work.iter().find(|(kind, _)| hosts.iter().all(|host| host.kind() != kind))
        {
            return Err(Fault::new(format!(
                "{kind} is not hosted: add it with `CrashTest::child` or `CrashTest::with`"
            )));
        }
        let times =
            work.iter().filter_map(|(_, at)| *at).chain(self.script.last().map(|(at, _)| *at));
        let next = times.min().filter(|at| *at < Millis::MAX);
        let next =
            next.ok_or_else(|| Fault::new("the workflow waits for a signal that never comes"))?;
        tokio::time::advance(duration(next - self.clock.now())).await;
        Ok(())
    }
}
