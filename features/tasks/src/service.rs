//! The part of a node that owns and hosts tasks.

use std::collections::HashMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use metrics::gauge;
use mobula_actors::id::NodeId;
use mobula_actors::{DEADLINE_MAX, Fault, OnPartition, SpawnBoxed, Wire};
use mobula_environments::{DriverRequest, Python};
use mobula_keyed::{KeyedBuilder, KeyedOptions};
use mobula_net::{Rights, Verb};
use mobula_node::extension::TimelineBar;
use mobula_node::roles::Roles;
use mobula_node::{Extension, Node, NodeBuilder, StatusTable, StatusValue, WeakNode};
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::time::Instant;

use crate::actors::python::child::PythonActor;
use crate::actors::python::detached::Founder;
use crate::actors::python::keyed::{InJournal, InMemory};
use crate::actors::python::lasting_files::FileDuty;
use crate::actors::python::service::{ActorService, HostedKeys};
use crate::arguments::Parameters;
use crate::error::TaskError;
use crate::function::Task;
use crate::host::lease::Lease;
use crate::host::{Executor, Host, native};
use crate::limits::KEY_IDLE;
use crate::owner::Owner;
use crate::protocol::{CancelMode, Handlers, Request, TaskMsg};
use crate::python::{self, Pool};
use crate::stats::TaskStatus;
use crate::value::encode;

/// The pause before a draining node asks again whether its reports have arrived.
const REPORT_PAUSE: Duration = Duration::from_millis(10);

/// The tasks that a node runs for the cluster. Pass it to [`TasksBuilder::tasks`].
#[derive(Default)]
#[must_use = "pass it to `NodeBuilder::tasks`"]
pub struct Tasks {
    kinds: Vec<(&'static str, Executor)>,
    interpreter: Option<PathBuf>,
    is_visitor: bool,
    has_journal: bool,
    keys_on_partition: OnPartition,
    handlers: Handlers,
}

/// Adds tasks to [`NodeBuilder`].
pub trait TasksBuilder {
    /// Lets the node place tasks, and run those that `tasks` hosts. The node fails to start if two
    /// of them have the same name.
    fn tasks(self, tasks: Tasks) -> Self;
}

/// The running task service of a node. `observer.extension::<TaskService>(..)` returns the
/// [`TaskStatus`] of all nodes.
pub struct TaskService {
    host: Arc<Host>,
    owner: Arc<SetOnce<Arc<Owner>>>,
    handlers: Handlers,
    duplicate: Option<&'static str>,
}

impl Tasks {
    /// Hosts nothing, which is enough for a node that only starts tasks elsewhere.
    pub fn new() -> Self {
        Self::default()
    }

    /// Lets members run this task here. Its name counts as a kind in their rights.
    pub fn host<A: Parameters, T: Wire>(mut self, task: Task<A, T>) -> Self {
        let function: native::Function = Arc::new(move |inputs| {
            Box::pin(async move { encode(task.call(A::decode(&inputs)?).await?) })
        });
        self.kinds.push((task.name(), native::executor(task.name(), function)));
        self
    }

    /// Lets members with the right [`Rights::CODE`] run any Python code here, as the user of this
    /// process. `interpreter` must be able to import the package `mobula`.
    pub fn python(mut self, interpreter: impl Into<PathBuf>) -> Self {
        self.interpreter = Some(interpreter.into());
        self
    }

    /// Chooses what the keyed Python actors of this node do while it reaches no majority. By default they go on
    /// serving. With [`OnPartition::Wait`], their calls are rejected. Give all nodes the same setting.
    pub fn keys_on_partition(self, keys_on_partition: OnPartition) -> Self {
        Self { keys_on_partition, ..self }
    }

    /// Says that the node comes and goes with one program, so it takes no share of keyed Python actors.
    #[cfg(feature = "cli")]
    pub(crate) fn on_visitor(self, is_visitor: bool) -> Self {
        Self { is_visitor, ..self }
    }

    /// Says that the node has a journal, so it takes a share of the keys of Python classes with that option.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    pub fn with_journal(self) -> Self {
        Self { has_journal: true, ..self }
    }

    /// Answers the requests of this name that Python programs make to their node. The future is
    /// dropped when the program stops waiting for it.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    pub fn on_request<F>(mut self, name: &'static str, handler: fn(DriverRequest) -> F) -> Self
    where
        F: Future<Output = Result<String, Fault>> + Send + 'static,
    {
        self.handlers.insert(name, Arc::new(move |request| Box::pin(handler(request))));
        self
    }
}

impl TasksBuilder for NodeBuilder {
    fn tasks(self, tasks: Tasks) -> Self {
        let (mut kinds, mut duplicate) = (HashMap::new(), None);
        let owner = Arc::<SetOnce<Arc<Owner>>>::default();
        let pool = Arc::new(Pool::new(owner.clone()));
        let code =
            tasks.interpreter.is_some().then(|| (Rights::CODE, python::executor(pool.clone())));
        for (name, executor) in tasks.kinds.into_iter().chain(code) {
            if kinds.insert(name, executor).is_some() {
                duplicate = Some(name);
            }
        }
        let host = Arc::new(Host::new(kinds));
        let mut builder = Lease::kinds(&host).fold(self, Self::host_kind);
        let hosted_keys = match tasks.has_journal {
            _ if tasks.interpreter.is_none() || tasks.is_visitor => HostedKeys::None,
            false => HostedKeys::InMemory,
            true => HostedKeys::All,
        };
        let actors = ActorService::new(owner.clone(), host.clone(), pool, hosted_keys);
        builder = builder
            .with(TaskService { host, owner, handlers: tasks.handlers, duplicate })
            .with(actors)
            .with(Roles::<FileDuty>::default());
        let Some(interpreter) = tasks.interpreter else { return builder };
        builder = Python::add_to(builder, interpreter).host::<PythonActor>();
        if tasks.is_visitor {
            return builder;
        }
        builder = builder.with(python::Reserver::default()).host_reservations();
        let keys = KeyedOptions::new().idle(KEY_IDLE).on_partition(tasks.keys_on_partition);
        if tasks.has_journal {
            builder = builder.host_keyed_with::<InJournal>(keys.journal(true));
        }
        builder.with(Founder::default()).host_keyed_with::<InMemory>(keys)
    }
}

