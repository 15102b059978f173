//! The rate, the errors and the latency of the requests of about the last minute.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use sketches_ddsketch::{Config, DDSketch};

const WINDOW: Duration = Duration::from_secs(60);
/// Old requests are forgotten in steps of this length.
const STEP: Duration = Duration::from_secs(5);

/// The oldest step comes first.
#[derive(Default)]
pub(crate) struct Traffic(VecDeque<Step>);

#[derive(Debug, Default, PartialEq)]
pub(crate) struct TrafficSummary {
    pub(crate) requests: u64,
    /// The requests that failed, were refused, or were answered with a status of 500 or more.
    pub(crate) errors: u64,
    pub(crate) requests_per_s: f64,
    /// From arrival to answer; `None` if no request was answered.
    pub(crate) p99: Option<Duration>,
}

struct Step {
    began: Instant,
    unanswered: u64,
    error_answers: u64,
    /// In seconds, with an error of 1 % at most.
    answer_times: DDSketch,
}

impl Traffic {
    /// Adds the requests that have ended since the last call.
    pub(crate) fn add(&mut self, answer_times: &[Duration], unanswered: u64, now: Instant) {
        let step = self.step(now);
        step.unanswered += unanswered;
        answer_times.iter().for_each(|time| step.answer_times.add(time.as_secs_f64()));
    }

    /// Notes that one of the answers was an error.
    pub(crate) fn add_error_answer(&mut self, now: Instant) {
        self.step(now).error_answers += 1;
    }

    pub(crate) fn summary(&self, now: Instant) -> TrafficSummary {
        let steps = || self.0.iter().filter(|step| now - step.began < WINDOW);
        let mut times = DDSketch::new(Config::defaults());
        for step in steps() {
            // Only sketches with different settings cannot be merged.
            let _ = times.merge(&step.answer_times);
        }
        let unanswered: u64 = steps().map(|step| step.unanswered).sum();
        let errors = unanswered + steps().map(|step| step.error_answers).sum::<u64>();
        // An error answer is noted at once, and its time only at the end of the interval.
        let requests = errors.max(unanswered + times.count() as u64);
        let seconds = steps().next().map_or(0.0, |first| (now - first.began).as_secs_f64());
        let p99 = p99(&times);
        TrafficSummary { requests, errors, requests_per_s: requests as f64 / seconds.max(1.0), p99 }
    }

    fn step(&mut self, now: Instant) -> &mut Step {
        if self.0.back().is_none_or(|last| now - last.began >= STEP) {
            self.0.retain(|step| now - step.began < WINDOW);
            let answer_times = DDSketch::new(Config::defaults());
            self.0.push_back(Step { began: now, unanswered: 0, error_answers: 0, answer_times });
        }
        let last = self.0.len() - 1;
        &mut self.0[last]
    }
}

/// The sketch rounds a rank down, which would hide the slowest of a few requests.
pub(super) fn p99(times: &DDSketch) -> Option<Duration> {
    let count = times.count() as f64;
    let rank = (0.99 * count).ceil() - 0.5;
    let quantile = (rank / (count - 1.0)).clamp(0.0, 1.0);
    times.quantile(quantile).ok().flatten().map(Duration::from_secs_f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_figures_cover_the_last_minute() {
        let (mut traffic, start) = (Traffic::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let times: Vec<_> = (1..=100).map(Duration::from_millis).collect();
        (0..10).for_each(|second| traffic.add(&times, 2, at(second)));
        traffic.add_error_answer(at(9));
        let TrafficSummary { requests, errors, requests_per_s, p99 } = traffic.summary(at(10));
        assert_eq!((requests, errors, requests_per_s), (1_020, 21, 102.0));
        assert!(p99.unwrap().abs_diff(Duration::from_millis(99)) < Duration::from_millis(2));
        assert_eq!(traffic.summary(at(62)).requests, 510);
        assert_eq!(traffic.summary(at(70)), TrafficSummary::default());
    }

    #[test]
    fn the_p99_of_a_few_requests_is_the_slowest() {
        let (mut traffic, now) = (Traffic::default(), Instant::now());
        for millis in [20, 1_000] {
            traffic.add(&[Duration::from_millis(millis)], 0, now);
            assert_eq!(traffic.summary(now).p99, Some(Duration::from_millis(millis)));
        }
    }
}
