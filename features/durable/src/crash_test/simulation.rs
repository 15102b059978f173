//! One execution of a workflow in virtual time, with at most one crash.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::Fault;
use parking_lot::Mutex;
use serde_bytes::ByteBuf;
use tokio::time::{Instant, sleep};

use super::script::{Action, Answer, Process, not_hosted};
use super::store::Crashing;
use crate::codec::Name;
use crate::context::Context;
use crate::host::{Host, projections};
use crate::journal::{Journal, Outgoing};
use crate::run::Records;
use crate::runtime::Runtime;
use crate::status::{IN_DOUBT, Status};
use crate::store::sql;
use crate::time::{Clock, Millis, duration};
use crate::workflow::format::{Amounts, StepResult};

const TICK: Duration = Duration::from_millis(500);
/// The number of ticks after which a workflow is taken to run forever. Sleeping takes none.
const TICKS_MAX: usize = 200_000;

/// A run of the body of a step.
pub(super) struct Executed {
    key: String,
    pub(super) name: String,
    output: Option<ByteBuf>,
}

pub(super) struct Simulation {
    pub(super) journal: Journal,
    pub(super) executed: Arc<Mutex<Vec<Executed>>>,
    root: Name,
    /// How the root has ended. A long script outlasts its history.
    end: Option<StepResult>,
    pub(super) used: Amounts,
    clock: Clock,
    /// What is still to be sent, the earliest last.
    script: Vec<(Millis, Action)>,
    pub(super) answers: BTreeMap<usize, Answer>,
    /// The encoded states of the entities at the end.
    pub(super) states: HashMap<Name, Vec<u8>>,
}

impl Simulation {
    pub(super) async fn new(root: Name, mut script: Vec<(Millis, Action)>) -> Result<Self, Fault> {
        script.sort_by_key(|(at, _)| *at);
        script.reverse();
        let (journal, clock) = (Journal::memory().await?, Clock::Virtual(Instant::now()));
        let (executed, end, used, answers, states) = Default::default();
        Ok(Self { journal, executed, root, end, used, clock, script, answers, states })
    }

    /// Runs one process until the workflow ends. Returns `None` if the process crashes first.
    pub(super) async fn run(
        &mut self,
        hosts: &[Arc<dyn Host>],
        context: Context,
        store: Arc<Crashing>,
    ) -> Result<Option<StepResult>, Fault> {
        let runtime = self.runtime(store.clone(), context, hosts);
        hosts.iter().try_for_each(|host| host.start(&runtime, None))?;
        for _ in 0..TICKS_MAX {
            self.play(Process { hosts, has_crashed: &|| store.has_crashed() }).await?;
            tick(&runtime, hosts).await;
            if store.has_crashed() {
                hosts.iter().for_each(|host| host.abort());
                return Ok(None);
            }
            if hosts.iter().any(|host| host.is_workflow() && host.active() > 0) {
                continue;
            }
            self.settle().await?;
            if let Some(result) = self.result().await? {
                self.read_states(&runtime, hosts).await?;
                return Ok(Some(result));
            }
            if hosts.iter().all(|host| host.active() == 0) {
                self.skip_ahead(hosts).await?;
            } else if !self.has_messages_until(self.clock.horizon()).await? {
                // Idle entities would otherwise stay for hundreds of ticks.
                hosts.iter().for_each(|host| host.reload());
            }
        }
        Err(Fault::new("the workflow does not end"))
    }

    fn runtime(
        &self,
        store: Arc<Crashing>,
        context: Context,
        hosts: &[Arc<dyn Host>],
    ) -> Arc<Runtime> {
        let (mut journal, executed) = (self.journal.clone(), self.executed.clone());
        journal.store = store;
        let mut runtime = Runtime::new(journal, context, self.clock);
        runtime.projections = projections(hosts);
        runtime.step_observer = Some(Box::new(move |key, name, output| {
            let (name, output) = (name.to_owned(), output.map(ByteBuf::from));
            executed.lock().push(Executed { key, name, output });
        }));
        Arc::new(runtime)
    }

    /// Sends what is due. What a crash interrupts stays in the script.
    async fn play(&mut self, process: Process<'_>) -> Result<(), Fault> {
        while let Some((_, action)) = self.script.last().filter(|(at, _)| *at <= self.clock.now()) {
            match action {
                Action::Store(to, content) => {
                    let message = Outgoing::now(to.clone(), content.clone());
                    self.journal.execute(vec![self.journal.insert(&message)]).await?;
                }
                Action::Call(entity, request, position) => {
                    let Some(answer) = process.call(entity, request).await? else { break };
                    self.answers.insert(*position, answer);
                }
                Action::Feed(feed, batch) => {
                    let Some(()) = process.feed(feed, batch).await? else { break };
                }
                Action::Wait => {}
            }
            self.script.pop();
        }
        Ok(())
    }

    async fn read_states(
        &mut self,
        runtime: &Runtime,
        hosts: &[Arc<dyn Host>],
    ) -> Result<(), Fault> {
        for host in hosts {
            let names = sql!("SELECT kind, name FROM mobula_actor WHERE kind = $1", host.kind());
            let names: Vec<_> =
                self.journal.select(names, |row| Ok(Name::new(row.text(0)?, row.text(1)?))).await?;
            for name in &names {
                let Some(records) = Records::find(runtime, name).await else { continue };
                self.states.extend(host.stored_state(records).await.map(|it| (name.clone(), it)));
            }
        }
        Ok(())
    }

    /// Returns the result of the workflow once nothing that it has caused is left to do.
    async fn result(&mut self) -> Result<Option<StepResult>, Fault> {
        // A command after the end of the workflow would change nothing.
        let is_for_others =
            |action: &Action| !matches!(action, Action::Store(to, _) if *to == self.root);
        let has_backlog = self.has_messages_until(self.clock.now()).await?
            || self.script.iter().any(|(_, action)| is_for_others(action));
        if self.end.is_none() {
            let (_, history) = self.journal.history(&self.root).await?;
            (self.end, self.used) = (history.end.map(|(result, _)| result), history.used);
        }
        Ok(self.end.clone().filter(|_| !has_backlog))
    }

    async fn has_messages_until(&self, time: Millis) -> Result<bool, Fault> {
        let due = sql!("SELECT id FROM mobula_message WHERE due_at <= $1 LIMIT 1", time);
        Ok(!self.journal.store.read(due).await?.is_empty())
    }

    /// Settles steps in doubt as an operator would who knows what has happened.
    async fn settle(&self) -> Result<(), Fault> {
        for actor in self.journal.overview(u32::MAX).await?.actors {
            if actor.status != Status::Stuck {
                continue;
            }
            let workflow = Name::new(&actor.kind, &actor.id);
            let history = self.journal.history(&workflow).await;
            let doubt = history.ok().and_then(|(_, history)| {
                history.in_doubt().map(|(step, attempt)| (history.key(step), attempt))
            });
            // There is one crash, so a second attempt in doubt is the fault of the step.
            let Some((key, 1)) = doubt.filter(|_| actor.reason.starts_with(IN_DOUBT)) else {
                return Err(Fault::new(format!("{} is stuck: {}", actor.kind, actor.reason)));
            };
            let output = self
                .executed
                .lock()
                .iter()
                .rfind(|run| run.key == key)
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
            return Err(not_hosted(kind));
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

async fn tick(runtime: &Runtime, hosts: &[Arc<dyn Host>]) {
    for host in hosts {
        for name in runtime.due(host.kind()).await {
            host.wake(&name);
        }
    }
    sleep(TICK).await;
}
