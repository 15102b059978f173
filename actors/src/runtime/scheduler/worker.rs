//! A worker: a task that polls ready actors.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::task::coop::has_budget_remaining;
use tokio::task::yield_now;

use super::run_queue::RunQueue;
use super::{Runnable, Scheduler};
use crate::mailbox::sync::Ordering;

/// The maximum number of consecutive polls of actors that were woken by the one before.
const NEXT_MAX: u32 = 32;
/// The number of polls between checks of the clock and the shared queue.
const POLLS_PER_LOOK: u32 = 8;
/// How long a worker runs before it yields to the runtime.
const TIME_SLICE: Duration = Duration::from_micros(200);

pub(super) struct Worker {
    scheduler: Arc<Scheduler>,
    number: usize,
    /// The worker is in the list of sleepers, unless it was woken.
    sleeps: bool,
    /// The worker was woken and has not found an actor yet.
    searching: bool,
    /// The number of consecutive polls of actors that were woken by the one before.
    nexts: u32,
    /// The worker ends when it finds no actor.
    is_spare: bool,
}

/// The worker that is polling actors on this thread.
struct CurrentWorker {
    scheduler: Arc<Scheduler>,
    number: usize,
}

thread_local! {
    static CURRENT: RefCell<Option<CurrentWorker>> = const { RefCell::new(None) };
}

/// Enqueues an actor for the worker of this thread. Returns the actor if there is none.
#[inline]
pub(super) fn schedule_here(ready: Runnable, yields: bool) -> Option<Runnable> {
    let mut ready = Some(ready);
    // Fails only during thread shutdown.
    let _ = CURRENT.try_with(|current| {
        if let Some(worker) = &*current.borrow()
            && let Some(ready) = ready.take_if(|ready| worker.runs(ready))
        {
            worker.enqueue(ready, yields);
        }
    });
    ready
}

impl CurrentWorker {
    #[inline]
    fn runs(&self, ready: &Runnable) -> bool {
        Arc::ptr_eq(&self.scheduler, ready.metadata())
    }

    #[inline]
    fn enqueue(&self, ready: Runnable, yields: bool) {
        let queue = &self.scheduler.queues[self.number];
        if yields {
            // This worker gets to it soon.
            return queue.push_back(ready);
        }
        // Spare workers use the shared queue, which has no next actor.
        let is_spare = self.number == self.scheduler.workers();
        if let Some(displaced) = if is_spare { Some(ready) } else { queue.put_next(ready) } {
            queue.push_back(displaced);
            self.scheduler.wake_another();
        }
    }
}

thread_local! {
    /// Whether a new actor is being polled on this thread, within the turn of its spawner.
    static BEGINS: Cell<bool> = const { Cell::new(false) };
}

/// Polls a new actor for the first time if this is a thread of the runtime: the spawner is waiting
/// for it, so no other thread has to be woken. Returns the actor on other threads and within
/// another such poll, so that nested spawns need only one level of the stack.
#[inline]
pub(super) fn poll_first_here(scheduler: &Scheduler, ready: Runnable) -> Option<Runnable> {
    let is_here = Handle::try_current().is_ok_and(|here| here.id() == scheduler.runtime.id());
    if !is_here || BEGINS.try_with(|begins| begins.replace(true)).unwrap_or(true) {
        return Some(ready);
    }
    run(ready);
    // Fails only during thread shutdown.
    let _ = BEGINS.try_with(|begins| begins.set(false));
    None
}

impl Worker {
    pub(super) fn new(scheduler: Arc<Scheduler>, number: usize) -> Self {
        Self { scheduler, number, sleeps: false, searching: false, nexts: 0, is_spare: false }
    }

    /// Creates a spare worker, which uses the shared queue.
    pub(super) fn spare(scheduler: Arc<Scheduler>) -> Self {
        scheduler.alive.fetch_add(1, Ordering::AcqRel);
        let mut worker = Self::new(scheduler.clone(), scheduler.workers());
        worker.is_spare = true;
        worker
    }

    pub(super) async fn work(mut self) {
        while !self.scheduler.is_closed() && poll_fn(|cx| self.poll(cx)).await.is_continue() {
            yield_now().await;
        }
    }

