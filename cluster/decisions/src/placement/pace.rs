//! Limits how fast actors are restarted after the loss of a node: restarting all at once would
//! leave no resources for other work.

use std::time::Duration;

use crate::machine::Time;

/// Actors that a node starts anew in a second after they lost theirs: as their home, and as the node
/// that takes them.
pub const RECOVERIES_PER_SECOND: u32 = 6_250;

/// How many of them it starts at once, before that counts.
pub const RECOVERIES_BURST: u32 = 256;

const EVERY: Duration = Duration::from_micros(1_000_000 / RECOVERIES_PER_SECOND as u64);

/// Rate limiter for actors that are restarted after the loss of their node.
///
/// Source: ITU-T I.371, the generic cell rate algorithm: all that is kept is one time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    /// When the burst is whole again.
    whole_at: Time,
}

impl Pace {
    /// How long one more has to wait for its turn (P-10). A turn that is not used is lost.
    pub fn turn(&mut self, now: Time) -> Duration {
        self.whole_at = self.whole_at.max(now).after(EVERY);
        self.whole_at.since(now).saturating_sub(EVERY * RECOVERIES_BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// P-10.
    #[test]
    fn a_burst_has_its_turn_at_once_and_the_rest_one_after_the_other() {
        let mut pace = Pace::default();
        let all = RECOVERIES_BURST + 3 * RECOVERIES_PER_SECOND;
        let turns: Vec<Duration> = (0..all).map(|_| pace.turn(Time(7))).collect();
        let at_once = turns.iter().filter(|turn| turn.is_zero()).count();
        assert_eq!(at_once, RECOVERIES_BURST as usize);
        assert_eq!(turns.last(), Some(&Duration::from_secs(3)));
        assert!(turns.is_sorted());
        // After a while there is a burst again.
        let later = Time(7).after(Duration::from_secs(4));
        assert!((0..RECOVERIES_BURST).all(|_| pace.turn(later).is_zero()));
        assert!(!pace.turn(later).is_zero());
    }
}
