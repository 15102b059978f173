//! Sleeping workers, and how they are woken.
//!
//! A worker adds itself to this list, passes a fence and checks the queues once more. A thread that
//! enqueues an actor passes a fence and checks this list. One of them sees the other (SC-2). A
//! woken worker is *searching* until it has found an actor. Meanwhile no other worker is woken; the
//! searching one wakes the next if it leaves actors behind.

use std::sync::PoisonError;
use std::task::Waker;

use crate::mailbox::sync::{AtomicUsize, Mutex, MutexGuard, Ordering, fence};

#[derive(Default)]
pub(super) struct Idle {
    sleepers: Mutex<Vec<(usize, Waker)>>,
    /// The number of sleepers, readable without the lock.
    count: AtomicUsize,
    searching: AtomicUsize,
}

impl Idle {
    /// Wakes a worker if one is asleep and none is searching; returns whether it did. Called after
    /// an actor was enqueued.
    #[inline]
    pub(super) fn wake_one(&self) -> bool {
        fence(Ordering::SeqCst);
        self.count.load(Ordering::Relaxed) != 0
            && self.searching.load(Ordering::Relaxed) == 0
            && self.wake()
    }

    #[cold]
    fn wake(&self) -> bool {
        let mut sleepers = self.sleepers();
        // The worker that fell asleep last has the warmest caches.
        let Some((_, waker)) = sleepers.pop() else { return false };
        self.count.store(sleepers.len(), Ordering::Relaxed);
        self.searching.fetch_add(1, Ordering::Relaxed);
        drop(sleepers);
        waker.wake();
        true
    }

    pub(super) fn wake_all(&self) {
        fence(Ordering::SeqCst);
        let sleepers = std::mem::take(&mut *self.sleepers());
        self.searching.fetch_add(sleepers.len(), Ordering::Relaxed);
        sleepers.into_iter().for_each(|(_, waker)| waker.wake());
    }

    pub(super) fn all_sleep(&self, workers: usize) -> bool {
        self.count.load(Ordering::Relaxed) >= workers
    }

    /// Adds a worker that found nothing. It checks once more before it sleeps.
    pub(super) fn insert(&self, worker: usize, waker: &Waker) {
        let waker = waker.clone();
        let mut sleepers = self.sleepers();
        sleepers.push((worker, waker));
        self.count.store(sleepers.len(), Ordering::Relaxed);
        drop(sleepers);
        fence(Ordering::SeqCst);
    }

    /// Removes a worker that is awake. Returns `false` if it was woken through this list and is
    /// therefore searching.
    pub(super) fn remove(&self, worker: usize) -> bool {
        let mut sleepers = self.sleepers();
        let place = sleepers.iter().position(|(sleeper, _)| *sleeper == worker);
        let entry = place.map(|place| sleepers.swap_remove(place));
        self.count.store(sleepers.len(), Ordering::Relaxed);
        drop(sleepers);
        entry.is_some()
    }

    /// Ends a search, successful or not. After an unsuccessful one, the fence orders the next check
    /// of the queues.
    pub(super) fn end_search(&self) {
        self.searching.fetch_sub(1, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    fn sleepers(&self) -> MutexGuard<'_, Vec<(usize, Waker)>> {
        self.sleepers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(all(test, mobula_loom))]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use loom::future::block_on;
    use loom::sync::Arc;
    use loom::sync::atomic::AtomicUsize;
    use loom::thread;

    use super::*;

    /// Takes one actor from the queue like a worker: it checks, sleeps, and checks after each
    /// wake-up.
    fn take_one(idle: &Idle, queue: &AtomicUsize) {
        let (mut sleeps, mut searching) = (false, false);
        let take = || queue.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1));
        block_on(poll_fn(|cx| {
            loop {
                if std::mem::take(&mut sleeps) {
                    searching = !idle.remove(0);
                }
                if take().is_ok() {
                    if searching {
                        idle.end_search();
                    }
                    return Poll::Ready(());
                }
                if std::mem::take(&mut searching) {
                    idle.end_search();
                }
                idle.insert(0, cx.waker());
                sleeps = queue.load(Ordering::Relaxed) == 0;
                if sleeps {
                    return Poll::Pending;
                }
                searching = !idle.remove(0);
            }
        }));
    }

    // SC-2: an actor that is enqueued while the worker falls asleep or is being woken is found.
    #[test]
    fn loom_no_worker_sleeps_while_somebody_is_in_line() {
        loom::model(|| {
            let (idle, queue) = (Arc::new(Idle::default()), Arc::new(AtomicUsize::new(0)));
            let putters = [(); 2].map(|()| {
                let (idle, queue) = (Arc::clone(&idle), Arc::clone(&queue));
                thread::spawn(move || {
                    queue.fetch_add(1, Ordering::Relaxed);
                    idle.wake_one();
                })
            });
            take_one(&idle, &queue);
            take_one(&idle, &queue);
            for putter in putters {
                putter.join().unwrap();
            }
        });
    }
}
