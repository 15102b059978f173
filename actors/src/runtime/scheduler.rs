//! The scheduler, which assigns ready actors to threads.
//!
//! A tokio runtime runs each ready task on any free thread. For actors this can be improved:
//! usually an actor becomes ready because another actor has sent it a message. If both run on the
//! same thread, one after the other, the message is still in the cache and no other thread has to
//! be woken. Therefore the actors of an engine that run as tasks share a few *workers*, one task
//! per thread of the runtime. Each worker polls one ready actor after the other.
//!
//! ```text
//!  woken by the current actor              woken outside the workers
//!        |                                        |
//!        v                                        v
//!    next (one)  --displaced-->  queue        shared queue
//!        |                        | ^ ^           |
//!        +---> worker polls <-----+ | +-----------+
//!                 |                 |
//!                 +-----------------+ yields        idle workers take half of another queue
//! ```
//!
//! Invariants:
//! - **SC-1** A woken actor is polled afterwards, by one worker at a time. The first poll is done
//!   by the spawner, if it is on a thread of the same runtime.
//! - **SC-2** No worker sleeps while there are ready actors that no other worker is about to poll.
//! - **SC-3** Ready actors are polled in turn. An actor that yields goes to the end of the queue,
//!   and after 32 polls of actors that woke each other, the queue comes first.
//! - **SC-4** A worker yields to the runtime after about 200 µs, or when the budget of its tokio
//!   task is used up. Actors behind one that does not yield are moved to another worker.
//! - **SC-5** When the runtime ends, all actors on it end.

mod idle;
mod poll_count;
mod run_queue;
mod stalls;
mod task;
mod worker;

use std::fmt;
use std::future::Future;
use std::sync::{Arc, Mutex, TryLockError, Weak};

use async_task::{Builder, ScheduleInfo, WithInfo};
use crossbeam_utils::CachePadded;
use tokio::runtime::{Handle, RuntimeFlavor};

use self::idle::Idle;
use self::poll_count::PollCount;
use self::run_queue::RunQueue;
use self::stalls::StallMonitor;
pub use self::task::TaskHandle;
pub use self::task::yield_turn;
use self::worker::{Worker, poll_first_here, schedule_here};
use crate::engine::Core;
use crate::engine::inspect::Actors;
use crate::mailbox::sync::{AtomicBool, AtomicUsize, Ordering};

/// An actor that is ready. Its scheduler is metadata of the task: if the schedule function captured it,
/// every wake-up would take three more atomic operations.
type Runnable = async_task::Runnable<Arc<Scheduler>>;

/// Distributes the actors of an engine over the threads of a runtime.
pub(crate) struct Scheduler {
    runtime: Handle,
    /// One queue per worker, followed by one for actors that were woken outside the workers.
    queues: Box<[CachePadded<RunQueue>]>,
    /// One per queue.
    poll_counts: Box<[CachePadded<PollCount>]>,
    idle: Idle,
    stalls: StallMonitor,
    /// The number of workers that have not ended.
    alive: AtomicUsize,
    /// The engine was dropped.
    closed: AtomicBool,
    /// All workers have ended.
    over: AtomicBool,
    sweeper: Mutex<()>,
    /// For waking the sleeping actors at the end.
    core: Weak<Core>,
}

impl Scheduler {
    pub(crate) fn new(runtime: Handle, core: Weak<Core>) -> Arc<Self> {
        let workers = runtime.metrics().num_workers().max(1);
        let scheduler = Arc::new(Self {
            queues: (0..=workers).map(|_| CachePadded::default()).collect(),
            poll_counts: (0..=workers).map(|_| CachePadded::default()).collect(),
            idle: Idle::default(),
            stalls: StallMonitor::default(),
            alive: AtomicUsize::new(workers),
            closed: AtomicBool::new(false),
            over: AtomicBool::new(false),
            sweeper: Mutex::new(()),
            runtime,
            core,
        });
        for number in 0..workers {
            let worker = Worker::new(scheduler.clone(), number);
            scheduler.runtime.spawn(worker.work());
        }
        // On a single thread, no other worker could help.
        if scheduler.runtime.runtime_flavor() != RuntimeFlavor::CurrentThread {
            scheduler.runtime.spawn(stalls::watch(scheduler.clone()));
        }
        scheduler
    }

    /// Polls `life` on the workers until it completes or they end.
    pub(crate) fn spawn(self: &Arc<Self>, life: impl Future<Output = ()> + Send + 'static) {
        let on_wake = |ready, info: ScheduleInfo| schedule(ready, info.woken_while_running);
        let builder = Builder::new().metadata(self.clone());
        let (ready, task) = builder.spawn(|_| life, WithInfo(on_wake));
        task.detach();
        if let Some(ready) = poll_first_here(self, ready) {
            schedule(ready, false);
        }
    }

    /// Ends the workers. No actors are left at this point.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        self.idle.wake_all();
        self.stalls.call();
    }

    /// Enqueues an actor that was woken outside the workers.
    fn inject(&self, ready: Runnable) {
        self.injected().push_back(ready);
        if self.over.load(Ordering::SeqCst) {
            self.sweep();
        } else {
            let _ = self.idle.wake_one();
        }
    }

    /// Wakes another worker. The runtime would otherwise run it next on this thread, where no other
    /// thread can take it before the current turn ends. Spawning an empty task after it avoids
    /// that.
    fn wake_another(&self) {
        if self.idle.wake_one() {
            drop(self.runtime.spawn(async {}));
        }
    }

    fn workers(&self) -> usize {
        self.queues.len() - 1
    }

    fn injected(&self) -> &RunQueue {
        &self.queues[self.workers()]
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    /// Whether any queue contains an actor.
    fn has_ready(&self) -> bool {
        self.queues.iter().any(|queue| !queue.is_empty())
    }

    /// Called when the task of a worker has ended or was dropped.
    fn worker_gone(&self) {
        if self.alive.fetch_sub(1, Ordering::AcqRel) > 1 {
            return;
        }
        self.over.store(true, Ordering::SeqCst);
        let (injected, queues) = (self.injected(), &self.queues[..self.workers()]);
        queues.iter().for_each(|queue| queue.move_to(injected));
        self.sweep();
        // Sleeping actors are dropped when they are woken.
        let Some(core) = self.core.upgrade() else { return };
        let mut actors = Actors::of(core);
        while let Some(cell) = actors.next_cell() {
            cell.nudge();
        }
    }

    /// Drops all ready actors (SC-5). An actor that ends may wake others, which are dropped after
    /// it, not within it.
    fn sweep(&self) {
        while !self.injected().is_empty() {
            let _sweeper = match self.sweeper.try_lock() {
                Ok(guard) => guard,
                Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
                // The other thread checks the queue again before it finishes.
                Err(TryLockError::WouldBlock) => return,
            };
            while let Some(ready) = self.injected().pop_front() {
                drop(ready);
            }
        }
    }
}

/// Enqueues an actor that was woken, or that `yields`.
#[inline]
fn schedule(ready: Runnable, yields: bool) {
    if let Some(ready) = schedule_here(ready, yields) {
        ready.metadata().clone().inject(ready);
    }
}

impl fmt::Debug for Scheduler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scheduler").field("workers", &self.workers()).finish_non_exhaustive()
    }
}
