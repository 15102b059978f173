//! The engine of a node: it starts actors, assigns their ids, and stores names and exported actors.
//!
//! An engine is a value, so one process can have many of them. Tests with several nodes rely on
//! this.
//!
//! Invariants:
//! - **NA-1** A name belongs to one active run at a time.
//! - **NA-2** Other nodes can only reach actors in the export table.
//! - **NA-3** An engine that stops asks all its actors to end. Actors with a parent on this node
//!   are asked by the parent, so that each ends before its parent does.

mod attached;
mod drain;
pub(crate) mod inlet;
pub(crate) mod inspect;
mod names;
pub(crate) mod receiver;
mod table;

pub use attached::Commons;

use std::any::{Any, TypeId, type_name};
use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;

use crate::actor::Actor;
use crate::runtime::clock::now;

use crate::carrier::{BoxFuture, ExportedActor};
use crate::cell::{Cell, Control, StartReceiver};
use crate::engine::table::ActorTable;
use crate::error::SpawnError;
use crate::exit::Exit;
use crate::group::Groups;
use crate::id::ActorId;
use crate::mailbox::sync::{AtomicBool, AtomicU64, Ordering};
use crate::observe::{KindInfo, KindTable, SpanStore};
use crate::reference::exported::ExportedCell;
use crate::reference::{ActorRef, Route};
use crate::runtime::alarm::Alarms;
use crate::runtime::clock::Moment;
use crate::runtime::launch::{await_start, launch};
use crate::runtime::scheduler::{Scheduler, TaskHandle};
use crate::runtime::watchdog::Watchdog;
use crate::spawner::{Arrivals, Order};
use crate::spec::Spec;
use crate::wire::Protocol;

/// Runs the actors of one node. Cheap to clone.
#[derive(Clone)]
pub struct Engine(Arc<Shared>);

struct Shared {
    runtime: Handle,
    /// Served by the same runtime, so that another busy runtime does not delay them.
    alarms: Arc<Alarms>,
    scheduler: Arc<Scheduler>,
    core: Arc<Core>,
    kind_table: KindTable,
}

/// The state that is shared by the engines of one node on different runtimes.
pub(crate) struct Core {
    origin: u64,
    next: AtomicU64,
    created: (Instant, Moment),
    tables: Mutex<Tables>,
    /// Set under the lock of `tables`.
    stopping: AtomicBool,
    /// The number of changes to the export table.
    exports_changes: AtomicU64,
    pub(crate) actors: ActorTable,
    pub(crate) span_store: SpanStore,
    groups: Mutex<Groups>,
    watchdog: OnceLock<Arc<Watchdog>>,
    /// Called when a message with credit has been taken from its mailbox.
    credit: OnceLock<Arc<dyn Fn(u32) + Send + Sync>>,
    attached: attached::Attached,
}

#[derive(Default)]
struct Tables {
    exports: HashMap<ActorId, Export>,
    names: HashMap<String, Named>,
}

struct Export {
    inbound: Arc<dyn ExportedActor>,
    /// The actor can be restarted on another node, so references to it are resolved by its home
    /// node.
    movable: bool,
}

struct Named {
    actor: ActorId,
    reference: Box<dyn Any + Send + Sync>,
}

impl Engine {
    /// Creates an engine that runs actors on `runtime`. `origin` makes its actor ids unique in the
    /// cluster.
    #[must_use]
    pub fn new(origin: u64, runtime: Handle) -> Self {
        let core = Core {
            origin,
            // Number 0 is the actor of the node itself.
            next: AtomicU64::new(1),
            created: (now(), Moment::now()),
            tables: Mutex::default(),
            stopping: AtomicBool::new(false),
            exports_changes: AtomicU64::new(0),
            actors: ActorTable::default(),
            span_store: SpanStore::default(),
            groups: Mutex::default(),
            watchdog: OnceLock::new(),
            credit: OnceLock::new(),
            attached: attached::Attached::default(),
        };
        Self::on(runtime, Arc::new(core))
    }

    /// Returns the same engine on another runtime, for actors that must not be delayed by busy
    /// ones, such as supervisors and the actor of the node itself.
    #[must_use]
    pub fn beside(&self, runtime: Handle) -> Self {
        Self::on(runtime, self.0.core.clone())
    }

    fn on(runtime: Handle, core: Arc<Core>) -> Self {
        let alarms = Arc::new(Alarms::new(runtime.clone()));
        let scheduler = Scheduler::new(runtime.clone(), Arc::downgrade(&core));
        Self(Arc::new(Shared {
            runtime,
            alarms,
            scheduler,
            core,
            kind_table: KindTable::default(),
        }))
    }

    /// Starts an actor on this node and waits until its `start` has returned. If this is awaited on
    /// a thread of the engine's runtime, `start` runs on that thread up to its first await point.
    ///
    /// # Errors
    /// Returns [`SpawnError`]; nothing is left behind.
    ///
    /// # Cancel safety
    /// If the future is dropped, the actor is killed.
    pub async fn spawn<A: Actor, R>(
        &self,
        spec: Spec<A, R>,
    ) -> Result<ActorRef<A::Msg>, SpawnError> {
        self.spawn_for(spec, None).await
    }