    /// Polls actors until none is ready (`Pending`), or until it is time to yield to the runtime.
    fn poll(&mut self, cx: &Context<'_>) -> Poll<ControlFlow<()>> {
        if std::mem::take(&mut self.sleeps) {
            self.searching = !self.scheduler.idle.remove(self.number);
            self.scheduler.stalls.call();
        }
        let current = CurrentWorker { scheduler: self.scheduler.clone(), number: self.number };
        let outer = CURRENT.replace(Some(current));
        let nothing_left = self.run_slice(cx);
        CURRENT.set(outer);
        match nothing_left {
            true if self.is_spare => Poll::Ready(ControlFlow::Break(())),
            true => Poll::Pending,
            false => Poll::Ready(ControlFlow::Continue(())),
        }
    }

    /// Runs one time slice. Returns whether it ended because no actor was ready.
    fn run_slice(&mut self, cx: &Context<'_>) -> bool {
        let begun = Instant::now();
        let mut polls = 0;
        loop {
            polls += 1;
            let look = polls % POLLS_PER_LOOK == 0;
            match self.next(look) {
                Some(ready) => {
                    self.found();
                    self.scheduler.poll_counts[self.number].within(|| run(ready));
                }
                None if self.is_spare || self.rest(cx) => return true,
                None => {}
            }
            if !has_budget_remaining() || (look && begun.elapsed() >= TIME_SLICE) {
                return false;
            }
        }
    }

    fn queue(&self) -> &RunQueue {
        &self.scheduler.queues[self.number]
    }

    /// Returns the next actor to poll.
    #[inline]
    fn next(&mut self, look_outside: bool) -> Option<Runnable> {
        if look_outside && let Some(ready) = self.scheduler.injected().pop_front() {
            return Some(ready);
        }
        if self.nexts < NEXT_MAX
            && let Some(next) = self.queue().take_next()
        {
            self.nexts += 1;
            return Some(next);
        }
        self.nexts = 0;
        // If another worker has just emptied the queue, the next actor may be polled after all.
        let queue = self.queue();
        queue.pop_front().or_else(|| queue.take_next()).or_else(|| self.search())
    }

    #[cold]
    fn search(&self) -> Option<Runnable> {
        let queues = &self.scheduler.queues;
        let workers = self.scheduler.workers();
        let shared = self.scheduler.injected().take_share(workers, self.queue());
        let mut others = (1..workers).map(|ahead| &queues[(self.number + ahead) % workers]);
        shared.or_else(|| others.find_map(|queue| queue.take_share(2, self.queue())))
    }

    /// Ends a search as soon as an actor was found, so that other workers can be woken while it is
    /// polled.
    #[inline]
    fn found(&mut self) {
        if std::mem::take(&mut self.searching) {
            self.scheduler.idle.end_search();
            if self.scheduler.has_ready() {
                self.scheduler.wake_another();
            }
        }
    }

    /// Goes to sleep unless an actor is ready.
    #[cold]
    fn rest(&mut self, cx: &Context<'_>) -> bool {
        let idle = &self.scheduler.idle;
        if std::mem::take(&mut self.searching) {
            idle.end_search();
        }
        idle.insert(self.number, cx.waker());
        self.sleeps = !self.scheduler.has_ready() && !self.scheduler.is_closed();
        if !self.sleeps {
            self.searching = !idle.remove(self.number);
        }
        self.sleeps
    }
}

/// Polls an actor. A run catches its own panics; this catches a panic while a finished actor is
/// dropped.
#[inline]
fn run(ready: Runnable) {
    let _ = catch_unwind(AssertUnwindSafe(|| ready.run()));
}

impl Drop for Worker {
    fn drop(&mut self) {
        if self.is_spare {
            self.scheduler.stalls.spares.fetch_sub(1, Ordering::AcqRel);
        }
        self.scheduler.worker_gone();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Weak;

    use super::*;

    // SC-2: an actor is found even if another worker empties the queue at the same time.
    #[test]
    fn the_next_has_its_turn_when_the_line_was_emptied_by_another() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let scheduler = Scheduler::new(runtime.handle().clone(), Weak::new());
        let mut worker = Worker::new(scheduler.clone(), 0);
        worker.nexts = NEXT_MAX;
        let builder = async_task::Builder::new().metadata(scheduler.clone());
        let (ready, _task) = builder.spawn(|_| async {}, |_| {});
        assert!(scheduler.queues[0].put_next(ready).is_none());
        scheduler.queues[0].seems_to_hold_one();
        assert!(worker.next(false).is_some());
    }
}
