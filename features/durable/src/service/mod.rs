//! The service that hosts entities, workflows and sinks on a node.

mod details;
mod node;
pub(crate) mod protocol;
mod started;
mod status;

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use metrics::{counter, gauge};
use mobula_actors::id::NodeId;
use mobula_actors::{Fault, SpawnBoxed, Wire};
use mobula_keyed::journal::refusals;
use mobula_keyed::sharding::{Directory, shard_of};
use mobula_net::Verb;
use mobula_node::check::{Description, Effect as Harm, Finding};
use mobula_node::{Extension, NoNode, Node, NodeBuilder, StatusTable, WeakNode};
use tokio::runtime::Handle;

pub use self::node::{DurableNode, DurableTrees};
use self::protocol::{DurableMsg, Request};
pub(crate) use self::started::JOURNAL_LABEL;
use self::started::Started;
pub use self::status::DurableStatus;
use crate::codec::Name;
use crate::context::States;
use crate::entity::Entity;
use crate::entity::runner::Entities;
use crate::host::{Host, host};
use crate::inbox::Question;
use crate::journal::Journal;
use crate::limits::{
    LEASE_DURATION, LEASE_DURATION_MIN, SCAN_INTERVAL, SCAN_INTERVAL_MIN, SINK_BACKLOG_DEFAULT,
};
use crate::projection::Projection;
use crate::projection::runner::Projector;
use crate::queue::{HostsQueues, Line};
use crate::runtime::{Runtime, label, projection_kind};
use crate::sink::delivery::Sink;
use crate::sink::{self, Effect};
use crate::time::Clock;
use crate::upkeep;
use crate::workflow::execution::FAILED_METRIC;
use crate::workflow::flow::Workflow;
use crate::workflow::native::host_workflow;

/// A journal, and the kinds of entities, workflows and sinks that a node runs on it. Pass it to
/// [`DurableBuilder::durable`].
#[must_use]
pub struct Durable {
    pub(crate) journal: Journal,
    pub(crate) hosts: Vec<Arc<dyn Host>>,
    pub(crate) states: States,
    clock: Clock,
    lease_duration: Duration,
    scan_interval: Duration,
    sink_backlog: u64,
    witness_file: Option<PathBuf>,
    shows_values: bool,
    started: OnceLock<Started>,
    /// Why it has not started, if the journal was away at the start of the node.
    delay: parking_lot::Mutex<Option<String>>,
    /// `mobula check` asks for findings once for each version that runs.
    is_checked: AtomicBool,
}

/// Adds entities and workflows to a [`NodeBuilder`].
pub trait DurableBuilder {
    /// Runs a share of the kinds in `durable` on this node. All nodes of a cluster that do so must
    /// use the same journal.
    #[must_use]
    fn durable(self, durable: Durable) -> Self;
}

impl Durable {
    /// Creates a service that hosts nothing yet.
    pub fn new(journal: Journal) -> Self {
        Self {
            journal,
            hosts: Vec::new(),
            states: States::new(),
            clock: Clock::System,
            lease_duration: LEASE_DURATION,
            scan_interval: SCAN_INTERVAL,
            sink_backlog: SINK_BACKLOG_DEFAULT,
            witness_file: None,
            shows_values: false,
            started: OnceLock::new(),
            delay: parking_lot::Mutex::default(),
            is_checked: AtomicBool::new(false),
        }
    }

    /// Hosts entities of the type `E`.
    pub fn entity<E: Entity>(mut self) -> Self {
        self.hosts.push(host(E::KIND, Entities::<E>::new()));
        self
    }

    /// Hosts workflows of the type `W`.
    pub fn workflow<W: Workflow>(mut self) -> Self {
        self.hosts.push(host_workflow::<W>());
        self
    }

    /// Hosts the [queues](crate::Queue) of the journal. Each node whose workflows use one needs this.
    pub fn queues(self) -> Self {
        self.entity::<Line>().state(HostsQueues)
    }

