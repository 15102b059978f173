//! How many replicas are needed: the peak of the recent need, so up soon and down slowly.

use std::collections::VecDeque;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Scaling {
    pub(crate) min: usize,
    pub(crate) max: usize,
    pub(crate) up_after: Duration,
    pub(crate) down_after: Duration,
}

pub(crate) struct Scaler {
    scaling: Scaling,
    /// When each number was last needed. Later entries are smaller, so there are at most `max + 1`.
    peaks: VecDeque<(Duration, usize)>,
    /// Since when more replicas than the wanted ones are needed, and the least need since then.
    shortage: Option<(Duration, usize)>,
}

impl Scaler {
    pub(crate) fn new(scaling: Scaling) -> Self {
        Self { scaling, peaks: VecDeque::new(), shortage: None }
    }

    pub(crate) fn range(&self) -> (usize, usize) {
        (self.scaling.min, self.scaling.max)
    }

    /// Returns the previous range.
    pub(crate) fn set_range(&mut self, (min, max): (usize, usize)) -> (usize, usize) {
        let previous = self.range();
        (self.scaling.min, self.scaling.max) = (min, max);
        previous
    }

    /// Records the need at `now`, in replicas.
    pub(crate) fn observe(&mut self, now: Duration, need: f64) {
        let need = self.lasting(now, (need.ceil() as usize).min(self.scaling.max));
        self.keep(now, need);
    }

    /// Wants this many replicas at once, until they have been unnecessary for long enough.
    pub(crate) fn keep(&mut self, now: Duration, need: usize) {
        let need = need.min(self.scaling.max);
        let down_after = self.scaling.down_after;
        self.peaks.retain(|&(at, peak)| peak > need && now.saturating_sub(at) < down_after);
        self.peaks.push_back((now, need));
    }

    pub(crate) fn wanted(&self) -> usize {
        self.peaks.front().map_or(0, |&(_, peak)| peak.min(self.scaling.max)).max(self.scaling.min)
    }

    /// Leaves out what has been needed only briefly. The first replica never waits.
    fn lasting(&mut self, now: Duration, need: usize) -> usize {
        let enough = self.wanted().max(1);
        if need <= enough {
            self.shortage = None;
            return need;
        }
        let (since, least) = self.shortage.get_or_insert((now, need));
        *least = need.min(*least);
        let is_lasting = now.saturating_sub(*since) >= self.scaling.up_after;
        self.shortage.take_if(|_| is_lasting).map_or(enough, |(_, least)| least)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_is_the_peak_of_the_window_within_the_range() {
        let mut random = fastrand::Rng::with_seed(1);
        let needs: Vec<f64> = (0..5_000).map(|_| random.f64().powi(12) * 30.0).collect();
        let down_after = Duration::from_secs(10);
        let mut scaler =
            Scaler::new(Scaling { min: 2, max: 20, up_after: Duration::ZERO, down_after });
        for (second, &need) in needs.iter().enumerate() {
            scaler.observe(Duration::from_secs(second as u64), need);
            let peak = needs[second.saturating_sub(9)..=second].iter().copied().fold(0.0, f64::max);
            assert_eq!(scaler.wanted(), (peak.ceil() as usize).clamp(2, 20), "second {second}");
        }
    }

    #[test]
    fn only_a_need_that_lasts_adds_replicas_but_the_first_one_starts_at_once() {
        let (up_after, down_after) = (Duration::from_secs(3), Duration::from_secs(60));
        let mut scaler = Scaler::new(Scaling { min: 0, max: 8, up_after, down_after });
        let wanted = (0..).zip([0.0, 5.0, 5.0, 1.0, 4.0, 3.0, 6.0, 6.0]).map(|(second, need)| {
            scaler.observe(Duration::from_secs(second), need);
            scaler.wanted()
        });
        assert_eq!(Vec::from_iter(wanted), [0, 1, 1, 1, 1, 1, 1, 3]);
    }
}
