//! Counts how often timers and their results fail, separately for each piece of code that they pass.
//!
//! They cannot be read again as a record can, and they may be far fewer than the records, so a share of the records
//! says nothing about them.

use serde::{Deserialize, Serialize};

use super::Refusal;
use crate::batch::Batch;

/// How the timers of a stage, or the results that have reached a handler or a step, have fared in a round.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) tried: u64,
    pub(crate) failed: u64,
    /// Timers or results that an operator has set aside do not count as failed.
    pub(crate) skipped: u64,
    /// Where and why the first timer or result has failed.
    pub(crate) example: Option<String>,
}

/// What a thread has begun since its last report.
#[derive(Default)]
pub(crate) struct Tallies {
    /// The number of timers that have fired.
    pub(crate) timers: u64,
    /// For each handler or step, the number of results that it has got.
    steps: Vec<u64>,
    /// For each time that a handler or step has begun, the number of refusals before it and the index of its tally.
    beginnings: Vec<(usize, usize)>,
    /// The number of handlers and steps that the current piece of the round has passed.
    passed: usize,
}

impl Tallies {
    pub(super) fn begin_step(&mut self, events: Option<&Batch>, refusals: usize) {
        self.steps.resize(self.steps.len().max(self.passed + 1), 0);
        self.steps[self.passed] += events.map_or(0, |events| events.count_from_timers() as u64);
        self.passed += 1;
        self.beginnings.push((refusals, self.passed));
    }

    /// Notes that the same steps begin again.
    pub(crate) fn begin_piece(&mut self) {
        self.passed = 0;
    }

    /// Returns the tally of the timers, and then that of each step. A stage has the same steps in every round.
    pub(crate) fn conclude(self, refusals: &[Refusal]) -> Vec<Tally> {
        let tried = [self.timers].into_iter().chain(self.steps);
        let mut tallies: Vec<_> = tried.map(|tried| Tally { tried, ..Tally::default() }).collect();
        for (index, refusal) in refusals.iter().enumerate() {
            let Refusal { stamp, reason, .. } = refusal;
            let tally = if stamp.is_timer() {
                &mut tallies[0]
            } else if stamp.follows_from_timer() {
                let begun = self.beginnings.iter().rfind(|(before, _)| *before <= index);
                &mut tallies[begun.map_or(0, |(_, step)| *step)]
            } else {
                continue;
            };
            if refusal.is_skipped() {
                tally.skipped += 1;
            } else {
                tally.failed += 1;
                tally.example.get_or_insert_with(|| format!("at {stamp}, {reason:.300}"));
            }
        }
        tallies
    }
}