impl Extension for TaskService {
    type Msg = TaskMsg;
    type Status = Vec<TaskStatus>;

    fn right(_: &TaskMsg) -> Option<Verb> {
        None
    }

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        if let Some(name) = self.duplicate {
            return Err(Fault::new(format!("two tasks have the name {name:?}: rename one")));
        }
        let node = node.upgrade().ok_or(TaskError::Stopped)?;
        let owner =
            Owner::new(&node, &self.host, self.handlers.clone(), Node::extension_on::<Self>)?;
        self.owner.set(Arc::new(owner)).map_err(|_| Fault::new("the service was started twice"))
    }

    async fn handle(&self, from: NodeId, TaskMsg(request): TaskMsg) {
        let source = |token| self.owner.get()?.tokens.get(&token);
        let cancel = |token, mode| source(token).iter().for_each(|source| source.cancel(mode));
        match request {
            Request::Resolve { token, stale, reply } => match source(token) {
                Some(source) => {
                    Handle::current()
                        .spawn_boxed(async move { reply.send(source.resolve(stale).await) });
                }
                None => reply.send(Err(TaskError::Lost("the reference to it has expired".into()))),
            },
            Request::Cancel { token } => cancel(token, CancelMode::USUAL),
            Request::CancelWith { token, mode } => cancel(token, mode),
            Request::CancelAttempt { lease, attempt } => {
                self.host.cancel(&lease, attempt, CancelMode::USUAL);
            }
            Request::CancelAttemptWith { lease, attempt, mode } => {
                self.host.cancel(&lease, attempt, mode);
            }
            Request::Actor { actor, reply } => {
                reply.send(self.owner.wait().await.source_here(actor, from));
            }
            Request::Actors { reply } => reply.send(self.owner.wait().await.actors_here(from)),
            Request::AwaitsReport { lease, reply } => {
                reply.send(self.owner.wait().await.awaits_report(lease))
            }
            Request::Lookup { name, reply } => {
                reply.send(self.owner.wait().await.handle_named(&name, from))
            }
            Request::Find { name, child, reply } => {
                reply.send(self.owner.wait().await.actor_named(&name, child.as_deref(), from))
            }
        }
    }

    async fn status(&self) -> Vec<TaskStatus> {
        self.tasks()
    }

    async fn tables(&self) -> Vec<StatusTable> {
        let columns = ["Task", "Waiting", "Running", "Done", "Failed", "p50", "p99", "Lacks"];
        let mut table = StatusTable::new("Tasks", columns);
        self.tasks().into_iter().for_each(|task| table.push(row(task)));
        vec![table, self.host.failures.table()]
    }

    fn timeline(&self) -> Vec<TimelineBar> {
        self.host.timeline.bars()
    }

    fn report_metrics(&self) {
        for task in self.tasks() {
            for (state, count) in [
                ("waiting", task.waiting_for_arguments + task.waiting_for_room),
                ("running", task.running),
                ("done", task.done),
                ("failed", task.failed),
            ] {
                gauge!("mobula_tasks", "task" => task.name.clone(), "state" => state)
                    .set(count as f64);
            }
        }
    }

    fn node_died(&self, node: NodeId) {
        self.host.abort(|owner| owner == node);
    }

    async fn drain(&self, timeout: Duration) {
        let here = self.owner.wait().await;
        here.drain_deadline.send_replace(Some(Instant::now() + timeout.min(DEADLINE_MAX)));
        for (owner, lease) in self.host.drain().await {
            let Some(owner) = here.service_on(owner) else { return };
            // A node that stops discards the reports that it has not sent yet.
            let request = |reply| TaskMsg(Request::AwaitsReport { lease, reply });
            while owner.call(request).await == Ok(true) {
                tokio::time::sleep(REPORT_PAUSE).await;
            }
        }
        here.drain_deadline.closed().await;
    }

    async fn stop(&self) {
        self.end();
        if let Some(owner) = self.owner.get() {
            python::end_workers(owner).await;
        }
    }
}

impl TaskService {
    fn tasks(&self) -> Vec<TaskStatus> {
        self.owner.get().map_or_default(|owner| owner.stats.status())
    }

    fn end(&self) {
        if let Some(owner) = self.owner.get() {
            owner.stop();
        }
        self.host.abort(|_| true);
    }
}

impl Drop for TaskService {
    fn drop(&mut self) {
        self.end();
    }
}

pub(crate) fn owner_of(node: &Node) -> Option<Arc<Owner>> {
    node.extension::<TaskService>()?.owner.get().cloned()
}

fn row(task: TaskStatus) -> [StatusValue; 8] {
    [
        task.name.into(),
        (task.waiting_for_arguments + task.waiting_for_room).into(),
        task.running.into(),
        task.done.into(),
        task.failed.into(),
        Duration::from_micros(task.p50_us).into(),
        Duration::from_micros(task.p99_us).into(),
        task.missing.into(),
    ]
}

impl fmt::Debug for Tasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let code = self.interpreter.iter().map(|_| &Rights::CODE);
        f.debug_list().entries(self.kinds.iter().map(|(name, _)| name).chain(code)).finish()
    }
}

impl fmt::Debug for TaskService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskService").finish_non_exhaustive()
    }
}
