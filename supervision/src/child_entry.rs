//! The supervisor's entry for one child: how the child is started and stopped.
//!
//! Invariant **ME-1**: neither arguments nor settings are kept of a temporary child that has
//! started, since it is never restarted.

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::limits::SHUTDOWN_DEFAULT;
use mobula_actors::spawner::{Child, Order, Request, Spawner, TaskHandle, TreePath};
use mobula_actors::{
    Engine, Exit, OnRestart, Reply, Restart, Settings, Shutdown, SpawnBoxed, SpawnError,
};
use tokio::task::AbortHandle;

use crate::directory::Reference;
use crate::error::TreeError;
use crate::previous::PreviousChild;
use crate::reports::{ChildReport, ChildWatch, ReportSender, StartReport};
use crate::spec::{PreparedChild, Recipe};
use crate::strategy::Key;

/// How long a supervisor waits for a killed child to end before it continues without it.
pub const KILL_GRACE: Duration = Duration::from_secs(5);

/// Called with the result of a requested start; dropped if the start was cancelled.
pub(crate) type OnStart = Box<dyn FnOnce(Result<Option<Reference>, SpawnError>) + Send>;

pub(crate) struct ChildEntry {
    pub(crate) id: Box<str>,
    pub(crate) actor: ActorId,
    pub(crate) profile: Arc<Profile>,
    /// `None` for a temporary child that has started (ME-1).
    recipe: Option<Recipe>,
    /// The latest run that was ordered.
    pub(crate) epoch: Epoch,
    /// The current run, or the last one, whose mailbox is kept for the next.
    pub(crate) handle: Option<Arc<dyn Child>>,
    /// How the last run, or the last attempt to start, ended.
    pub(crate) last_exit: Option<Box<Exit>>,
    pub(crate) watch: Arc<ChildWatch>,
    /// Boxed, since few children are starting or stopping at any time.
    pub(crate) start: Option<Box<Starting>>,
    stop: Option<Box<Stopping>>,
}

/// What most children have in common with their siblings.
#[derive(PartialEq)]
pub(crate) struct Profile {
    pub(crate) kind: &'static str,
    pub(crate) shutdown: Shutdown,
    pub(crate) is_supervisor: bool,
}

/// A stop that was requested or is in progress.
#[derive(Default)]
struct Stopping {
    timer: Option<AbortHandle>,
    waiting: Vec<Reply<Result<(), TreeError>>>,
}

/// A start that was requested or is in progress.
#[derive(Default)]
pub(crate) struct Starting {
    task: Option<TaskHandle>,
    /// Reports the result to the caller that requested the start.
    pub(crate) on_start: Option<OnStart>,
    /// This is the first start of the child, which is removed if it fails.
    pub(crate) is_first: bool,
    /// The run ended before its start was reported.
    pub(crate) early_end: Option<Exit>,
    /// The previous spec of a child that starts with a new one.
    pub(crate) fallback: Option<Recipe>,
    /// What the start is waiting for.
    pub(crate) waits: Option<String>,
}

/// The parts of a supervisor that an entry needs to act.
pub(crate) struct Resources<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) spawner: &'a Arc<dyn Spawner>,
    pub(crate) reports: &'a Arc<ReportSender>,
}

/// An ordered run.
pub(crate) struct Run {
    pub(crate) epoch: Epoch,
    pub(crate) after: Duration,
    pub(crate) keep: bool,
    pub(crate) avoid: Option<NodeId>,
    /// The position in the tree, if the tree has a name.
    pub(crate) path: Option<TreePath>,
    /// The child as the previous incarnation of the tree left it.
    pub(crate) previous: Option<PreviousChild>,
}

impl ChildEntry {
    pub(crate) fn new(
        key: Key,
        id: String,
        actor: ActorId,
        PreparedChild { recipe, is_supervisor }: PreparedChild,
        reports: &Arc<ReportSender>,
    ) -> Self {
        let kept = recipe.settings.restart != Restart::Temporary;
        let keeper = ChildWatch::new(reports.clone(), key, kept);
        let (kind, shutdown) = (recipe.seed.kind(), recipe.settings.shutdown);
        Self {
            id: id.into(),
            actor,
            profile: Arc::new(Profile { kind, shutdown, is_supervisor }),
            recipe: Some(recipe),
            epoch: Epoch::default(),
            handle: None,
            last_exit: None,
            watch: Arc::new(keeper),
            start: None,
            stop: None,
        }
    }

    pub(crate) fn key(&self) -> Key {
        self.watch.child
    }

