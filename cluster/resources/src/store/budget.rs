//! The memory budget for objects.
//!
//! Invariant RM-1: objects reserve memory in the budget before they allocate it, and return it
//! after freeing, so that together they never exceed the limit.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, TryAcquireError};

/// The unit of the budget.
const UNIT_BYTES: u64 = 1 << 10;
/// Above this share of the budget, idle objects are evicted before a caller has to wait.
const HIGH: f64 = 0.8;
/// Eviction stops at this share of the budget.
const LOW: f64 = 0.7;

/// The memory that objects may take.
#[derive(Debug)]
pub(super) struct Budget {
    units: Arc<Semaphore>,
    units_max: usize,
    /// The number of waiting requests.
    waiting: AtomicUsize,
    /// The part that other processes map, which cannot be evicted.
    pub(super) lent_bytes: AtomicU64,
    /// Notified when objects may have to be evicted, or have become evictable.
    pub(super) pressure: Notify,
}

/// A reserved part of the budget, which is returned when this is dropped.
#[derive(Debug)]
pub struct MemoryPermit {
    units: OwnedSemaphorePermit,
    pub(super) budget: Arc<Budget>,
}

impl Budget {
    pub(super) fn new(bytes_max: u64) -> Self {
        // As many as one object may take.
        let units_max = units(bytes_max.max(UNIT_BYTES)) as usize;
        Self {
            units: Arc::new(Semaphore::new(units_max)),
            units_max,
            waiting: AtomicUsize::new(0),
            lent_bytes: AtomicU64::new(0),
            pressure: Notify::new(),
        }
    }

    /// Reserves this many bytes, and waits for them in the order of the requests. A request beyond
    /// the whole budget waits forever.
    pub(super) async fn reserve(self: &Arc<Self>, bytes: u64) -> Option<MemoryPermit> {
        let units = match self.units.clone().try_acquire_many_owned(units(bytes)) {
            Ok(units) => units,
            Err(TryAcquireError::Closed) => return None,
            Err(TryAcquireError::NoPermits) => {
                let _waiting = Waiting::new(self);
                let mut request = pin!(self.units.clone().acquire_many_owned(units(bytes)));
                let with_pressure = poll_fn(|cx| {
                    let polled = request.as_mut().poll(cx);
                    // Eviction sees a shortage only after the request has taken what is free.
                    if polled.is_pending() {
                        self.pressure.notify_one();
                    }
                    polled
                });
                with_pressure.await.ok()?
            }
        };
        if self.used() > self.share(HIGH) {
            self.pressure.notify_one();
        }
        Some(MemoryPermit { units, budget: self.clone() })
    }

    /// Reserves this many bytes if they are free.
    pub(super) fn try_reserve(self: &Arc<Self>, bytes: u64) -> Option<MemoryPermit> {
        let units = self.units.clone().try_acquire_many_owned(units(bytes)).ok()?;
        Some(MemoryPermit { units, budget: self.clone() })
    }

    pub(super) fn bytes_max(&self) -> u64 {
        self.units_max as u64 * UNIT_BYTES
    }

    /// The memory in use, including what is reserved for waiting requests.
    pub(super) fn used(&self) -> u64 {
        self.units_max.saturating_sub(self.units.available_permits()) as u64 * UNIT_BYTES
    }

    /// How much should leave memory now.
    pub(super) fn wanted(&self) -> u64 {
        let used = self.used();
        let is_short = self.is_waited_for() || used > self.share(HIGH);
        if is_short { used.saturating_sub(self.share(LOW)) } else { 0 }
    }

    pub(super) fn is_waited_for(&self) -> bool {
        self.waiting.load(Ordering::Acquire) > 0
    }

    /// Something has become idle.
    pub(super) fn eased(&self) {
        if self.is_waited_for() {
            self.pressure.notify_one();
        }
    }

    fn share(&self, share: f64) -> u64 {
        (self.bytes_max() as f64 * share) as u64
    }
}

impl MemoryPermit {
    pub(super) fn bytes(&self) -> u64 {
        self.units.num_permits() as u64 * UNIT_BYTES
    }

    /// Adds what another object of the same store had reserved.
    pub(super) fn add(&mut self, other: Self) {
        self.units.merge(other.units);
    }

    /// Takes all of it, for another object.
    pub(super) fn take(&mut self) -> Option<Self> {
        let units = self.units.split(self.units.num_permits())?;
        Some(Self { units, budget: self.budget.clone() })
    }
}

fn units(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX)
}

/// Counts a waiting request until it is dropped.
struct Waiting<'a>(&'a Budget);

impl<'a> Waiting<'a> {
    fn new(budget: &'a Budget) -> Self {
        budget.waiting.fetch_add(1, Ordering::AcqRel);
        Self(budget)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Wake, Waker};

    use super::*;

    fn poll<F: Future>(future: std::pin::Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    /// RM-1.
    #[test]
    fn who_asks_first_has_room_first_and_nobody_has_more_than_there_is() {
        let budget = Arc::new(Budget::new(10 * UNIT_BYTES));
        let Poll::Ready(Some(first)) = poll(pin!(budget.reserve(7 * UNIT_BYTES))) else { panic!() };
        assert_eq!((budget.used(), budget.wanted()), (7 * UNIT_BYTES, 0));
        let mut large = pin!(budget.reserve(8 * UNIT_BYTES));
        let mut small = pin!(budget.reserve(UNIT_BYTES));
        assert!(poll(large.as_mut()).is_pending() && poll(small.as_mut()).is_pending());
        assert!(budget.is_waited_for() && budget.wanted() > 0);
        drop(first);
        let Poll::Ready(Some(large)) = poll(large.as_mut()) else { panic!("the first in line") };
        let Poll::Ready(Some(_small)) = poll(small.as_mut()) else { panic!("there is room") };
        assert_eq!((budget.used(), budget.is_waited_for()), (9 * UNIT_BYTES, false));
        drop(large);
        assert_eq!(budget.used(), UNIT_BYTES);
    }

    #[test]
    fn eviction_that_runs_as_soon_as_it_is_woken_sees_the_shortage() {
        struct Eviction(Arc<Budget>, AtomicU64);
        impl Wake for Eviction {
            fn wake(self: Arc<Self>) {
                self.1.store(self.0.wanted(), Ordering::Relaxed);
            }
        }
        let budget = Arc::new(Budget::new(10 * UNIT_BYTES));
        let _half = budget.try_reserve(5 * UNIT_BYTES).unwrap();
        let eviction = Arc::new(Eviction(budget.clone(), AtomicU64::new(0)));
        let (waker, mut pressure) = (eviction.clone().into(), pin!(budget.pressure.notified()));
        assert!(pressure.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        assert!(poll(pin!(budget.reserve(8 * UNIT_BYTES))).is_pending());
        assert_eq!(eviction.1.load(Ordering::Relaxed), 3 * UNIT_BYTES);
    }

    #[test]
    fn who_gives_up_waiting_is_not_waited_for() {
        let budget = Arc::new(Budget::new(UNIT_BYTES));
        let Poll::Ready(Some(_all)) = poll(pin!(budget.reserve(1))) else { panic!() };
        {
            let mut waits = pin!(budget.reserve(1));
            assert!(poll(waits.as_mut()).is_pending() && budget.is_waited_for());
        }
        assert!(!budget.is_waited_for());
    }
}
