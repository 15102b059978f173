//! Lets another thread see which event the user's code is handling, so that a deadline can name it.
//!
//! Handlers are often faster than a lock, so a usual stamp is written to atomics. They are read only
//! when they have not changed for a long time.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::Duration;

use parking_lot::Mutex;

use crate::batch::{Cause, PartitionId, Place, Stamp};
use crate::error::{Halt, Repair};

/// The length of a path that fits beside its length in one number.
const SHORT_PATH: usize = 7;
const IS_LONG: u64 = u64::MAX;

#[derive(Default)]
pub(crate) struct Watch {
    /// The code that has a batch, and the turn at which it has got that.
    code: Mutex<Option<(String, Place, u64)>>,
    /// The number of events that were begun.
    turn: AtomicU64,
    time: AtomicI64,
    offset: AtomicU64,
    partition: AtomicU64,
    path: AtomicU64,
    long: Mutex<Option<Stamp>>,
}

/// The time in which some code has a batch.
pub(crate) struct Watched<'a>(&'a Watch);

impl Watch {
    pub(crate) fn begin(&self, code: &str, place: Place) -> Watched<'_> {
        *self.code.lock() = Some((code.to_owned(), place, self.turn.load(Relaxed)));
        Watched(self)
    }

    #[inline]
    pub(crate) fn enter(&self, stamp: &Stamp) {
        match stamp.partition().filter(|_| stamp.path().len() <= SHORT_PATH) {
            Some(PartitionId { source, number }) => {
                let path = stamp.path().iter().fold(1, |all, it| all << 8 | u64::from(*it));
                self.time.store(stamp.time, Relaxed);
                self.offset.store(stamp.offset, Relaxed);
                self.partition.store(u64::from(source) << 16 | u64::from(number), Relaxed);
                self.path.store(path, Relaxed);
            }
            None => {
                *self.long.lock() = Some(stamp.clone());
                self.path.store(IS_LONG, Relaxed);
            }
        }
        self.turn.store(self.turn.load(Relaxed) + 1, Relaxed);
    }

    /// Returns a number that changes with each event, or `None` while no event is being handled.
    pub(crate) fn turn(&self) -> Option<u64> {
        let turn = self.turn.load(Relaxed);
        self.code.lock().as_ref().filter(|(.., first)| *first < turn).map(|_| turn)
    }

    /// Returns the halt for the current event, which has outlasted the deadline.
    pub(crate) fn overdue(&self, deadline: Duration) -> Option<Halt> {
        let (code, place, _) = self.code.lock().clone()?;
        let stamp = self.stamp()?;
        Some(Halt::Stuck {
            reason: format!("at {stamp}, in {code}, {}", missed(deadline)),
            repair: Some(Repair::SkipEvent(stamp.at(place))),
        })
    }

    fn stamp(&self) -> Option<Stamp> {
        let (path, partition) = (self.path.load(Relaxed), self.partition.load(Relaxed));
        if path == IS_LONG {
            return self.long.lock().clone();
        }
        let from = PartitionId { source: (partition >> 16) as u16, number: partition as u16 };
        let path = &path.to_be_bytes()[path.leading_zeros() as usize / 8 + 1..];
        let (time, offset) = (self.time.load(Relaxed), self.offset.load(Relaxed));
        Some(Stamp::of_parts(time, Cause::Record(from), offset, path))
    }
}

impl Drop for Watched<'_> {
    fn drop(&mut self) {
        *self.0.code.lock() = None;
    }
}

/// Measures for how long code has been doing the same. It counts pauses and not the clock, so that a machine
/// that was suspended blames no event.
pub(crate) struct Stopwatch<T> {
    doing: Option<T>,
    elapsed: Duration,
}

impl<T: PartialEq> Stopwatch<T> {
    pub(crate) fn new() -> Self {
        Self { doing: None, elapsed: Duration::ZERO }
    }

    /// Takes what the code is doing after a [`pause_for`] the deadline, and returns whether that has passed.
    pub(crate) fn is_over(&mut self, doing: Option<T>, deadline: Duration) -> bool {
        let is_same = doing.is_some() && doing == self.doing;
        self.elapsed = if is_same { self.elapsed + pause_for(deadline) } else { Duration::ZERO };
        self.doing = doing;
        self.elapsed >= deadline
    }
}

/// Returns the time between two looks at code with this deadline.
pub(crate) fn pause_for(deadline: Duration) -> Duration {
    (deadline / 4).clamp(Duration::from_millis(1), Duration::from_secs(1))
}

/// Says that code has outlasted the deadline.
pub(crate) fn missed(deadline: Duration) -> String {
    format!("the code has not returned within {deadline:?}: correct it, or raise `deadline`")
}
