//! The events of a reader that wait for the watermark.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::batch::{self, AnyEvents, Batch, Event, Events, PartitionId, Stamp, typed};
use crate::format::Section;
use crate::steps::Holdings;
use crate::time::Millis;

/// About what a waiting event needs beside its record.
const OVERHEAD_BYTES: usize = 150;

/// Events of one partition, and their records in the same order. Checkpoints and archives store records.
pub(super) struct Run {
    pub(super) partition: PartitionId,
    pub(super) events: Batch,
    pub(super) records: Events<Bytes>,
}

impl Run {
    /// Passes the stamp and the record of each event to `keep`, which may change the times or drop the event.
    /// Afterwards, each record has the times of its event.
    pub(super) fn review(&mut self, mut keep: impl FnMut(&mut Stamp, &Event<Bytes>) -> bool) {
        let (records, mut next, mut kept) = (self.records.make_contiguous(), 0, 0);
        self.events.review(&mut |stamp| {
            let record = &mut records[next];
            let is_kept = keep(stamp, record);
            record.stamp.time = stamp.time;
            if stamp.own_time() != stamp.time {
                record.stamp.set_own_time(stamp.own_time());
            }
            if is_kept && kept < next {
                records.swap(kept, next);
            }
            (next, kept) = (next + 1, kept + usize::from(is_kept));
            is_kept
        });
        self.records.truncate(kept);
    }

    fn times(&self) -> impl Iterator<Item = Millis> {
        self.records.iter().map(|record| record.stamp.time)
    }
}

#[derive(Default)]
pub(super) struct Held {
    /// Sorted runs, by their earliest time and a number of their own.
    runs: BTreeMap<(Millis, u64), Run>,
    /// The runs that were added since the last release, and are not sorted yet.
    fresh: Vec<Run>,
    added: u64,
    bytes: usize,
}

impl Held {
    pub(super) fn add(&mut self, run: Run) {
        self.bytes += run.records.iter().map(footprint).sum::<usize>();
        self.fresh.push(run);
    }

    /// Returns the events up to a time in order, and their records.
    pub(super) fn release(&mut self, until: Millis) -> (Option<Batch>, Vec<Events<Bytes>>) {
        let mut runs = std::mem::take(&mut self.fresh);
        // Most runs leave as a whole in their first round, and then the order of their records does not matter.
        for run in runs.iter_mut().filter(|run| run.times().any(|time| time > until)) {
            run.events.sort();
            run.records.sort();
        }
        runs.extend(self.runs.extract_if(..=(until, u64::MAX), |_, _| true).map(|(_, run)| run));
        let (mut due, mut released) = (Vec::new(), Vec::new());
        for mut run in runs {
            let count = run.records.partition_point(|record| record.stamp.time <= until);
            if count > 0 {
                let records = typed::<Bytes>(run.records.take_first(count));
                self.bytes -= records.iter().map(footprint).sum::<usize>();
                due.push(run.events.take_first(count));
                released.push(records);
            }
            self.insert(run);
        }
        (batch::merged(due), released)
    }

    pub(super) fn save(&self) -> impl Iterator<Item = Section> {
        self.runs.values().chain(&self.fresh).flat_map(|run| {
            let (mut timely, mut late) = (Vec::new(), Vec::new());
            for Event { stamp, value } in &run.records {
                match stamp.own_time() {
                    own if own == stamp.time => timely.push((own, stamp.offset, value.clone())),
                    own => late.push((stamp.time, own, stamp.offset, value.clone())),
                }
            }
            let late = (!late.is_empty()).then_some(Section::HeldLate(run.partition, late));
            [Section::Held(run.partition, timely)].into_iter().chain(late)
        })
    }

    pub(super) fn holdings(&self) -> Holdings {
        let earliest = self.runs.keys().next().map(|key| key.0);
        Holdings {
            keys: 0,
            bytes: self.bytes as u64,
            due: self.fresh.iter().flat_map(Run::times).chain(earliest).min(),
            sweep_at: None,
        }
    }

    fn insert(&mut self, run: Run) {
        if let Some(first) = run.records.front() {
            self.added += 1;
            self.runs.insert((first.stamp.time, self.added), run);
        }
    }
}

fn footprint(record: &Event<Bytes>) -> usize {
    record.value.len() + OVERHEAD_BYTES
}