    /// Hosts the [schedules](crate::Schedule) of the journal.
    #[cfg(feature = "schedules")]
    pub fn schedules(self) -> Self {
        self.entity::<crate::schedule::Scheduler>()
    }

    /// Delivers the values that entities [emit](crate::Tx::emit) under `name`, one at a time and on
    /// one of the nodes that have this sink.
    ///
    /// An effect is retried until `deliver` succeeds within 60 s, and recent effects are repeated after
    /// a crash. The receiver recognises repeats by [`Effect::key`]. After a [permanent](Fault::permanent)
    /// fault, the effect is set aside and the next effect follows.
    pub fn sink<T: Wire, Fut>(
        self,
        name: &str,
        deliver: impl Fn(Effect<T>) -> Fut + Send + Sync + 'static,
    ) -> Self
    where
        Fut: Future<Output = Result<(), Fault>> + Send + 'static,
    {
        self.concurrent_sink(name, 1, deliver)
    }

    /// Adds a [sink](Self::sink) that delivers up to `concurrency` effects at a time (at least 1). The
    /// effects of one entity keep their order, and an effect that is retried holds up only that entity's.
    ///
    /// The sink looks at its 256 oldest effects, so no more than those are delivered at a time.
    pub fn concurrent_sink<T: Wire, Fut>(
        mut self,
        name: &str,
        concurrency: usize,
        deliver: impl Fn(Effect<T>) -> Fut + Send + Sync + 'static,
    ) -> Self
    where
        Fut: Future<Output = Result<(), Fault>> + Send + 'static,
    {
        let deliver = move |effect| Box::pin(deliver(effect)) as _;
        let sink = Sink { deliver: Arc::new(deliver), concurrency: concurrency.max(1) };
        self.hosts.push(host(&sink::kind(name), sink));
        self
    }

    /// Keeps a [`Projection`] up to date, for up to 16 entities at a time on each node that has it.
    ///
    /// Give it to every node that hosts its entities. Changes on other nodes are found only by searching
    /// all entities, which takes seconds or longer.
    pub fn projection<P: Projection>(mut self, projection: P) -> Self {
        self.hosts.push(host(&projection_kind(P::NAME), Projector::new(projection)));
        self
    }

