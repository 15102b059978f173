//! Lets another thread see which event the user's code is handling, so that a slow one can be named.
//!
//! Handlers are often faster than a lock, so a usual stamp is written to atomics. They are read only
//! when they have not changed for a long time.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::Duration;

use parking_lot::Mutex;

use super::Remark;
use crate::batch::{Cause, PartitionId, Place, Stamp};
use crate::error::{Halt, Repair};
use crate::limits::{DEADLINE_DEFAULT, STALL_AFTER};

/// The length of a path that fits beside its length in one number.
const SHORT_PATH: usize = 7;
const IS_LONG: u64 = u64::MAX;

#[derive(Default)]
pub(crate) struct Watch {
    /// What the thread is doing, and the turn at which it has begun that.
    code: Mutex<Option<(Task, u64)>>,
    /// The number of events that were begun.
    turn: AtomicU64,
    time: AtomicI64,
    offset: AtomicU64,
    partition: AtomicU64,
    path: AtomicU64,
    long: Mutex<Option<Stamp>>,
}

#[derive(Clone)]
enum Task {
    /// Some code has a batch.
    Batch(String, Place),
    /// The read with this id is being answered for a key.
    Read(u64, String),
}

/// The time in which a thread has a task.
pub(crate) struct Watched<'a>(&'a Watch);

impl Watch {
    pub(crate) fn begin(&self, code: &str, place: Place) -> Watched<'_> {
        self.watch(Task::Batch(code.to_owned(), place))
    }

    pub(crate) fn begin_read(&self, id: u64, key: &str) -> Watched<'_> {
        self.watch(Task::Read(id, key.to_owned()))
    }

    /// Says that the user's code is about to run for the read.
    pub(crate) fn enter_read(&self) {
        self.turn.fetch_add(1, Relaxed);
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
        self.code.lock().as_ref().filter(|(_, first)| *first < turn).map(|_| turn)
    }

    /// Returns the code that is handling an event, and the stamp by which that is skipped.
    pub(crate) fn culprit(&self) -> Option<(String, Stamp)> {
        let (Task::Batch(code, place), _) = self.code.lock().clone()? else { return None };
        Some((code, self.stamp()?.at(place)))
    }

    /// Returns the halt for code that has outlasted the deadline, and the id of its read if it is a view. Only a
    /// view has a deadline by default.
    pub(crate) fn overdue(&self, deadline: Option<Duration>) -> Option<(Halt, Option<u64>)> {
        let (task, _) = self.code.lock().clone()?;
        let why = missed(deadline.unwrap_or(DEADLINE_DEFAULT));
        Some(match task {
            Task::Batch(..) if deadline.is_none() => return None,
            Task::Batch(code, place) => {
                let repair = Some(Repair::SkipEvent(self.stamp()?.at(place)));
                (Halt::Stuck { reason: format!("in {code}, {why}"), repair }, None)
            }
            // Readers must not be able to make a stream stuck.
            Task::Read(id, key) => {
                (Halt::Transient(format!("in the `view` of {key:?}, {why}")), Some(id))
            }
        })
    }

    fn watch(&self, task: Task) -> Watched<'_> {
        *self.code.lock() = Some((task, self.turn.load(Relaxed)));
        Watched(self)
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
    /// Whether the status has been told that it takes long.
    is_named: bool,
}

impl<T: PartialEq> Stopwatch<T> {
    pub(crate) fn new() -> Self {
        Self { doing: None, elapsed: Duration::ZERO, is_named: false }
    }

    /// Takes what the code is doing after a pause.
    pub(crate) fn look(&mut self, doing: Option<T>, pause: Duration) {
        let is_same = doing.is_some() && doing == self.doing;
        self.elapsed = if is_same { self.elapsed + pause } else { Duration::ZERO };
        self.doing = doing;
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.elapsed
    }

    /// Returns a remark if the code has just begun or ceased to be slow.
    pub(crate) fn remark(
        &mut self,
        culprit: impl FnOnce() -> Option<(String, Stamp)>,
    ) -> Option<Remark> {
        let is_slow = self.elapsed >= STALL_AFTER;
        let has_changed = std::mem::replace(&mut self.is_named, is_slow) != is_slow;
        has_changed.then(|| Remark::Lingers(is_slow.then(culprit).flatten()))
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
