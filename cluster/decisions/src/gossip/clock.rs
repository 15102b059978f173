//! The clock of gossip, which slows down on an overloaded host.
//!
//! When many nodes share hosts, a burst of news delays all of them. Probes then time out, and the
//! suspicions cause more load. A node whose timers fire late therefore halts its clock for a moment:
//! it sends less often, and gives the others more time to answer.

use std::time::Duration;

use crate::machine::Time;

/// Timers may be this late on a healthy host.
const TOLERANCE: Duration = Duration::from_millis(10);
/// The length of a halt, as a multiple of the delay beyond the tolerance.
const HALT_FACTOR: u32 = 24;
const HALT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Clock {
    /// The sum of all halts, including the whole of the current one.
    behind: Duration,
    halted_at: Time,
}

impl Clock {
    pub(super) fn new() -> Self {
        Self { behind: Duration::ZERO, halted_at: Time(0) }
    }

    /// The time of this clock when that of the driver is `real`.
    pub(super) fn read(&self, real: Time) -> Time {
        Time(0).after(real.since(Time(0).after(self.behind))).max(self.halted_at)
    }

    /// The time of the driver at which this clock passes `time`.
    pub(super) fn real(&self, time: Time) -> Time {
        time.after(self.behind)
    }

    /// Halts the clock, which shows `now`, after a timer has fired `late`. Returns for how long.
    pub(super) fn slow_down(&mut self, now: Time, late: Duration) -> Duration {
        let halt = HALT_MAX.min(late.saturating_sub(TOLERANCE).saturating_mul(HALT_FACTOR));
        (self.behind, self.halted_at) = (self.behind + halt, now);
        halt
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Time {
        Time(millis * 1_000)
    }

    #[test]
    fn a_late_timer_halts_the_clock_for_a_bounded_time() {
        for (late, halt) in [(10, 0), (60, 1_200), (3_600_000, 2_000)] {
            let mut clock = Clock::new();
            clock.slow_down(ms(500), Duration::from_millis(late));
            let shown = [500, 500 + halt, 600 + halt].map(|real| clock.read(ms(real)));
            assert_eq!(shown, [ms(500), ms(500), ms(600)]);
            assert_eq!(clock.real(ms(600)), ms(600 + halt));
        }
    }
}
