//! The actor that executes the decisions of the [plan](crate::strategy).
//!
//! Invariants:
//! - **SV-1** The supervisor never blocks its mailbox with a start: starts run in tasks, while it
//!   answers requests and stops children.
//! - **SV-2** The supervisor ends after its children, which end in reverse order, even when it
//!   gives up. Only if it is killed or panics does it end first: its children are then killed, and
//!   its next run waits until they have ended (OR-1).
//! - **SV-3** A child keeps its actor id and its references over all its runs.
//! - **SV-4** A supervisor adopts all children that are still running before it starts any, since a start
//!   may wait for longer than they do.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::id::ActorId;
use mobula_actors::{Actor, Context, Engine, Exit, Fault, Reply, SpawnBoxed, SpawnError, Spec};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::child_entry::ChildEntry;
use crate::child_map::ChildMap;
use crate::directory::{Directory, Reference};
use crate::dynamic::Template;
use crate::error::{SuperviseError, TreeError};
use crate::info::{Counts, Snapshot};
use crate::intensity::Intensity;
use crate::reports::{Report, ReportSender};
use crate::spec::{ChildSpec, INFRA_MAX, INFRA_PERIOD, SupervisorSpec};
use crate::strategy::{Key, Plan, Strategy};
use crate::supervisor_args::SupervisorArgs;
use crate::update::Update;

/// The maximum number of children of one supervisor, static and added ones together.
pub const CHILDREN_MAX: usize = 1_000_000;

/// The requests to a supervisor.
pub enum Msg {
    /// Reports have arrived.
    Reports,
    /// Add a child and start it.
    Spawn { child: ChildSpec, reply: Reply<Result<Reference, TreeError>> },
    /// Add a child that the template has made, and start it.
    StartChild { child: ChildSpec, reply: Reply<Result<Reference, TreeError>> },
    /// Stop a child of a dynamic supervisor.
    EndChild { actor: ActorId, reply: Reply<Result<(), TreeError>> },
    /// Get the template for children.
    Template(Reply<Option<Template>>),
    /// Stop a child.
    Terminate { id: String, reply: Reply<Result<(), TreeError>> },
    /// Start a stopped child.
    Restart { id: String, reply: Reply<Result<Reference, TreeError>> },
    /// Remove a stopped child.
    Delete { id: String, reply: Reply<Result<(), TreeError>> },
    /// List the children, at most this many of a dynamic supervisor.
    Snapshot { dynamic_max: usize, reply: Reply<Snapshot> },
    /// Change to another version of the spec.
    Update(Box<Update>),
    /// Start the children of a root that has given up. The answer is whether it was paused.
    EndPause(Reply<bool>),
    /// Count the children.
    Count(Reply<Counts>),
    /// Get the directory of the tree and the path of this supervisor.
    Place(Reply<(Arc<Directory>, String)>),
}

/// An actor that starts children in order, restarts them when they end, and stops them in reverse
/// order.
///
/// [`Supervisor::spec`] describes a supervisor, and [`supervise`](crate::supervise) starts it.
pub struct Supervisor {
    pub(crate) args: SupervisorArgs,
    pub(crate) engine: Engine,
    pub(crate) reports: Arc<ReportSender>,
    received: UnboundedReceiver<Report>,
    pub(crate) plan: Plan,
    pub(crate) entries: ChildMap<Key, ChildEntry>,
    pub(crate) ids: HashMap<String, Key>,
    /// For stopping all children together, and for a pause.
    pub(crate) timer: Option<AbortHandle>,
    pub(crate) keys: u64,
    pub(crate) started_at: Instant,
    /// The time of the plan at `started_at`. Stored restarts lie before it.
    pub(crate) clock_offset: Duration,
    pub(crate) exit: Option<Exit>,
    /// The child that has last ended by itself or failed to start, and how.
    pub(crate) last_failure: Option<(Box<str>, ActorId, Exit)>,
}

impl Supervisor {
    /// Describes a supervisor without children.
    #[must_use]
    pub fn spec(strategy: Strategy) -> SupervisorSpec {
        SupervisorSpec::new(strategy)
    }

    /// Returns the spec of the supervisor as an actor. Its start takes as long as those of its
    /// children.
    pub(crate) fn actor(args: SupervisorArgs) -> Spec<Self> {
        <Self as Actor>::spec(args).start_timeout(Duration::MAX).shutdown_infinity()
    }
}

impl Actor for Supervisor {
    type Args = SupervisorArgs;
    type Msg = Msg;

    async fn start(args: SupervisorArgs, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        // The supervisor gets reports about its children; a link must not end it.
        ctx.trap_exits();
        args.directory.orphans.wait_until_ended().await;
        args.admit(ctx)?;
        let mut supervisor = Self::new(args, ctx);
        for (key, child) in supervisor.start_order() {
            if let Err(error) = supervisor.start_static(key, child).await {
                supervisor.wind_down(Exit::Shutdown).await;
                return Err(supervisor.args.fail(error));
            }
        }
        let decisions = supervisor.plan.up();
        supervisor.execute(decisions);
        // It may have to end at once.
        supervisor.reports.wake();
        Ok(supervisor)
    }

