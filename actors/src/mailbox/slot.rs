//! The slot for the answer to a call.
//!
//! One word decides everything. A completer owns the value cell once it set `CLAIMED`, until it sets
//! `VALUE`; then the waiting side owns it. The waiting side owns the waker cell while `WAITING` is
//! not set; from `VALUE` on, a waker that was left there is the completer's. Any number of threads
//! may complete; there is one waiting side, a value that cannot be cloned and polls by `&mut`.
//!
//! - MS-1 At most one value is accepted.
//! - MS-2 A value accepted is polled, or dropped by `abandon` or with the slot; never twice.
//! - MS-3 A poll that answered `Pending` is woken by the completion.
//! - MS-4 A value that comes after `abandon` is given back.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use crate::mailbox::sync::{AtomicU8, Ordering, UnsafeCell};
use crate::mailbox::wakes::wake;

const CLAIMED: u8 = 1;
const VALUE: u8 = 2;
const WAITING: u8 = 4;
const ABANDONED: u8 = 8;

/// A cell for one value between a side that completes it and a [`Waiting`] side.
pub struct Slot<T, X = ()> {
    state: AtomicU8,
    value: UnsafeCell<Option<T>>,
    waker: UnsafeCell<Option<Waker>>,
    about: X,
}

// SAFETY: the state word gives each cell one owner at a time (see the module), and the value only
// moves through, so `Send` is enough for it; what stands beside it is shared.
unsafe impl<T: Send, X: Send> Send for Slot<T, X> {}
// SAFETY: as above.
unsafe impl<T: Send, X: Sync> Sync for Slot<T, X> {}

/// The only side of a [`Slot`] that waits for its value.
pub struct Waiting<T, X = ()>(Arc<Slot<T, X>>);

impl<T, X> Slot<T, X> {
    /// Creates an empty slot with shared data, and its waiting side.
    #[inline(always)]
    pub fn pair(about: X) -> (Arc<Self>, Waiting<T, X>) {
        Self::pair_with(|| about)
    }

    /// Like [`Slot::pair`], but builds the slot in place: copying it right after it was written
    /// stalls the processor.
    #[inline(always)]
    pub(crate) fn pair_with(about: impl FnOnce() -> X) -> (Arc<Self>, Waiting<T, X>) {
        let memory = Arc::<Self>::new_uninit();
        let (value, waker) = (UnsafeCell::new(None), UnsafeCell::new(None));
        let slot = Self { state: AtomicU8::new(0), value, waker, about: about() };
        // SAFETY: the allocation is new and not shared, and it is initialised before it is used.
        let slot = unsafe {
            Arc::as_ptr(&memory).cast::<Self>().cast_mut().write(slot);
            memory.assume_init()
        };
        (slot.clone(), Waiting(slot))
    }

    /// Returns the shared data.
    pub fn about(&self) -> &X {
        &self.about
    }

    /// Stores the value and wakes the waiting side. Only the first completion succeeds. The value
    /// is returned, and nothing changes, if the slot has a value, is being completed, or was
    /// abandoned.
    #[inline]
    pub fn complete(&self, value: T) -> Result<(), T> {
        if !self.claim() {
            return Err(value);
        }
        // SAFETY: `CLAIMED` is ours, and nobody else touches the value before `VALUE`.
        self.value.with_mut(|cell| unsafe { *cell = Some(value) });
        let before = self.state.fetch_or(VALUE, Ordering::AcqRel);
        if before & ABANDONED != 0 {
            // SAFETY: the waiting side has gone before `VALUE`, so the value is still ours alone.
            let value = self.value.with_mut(|cell| unsafe { (*cell).take() });
            return value.map_or(Ok(()), Err);
        }
        if before & WAITING != 0 {
            self.wake();
        }
        Ok(())
    }

    fn claim(&self) -> bool {
        let mut state = self.state.load(Ordering::Relaxed);
        while state & (CLAIMED | ABANDONED) == 0 {
            let (success, failure) = (Ordering::AcqRel, Ordering::Relaxed);
            match self.state.compare_exchange_weak(state, state | CLAIMED, success, failure) {
                Ok(_) => return true,
                Err(now) => state = now,
            }
        }
        false
    }

    fn wake(&self) {
        // SAFETY: `VALUE` was set while `WAITING` was, so no poll gets at the cell again.
        if let Some(waker) = self.waker.with_mut(|cell| unsafe { (*cell).take() }) {
            wake(waker);
        }
    }

    /// Whether the waiting side is gone.
    pub fn is_abandoned(&self) -> bool {
        self.state.load(Ordering::Acquire) & ABANDONED != 0
    }
}

impl<T, X> Waiting<T, X> {
    /// Returns the slot.
    pub fn slot(&self) -> &Slot<T, X> {
        &self.0
    }

    /// Takes the value, or registers the waker of `cx`. Returns `Pending` forever once the value
    /// was taken or the slot was abandoned. Cancel safe.
    #[inline]
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<T> {
        ready!(self.poll_ready(cx));
        self.take().map_or(Poll::Pending, Poll::Ready)
    }

    /// Like [`Waiting::poll`], but leaves the value in the slot.
    #[inline]
    pub(crate) fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let state = self.0.state.load(Ordering::Acquire);
        if state & ABANDONED == 0 && (state & VALUE != 0 || self.wait(state, cx.waker())) {
            return Poll::Ready(());
        }
        Poll::Pending
    }

    /// Whether the value has arrived, and was not abandoned.
    #[inline]
    pub(crate) fn is_ready(&self) -> bool {
        self.0.state.load(Ordering::Acquire) & (VALUE | ABANDONED) == VALUE
    }

    /// Stores a waker; returns whether the value has arrived in the meantime.
    #[inline]
    fn wait(&mut self, state: u8, waker: &Waker) -> bool {
        let slot = &*self.0;
        // One that was left before is taken back first.
        let is_value = |before: u8| before & VALUE != 0;
        if state & WAITING != 0 && is_value(slot.state.fetch_and(!WAITING, Ordering::AcqRel)) {
            return true;
        }
        let old = slot.waker.with_mut(|cell| {
            // SAFETY: `WAITING` is not set and was not when `VALUE` was, so the cell is ours.
            let cell = unsafe { &mut *cell };
            match cell {
                Some(old) if old.will_wake(waker) => None,
                _ => cell.replace(waker.clone()),
            }
        });
        let before = slot.state.fetch_or(WAITING, Ordering::AcqRel);
        // It may run anything when it is dropped.
        drop(old);
        is_value(before)
    }

    /// Takes the value if it is there.
    #[inline]
    pub(crate) fn take(&mut self) -> Option<T> {
        if !self.is_ready() {
            return None;
        }
        // SAFETY: `VALUE` is set and the slot was not abandoned before, so the value is ours.
        self.0.value.with_mut(|cell| unsafe { (*cell).take() })
    }

    /// Stops waiting: an existing value is dropped, and a later one is returned to its sender.
    pub fn abandon(&mut self) {
        let before = self.0.state.fetch_or(ABANDONED, Ordering::AcqRel);
        if before & (VALUE | ABANDONED) == VALUE {
            // SAFETY: as in `take`; no completer finds `ABANDONED` after its `VALUE`.
            drop(self.0.value.with_mut(|cell| unsafe { (*cell).take() }));
        }
    }
}

impl<T, X> fmt::Debug for Slot<T, X> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Slot").field("abandoned", &self.is_abandoned()).finish_non_exhaustive()
    }
}

impl<T, X> fmt::Debug for Waiting<T, X> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Waiting").field(self.slot()).finish()
    }
}