    /// Shares a value, such as a pool of connections or an HTTP client, with the
    /// [steps](crate::StepRun::state), [handlers](crate::Tx::state) and [sinks](Effect::state) on this
    /// node. They find it by its type, and a later value of the same type replaces it. If there is none, they get the
    /// value from [`NodeBuilder::provide`].
    ///
    /// The value must not hold the [`Node`], which would then never end when its last clone is dropped.
    ///
    /// # Examples
    /// ```
    /// use mobula_actors::Fault;
    /// use mobula_durable::{Durable, Effect, Journal};
    ///
    /// struct Mailer { sender: &'static str }
    ///
    /// async fn mail(effect: Effect<String>) -> Result<(), Fault> {
    ///     println!("{}: {}", effect.state::<Mailer>()?.sender, effect.value);
    ///     Ok(())
    /// }
    ///
    /// fn durable(journal: Journal) -> Durable {
    ///     Durable::new(journal).state(Mailer { sender: "shop" }).sink("mail", mail)
    /// }
    /// ```
    pub fn state<T: Send + Sync + 'static>(mut self, value: T) -> Self {
        self.states.push(Arc::new(value));
        self
    }

    /// Makes the entities on this node wait before they emit to a sink for which about this many effects
    /// are waiting (default 100,000, at least 1).
    pub fn sink_backlog(mut self, effects: u64) -> Self {
        self.sink_backlog = effects.max(1);
        self
    }

    /// Remembers in this file how far the journal has got, so that the node refuses to start on an older
    /// backup. By default, that file is beside an SQLite journal, and there is none for PostgreSQL.
    pub fn witness_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.witness_file = Some(file.into());
        self
    }

    /// Shows the input and the results of a workflow on its page in the dashboard (default `false`). Every
    /// observer of the cluster can then read them, also one that may not read the journal.
    pub fn show_values(mut self, shows: bool) -> Self {
        self.shows_values = shows;
        self
    }

    /// Replaces the system clock for timers, for tests. Fences and leases do not depend on it.
    pub fn clock(mut self, now: fn() -> SystemTime) -> Self {
        self.clock = Clock::Injected(now);
        self
    }

    /// Shortens the lease of this node's exclusive actors, for tests. It lasts from 2 s to the default of
    /// 10 s, and with another value the node fails to start.
    ///
    /// Other nodes respect the duration that the holder has chosen, so nodes need not agree on it.
    pub fn lease_duration(mut self, duration: Duration) -> Self {
        self.lease_duration = duration;
        self
    }

    /// Shortens the time after which this node announces its commits and looks for stored work, for
    /// tests. It lasts from 100 ms to the default of 3 s, and with another value the node fails to start.
    pub fn scan_interval(mut self, interval: Duration) -> Self {
        self.scan_interval = interval;
        self
    }

    pub(crate) fn runtime(&self) -> Option<Arc<Runtime>> {
        self.started.get().map(|started| started.runtime.clone())
    }

    /// Returns the error that holds up the journal.
    pub(crate) fn problem(&self) -> Option<String> {
        self.snapshot().problem
    }

    /// Returns `None` until the database has answered.
    fn journal_label(&self) -> Option<String> {
        self.journal.id.get().map(|id| format!("{JOURNAL_LABEL}{id}"))
    }

    fn snapshot(&self) -> DurableStatus {
        let active = self.hosts.iter().map(|host| host.active() as u64).sum();
        self.started.get().map_or_else(
            || DurableStatus { problem: self.delay.lock().clone(), ..DurableStatus::default() },
            |started| DurableStatus::of(&started.runtime, active),
        )
    }

    fn wake(&self, actor: &Name) {
        if let Some(host) = self.started.get().and_then(|started| started.hosts.get(&*actor.kind)) {
            host.wake(&actor.name);
        }
    }

    fn send_wake(node: &Node, owner: NodeId, actors: Vec<Name>) {
        let wake = DurableMsg(Request::Wake(actors));
        // If this is lost, the next scan of the owner finds the messages.
        let _ = node.extension_on::<Self>(owner).map(|service| service.cast(wake));
    }
}

impl DurableBuilder for NodeBuilder {
    fn durable(self, durable: Durable) -> Self {
        let builder = durable.journal_label().into_iter().fold(self, Self::label);
        let builder = mobula_node::extension::prepare(
            builder,
            crate::keyed::Announcement(durable.journal.clone()),
        );
        durable.hosts.iter().fold(builder, |builder, host| host.register(builder)).with(durable)
    }
}

impl Extension for Durable {
    type Msg = DurableMsg;
    type Status = DurableStatus;