    /// Uses one copy of the profile and of the settings for both children if they are equal. Settings
    /// are as large as an idle actor.
    pub(crate) fn share_with(&mut self, sibling: &Self) {
        if self.profile == sibling.profile {
            self.profile = sibling.profile.clone();
        }
        if let (Some(own), Some(other)) = (&mut self.recipe, &sibling.recipe)
            && own.settings == other.settings
        {
            own.settings = other.settings.clone();
        }
    }

    /// Whether a start is in progress.
    pub(crate) fn is_starting(&self) -> bool {
        self.start.as_ref().is_some_and(|start| start.task.is_some())
    }

    pub(crate) fn starting(&mut self) -> &mut Starting {
        self.start.get_or_insert_default()
    }

    fn start_task(&mut self) -> Option<&mut TaskHandle> {
        self.start.as_mut()?.task.as_mut()
    }

    /// Starts a run in a task, so that a slow start blocks nothing else.
    pub(crate) fn start(&mut self, run: Run, resources: &Resources<'_>) {
        self.epoch = run.epoch;
        if !run.keep {
            self.leave_cell();
        }
        // Missing only for a temporary child, which is started once.
        let Some(recipe) = &self.recipe else { return };
        let (seed, settings) = (recipe.seed.clone(), Settings::clone(&recipe.settings));
        let mut adopted_from = None;
        if let Some(PreviousChild { run: goes_on, state, .. }) = run.previous {
            if let Some(state) = state {
                self.watch.inherit(state);
            }
            if let Some((epoch, node)) = goes_on {
                (self.epoch, adopted_from) = (epoch, Some(node));
            }
        }
        let (epoch, has_moved) = (self.epoch, self.last_exit.as_deref() == Some(&Exit::Drained));
        let request = Request {
            seed,
            order: Order {
                id: self.actor,
                epoch,
                checkpoint: self.watch.begin(epoch),
                watch: Some(self.watch.clone()),
                parent: Some(resources.reports.supervisor()),
                path: run.path,
                adopted_from,
                on_restart: if has_moved { OnRestart::Keep } else { settings.on_restart },
                ..Order::new(&settings)
            },
            settings,
            previous: self.handle.clone(),
            avoid: run.avoid.into_iter().collect(),
        };
        let (spawner, reports) = (resources.spawner.clone(), resources.reports.clone());
        let outcome = StartReport { reports, child: self.key(), epoch, start: None };
        self.starting().task = Some(resources.engine.spawn_task(Box::pin(async move {
            if !run.after.is_zero() {
                tokio::time::sleep(run.after).await;
            }
            let start = spawner.start(request).await;
            outcome.send(start);
        })));
    }

    /// Ends the start in progress: its result has arrived.
    pub(crate) fn start_is_over(&mut self) -> Starting {
        *self.start.take().unwrap_or_default()
    }

    /// Stores the handle of a child that is now running.
    pub(crate) fn is_up(&mut self, child: Arc<dyn Child>) {
        self.handle = Some(child);
        if self.is_temporary() {
            self.recipe = None;
        }
    }

    pub(crate) fn settings(&self) -> Option<&Settings> {
        self.recipe.as_ref().map(|recipe| &*recipe.settings)
    }

    /// Changes the spec of the next runs, and returns the previous one.
    pub(crate) fn set_recipe(&mut self, recipe: Recipe) -> Option<Recipe> {
        self.profile = Arc::new(Profile { shutdown: recipe.settings.shutdown, ..*self.profile });
        self.recipe.replace(recipe)
    }

    /// Changes the spec, and lets a child that is running continue with it (UP-1).
    pub(crate) fn replace(&mut self, recipe: Recipe, is_running: bool, on_start: OnStart) {
        let previous = self.set_recipe(recipe);
        let Some(handle) = self.handle.clone().filter(|_| is_running) else {
            return on_start(Ok(None));
        };
        let starting = self.starting();
        starting.fallback = starting.fallback.take().or(previous);
        starting.on_start = Some(on_start);
        handle.stop(Exit::Drained);
    }

    pub(crate) fn is_temporary(&self) -> bool {
        let restart = self.recipe.as_ref().map(|recipe| recipe.settings.restart);
        restart.is_none_or(|restart| restart == Restart::Temporary)
    }

    /// Cancels the start, or asks the run to end and kills it after its timeout.
    pub(crate) fn stop(&mut self, resources: &Resources<'_>) {
        if let Some(start) = self.start_task() {
            start.abort();
            return;
        }
        let Some(handle) = &self.handle else { return };
        match self.profile.shutdown {
            Shutdown::Brutal => self.kill(resources),
            Shutdown::After(timeout) => {
                handle.stop(Exit::Shutdown);
                self.arm(timeout, ChildReport::Overdue, resources);
            }
            Shutdown::Infinity => handle.stop(Exit::Shutdown),
        }
    }

