//! What an actor can do while it starts or handles a message.

mod attach;
pub(crate) mod changes;
pub(crate) mod checkpoint;
pub(crate) mod fill;
pub(crate) mod gate;
mod monitors;
pub(crate) mod pipe;
pub(crate) mod port;
mod provided;
pub(crate) mod receipts;
pub(crate) mod relations;
mod stand_in;
mod stash;
pub(crate) mod timer;
mod topics;

use std::any::Any;
use std::collections::HashMap;
use std::fmt;
use std::future::{Future, poll_fn};
use std::sync::{Arc, Weak};

use bytes::Bytes;

use tokio::task::{AbortHandle, JoinHandle};

use crate::actor::Actor;
use crate::carrier::BoxFuture;
use crate::cell::{Cell, CellState, Control, Envelope, Metadata};
use crate::context::checkpoint::Checkpointing;
use crate::context::gate::Gated;
use crate::context::pipe::Pipes;
use crate::context::receipts::Receipts;
use crate::context::relations::Relations;
use crate::context::stash::Stash;
use crate::demand::{DeviceShare, GrantedDevices, Share};
use crate::engine::Engine;
use crate::error::Why;
use crate::exit::{Exit, Fault};
use crate::id::{ActorId, Epoch};
use crate::messages::delivery::LocalSend;

use crate::observe::{IS_OBSERVED, Origin};
use crate::reference::{ActorRef, Route};
use crate::runtime::background::{SpawnBoxed, spawn_beside_actor};
use crate::runtime::clock::Moment;
use crate::runtime::departure::Departing;

/// The number of messages from timers and pipes that may exceed the capacity of a mailbox.
pub const OWED_MESSAGES_MAX: usize = 256;

/// Gives an actor access to the runtime.
pub struct Context<A: Actor> {
    pub(crate) cell: Arc<Cell<A::Msg>>,
    pub(crate) checkpoint: Checkpointing,
    /// The deadline of the current message, until it is taken; 0 for none.
    pub(crate) deadline_ms: u32,
    /// Allocated only for actors that need it.
    cold: Option<Box<ColdState>>,
}

#[derive(Default)]
pub(crate) struct ColdState {
    /// The exit that the actor has asked for.
    stop: Option<Box<Exit>>,
    given: Option<Box<Given>>,
    /// Timers and pipes, which end with the run.
    tasks: Vec<JoinHandle<()>>,
    /// Tasks that must end by themselves before the end of the run is reported.
    pub(crate) outlasting: Vec<JoinHandle<()>>,
    /// Keeps the monitors of this run active.
    watching: Option<Arc<()>>,
    /// Keep the monitors on each actor active.
    monitored: HashMap<ActorId, Arc<()>>,
    pipes: Pipes,
    /// The number of handled messages that came from timers.
    pub(crate) ticks: u64,
    departing: Option<Box<Departing>>,
    stash: Stash,
    /// The sequence number of the last checkpoint.
    pub(crate) checkpoints: u64,
    pub(crate) on_stored: Option<Box<dyn FnMut(u64, &mut dyn Any) + Send + Sync>>,
    receipts: Option<Arc<Receipts>>,
    /// When the first change for the next checkpoint began.
    changed_at: Option<Moment>,
    /// The state from which this run has started may not be stored yet (CH-3).
    is_unconfirmed: bool,
    /// The state with which a new key has started, until it takes its first checkpoint.
    first_state: Option<Bytes>,
    pub(crate) relations: Option<Box<Relations>>,
    /// The span from which the current message was sent.
    origin: Option<Box<Origin>>,
}

/// What a run gets at its start, besides its arguments.
#[derive(Default, PartialEq)]
pub(crate) struct Given {
    pub(crate) restored: Option<Bytes>,
    pub(crate) device: Option<DeviceShare>,
    pub(crate) share: Share,
}

impl ColdState {
    #[inline(never)]
    fn boxed() -> Box<Self> {
        Box::default()
    }

    /// Returns the state of a run that starts with `given`, if it needs one.
    fn given(given: Given) -> Option<Box<Self>> {
        let is_needed = given != Given::default();
        is_needed.then(|| Box::new(Self { given: Some(Box::new(given)), ..Self::default() }))
    }

