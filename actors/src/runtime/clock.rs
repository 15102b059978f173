//! The clock for deadlines.
//!
//! On Linux this is the coarse clock of the kernel, which takes about five nanoseconds to read
//! instead of twenty-five for the exact one. With the feature `test-util`, and on other systems, it
//! is the clock of tokio, so that a paused runtime also pauses deadlines.
//!
//! Invariant **CC-1**: the clock is never ahead of the exact clock, and at most [`LAG_MAX`] behind
//! it.

use std::ops::Add;
use std::time::{Duration, Instant};

pub(crate) use reading::LAG_MAX;

/// A point in time within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment(reading::Reading);

impl Moment {
    #[inline]
    pub(crate) fn now() -> Self {
        Self(reading::now())
    }

    /// Returns the time since `earlier`, or zero if `earlier` is later.
    #[inline]
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(reading::nanos_between(earlier.0, self.0))
    }

    /// Like [`Moment::since`], in whole milliseconds.
    #[inline]
    pub(crate) fn millis_since(self, earlier: Self) -> u64 {
        reading::nanos_between(earlier.0, self.0) / 1_000_000
    }
}

impl Add<Duration> for Moment {
    type Output = Self;

    #[inline]
    fn add(self, after: Duration) -> Self {
        Self(reading::add(self.0, after))
    }
}

/// Returns the time of the exact clock. It is the clock of tokio, so that a paused runtime pauses
/// it too.
pub(crate) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

#[cfg(all(target_os = "linux", not(any(test, feature = "test-util"))))]
use coarse as reading;
#[cfg(not(all(target_os = "linux", not(any(test, feature = "test-util")))))]
use exact as reading;

#[cfg(all(target_os = "linux", any(test, not(feature = "test-util"))))]
mod coarse {
    use std::time::Duration;

    use rustix::time::{ClockId, clock_gettime};

    /// Nanoseconds since the machine was started.
    pub(super) type Reading = u64;

    /// One tick of a kernel with 100 ticks per second; most have more.
    pub(crate) const LAG_MAX: Duration = Duration::from_millis(10);

    #[inline]
    pub(super) fn now() -> Reading {
        read(ClockId::MonotonicCoarse)
    }

    #[inline]
    pub(super) fn read(clock: ClockId) -> Reading {
        let now = clock_gettime(clock);
        // Neither is negative, since the clock starts at zero.
        now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
    }

    #[inline]
    pub(super) fn add(reading: Reading, after: Duration) -> Reading {
        reading.saturating_add(u64::try_from(after.as_nanos()).unwrap_or(u64::MAX))
    }

    #[cfg_attr(test, expect(dead_code, reason = "tests pause the exact clock"))]
    #[inline]
    pub(super) fn nanos_between(earlier: Reading, later: Reading) -> u64 {
        later.saturating_sub(earlier)
    }
}

#[cfg(not(all(target_os = "linux", not(any(test, feature = "test-util")))))]
mod exact {
    use std::time::Duration;

    pub(super) type Reading = tokio::time::Instant;

    pub(crate) const LAG_MAX: Duration = Duration::ZERO;

    pub(super) fn now() -> Reading {
        Reading::now()
    }

    pub(super) fn nanos_between(earlier: Reading, later: Reading) -> u64 {
        u64::try_from(later.saturating_duration_since(earlier).as_nanos()).unwrap_or(u64::MAX)
    }

    pub(super) fn add(reading: Reading, after: Duration) -> Reading {
        reading + after
    }
}

#[cfg(test)]
mod tests {
    // CC-1
    #[cfg(target_os = "linux")]
    #[test]
    fn the_coarse_clock_is_never_ahead_and_lags_by_a_tick_at_most() {
        use super::coarse::{LAG_MAX, add, now, read};
        use rustix::time::ClockId;

        let begun = read(ClockId::Monotonic);
        loop {
            let before = read(ClockId::Monotonic);
            let coarse = now();
            assert!(coarse <= read(ClockId::Monotonic));
            assert!(before <= add(coarse, LAG_MAX), "{before:?} {coarse:?}");
            if before > add(begun, LAG_MAX * 3) {
                return;
            }
        }
    }
}
