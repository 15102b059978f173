//! Counts and run times by task name.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};

use crate::limits::NAMES_MAX;

/// Four buckets for each power of two keep percentiles within 10 %.
const BUCKETS_PER_OCTAVE: f64 = 4.0;
/// Enough for 12 days in microseconds.
const BUCKETS: usize = 160;

/// The tasks of one name that one node has started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TaskStatus {
    /// The name of the tasks.
    pub name: String,
    /// Tasks whose arguments do not exist yet.
    pub waiting_for_arguments: u64,
    /// Tasks that wait for free capacity, or for their actor.
    pub waiting_for_room: u64,
    /// What the tasks that wait for room lack, according to the latest placement; empty if none waits.
    pub missing: String,
    /// Tasks that were handed to a node or thread.
    pub running: u64,
    /// Tasks with a result.
    pub done: u64,
    /// Tasks with an error. Cancelled tasks are not counted.
    pub failed: u64,
    /// Attempts that were repeated after the loss of a process, a node or a result.
    pub retried: u64,
    /// Results that were computed again and differed from the lost ones.
    pub differed: u64,
    /// The median run time in microseconds.
    pub p50_us: u64,
    /// The 99th percentile of the run time in microseconds.
    pub p99_us: u64,
}

#[derive(Debug, Default)]
pub(crate) struct StatsTable(RwLock<BTreeMap<String, Arc<Stats>>>);

/// `phases` comes first, so that it shares a cache line with the count of the `Arc`.
#[derive(Debug)]
#[repr(C)]
pub(crate) struct Stats {
    phases: [AtomicU64; 3],
    failed: AtomicU64,
    pub(crate) retried: AtomicU64,
    pub(crate) differed: AtomicU64,
    pub(crate) missing: Mutex<String>,
    run_times: [AtomicU64; BUCKETS],
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Phase {
    Arguments,
    Room,
    Running,
}

/// Counts one task in its current phase until it is dropped.
#[derive(Debug)]
pub(crate) struct Progress {
    stats: Arc<Stats>,
    phase: Phase,
}

impl StatsTable {
    pub(crate) fn of(&self, name: &str) -> Arc<Stats> {
        if let Some(stats) = self.0.read().get(name) {
            return stats.clone();
        }
        let mut table = self.0.write();
        let name = if table.len() < NAMES_MAX { name } else { "(others)" };
        table.entry(name.to_owned()).or_insert_with(|| Arc::new(Stats::new())).clone()
    }

    pub(crate) fn status(&self) -> Vec<TaskStatus> {
        self.0.read().iter().map(|(name, stats)| stats.status(name)).collect()
    }
}

impl Stats {
    pub(crate) fn new() -> Self {
        Self {
            phases: Default::default(),
            failed: AtomicU64::new(0),
            retried: AtomicU64::new(0),
            differed: AtomicU64::new(0),
            missing: Mutex::default(),
            run_times: std::array::from_fn(|_| AtomicU64::new(0)),
        }
    }

    pub(crate) fn count_done(&self, took: Duration) {
        let bucket = ((took.as_secs_f64() * 1e6).max(1.0).log2() * BUCKETS_PER_OCTAVE) as usize;
        self.run_times[bucket.min(BUCKETS - 1)].fetch_add(1, Relaxed);
    }

    fn status(&self, name: &str) -> TaskStatus {
        let [arguments, room, running] = self.phases.each_ref().map(|count| count.load(Relaxed));
        let run_times = self.run_times.each_ref().map(|count| count.load(Relaxed));
        TaskStatus {
            name: name.to_owned(),
            waiting_for_arguments: arguments,
            waiting_for_room: room,
            missing: if room > 0 { self.missing.lock().clone() } else { String::new() },
            running,
            done: run_times.iter().sum(),
            failed: self.failed.load(Relaxed),
            retried: self.retried.load(Relaxed),
            differed: self.differed.load(Relaxed),
            p50_us: percentile(&run_times, 50),
            p99_us: percentile(&run_times, 99),
        }
    }
}

impl Progress {
    pub(crate) fn new(stats: Arc<Stats>, phase: Phase) -> Self {
        stats.phases[phase as usize].fetch_add(1, Relaxed);
        Self { stats, phase }
    }

    pub(crate) fn enter(&mut self, phase: Phase) {
        self.stats.phases[phase as usize].fetch_add(1, Relaxed);
        self.stats.phases[self.phase as usize].fetch_sub(1, Relaxed);
        self.phase = phase;
    }

    pub(crate) fn finish<T, E>(self, result: &Result<T, E>, took: Duration) {
        match result {
            Ok(_) => self.stats.count_done(took),
            Err(_) => drop(self.stats.failed.fetch_add(1, Relaxed)),
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.stats.phases[self.phase as usize].fetch_sub(1, Relaxed);
    }
}

fn percentile(buckets: &[u64], percent: u64) -> u64 {
    let rank = (buckets.iter().sum::<u64>() * percent).div_ceil(100).max(1);
    let mut seen = 0;
    let bucket = buckets.iter().position(|count| {
        seen += count;
        seen >= rank
    });
    bucket.map_or(0, |bucket| ((bucket as f64 + 0.5) / BUCKETS_PER_OCTAVE).exp2() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_within_a_tenth() {
        let table = StatsTable::default();
        for ms in 1..=1_000 {
            let progress = Progress::new(table.of("a"), Phase::Running);
            progress.finish(&Ok::<_, ()>(()), Duration::from_millis(ms));
        }
        let status = table.status().remove(0);
        assert_eq!((status.done, status.running), (1_000, 0));
        assert!(status.p50_us.abs_diff(500_000) < 50_000, "{status:?}");
        assert!(status.p99_us.abs_diff(990_000) < 99_000, "{status:?}");
    }
}