    /// Starts a child of `parent`.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    pub async fn spawn_for<A: Actor, R>(
        &self,
        spec: Spec<A, R>,
        parent: Option<ActorId>,
    ) -> Result<ActorRef<A::Msg>, SpawnError> {
        let order = Order { id: self.next_id(), parent, ..Order::new(&spec.settings) };
        let timeout = spec.settings.start_timeout;
        let cell = launch::<A>(self, spec.args, order, spec.settings.run)?;
        if !cell.has_started() {
            StopOnDrop(Some(cell.clone())).started(cell.watch_start(), timeout).await?;
        }
        Ok(ActorRef(Route::Local(cell)))
    }

    /// Returns a new actor id.
    #[must_use]
    pub fn next_id(&self) -> ActorId {
        ActorId {
            origin: self.0.core.origin,
            number: self.0.core.next.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// Returns the runtime of the actors.
    #[must_use]
    pub fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    /// Exports a local actor, so that other nodes can reach it.
    pub(crate) fn export<M: Protocol>(&self, cell: &Arc<Cell<M>>) {
        if cell.mark_exported() {
            self.list(Arc::new(ExportedCell(cell.clone())), false);
        }
    }

    /// Exports an actor that can move between nodes. Messages that were waiting for it on another
    /// node are put into its mailbox before others can find it.
    pub(crate) fn export_movable<M: Protocol>(
        &self,
        cell: &Arc<Cell<M>>,
        arrivals: Option<&Arrivals>,
    ) {
        cell.mark_exported();
        if let Some(arrivals) = arrivals {
            arrivals(&ExportedCell(cell.clone()));
        }
        self.list(Arc::new(ExportedCell(cell.clone())), true);
    }

    fn list(&self, inbound: Arc<dyn ExportedActor>, movable: bool) {
        let cell = inbound.control();
        let mut tables = self.tables();
        if self.is_stopping() {
            return;
        }
        let before = tables.exports.insert(cell.id(), Export { inbound, movable });
        self.exports_change();
        drop(tables);
        drop(before);
        // Removes an actor that has ended in the meantime.
        if cell.has_ended() {
            self.unexport(cell.id(), Arc::as_ptr(&cell).cast());
        }
    }

    /// Exports an actor under another id. The actor of the node itself gets its well-known number
    /// this way.
    pub fn export_as<M: Protocol>(&self, id: ActorId, reference: &ActorRef<M>) {
        if let Route::Local(cell) = &reference.0 {
            self.list_as(id, Arc::new(ExportedCell(cell.clone())));
        }
    }

    fn list_as(&self, id: ActorId, inbound: Arc<dyn ExportedActor>) {
        let mut tables = self.tables();
        tables.exports.insert(id, Export { inbound, movable: false });
        self.exports_change();
    }

    /// Removes a cell from the export table, unless another cell of the actor has replaced it.
    pub(crate) fn unexport(&self, actor: ActorId, cell: *const ()) {
        let mut tables = self.tables();
        let is_it =
            |export: &Export| std::ptr::addr_eq(Arc::as_ptr(&export.inbound.control()), cell);
        let listed = tables.exports.get(&actor).is_some_and(is_it);
        // The entry may own the last reference to the cell, so it is dropped outside the lock.
        let entry = if listed { tables.exports.remove(&actor) } else { None };
        self.exports_change();
        drop(tables);
        drop(entry);
    }

    /// Returns the entry of an exported actor.
    #[must_use]
    pub fn exported(&self, actor: ActorId) -> Option<Arc<dyn ExportedActor>> {
        self.tables().exports.get(&actor).map(|export| export.inbound.clone())
    }

    /// Returns the number of changes to the export table. A result from the table stays valid as
    /// long as the number that was read before it is unchanged.
    #[must_use]
    #[inline]
    pub fn exports_changes(&self) -> u64 {
        self.0.core.exports_changes.load(Ordering::Acquire)
    }

    /// Counts a change to the export table. Called while its lock is held.
    fn exports_change(&self) {
        self.0.core.exports_changes.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn is_movable(&self, actor: ActorId) -> bool {
        self.tables().exports.get(&actor).is_some_and(|export| export.movable)
    }

    /// Sets the callback for messages with credit that have left their mailbox. Can be set once.
    pub fn on_credit_returned(&self, told: Arc<dyn Fn(u32) + Send + Sync>) {
        let _ = self.0.core.credit.set(told);
    }

    #[inline]
    pub(crate) fn return_credit(&self, credit: u32) {
        if let (true, Some(told)) = (credit != 0, self.0.core.credit.get()) {
            told(credit);
        }
    }

    /// Converts `deadline` to the millisecond clock of the engine. Never 0, which stands for no
    /// deadline.
    pub(crate) fn deadline_ms(&self, deadline: Instant) -> u32 {
        wrapped(deadline.saturating_duration_since(self.0.core.created.0).as_millis() as u64)
    }

    /// Like `deadline_ms`, for the coarse clock.
    #[inline]
    pub(crate) fn expiry_ms(&self, end: Moment) -> u32 {
        wrapped(end.millis_since(self.0.core.created.1))
    }

    #[inline]
    pub(crate) fn has_passed(&self, deadline_ms: u32) -> bool {
        deadline_ms != 0 && self.passed_since_ms(deadline_ms) > 0
    }

    /// Returns the time until `deadline_ms`, or zero if it has passed.
    pub(crate) fn until(&self, deadline_ms: u32) -> Duration {
        let rest_ms = u32::try_from(1 - i64::from(self.passed_since_ms(deadline_ms)));
        Duration::from_millis(rest_ms.unwrap_or(0).into())
    }

    #[inline]
    fn passed_since_ms(&self, deadline_ms: u32) -> i32 {
        let passed = Moment::now().millis_since(self.0.core.created.1) as u32;
        passed.wrapping_sub(deadline_ms) as i32
    }

    /// Runs a future on the workers of the actors. Unlike a task of the runtime, it passes work to and
    /// from actors without waking another thread. Internal: no promise of stability.
    #[doc(hidden)]
    pub fn spawn_task(&self, work: BoxFuture<'static, ()>) -> TaskHandle {
        self.0.scheduler.enqueue(work)
    }

    pub(crate) fn scheduler(&self) -> &Arc<Scheduler> {
        &self.0.scheduler
    }

    pub(crate) fn alarms(&self) -> &Arc<Alarms> {
        &self.0.alarms
    }

    /// Stops the engine: no more actors are started, names and exports are removed, and all actors
    /// are asked to end. Parents and supervisors end their children first. Each actor ends after
    /// its current message; this call does not wait for them.
    pub fn stop(&self) {
        let (exports, names) = {
            let mut tables = self.tables();
            self.0.core.stopping.store(true, Ordering::SeqCst);
            self.exports_change();
            (std::mem::take(&mut tables.exports), std::mem::take(&mut tables.names))
        };
        drop((exports, names));
        let mut actors = self.actors();
        while let Some(cell) = actors.next_cell() {
            let parent = cell.inspect().parent;
            if parent.is_none_or(|parent| self.0.core.actors.get(parent).is_none()) {
                cell.stop(Exit::Shutdown);
            }
        }
    }

    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.0.core
    }

    pub(crate) fn kind_info<A: 'static>(&self, shown_as: Option<&str>) -> Arc<KindInfo> {
        self.0.kind_table.of(TypeId::of::<A>(), type_name::<A>(), shown_as, self)
    }

    pub(crate) fn groups(&self) -> &Mutex<Groups> {
        &self.0.core.groups
    }

    pub(crate) fn watchdog(&self) -> Option<&Arc<Watchdog>> {
        self.0.core.watchdog.get()
    }

    /// Returns `false` if there already is one.
    pub(crate) fn set_watchdog(&self, watchdog: Arc<Watchdog>) -> bool {
        self.0.core.watchdog.set(watchdog).is_ok()
    }

    /// Whether [`stop`](Self::stop) has been called.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.0.core.stopping.load(Ordering::SeqCst)
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        // No user code runs under this lock, so the data is consistent even if it is poisoned.
        self.0.core.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.scheduler.close();
    }
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Engine({:x})", self.0.core.origin)
    }
}

