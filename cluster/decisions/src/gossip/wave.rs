//! Recognises a wave of joins in a large cluster.
//!
//! Every member learns of every join. If each join were spread as fast as a death, a growing cluster
//! would keep all of its members busy. During a wave, joins travel with the probes instead.

use std::time::Duration;

use crate::machine::Time;

/// Joins that are further apart than this never add up to a wave.
const INTERVAL: Duration = Duration::from_millis(500);
/// The number of joins beyond that rate at which a wave begins.
const BURST: u32 = 48;
/// A wave ends at most this long after its last join.
const ENDS_WITHIN: Duration = Duration::from_secs(6);

/// A leaky bucket of recent joins.
#[derive(Debug)]
pub(super) struct Wave {
    empty_at: Time,
}

impl Wave {
    pub(super) fn new() -> Self {
        Self { empty_at: Time(0) }
    }

    pub(super) fn count_join(&mut self, now: Time) {
        let full = now.after(INTERVAL * BURST + ENDS_WITHIN);
        self.empty_at = self.empty_at.max(now).after(INTERVAL).min(full);
    }

    pub(super) fn is_active(&self, now: Time) -> bool {
        self.empty_at > now.after(INTERVAL * BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_joins(count: u32, apart: Duration) -> (Wave, Time) {
        let mut wave = Wave::new();
        (1..=count).for_each(|join| wave.count_join(Time(0).after(apart * join)));
        (wave, Time(0).after(apart * count))
    }

    #[test]
    fn few_or_slow_joins_are_no_wave() {
        for (wave, now) in [after_joins(BURST, Duration::ZERO), after_joins(10_000, INTERVAL)] {
            assert!(!wave.is_active(now));
        }
    }

    #[test]
    fn even_a_long_wave_ends_soon_after_its_last_join() {
        let (wave, now) = after_joins(10_000, INTERVAL / 4);
        assert!(wave.is_active(now));
        assert!(!wave.is_active(now.after(ENDS_WITHIN)));
    }
}
