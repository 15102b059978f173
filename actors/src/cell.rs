//! The part of an actor that survives its runs: the mailbox, the epoch and the monitors.
//!
//! A cell has two channels. Messages wait in the queue. Signals (stop, kill, monitor notices, the
//! next run) wait in a short list that is checked before each message.
//!
//! Invariants:
//! - **K-1** Signals overtake a full mailbox.
//! - **K-2** When a run ends, its state and its pipes are dropped first, then its names are
//!   released, then monitors and the supervisor are notified, each once.
//! - **K-3** A cell that has ended for good refuses every message and answers every queued call
//!   with `Rejected(Stopped)`. An unsupervised or retired actor has ended for good before its end
//!   is reported.
//! - **K-4** Epochs only increase.
//! - **K-5** A stop, kill or notice for one run never reaches another run.
//! - **K-6** No user code runs under the lock of the cell, and none can prevent the cell from
//!   reporting an end.

mod control;
mod ending;
mod envelope;
mod inspect;
mod links;
mod starting;

use std::any::Any;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use tokio::task::JoinHandle;

pub use crate::cell::control::Control;
pub(crate) use crate::cell::envelope::{Envelope, Metadata};
pub(crate) use crate::cell::starting::{StartReceiver, StartSender};
use crate::engine::Engine;
use crate::error::{Rejected, Why};
use crate::exit::Exit;
use crate::id::{ActorId, Epoch};
use crate::mailbox::sync::{AtomicU32, AtomicU64, Ordering, fence};
use crate::mailbox::wakes;
use crate::mailbox::{Consumer, PushError, Pushed, Queue};
use crate::monitor::Monitor;
use crate::observe::{KindInfo, is_traced};
use crate::settings::Restart;
use crate::spawner::Watch;

pub(crate) enum Signal<M> {
    /// Ends the run after the current message.
    Stop(Exit),
    /// A message that overtakes the queue. The closure is code of the actor.
    Notice(Box<dyn FnOnce() -> M + Send>),
    /// The supervisor has stored the checkpoint with this sequence number.
    Stored(u64),
    /// The next run; the actor knows its type.
    Start(Box<dyn Any + Send>),
}

const SIGNALLED: u32 = 1;
const KILLED: u32 = 2;
/// The run has stored its waker. This is needed once, since all runs of a cell share one task.
const AWAKE: u32 = 4;
/// A stop signal is pending; one is enough.
const STOPPING: u32 = 8;
/// There is no next run.
const RETIRED: u32 = 16;

/// The order of the fields matters. The fields that the run writes with every message lie next to
/// the consumer end of the queue, 48 bytes before the fields that senders read. Since cells are
/// aligned to 16 bytes, no cache line contains both. If they share one, a call takes a tenth
/// longer.
#[repr(C)]
pub(crate) struct Cell<M> {
    queue: Queue<Envelope<M>>,
    /// Written only by the run.
    handled: AtomicU64,
    busy_ns: AtomicU64,
    inner: Mutex<Inner<M>>,
    flags: AtomicU32,
    epoch: AtomicU64,
    kind_info: Arc<KindInfo>,
    id: ActorId,
}

struct Inner<M> {
    phase: Phase,
    /// Whether the start of the run has succeeded.
    alive: bool,
    /// The supervisor and the parent; `None` if there is neither.
    owner: Option<Box<Owner>>,
    /// `None` for idle actors without monitors.
    cold: Option<Box<ColdState<M>>>,
}

struct Owner {
    supervision: Option<Supervision>,
    parent: Option<ActorId>,
}

struct ColdState<M> {
    /// Reports the result of the start.
    start_sender: Option<StartSender>,
    /// How the start failed, if there was no sender yet.
    start_failure: Option<Box<Exit>>,
    signals: VecDeque<Signal<M>>,
    monitors: Vec<Monitor>,
    names: Vec<String>,
    kill: Option<Exit>,
    /// The last abnormal exit.
    last_exit: Option<Box<Exit>>,
    /// The pipes of an ending run, until they are dropped.
    pipes: Vec<JoinHandle<()>>,
    exported: bool,
}

impl<M> Default for ColdState<M> {
    fn default() -> Self {
        Self {
            start_sender: None,
            start_failure: None,
            signals: VecDeque::new(),
            monitors: Vec::new(),
            names: Vec::new(),
            kill: None,
            last_exit: None,
            pipes: Vec::new(),
            exported: false,
        }
    }
}

