//! The figures of a node over the last ten minutes, one sample for each second.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use mobula_resources::process::roster::Census;
use rustix::time::{ClockId, clock_gettime};

use crate::report::{HISTORY, KindRow, Sample, now_us};

#[derive(Default)]
pub(super) struct History {
    samples: VecDeque<Sample>,
    previous: Option<Totals>,
}

#[derive(Clone, Copy)]
struct Totals {
    at: Instant,
    handled: u64,
    cpu: Duration,
}

impl History {
    /// `children` has the child processes of the node, if there are any. They count for it.
    pub(super) fn sample(&mut self, kinds: &[KindRow], children: Option<&Census>) {
        let handled = kinds.iter().map(|kind| kind.handled).sum();
        let now = Totals { at: Instant::now(), handled, cpu: cpu_time() };
        let before = self.previous.replace(now).unwrap_or(now);
        let seconds = (now.at - before.at).as_secs_f64().max(1e-3);
        let own_cpu_milli =
            (now.cpu.saturating_sub(before.cpu).as_secs_f64() * 1e3 / seconds) as u64;
        let processes = children.iter().flat_map(|census| &census.processes);
        self.push(Sample {
            unix_s: now_us() / 1_000_000,
            actors: kinds.iter().map(|kind| kind.actors).sum(),
            messages_per_s: ((handled - before.handled) as f64 / seconds).round() as u64,
            cpu_milli: own_cpu_milli + processes.map(|process| process.cpu_milli).sum::<u64>(),
            memory_bytes: children
                .map(|census| census.memory_bytes)
                .or_else(resident_bytes)
                .unwrap_or(0),
            failures: kinds.iter().map(|kind| kind.failures).sum(),
        });
    }

    pub(super) fn latest(&self) -> Sample {
        self.samples.back().copied().unwrap_or_default()
    }

    pub(super) fn recent_failures(&self) -> u64 {
        self.latest().failures - self.samples.front().map_or(0, |oldest| oldest.failures)
    }

    /// Returns one sample for each multiple of `step_s`, so that the samples of all nodes line up.
    pub(super) fn averages(&mut self, step_s: u64) -> Vec<Sample> {
        let start = |sample: &Sample| sample.unix_s - sample.unix_s % step_s.max(1);
        let average = |samples: &[Sample]| {
            let mean =
                |of: fn(&Sample) -> u64| samples.iter().map(of).sum::<u64>() / samples.len() as u64;
            Some(Sample {
                unix_s: start(samples.first()?),
                messages_per_s: mean(|sample| sample.messages_per_s),
                cpu_milli: mean(|sample| sample.cpu_milli),
                ..*samples.last()?
            })
        };
        let steps = self.samples.make_contiguous().chunk_by(|a, b| start(a) == start(b));
        steps.filter_map(average).collect()
    }

    fn push(&mut self, sample: Sample) {
        if self.samples.len() as u64 == HISTORY.as_secs() {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
    }
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

fn resident_bytes() -> Option<u64> {
    mobula_platform::usage::sample().resident_bytes(std::process::id().cast_signed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_minutes_are_kept_and_averaged() {
        let mut history = History::default();
        for unix_s in 0..1_000 {
            history.push(Sample { unix_s, messages_per_s: unix_s % 2 * 10, ..Sample::default() });
        }
        let averages = history.averages(10);
        assert_eq!((averages.len(), averages[0].unix_s, averages[0].messages_per_s), (60, 400, 5));
    }
}