    /// Keeps a task until the run ends.
    fn keep(&mut self, task: JoinHandle<()>) -> AbortHandle {
        let handle = task.abort_handle();
        if self.tasks.len() == self.tasks.capacity() {
            self.tasks.retain(|task| !task.is_finished());
        }
        self.tasks.push(task);
        handle
    }
}

impl<A: Actor> Context<A> {
    pub(crate) fn new(cell: Arc<Cell<A::Msg>>, given: Given) -> Self {
        let supervision = cell.supervision();
        // Without a supervisor, checkpoints are not stored.
        let checkpoint = Checkpointing::new(supervision.is_some());
        let mut ctx = Self { cell, checkpoint, deadline_ms: 0, cold: ColdState::given(given) };
        if let Some(supervision) = supervision.filter(|it| A::STORING.has_gate(it)) {
            ctx.checkpoint.has_gate = true;
            ctx.note_restart(&supervision);
        }
        ctx
    }

    pub(crate) fn cold(&mut self) -> &mut ColdState {
        self.cold.get_or_insert_with(ColdState::boxed)
    }

    /// Returns the cold state, if it was allocated.
    pub(crate) fn cold_ref(&self) -> Option<&ColdState> {
        self.cold.as_deref()
    }

    pub(crate) fn cold_mut(&mut self) -> Option<&mut ColdState> {
        self.cold.as_deref_mut()
    }

    fn given(&self) -> Option<&Given> {
        self.cold_ref()?.given.as_deref()
    }

    #[inline]
    pub(crate) fn is_stopping(&self) -> bool {
        self.cold_ref().is_some_and(|cold| cold.stop.is_some())
    }

    /// Whether the run has asked for an end that deletes its state, as that of a keyed actor does.
    pub(crate) fn is_deleting(&self) -> bool {
        self.cold_ref().is_some_and(|cold| cold.stop.as_deref() == Some(&Exit::Normal))
            && self.cell.supervision().is_some_and(|it| it.watch.deletes_at_stop())
    }

    /// Returns the end that the run has asked for while it started, if that makes its start fail.
    pub(crate) fn take_refusal(&mut self) -> Option<Box<Exit>> {
        let fails = |exit: &mut Box<Exit>| {
            self.cell.supervision().is_some_and(|it| it.watch.fails_start(exit))
        };
        self.cold.as_mut()?.stop.take_if(fails)
    }

    pub(crate) fn take_stop(&mut self) -> Option<Box<Exit>> {
        self.cold.as_mut()?.stop.take()
    }

    #[inline]
    pub(crate) fn has_origin(&self) -> bool {
        IS_OBSERVED && self.cold_ref().is_some_and(|cold| cold.origin.is_some())
    }

    /// Returns why a message with a span must not be handled, if there is a reason.
    #[inline]
    pub(crate) fn refusal_traced(&mut self, metadata: Metadata) -> Option<fn() -> Why> {
        admit_traced(&self.cell, metadata, &mut self.deadline_ms, &mut self.cold)
    }

    #[inline]
    pub(crate) fn take_origin(&mut self) -> Option<Origin> {
        if !IS_OBSERVED {
            return None;
        }
        self.cold.as_mut()?.origin.take().map(|origin| *origin)
    }

    /// Returns the address of this actor.
    #[must_use]
    pub fn me(&self) -> ActorRef<A::Msg> {
        ActorRef(Route::Local(self.cell.clone()))
    }

    /// Returns the id of this actor.
    #[must_use]
    pub fn id(&self) -> ActorId {
        self.cell.id()
    }