    /// Like [`stop`](Self::stop), but the run ends like one that moves: it takes a last checkpoint, and
    /// another root can adopt its mailbox. The stop keeps it from waiting for its pipes.
    pub(crate) fn suspend(&mut self, resources: &Resources<'_>) {
        let continues = !self.is_starting() && !self.is_temporary() && !self.profile.is_supervisor;
        if let Some(handle) = self.handle.as_ref().filter(|_| continues) {
            handle.stop(Exit::Drained);
        }
        self.stop_once_started(resources);
    }

    /// Like [`stop`](Self::stop), but a start that is under way gets time to finish first, since cancelling it would
    /// drop the mailbox.
    pub(crate) fn stop_once_started(&mut self, resources: &Resources<'_>) {
        if self.is_starting() && self.starting().waits.is_none() {
            return self.arm(SHUTDOWN_DEFAULT, ChildReport::StillStarting, resources);
        }
        self.stop(resources);
    }

    /// Lets the run handle its waiting messages, if it is one that can. Returns whether it does.
    pub(crate) fn ask_to_drain(&self) -> bool {
        let Profile { shutdown, is_supervisor, .. } = *self.profile;
        let can = !self.is_starting() && !is_supervisor && shutdown != Shutdown::Brutal;
        self.handle.as_ref().filter(|_| can).inspect(|handle| handle.drain()).is_some()
    }

    /// Like [`stop`](Self::stop), after the run has had `time` for its waiting messages.
    pub(crate) fn drain(&mut self, time: Duration, resources: &Resources<'_>) {
        if self.ask_to_drain() {
            self.arm(time, ChildReport::Undrained, resources);
        } else {
            self.stop(resources);
        }
    }

    /// Asks the run to end without a timer of its own: the caller handles the timeout. A child that
    /// is already stopping keeps its timer.
    pub(crate) fn ask_to_stop(&mut self) {
        if let Some(start) = self.start_task() {
            start.abort();
        } else if let Some(handle) = &self.handle
            && self.stop.as_ref().is_none_or(|stop| stop.timer.is_none())
        {
            match self.profile.shutdown {
                Shutdown::Brutal => handle.kill(),
                Shutdown::After(_) | Shutdown::Infinity => handle.stop(Exit::Shutdown),
            }
        }
    }

    pub(crate) fn kill_now(&self) {
        if let Some(handle) = &self.handle {
            handle.kill();
        }
    }

    pub(crate) fn kill(&mut self, resources: &Resources<'_>) {
        self.kill_now();
        self.arm(KILL_GRACE, ChildReport::StillThere, resources);
    }

    fn arm(&mut self, after: Duration, what: ChildReport, resources: &Resources<'_>) {
        self.disarm();
        let (reports, child, epoch) = (resources.reports.clone(), self.key(), self.epoch);
        let timer = resources.engine.runtime().spawn_boxed(async move {
            tokio::time::sleep(after).await;
            reports.report(child, epoch, what);
        });
        self.stop.get_or_insert_default().timer = Some(timer.abort_handle());
    }

    /// Cancels the timer of a run that has ended.
    pub(crate) fn disarm(&mut self) {
        if let Some(timer) = self.stop.as_mut().and_then(|stop| stop.timer.take()) {
            timer.abort();
        }
    }

    /// Releases the cell: no run follows on it.
    fn leave_cell(&mut self) -> Option<Arc<dyn Child>> {
        self.disarm();
        let handle = self.handle.take()?;
        handle.retire();
        Some(handle)
    }

    /// Releases the child: no run follows on any node.
    pub(crate) fn release(&mut self) {
        if let Some(handle) = self.leave_cell() {
            handle.forget();
        }
    }

    /// Answers `reply` once the child has stopped.
    pub(crate) fn answer_when_stopped(&mut self, reply: Reply<Result<(), TreeError>>) {
        self.stop.get_or_insert_default().waiting.push(reply);
    }

    /// Answers all callers that wait for the child to stop.
    pub(crate) fn has_stopped(&mut self) {
        for reply in self.stop.iter_mut().flat_map(|stop| stop.waiting.drain(..)) {
            reply.send(Ok(()));
        }
    }
}

impl Drop for ChildEntry {
    /// Kills the child of a supervisor that was killed or panicked.
    fn drop(&mut self) {
        self.disarm();
        self.start = None;
        if let Some(handle) = self.handle.take() {
            handle.kill();
            handle.retire();
            handle.forget();
        }
    }
}
