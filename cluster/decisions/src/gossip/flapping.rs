//! Detection of flapping members, which repeatedly fail and return.
//!
//! Invariants:
//! - **FL-1** A member that failed more than [`FLAPS_MAX`] times within [`FLAPS_WITHIN`] is
//!   quarantined when it returns: for [`QUARANTINE_MIN`] at first, and for twice as long each
//!   further time. A member that leaves in order has not failed.

use std::time::Duration;

use super::{Event, Output, Peer};
use crate::machine::{SharedMap, Time};

/// Failures of a member that are tolerated.
pub const FLAPS_MAX: usize = 3;
/// How long a failure is remembered.
pub const FLAPS_WITHIN: Duration = Duration::from_secs(600);
/// The first quarantine of a flapping member.
pub const QUARANTINE_MIN: Duration = Duration::from_secs(10);
/// The longest quarantine.
pub const QUARANTINE_MAX: Duration = Duration::from_secs(600);
/// Members whose failures are remembered; beyond that, the oldest are forgotten.
const DEATHS_TRACKED_MAX: usize = 1_024;

/// Whether actors should be placed on a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// Yes.
    Full,
    /// Only if necessary: it was quarantined recently.
    Half,
    /// No: it is in quarantine.
    None,
}

/// The recorded failures of members.
#[derive(Debug)]
pub(super) struct Flapping<P>(SharedMap<P, Deaths>);

#[derive(Clone, Copy, Debug, Default)]
struct Deaths {
    /// The last ones, the newest first; zero for none.
    times: [Time; FLAPS_MAX + 1],
    /// Of the last quarantine.
    lasts: Duration,
    until: Time,
}

impl Deaths {
    /// Whether each of them is remembered still.
    fn are_too_many(&self, now: Time) -> bool {
        self.times.iter().all(|at| *at > Time(0) && now.since(*at) < FLAPS_WITHIN)
    }
}

impl<P> Default for Flapping<P> {
    fn default() -> Self {
        Self(SharedMap::new())
    }
}

impl<P: Peer> Flapping<P> {
    /// Records members that failed or returned.
    pub(super) fn learn(&mut self, now: Time, out: &[Output<P>]) {
        for output in out {
            match output {
                Output::Event(Event::Dead { key, .. }) => self.died(now, *key),
                Output::Event(Event::Alive { key, .. }) => self.came(now, *key),
                _ => {}
            }
        }
    }

    pub(super) fn trust(&self, now: Time, key: P) -> Trust {
        match self.0.get(&key) {
            Some(deaths) if now < deaths.until => Trust::None,
            Some(deaths) if deaths.lasts > Duration::ZERO && deaths.are_too_many(now) => {
                Trust::Half
            }
            _ => Trust::Full,
        }
    }

    fn died(&mut self, now: Time, key: P) {
        if self.0.len() >= DEATHS_TRACKED_MAX && !self.0.contains_key(&key) {
            let oldest = self.0.iter().min_by_key(|(_, deaths)| deaths.times[0]);
            if let Some(key) = oldest.map(|(key, _)| *key) {
                self.0.remove(&key);
            }
        }
        let deaths = self.0.get_or_insert_with(key, Deaths::default);
        deaths.times.rotate_right(1);
        deaths.times[0] = now.max(Time(1));
    }

    fn came(&mut self, now: Time, key: P) {
        let Some(deaths) = self.0.get_mut(&key) else { return };
        if !deaths.are_too_many(now) {
            deaths.lasts = Duration::ZERO;
            return;
        }
        deaths.lasts = (deaths.lasts * 2).clamp(QUARANTINE_MIN, QUARANTINE_MAX);
        deaths.until = now.after(deaths.lasts);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time(0).after(Duration::from_secs(seconds))
    }

    /// It dies and comes back.
    fn flap(flapping: &mut Flapping<u32>, seconds: u64) {
        let (key, boot, address) = (1, 1, String::new());
        let out = [Event::Dead { key, boot }, Event::Alive { key, boot, address }];
        flapping.learn(at(seconds), &out.map(Output::Event));
    }

    /// FL-1.
    #[test]
    fn each_death_too_many_costs_twice_as_long_and_in_the_end_all_is_forgotten() {
        let mut flapping = Flapping::default();
        (0..FLAPS_MAX as u64).for_each(|n| flap(&mut flapping, n));
        assert_eq!(flapping.trust(at(3), 1), Trust::Full);
        for (n, lasts) in [(10, 10), (30, 20), (60, 40), (110, 80)] {
            flap(&mut flapping, n);
            assert_eq!(flapping.trust(at(n + lasts - 1), 1), Trust::None, "{n}");
            assert_eq!(flapping.trust(at(n + lasts), 1), Trust::Half, "{n}");
        }
        assert_eq!(flapping.trust(at(611), 1), Trust::Full);
        flap(&mut flapping, 620);
        assert_eq!(
            flapping.trust(at(620), 1),
            Trust::None,
            "three of the last ten minutes, and one"
        );
        flap(&mut flapping, 2_000);
        assert_eq!(flapping.trust(at(2_000), 1), Trust::Full);
        assert_eq!(flapping.trust(at(2_000), 2), Trust::Full);
    }

    #[test]
    fn so_many_mortals_are_remembered() {
        let mut flapping = Flapping::default();
        (0..=DEATHS_TRACKED_MAX as u32).for_each(|key| flapping.died(at(key.into()), key));
        assert!(flapping.0.len() == DEATHS_TRACKED_MAX && !flapping.0.contains_key(&0));
    }
}
