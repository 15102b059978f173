//! What the workers measure about each step: reading, a stage, or writing.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use parking_lot::{Mutex, MutexGuard};

use crate::progress::Activity;

#[derive(Default)]
pub(super) struct Meter {
    /// Rows that the step has processed without an error, and with one.
    pub(super) good: Counter,
    pub(super) bad: Counter,
    pub(super) working: Gauge,
    pub(super) waiting_for_memory: Gauge,
    /// New bytes of output for each row of input: the recent maximum.
    row_bytes: AtomicUsize,
    measured_rows: Counter,
    first_call: Mutex<()>,
}

impl Meter {
    pub(super) fn row_bytes(&self) -> usize {
        self.row_bytes.load(Relaxed)
    }

    pub(super) fn record(&self, rows: usize, bytes: usize) {
        self.row_bytes.store((bytes / rows).max(self.row_bytes() / 4 * 3), Relaxed);
        self.measured_rows.add(rows as u64);
    }

    /// Nothing can be reserved for the first call, so one worker makes it while the others wait.
    pub(super) fn lock_first_call(&self) -> Option<MutexGuard<'_, ()>> {
        let guard = self.first_call.lock();
        (self.measured_rows.get() == 0).then_some(guard)
    }

    /// How many rows yield about `bytes`. It starts with one, as long as nothing is known.
    pub(super) fn rows_for(&self, bytes: usize) -> usize {
        (bytes / self.row_bytes().max(1)).min(self.measured_rows.get() as usize * 4).max(1)
    }

    pub(super) fn activity(&self) -> Option<Activity> {
        if self.waiting_for_memory.0.load(Relaxed) > 0 {
            return Some(Activity::WaitsForMemory);
        }
        (self.working.0.load(Relaxed) > 0).then_some(Activity::Working)
    }
}

#[derive(Default)]
pub(super) struct Counter(AtomicU64);

impl Counter {
    pub(super) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Relaxed);
    }

    pub(super) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// The number of workers in some state.
#[derive(Default)]
pub(super) struct Gauge(AtomicUsize);

impl Gauge {
    pub(super) fn during<T>(&self, body: impl FnOnce() -> T) -> T {
        self.0.fetch_add(1, Relaxed);
        let value = body();
        self.0.fetch_sub(1, Relaxed);
        value
    }
}
