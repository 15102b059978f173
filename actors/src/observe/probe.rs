//! Probes: callbacks for the runs and turns of individual actors, on which the dashboard is built.
//!
//! Internals: no promise of stability. Without a probe, a turn costs one more branch.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::cell::CellState;
use crate::engine::Engine;
use crate::exit::Exit;
use crate::id::{ActorId, Epoch};

thread_local! {
    static CURRENT: std::cell::Cell<Option<ActorId>> = const { std::cell::Cell::new(None) };
}

/// Observes the actors of an engine.
pub trait Probe: Send + Sync + 'static {
    /// Returns the callbacks for the actors of a type, or `None` to ignore them.
    fn kind(&self, kind: &'static str) -> Option<Arc<dyn KindProbe>>;
    /// Called when an actor, on any node, is given a cluster-wide name through this node.
    fn named(&self, actor: ActorId, name: &str);
}

/// Observes the actors of one type. The callbacks must neither block nor panic.
pub trait KindProbe: Send + Sync + 'static {
    /// Called before `start`.
    fn run_began(&self, actor: ActorId, epoch: Epoch);
    /// Called when a run has ended, with the local names that it had.
    fn run_ended(&self, actor: ActorId, names: &[String], exit: &Exit);
    /// Whether the next turn is to be timed.
    fn is_timing(&self) -> bool;
    /// Whether the next turn of this actor is to have a frame `profiled_turn` on its stack.
    fn is_profiled(&self, _actor: ActorId) -> bool {
        false
    }
    /// Called after each turn, with the number of handled messages.
    fn turn_ended(&self, actor: ActorId, messages: u64, busy: Option<Duration>);
}

/// Returns the probed actor that this thread is running.
#[must_use]
pub fn current_actor() -> Option<ActorId> {
    CURRENT.get()
}

impl Engine {
    /// Sets the probe for types that have no actors yet. Only the first call has an effect.
    #[doc(hidden)]
    pub fn set_probe(&self, probe: Arc<dyn Probe>) {
        self.attached::<OnceLock<Arc<dyn Probe>>>().get_or_init(|| probe);
    }

    /// Returns the probe, if one was set.
    #[doc(hidden)]
    pub fn probe(&self) -> Option<Arc<dyn Probe>> {
        self.attached::<OnceLock<Arc<dyn Probe>>>().get().cloned()
    }
}

/// A turn of a probed actor.
pub(crate) struct ProbedTurn<'a> {
    probe: &'a dyn KindProbe,
    actor: ActorId,
    /// The first turn of an actor can be nested in a turn of its spawner.
    outer: Option<ActorId>,
    handled: u64,
    since: Option<Instant>,
}

impl<'a> ProbedTurn<'a> {
    #[inline]
    pub(crate) fn begin(cell: &'a CellState) -> Option<Self> {
        let probe = cell.kind_info().probe.as_deref()?;
        Some(Self::new(probe, cell.id(), cell.handled()))
    }

    #[cold]
    pub(crate) fn end(self, handled: u64) {
        CURRENT.set(self.outer);
        let busy = self.since.map(|since| since.elapsed());
        self.probe.turn_ended(self.actor, handled.wrapping_sub(self.handled), busy);
    }

    #[cold]
    fn new(probe: &'a dyn KindProbe, actor: ActorId, handled: u64) -> Self {
        let outer = CURRENT.replace(Some(actor));
        Self { probe, actor, outer, handled, since: probe.is_timing().then(Instant::now) }
    }
}

/// Runs `turn` below a stack frame of this name, by which a profiler selects its samples.
#[cold]
#[inline(never)]
pub(crate) fn profiled_turn<T>(turn: impl FnOnce() -> T) -> T {
    // A tail call would remove the frame.
    std::hint::black_box(turn())
}

/// Whether the turns of the actor must run within [`profiled_turn`].
#[inline]
pub(crate) fn is_profiled(cell: &CellState) -> bool {
    cell.kind_info().probe.as_ref().is_some_and(|probe| probe.is_profiled(cell.id()))
}
