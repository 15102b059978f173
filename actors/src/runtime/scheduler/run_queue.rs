//! A queue of ready actors.

use std::collections::VecDeque;
use std::sync::PoisonError;

use crossbeam_utils::atomic::AtomicCell;

use super::Runnable;
use crate::mailbox::sync::{AtomicBool, AtomicUsize, Mutex, MutexGuard, Ordering};

/// Actors that wait for a worker: first the one that was woken by the current actor, then the
/// others in order.
#[derive(Default)]
pub(super) struct RunQueue {
    next: AtomicCell<Option<Runnable>>,
    /// `false` if `next` is certainly empty, which saves an exchange. Only the worker uses this flag.
    may_have_next: AtomicBool,
    others: Mutex<VecDeque<Runnable>>,
    /// The number of others, readable without the lock.
    len: AtomicUsize,
}

impl RunQueue {
    /// Puts an actor in front of all others, and returns the one that was there.
    #[inline]
    pub(super) fn put_next(&self, ready: Runnable) -> Option<Runnable> {
        self.may_have_next.store(true, Ordering::Relaxed);
        self.next.swap(Some(ready))
    }

    #[inline]
    pub(super) fn take_next(&self) -> Option<Runnable> {
        if !self.may_have_next.load(Ordering::Relaxed) {
            return None;
        }
        self.may_have_next.store(false, Ordering::Relaxed);
        self.next.take()
    }

    /// Whether the queue is empty, apart from the next actor.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.len.load(Ordering::Relaxed) == 0
    }

    pub(super) fn push_back(&self, ready: Runnable) {
        self.change(|others| others.push_back(ready));
    }

    #[inline]
    pub(super) fn pop_front(&self) -> Option<Runnable> {
        if self.is_empty() {
            return None;
        }
        self.change(VecDeque::pop_front)
    }

    /// Removes the first of `shares` equal parts: returns its first actor and moves the rest to
    /// `mine`.
    pub(super) fn take_share(&self, shares: usize, mine: &Self) -> Option<Runnable> {
        if self.is_empty() {
            return None;
        }
        let mut share: VecDeque<Runnable> = self.change(|others| {
            let count = others.len().div_ceil(shares);
            others.drain(..count).collect()
        });
        let first = share.pop_front();
        if !share.is_empty() {
            // Only one lock is held at a time.
            mine.change(|others| others.append(&mut share));
        }
        first
    }

    /// Moves all actors to the end of another queue.
    pub(super) fn move_to(&self, other: &Self) {
        let mut all: VecDeque<Runnable> = self.next.take().into_iter().collect();
        self.change(|others| all.append(others));
        if !all.is_empty() {
            other.change(|others| others.append(&mut all));
        }
    }

    /// Simulates what a worker sees while another one takes the last actor.
    #[cfg(test)]
    pub(super) fn seems_to_hold_one(&self) {
        self.len.store(1, Ordering::Relaxed);
    }

    fn change<R>(&self, change: impl FnOnce(&mut VecDeque<Runnable>) -> R) -> R {
        let mut others: MutexGuard<'_, _> =
            self.others.lock().unwrap_or_else(PoisonError::into_inner);
        let changed = change(&mut others);
        self.len.store(others.len(), Ordering::Relaxed);
        changed
    }
}