    fn right(_: &DurableMsg) -> Option<Verb> {
        None
    }

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        check_range("lease_duration", self.lease_duration, LEASE_DURATION_MIN, LEASE_DURATION)?;
        check_range("scan_interval", self.scan_interval, SCAN_INTERVAL_MIN, SCAN_INTERVAL)?;
        if self.journal_label().is_none() {
            mobula_node::extension::joined(&node.upgrade().ok_or(NoNode)?).await;
            started::compare_with_others(self, node).await?;
            Handle::current().spawn_boxed(started::when_available(node.clone()));
            return Ok(());
        }
        let node = node.upgrade().ok_or(NoNode)?;
        let started = Started::new(self, &node).await?;
        #[cfg(feature = "python")]
        crate::python::preload(&self.states, &node);
        self.started.get_or_init(|| started);
        Ok(())
    }

    async fn handle(&self, _: NodeId, message: DurableMsg) {
        match message.0 {
            Request::Wake(actors) => actors.iter().for_each(|actor| self.wake(actor)),
            Request::Ask { question, reply } => {
                if let Some(runtime) = self.runtime() {
                    let answer =
                        async move { reply.send(Question::answer(&runtime, &question).await) };
                    Handle::current().spawn_boxed(answer);
                }
            }
            Request::Child { tree, path, reply } => {
                if let Some(node) = self.started.get().and_then(|started| started.runtime.node()) {
                    Handle::current().spawn_boxed(protocol::answer_child(node, tree, path, reply));
                }
            }
        }
    }

    async fn status(&self) -> DurableStatus {
        self.snapshot()
    }

    async fn tables(&self) -> Vec<StatusTable> {
        let mut tables = vec![self.snapshot().table()];
        // All nodes would list the same workflows.
        let listing = self.started.get().filter(|started| started.directory.owns(0));
        if let Some(node) = listing.and_then(|started| started.runtime.node()) {
            tables.extend(status::workflows(&self.journal, &node).await.into_iter().flatten());
        }
        tables
    }

    async fn details(&self, name: &str) -> Vec<StatusTable> {
        let Some(started) = self.started.get() else { return Vec::new() };
        let Some(node) = started.runtime.node() else { return Vec::new() };
        // Of the nodes with a kind, only the owner of the name reports it.
        let owns = |kind: &str| Directory::of(&node, &label(kind)).owns(shard_of(name));
        let reads = async {
            let kinds = started.runtime.kinds_with(name).await;
            let hosts = kinds.iter().filter_map(|kind| started.hosts.get(kind));
            let hosts = hosts.filter(|host| host.projects().is_none() && owns(host.kind()));
            let reads: Vec<_> = hosts.map(|host| details::tables(self, &**host, name)).collect();
            join_all(reads).await
        };
        let tables = tokio::time::timeout(status::LIST_TIMEOUT, reads).await;
        // Trouble with the database is in the table of the journal.
        tables.unwrap_or_default().into_iter().flatten().flatten().collect()
    }

    async fn findings(&self, running: &Description) -> Vec<Finding> {
        if self.is_checked.swap(true, Ordering::Relaxed) {
            return Vec::new();
        }
        let findings = async {
            let refusals = refusals(running, &self.journal.keyed_kinds().await?);
            Ok([self.check_workflows().await?, refusals].concat())
        };
        findings.await.unwrap_or_else(|error: crate::JournalError| {
            vec![Finding::new(Harm::Refused, "workflows", format!("they cannot be read: {error}"))]
        })
    }

    fn report_metrics(&self) {
        let status = self.snapshot();
        gauge!("mobula_durable_active").set(status.active as f64);
        gauge!("mobula_durable_commit_seconds").set(status.latency.as_secs_f64());
        gauge!("mobula_durable_journal_up").set(f64::from(u8::from(status.problem.is_none())));
        let stuck = self.started.get().map_or(0, |started| started.stuck.load(Ordering::Relaxed));
        gauge!("mobula_durable_stuck").set(stuck as f64);
        // An alert sees the first failure only if the counter existed before.
        counter!(FAILED_METRIC).increment(0);
    }

    async fn drain(&self, _: Duration) {
        let Some(started) = self.started.get() else { return };
        started.runtime.attempts.drain().await;
        join_all(self.hosts.iter().map(|host| host.drained())).await;
    }

    async fn stop(&self) {
        let Some(started) = self.started.get() else { return };
        started.trees.stop().await;
        join_all(self.hosts.iter().map(|host| host.stop())).await;
        upkeep::announce(&started.runtime, &started.witness).await;
    }
}

impl fmt::Debug for Durable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.hosts.iter().map(|host| host.kind())).finish()
    }
}

fn check_range(setting: &str, value: Duration, min: Duration, max: Duration) -> Result<(), Fault> {
    if (min..=max).contains(&value) {
        return Ok(());
    }
    Err(Fault::new(format!("`{setting}` is {value:?}: choose a time from {min:?} to {max:?}")))
}