    async fn handle(&mut self, msg: Msg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            Msg::Reports => self.apply_reports(),
            Msg::Spawn { child, reply } => self.spawn(child, reply),
            Msg::StartChild { child, reply } => self.start_child(child, reply),
            Msg::EndChild { actor, reply } => self.end_child(actor, reply),
            Msg::Template(reply) => reply.send(self.args.spec.template.clone()),
            Msg::Terminate { id, reply } => self.terminate(&id, reply),
            Msg::Restart { id, reply } => self.restart(&id, reply),
            Msg::Delete { id, reply } => reply.send(self.delete(&id)),
            Msg::Snapshot { dynamic_max, reply } => reply.send(self.snapshot(dynamic_max)),
            Msg::Update(update) => self.update(*update),
            Msg::EndPause(reply) => reply.send(self.end_pause()),
            Msg::Count(reply) => reply.send(self.counts()),
            Msg::Place(reply) => {
                let SupervisorArgs { directory, path, .. } = &self.args;
                reply.send((directory.clone(), path.clone()));
            }
        }
        if self.plan.is_ending() {
            ctx.stop_with(self.wait_until_over().await);
        }
        Ok(())
    }

    async fn stop(mut self, exit: &Exit) {
        self.wind_down(exit.clone()).await;
    }
}

impl Supervisor {
    fn new(args: SupervisorArgs, ctx: &Context<Self>) -> Self {
        let (reports, received) = ReportSender::new(ctx.me());
        let (max, period) = args.spec.intensity;
        let infra_budget = Intensity::new(INFRA_MAX, INFRA_PERIOD);
        let mut plan = Plan::new(args.spec.strategy, Intensity::new(max, period), infra_budget)
            .auto_shutdown(args.spec.auto_shutdown);
        if args.spec.has_pauses {
            plan.allow_pauses();
        }
        Self {
            plan,
            args,
            engine: ctx.engine().clone(),
            reports,
            received,
            entries: ChildMap::new(),
            ids: HashMap::new(),
            timer: None,
            keys: 0,
            started_at: Instant::now(),
            clock_offset: Duration::ZERO,
            exit: None,
            last_failure: None,
        }
    }

    /// Returns the static and the stored children with their keys, those that are still running first (SV-4).
    fn start_order(&mut self) -> Vec<(Key, ChildSpec)> {
        let (spec, stored) = (self.args.spec.clone(), self.restore());
        let (mut running, mut others) = (Vec::new(), Vec::new());
        for child in spec.children.iter().cloned().chain(stored) {
            let previous = &self.args.directory.previous_children;
            let is_running = previous.is_running(|| self.args.path_of(&child.id));
            let list = if is_running { &mut running } else { &mut others };
            list.push((self.next_place(), child));
        }
        running.append(&mut others);
        running
    }

    /// Adds a static child and waits until it has started.
    async fn start_static(&mut self, key: Key, child: ChildSpec) -> Result<(), SuperviseError> {
        let id = child.id.clone();
        let (told, mut answer) = oneshot::channel();
        self.add_at(Some(key), child, Box::new(move |start| drop(told.send(start.map(drop)))));
        let decisions = self.plan.start(key);
        self.execute(decisions);
        loop {
            match answer.try_recv() {
                Ok(Ok(()) | Err(SpawnError::Start(Exit::Ignored))) => return Ok(()),
                Ok(Err(reason)) => return Err(SuperviseError::FailedToStartChild { id, reason }),
                // Children that had already started have ended too often.
                Err(_) if self.plan.is_ending() => {
                    return Err(SuperviseError::GaveUp(self.wait_until_over().await));
                }
                Err(TryRecvError::Closed) => {
                    let reason = SpawnError::Start(Exit::Killed);
                    return Err(SuperviseError::FailedToStartChild { id, reason });
                }
                Err(TryRecvError::Empty) => {}
            }
            self.step().await;
        }
    }

    /// Returns a key behind all others. The room between two keys is for children that a later spec puts there.
    pub(crate) fn next_place(&mut self) -> Key {
        self.keys += 1 << 20;
        Key(self.keys)
    }

    /// Sends a report to the supervisor after some time, and cancels the previous such report.
    pub(crate) fn arm_timer(&mut self, after: Duration, report: Report) {
        let reports = self.reports.clone();
        let timer = self.engine.runtime().spawn_boxed(async move {
            tokio::time::sleep(after).await;
            reports.send(report);
        });
        if let Some(timer) = self.timer.replace(timer.abort_handle()) {
            timer.abort();
        }
    }

    /// Waits for the next report and applies it.
    async fn step(&mut self) {
        // The supervisor owns a sender, so the queue stays open.
        if let Some(report) = self.received.recv().await {
            self.apply(report);
        }
    }

    fn apply_reports(&mut self) {
        self.reports.clear_wake();
        while let Ok(report) = self.received.try_recv() {
            self.apply(report);
        }
    }

    /// Stops all children in reverse order (SV-2).
    async fn wind_down(&mut self, exit: Exit) {
        let decisions = self.plan.end(exit);
        self.execute(decisions);
        self.wait_until_over().await;
    }

    async fn wait_until_over(&mut self) -> Exit {
        loop {
            if let Some(exit) = &self.exit {
                return exit.clone();
            }
            self.step().await;
        }
    }
}

impl fmt::Debug for Supervisor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Supervisor({:?}, {} children)", self.args.path, self.entries.len())
    }
}

impl fmt::Debug for Msg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Msg")
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        if let Some(timer) = self.timer.take() {
            timer.abort();
        }
        if !self.is_dynamic() {
            for entry in self.entries.values() {
                self.args.directory.remove(&self.args.path_of(&entry.id));
            }
        }
        // The last child that was started is killed first (SV-2).
        while let Some(entry) = self.entries.pop_last() {
            if let Some(handle) = &entry.handle {
                self.args.directory.orphans.add(handle);
            }
        }
    }
}