impl<M> ColdState<M> {
    fn is_empty(&self) -> bool {
        let Self {
            start_sender,
            start_failure,
            signals,
            monitors,
            names,
            kill,
            last_exit,
            pipes,
            exported,
        } = self;
        matches!((start_sender, start_failure, kill, last_exit), (None, None, None, None))
            && signals.len() + monitors.len() + names.len() + pipes.len() == 0
            && !exported
    }
}

impl<M> Inner<M> {
    fn cold(&mut self) -> &mut ColdState<M> {
        self.cold.get_or_insert_with(Box::default)
    }

    fn supervision(&self) -> Option<&Supervision> {
        self.owner.as_ref()?.supervision.as_ref()
    }

    /// Takes a list without allocating the cold state.
    fn take<T: Default>(&mut self, list: fn(&mut ColdState<M>) -> &mut T) -> T {
        self.cold.as_deref_mut().map(|cold| std::mem::take(list(cold))).unwrap_or_default()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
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
}

impl<M: Send + 'static> Cell<M> {
    pub(crate) fn new(
        kind_info: Arc<KindInfo>,
        id: ActorId,
        mailbox_messages: usize,
        supervision: Option<Supervision>,
        parent: Option<ActorId>,
    ) -> Self {
        let queue = match mailbox_messages {
            usize::MAX => Queue::unbounded(),
            bound => Queue::bounded(bound),
        };
        let is_child = supervision.is_some() || parent.is_some();
        let owner = is_child.then(|| Box::new(Owner { supervision, parent }));
        Self {
            id,
            kind_info,
            queue,
            handled: AtomicU64::new(0),
            busy_ns: AtomicU64::new(0),
            flags: AtomicU32::new(0),
            epoch: AtomicU64::new(0),
            inner: Mutex::new(Inner { phase: Phase::Starting, alive: false, owner, cold: None }),
        }
    }

    pub(crate) fn engine(&self) -> &Engine {
        &self.kind_info.engine
    }

    pub(crate) fn kind_info(&self) -> &KindInfo {
        &self.kind_info
    }

    pub(crate) fn queue(&self) -> &Queue<Envelope<M>> {
        &self.queue
    }

    pub(crate) fn is_supervised(&self) -> bool {
        self.inner().supervision().is_some()
    }

    pub(crate) fn supervision(&self) -> Option<Supervision> {
        self.inner().supervision().cloned()
    }

    /// For a run that takes long for each message.
    #[must_use]
    pub(crate) fn prompt(mut self) -> Self {
        self.queue = self.queue.prompt();
        self
    }

    /// Enqueues a message without waiting.
    #[inline]
    pub(crate) fn cast(&self, message: M) -> Result<(), Rejected<M>> {
        let mut envelope = Envelope::new(message, 0);
        envelope.attach_span(self);
        let pushed = self.pushed(self.queue.push(envelope));
        pushed.map_err(|(envelope, why)| Rejected { message: envelope.into_message(self), why })
    }

    /// Enqueues a message without waiting, unless other senders are already waiting for capacity. A
    /// refused message is returned, to wait behind them; if the actor has ended, this is detected
    /// there.
    #[inline(always)]
    pub(crate) fn push_in_order(&self, mut envelope: Envelope<M>) -> Result<(), Envelope<M>> {
        envelope.attach_span(self);
        if self.queue.is_awaited() {
            return Err(envelope);
        }
        match self.queue.push(envelope) {
            Ok(pushed) => {
                self.after_push(pushed);
                Ok(())
            }
            Err(PushError::Full(envelope) | PushError::Closed(envelope)) => Err(envelope),
        }
    }

    /// Enqueues `message` in the common case: it has no span, there is capacity, and no other sender
    /// is waiting. Returns whether it did.
    #[inline(always)]
    pub(crate) fn push_from(&self, message: &mut Option<M>, deadline_ms: u32) -> bool {
        if is_traced() || self.queue.is_awaited() {
            return false;
        }
        let pushed =
            self.queue.push_from(message, 0, |message| Envelope::new(message, deadline_ms));
        pushed.map(|pushed| self.after_push(pushed)).is_some()
    }

    /// Enqueues a message beyond the capacity, by up to `extra` messages: for messages with credit,
    /// and for timers and pipes.
    pub(crate) fn push_beyond(
        &self,
        envelope: Envelope<M>,
        extra: usize,
    ) -> Result<(), (Envelope<M>, Why)> {
        self.pushed(self.queue.push_beyond(envelope, extra))
    }

