//! Decides when a checkpoint is taken and what it contains, and cuts it into parts.
//!
//! A checkpoint has the keys that have changed, and all keys of a few shards. These take turns, at a pace that
//! follows the changes, so that old parts can be deleted and no checkpoint has to store everything.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::format::{Checkpoint, SHARDS, Section, Shards, Tick, Totals};

/// The size from which a part is full. Rounds wait while one is committed.
const PART_BYTES: usize = 512 << 10;
/// The least number of shards that a checkpoint stores whole.
const WHOLE_SHARDS_MIN: u64 = 4;
/// The longest pause that the cost of a checkpoint causes. An outage must not count as its cost.
const PAUSE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Checkpoints {
    interval: Duration,
    due: Instant,
    /// The size of the last checkpoint.
    bytes: u64,
    phase: Phase,
}

enum Phase {
    Between,
    /// Its round has begun.
    Ordered,
    Storing(Box<Storing>),
}

struct Storing {
    checkpoint: Checkpoint,
    sections: VecDeque<Section>,
    began: Instant,
    encoding: Duration,
}

impl Checkpoints {
    pub(super) fn new(interval: Duration, now: Instant) -> Self {
        let interval = interval.min(Duration::from_secs(u32::MAX.into()));
        Self { interval, due: now + interval, bytes: 0, phase: Phase::Between }
    }

    pub(super) fn is_under_way(&self) -> bool {
        !matches!(self.phase, Phase::Between)
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        now >= self.due
    }

    /// Returns the shards that the next checkpoint stores whole.
    pub(super) fn next_shards(&self, last: &Checkpoint, state_bytes: u64) -> Shards {
        let Shards { first, count } = last.tick.checkpoint.unwrap_or_default();
        // This settles where the whole shards are as large as the changes.
        let pace = SHARDS as u64 * self.bytes / (2 * state_bytes).max(1);
        Shards {
            first: first.wrapping_add(count as u8),
            count: pace.clamp(WHOLE_SHARDS_MIN, SHARDS as u64) as u16,
        }
    }

    pub(super) fn begin(&mut self) {
        self.phase = Phase::Ordered;
    }

    /// Takes the sections, which each worker has needed the time `encoding` for.
    pub(super) fn store(
        &mut self,
        checkpoint: Checkpoint,
        sections: Vec<Section>,
        encoding: Duration,
        now: Instant,
    ) {
        self.bytes = sections.iter().map(|section| section.bytes() as u64).sum();
        self.phase = Phase::Storing(Box::new(Storing {
            checkpoint,
            sections: sections.into(),
            began: now,
            encoding,
        }));
    }

    pub(super) fn next_part(&mut self, now: Instant) -> Option<(i64, Vec<Section>)> {
        let Phase::Storing(storing) = &mut self.phase else { return None };
        let (mut part, mut bytes) = (Vec::new(), 0);
        while bytes < PART_BYTES
            && let Some(section) = storing.sections.pop_front()
        {
            bytes += section.bytes();
            part.push(section);
        }
        if part.is_empty() {
            return None;
        }
        // Checkpoints get at most a fifth of the time.
        let cost = storing.encoding + (now - storing.began);
        self.due = now + self.interval.max((4 * cost).min(PAUSE_MAX));
        storing.checkpoint.parts.end += 1;
        Some((storing.checkpoint.parts.end - 1, part))
    }

    /// Returns the checkpoint once all its parts were taken and all sinks have its round.
    pub(super) fn finish(&mut self, delivered: u64) -> Option<Checkpoint> {
        match std::mem::replace(&mut self.phase, Phase::Between) {
            Phase::Storing(it)
                if it.sections.is_empty() && it.checkpoint.tick.number <= delivered =>
            {
                Some(it.checkpoint)
            }
            phase => {
                self.phase = phase;
                None
            }
        }
    }
}

/// Returns the checkpoint of a round, still without parts, if it has one.
pub(super) fn successor(last: &Checkpoint, tick: Tick, totals: &Totals) -> Option<Checkpoint> {
    let (whole, first) = (tick.checkpoint?, last.parts.end);
    let shards = (0..=u8::MAX).zip(&last.shards_since);
    let shards_since =
        shards.map(|(shard, since)| if whole.contains(shard) { first } else { *since }).collect();
    Some(Checkpoint {
        tick,
        taken_at: None,
        parts: first..first,
        shards_since,
        totals: totals.clone(),
    })
}
