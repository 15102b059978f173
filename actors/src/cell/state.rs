//! All of a cell but its queue. It does not depend on the message type, so it is compiled only once.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::task::JoinHandle;

use crate::cell::{Held, Signal, StartSender};
use crate::engine::Engine;
use crate::exit::Exit;
use crate::id::{ActorId, Epoch};
use crate::mailbox::sync::{AtomicU32, AtomicU64, Ordering};
use crate::monitor::Monitor;
use crate::observe::KindInfo;
use crate::settings::Restart;
use crate::spawner::{LeaseCheck, Watch};

pub(super) const SIGNALLED: u32 = 1;
pub(super) const KILLED: u32 = 2;
/// The run has stored its waker. This is needed once, since all runs of a cell share one task.
pub(super) const AWAKE: u32 = 4;
/// A stop signal is pending; one is enough.
pub(super) const STOPPING: u32 = 8;
/// There is no next run.
pub(super) const RETIRED: u32 = 16;
/// The cell has ended for good. Its queue is closed earlier if it is drained.
pub(super) const CLOSED: u32 = 32;
/// The run has been asked to depart.
pub(super) const LEAVING: u32 = 64;
/// Some messages wait outside the queue.
pub(super) const HOLDING: u32 = 128;
/// The run was asked to move, and has refused.
pub(super) const STAYS: u32 = 256;

/// The order of the fields matters; see [`Cell`](super::Cell).
#[repr(C)]
pub(crate) struct CellState {
    /// Written only by the run.
    pub(super) handled: AtomicU64,
    pub(super) busy_ns: AtomicU64,
    inner: Mutex<Inner>,
    pub(super) flags: AtomicU32,
    pub(super) epoch: AtomicU64,
    pub(super) kind_info: Arc<KindInfo>,
    pub(super) id: ActorId,
}

pub(super) struct Inner {
    pub(super) phase: Phase,
    /// Whether the start of the run has succeeded.
    pub(super) alive: bool,
    /// The supervisor and the parent; `None` if there is neither.
    pub(super) owner: Option<Box<Owner>>,
    /// `None` for idle actors without monitors.
    pub(super) cold: Option<Box<ColdState>>,
}

pub(super) struct Owner {
    pub(super) supervision: Option<Supervision>,
    pub(super) parent: Option<ActorId>,
}

#[derive(Default)]
pub(super) struct ColdState {
    /// Reports the result of the start.
    pub(super) start_sender: Option<StartSender>,
    /// How the start failed, if there was no sender yet.
    pub(super) start_failure: Option<Box<Exit>>,
    pub(super) signals: VecDeque<Signal>,
    pub(super) held: VecDeque<Held>,
    pub(super) monitors: Vec<Monitor>,
    pub(super) names: Vec<String>,
    pub(super) kill: Option<Exit>,
    /// The last abnormal exit.
    pub(super) last_exit: Option<Box<Exit>>,
    /// The pipes of an ending run, until they are dropped.
    pub(super) pipes: Vec<JoinHandle<()>>,
    pub(super) exported: bool,
}

impl ColdState {
    pub(super) fn is_empty(&self) -> bool {
        let Self {
            start_sender,
            start_failure,
            signals,
            held,
            monitors,
            names,
            kill,
            last_exit,
            pipes,
            exported,
        } = self;
        matches!((start_sender, start_failure, kill, last_exit), (None, None, None, None))
            && signals.len() + held.len() + monitors.len() + names.len() + pipes.len() == 0
            && !exported
    }
}

impl Inner {
    pub(super) fn cold(&mut self) -> &mut ColdState {
        self.cold.get_or_insert_with(Box::default)
    }

    pub(super) fn supervision(&self) -> Option<&Supervision> {
        self.owner.as_ref()?.supervision.as_ref()
    }

    /// Takes a list without allocating the cold state.
    pub(super) fn take<T: Default>(&mut self, list: fn(&mut ColdState) -> &mut T) -> T {
        self.cold.as_deref_mut().map_or_default(|cold| std::mem::take(list(cold)))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The next run has been handed over.
    Starting,
    Running,
    /// The last run has ended, and the supervisor decides what happens next.
    Between {
        restarting: bool,
    },
    Ended,
}

/// The supervisor and its restart rule.
#[derive(Clone)]
pub(crate) struct Supervision {
    pub(crate) watch: Arc<dyn Watch>,
    pub(crate) restart: Restart,
    /// Whether callers can count on a later run that continues from the checkpoints.
    pub(crate) restores: bool,
}

impl CellState {
    #[inline]
    pub(super) fn new(
        kind_info: Arc<KindInfo>,
        id: ActorId,
        supervision: Option<Supervision>,
        parent: Option<ActorId>,
    ) -> Self {
        let is_child = supervision.is_some() || parent.is_some();
        let owner = is_child.then(|| Box::new(Owner { supervision, parent }));
        Self {
            id,
            kind_info,
            handled: AtomicU64::new(0),
            busy_ns: AtomicU64::new(0),
            flags: AtomicU32::new(0),
            epoch: AtomicU64::new(0),
            inner: Mutex::new(Inner { phase: Phase::Starting, alive: false, owner, cold: None }),
        }
    }

    #[inline]
    pub(crate) fn id(&self) -> ActorId {
        self.id
    }

    #[inline]
    pub(crate) fn epoch(&self) -> Epoch {
        Epoch(self.epoch.load(Ordering::Acquire))
    }

    #[inline]
    pub(crate) fn engine(&self) -> &Engine {
        &self.kind_info.engine
    }

    #[inline]
    pub(crate) fn kind_info(&self) -> &KindInfo {
        &self.kind_info
    }

    pub(crate) fn supervision(&self) -> Option<Supervision> {
        self.inner().supervision().cloned()
    }

    /// Returns the check of the supervisor's lease, if it has one.
    pub(crate) fn lease(&self) -> Option<LeaseCheck> {
        self.supervision()?.watch.lease()
    }

    #[inline]
    pub(crate) fn is_killed(&self) -> bool {
        self.flags.load(Ordering::Acquire) & KILLED != 0
    }

    #[cold]
    pub(crate) fn kill_exit(&self) -> Box<Exit> {
        Box::new(self.inner().cold().kill.clone().unwrap_or(Exit::Killed))
    }

    /// Marks the cell as exported; returns `true` the first time.
    pub(crate) fn mark_exported(&self) -> bool {
        !std::mem::replace(&mut self.inner().cold().exported, true)
    }

    /// Registers `name` for release at the end of the run; returns `false` if there is no run.
    pub(crate) fn note_name(&self, name: &str) -> bool {
        let mut inner = self.inner();
        if !matches!(inner.phase, Phase::Starting | Phase::Running) {
            return false;
        }
        inner.cold().names.push(name.to_owned());
        true
    }

    pub(super) fn inner(&self) -> MutexGuard<'_, Inner> {
        // No user code runs under this lock, so the data is consistent even if it is poisoned.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