    #[inline]
    fn pushed(
        &self,
        outcome: Result<Pushed, PushError<Envelope<M>>>,
    ) -> Result<(), (Envelope<M>, Why)> {
        match outcome {
            Ok(pushed) => {
                self.after_push(pushed);
                Ok(())
            }
            Err(PushError::Full(envelope)) => Err((envelope, Why::Full)),
            Err(PushError::Closed(envelope)) => Err((envelope, Why::Stopped)),
        }
    }

    #[inline]
    pub(crate) fn after_push(&self, pushed: Pushed) {
        if matches!(pushed, Pushed::WakeConsumer) {
            self.wake();
        }
    }

    /// Signals the current run, or the one that is about to start; does nothing without one.
    pub(crate) fn signal(&self, signal: Signal<M>) {
        self.signal_if(signal, |inner| matches!(inner.phase, Phase::Running | Phase::Starting));
    }

    /// Signals the run `epoch` only (K-5).
    pub(crate) fn signal_run(&self, epoch: Epoch, signal: Signal<M>) {
        self.signal_if(signal, |inner| inner.phase == Phase::Running && self.epoch() == epoch);
    }

    fn signal_if(&self, signal: Signal<M>, wanted: impl FnOnce(&Inner<M>) -> bool) {
        let mut inner = self.inner();
        let mut set = SIGNALLED;
        if matches!(signal, Signal::Stop(_)) {
            set |= STOPPING;
        }
        let repeated = set & STOPPING & self.flags.load(Ordering::Relaxed) != 0;
        if repeated || !wanted(&inner) {
            // The signal is an argument, so it is dropped after the lock.
            return;
        }
        inner.cold().signals.push_back(signal);
        self.flags.fetch_or(set, Ordering::SeqCst);
        drop(inner);
        self.wake();
    }

    /// Wakes the task, which then sees every flag that was set before this call: either the waker
    /// is already stored, or the fence pairs with the one after it is stored.
    #[inline(never)]
    fn wake(&self) {
        let waker = self.queue.waker().or_else(|| {
            fence(Ordering::SeqCst);
            self.queue.waker()
        });
        if let Some(waker) = waker {
            wakes::wake_by_ref(waker);
        }
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.flags.load(Ordering::Acquire) & KILLED != 0
    }

    /// Stores the waker before any state is checked. One task executes all runs, so the first waker
    /// stays valid.
    pub(crate) fn register_waker(&self, cx: &Context<'_>) {
        if self.flags.load(Ordering::Relaxed) & AWAKE == 0 {
            self.queue.set_waker(cx.waker());
            self.flags.fetch_or(AWAKE, Ordering::SeqCst);
            fence(Ordering::SeqCst);
        }
    }

    /// Returns the next run once it is handed over; `None` if there is none.
    pub(crate) fn poll_start(&self, cx: &Context<'_>) -> Poll<Option<Box<dyn Any + Send>>> {
        self.register_waker(cx);
        if self.has_ended() || self.flags.load(Ordering::Acquire) & RETIRED != 0 {
            return Poll::Ready(None);
        }
        match self.take_signal() {
            Some(Signal::Start(run)) => Poll::Ready(Some(run)),
            // Between two runs no other signal is accepted, and a start comes before all others.
            _ => Poll::Pending,
        }
    }

    #[inline]
    pub(crate) fn take_signal(&self) -> Option<Signal<M>> {
        if self.flags.load(Ordering::Acquire) & SIGNALLED == 0 { None } else { self.pop_signal() }
    }

    #[cold]
    fn pop_signal(&self) -> Option<Signal<M>> {
        let mut inner = self.inner();
        let signals = &mut inner.cold().signals;
        let signal = signals.pop_front();
        if signals.is_empty() {
            self.flags.fetch_and(!SIGNALLED, Ordering::SeqCst);
        }
        signal
    }

    /// Returns the next message if there are no signals. On `None`, the caller has to check why.
    #[inline(always)]
    pub(crate) fn next_message(
        &self,
        consumer: &mut Consumer<'_, Envelope<M>>,
    ) -> Option<Envelope<M>> {
        if self.flags.load(Ordering::Acquire) & (AWAKE | SIGNALLED | KILLED) != AWAKE {
            return None;
        }
        consumer.take()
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

    fn inner(&self) -> MutexGuard<'_, Inner<M>> {
        // No user code runs under this lock, so the data is consistent even if it is poisoned.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<M> std::fmt::Debug for Cell<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cell")
            .field("id", &self.id)
            .field("kind", &self.kind_info.kind)
            .finish_non_exhaustive()
    }
}
