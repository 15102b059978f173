//! Decides when events enter the pipeline, and measures how long they are in it.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Instant;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::report::Latency;

/// The most events that have entered and are not counted yet.
const IN_FLIGHT_MAX: u64 = 4_096;
/// Room for more is used in steps of this size, so that batches stay large.
const EVENTS_PER_STEP: u64 = 1_024;
/// The longest latency that the histogram tells apart.
const LATENCY_US_MAX: u64 = 600_000_000;

pub struct Load {
    events: u64,
    /// Events per second, or as many as possible.
    rate: Option<u64>,
    hold_at: u64,
    began: Option<Instant>,
    counted: u64,
    /// When each event in flight was due, in microseconds since `began`.
    due_us: VecDeque<u64>,
    latency: Histogram<u64>,
}

/// How far a run has come.
#[derive(Debug, Serialize, Deserialize)]
pub struct Figures {
    pub entered: u64,
    pub counted: u64,
    /// The halves that the source has handed out again.
    pub replayed: u64,
    pub latency: Option<Latency>,
}

impl Load {
    /// No event enters before [`run_until`](Self::run_until).
    pub fn new(events: u64, rate: Option<u64>) -> Self {
        let latency = Histogram::new_with_max(LATENCY_US_MAX, 3).expect("these bounds are valid");
        Self { events, rate, hold_at: 0, began: None, counted: 0, due_us: VecDeque::new(), latency }
    }

    pub fn run_until(&mut self, index: u64) {
        self.began.get_or_insert_with(Instant::now);
        self.hold_at = index.min(self.events);
    }

    /// Returns the events that enter now.
    pub fn admit(&mut self) -> Range<u64> {
        let (first, now_us) = (self.entered(), self.now_us());
        let room = self.counted - self.counted % EVENTS_PER_STEP + IN_FLIGHT_MAX;
        let offered = self.rate.map_or(u64::MAX, |rate| now_us.saturating_mul(rate) / 1_000_000);
        let admitted = first..room.min(offered).min(self.hold_at);
        // An event is due when the rate says, so that a late source counts as latency.
        let due_us = |index: u64| self.rate.map_or(now_us, |rate| index * 1_000_000 / rate);
        self.due_us.extend(admitted.clone().map(due_us));
        admitted
    }

    /// All events before `index` have left the pipeline.
    pub fn counted(&mut self, index: u64) {
        let now_us = self.now_us();
        while self.counted < index
            && let Some(due_us) = self.due_us.pop_front()
        {
            self.latency.saturating_record(now_us.saturating_sub(due_us).max(1));
            self.counted += 1;
        }
    }

    /// Whether all events that may enter have entered.
    pub fn is_holding(&self) -> bool {
        self.entered() >= self.hold_at
    }

    pub fn figures(&self, replayed: u64) -> Figures {
        let latency = Latency::of(&self.latency);
        Figures { entered: self.entered(), counted: self.counted, replayed, latency }
    }

    fn entered(&self) -> u64 {
        self.counted + self.due_us.len() as u64
    }

    fn now_us(&self) -> u64 {
        self.began.map_or(0, |began| began.elapsed().as_micros() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_enter_in_steps_as_others_leave_and_up_to_the_hold() {
        let mut load = Load::new(10_000, None);
        assert_eq!(load.admit(), 0..0);
        load.run_until(5_500);
        assert_eq!(load.admit(), 0..4_096);
        load.counted(1_023);
        assert!(load.admit().is_empty() && !load.is_holding());
        load.counted(2_048);
        assert_eq!(load.admit(), 4_096..5_500);
        assert!(load.is_holding());
    }
}