/// The clock wraps after 49 days, so `has_passed` compares differences.
#[inline]
fn wrapped(elapsed_ms: u64) -> u32 {
    (elapsed_ms as u32).max(1)
}

/// Kills an actor whose spawn was cancelled.
struct StopOnDrop(Option<Arc<dyn Control>>);

impl StopOnDrop {
    /// Waits for the start, after which the actor is left alone.
    fn started(
        mut self,
        started: StartReceiver,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<(), SpawnError>> {
        Box::pin(async move {
            await_start(started, timeout).await?;
            self.keep();
            Ok(())
        })
    }

    fn keep(&mut self) {
        self.0 = None;
    }
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        if let Some(cell) = self.0.take() {
            cell.kill(Exit::Killed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_deadline_has_passed_after_it_and_not_before() {
        let engine = Engine::new(1, Handle::current());
        let deadline = engine.deadline_ms(now() + Duration::from_millis(100));
        assert!(!engine.has_passed(deadline));
        tokio::time::advance(Duration::from_millis(100)).await;
        assert!(!engine.has_passed(deadline));
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(engine.has_passed(deadline));
        assert!(!engine.has_passed(0), "0 stands for no deadline");
    }

    #[tokio::test(start_paused = true)]
    async fn a_deadline_holds_when_the_clock_wraps() {
        let engine = Engine::new(1, Handle::current());
        let round = Duration::from_millis(u64::from(u32::MAX));
        tokio::time::advance(round - Duration::from_millis(10)).await;
        let near = engine.deadline_ms(now() + Duration::from_millis(50));
        let far = engine.deadline_ms(now() + crate::limits::DEADLINE_MAX);
        assert!(!engine.has_passed(near) && !engine.has_passed(far));
        tokio::time::advance(Duration::from_millis(52)).await;
        assert!(engine.has_passed(near) && !engine.has_passed(far));
    }
}