    /// Returns the number of this run.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.cell.epoch()
    }

    /// Returns the engine that runs this actor.
    #[must_use]
    pub fn engine(&self) -> &Engine {
        self.cell.engine()
    }

    /// Ends the run with [`Exit::Normal`] after the current message.
    pub fn stop(&mut self) {
        self.stop_with(Exit::Normal);
    }

    /// Ends the run with `exit` after the current message.
    pub fn stop_with(&mut self, exit: Exit) {
        self.cold().stop.get_or_insert_with(|| Box::new(exit));
        if self.is_deleting() {
            self.checkpoint.wanted = true;
            self.begin_change();
        }
    }

    /// Reports from `start` that the actor is not needed. This is not a failure: the start ends
    /// with [`Exit::Ignored`], and a supervisor continues without the actor.
    #[must_use = "return it from `start`"]
    pub fn ignore(&mut self) -> Fault {
        self.cold().stop = Some(Box::new(Exit::Ignored));
        Fault::new("the actor is not needed")
    }

    /// Returns a token that expires with this run.
    pub(crate) fn token(&mut self) -> Weak<()> {
        Arc::downgrade(self.cold().watching.get_or_insert_with(Arc::default))
    }

    /// Runs `task` until the run ends.
    pub(crate) fn spawn_task(
        &mut self,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> AbortHandle {
        let mut task: BoxFuture<'static, ()> = Box::pin(task);
        if let gate @ Some(_) = self.gate_of_task() {
            task = Box::pin(Gated { future: task, gate });
        }
        let task = spawn_beside_actor(self.engine().runtime(), task);
        self.cold().keep(task)
    }

    /// Returns the share of a device that satisfies the demand of this actor; `None` if it demanded
    /// none. On a node without a cluster, which keeps no accounts, this is always the first device,
    /// and other actors may use it too.
    #[must_use]
    pub fn device(&self) -> Option<DeviceShare> {
        self.given()?.device
    }

    /// Returns all devices of this actor, in the order of their numbers. The first is
    /// [`device`](Self::device), and on a node without a cluster it is the only one.
    #[must_use]
    pub fn devices(&self) -> Vec<DeviceShare> {
        let Some(first) = self.device() else { return Vec::new() };
        let all = self.engine().attached::<GrantedDevices>().of(self.id(), self.epoch());
        if all.is_empty() { vec![first] } else { all }
    }
}

/// Returns the credit of a message with a span, and why it must not be handled. Keeps its deadline, and
/// its span if it is handled.
#[cold]
fn admit_traced(
    cell: &CellState,
    mut metadata: Metadata,
    deadline_ms: &mut u32,
    cold: &mut Option<Box<ColdState>>,
) -> Option<fn() -> Why> {
    let origin = metadata.origin(cell.engine());
    metadata.return_credit(cell.engine());
    *deadline_ms = metadata.expiry_ms();
    let why = metadata.refusal(cell.epoch(), cell.engine());
    if let (None, Some(origin)) = (why, origin) {
        cold.get_or_insert_default().origin = Some(Box::new(origin));
    }
    why
}

impl<A: Actor> Drop for Context<A> {
    fn drop(&mut self) {
        if let Some(cold) = &mut self.cold {
            cold.unstash_all(&self.cell);
            end_tasks(&self.cell, cold);
        }
    }
}

/// Aborts the tasks of a run, and leaves those to its cell that the end of the run must wait for.
fn end_tasks(cell: &CellState, cold: &mut ColdState) {
    let (mut tasks, relations) = (std::mem::take(&mut cold.tasks), cold.relations.take());
    tasks.retain(|task| !task.is_finished());
    for task in &tasks {
        task.abort();
    }
    tasks.append(&mut cold.outlasting);
    if let Some(relations) = relations.filter(|relations| relations.has_children()) {
        tasks.push(cell.engine().runtime().spawn_boxed(relations.end()));
    }
    if !tasks.is_empty() {
        cell.leave_pipes(tasks);
    }
}

/// Delivers a message from a timer or a pipe, or returns it if the mailbox is closed.
pub(crate) async fn push_owed<M: Send + 'static>(
    cell: &Arc<Cell<M>>,
    envelope: Envelope<M>,
) -> Option<M> {
    match cell.push_beyond(envelope, OWED_MESSAGES_MAX).err()? {
        // If even this margin is used up, the actor is slower than its own timers, and waiting slows
        // them down.
        (envelope, Why::Full) => {
            let mut send = LocalSend::new(cell.clone(), envelope);
            poll_fn(|cx| send.poll(cx)).await.err().map(|(message, _)| message)
        }
        (envelope, _) => Some(envelope.message),
    }
}

impl<A: Actor> fmt::Debug for Context<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Context({} {})", self.id(), self.epoch())
    }
}
