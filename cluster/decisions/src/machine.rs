//! The interface between state machines and their driver.
//!
//! Internals: no promise of stability.
//!
//! `gossip`, `placement` and the supervision strategies are pure decision logic: they never read a
//! clock, open a socket, start a task or use thread-local randomness. A [`Machine`] receives the
//! time and an input, and returns what should happen. A node drives machines with libp2p and tokio,
//! and `tests/world` drives the same code with a queue of simulated events.
//!
//! Invariants:
//! - **C-1** A machine never panics, whatever inputs it receives, in any order and at any time.
//! - **C-2** The same inputs and seed give the same outputs: collections are ordered, and
//!   randomness comes from an [`Rng`] owned by the machine.

mod map;
mod sort;

use serde::{Deserialize, Serialize};

pub use self::map::SharedMap;
pub use self::sort::SharedSort;

/// A point in time, in microseconds since a start that the driver chooses.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Time(pub u64);

impl Time {
    /// The time `duration` later, saturating.
    #[must_use]
    pub fn after(self, duration: std::time::Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)))
    }

    /// How long ago `earlier` was; zero when it lies ahead.
    #[must_use]
    pub fn since(self, earlier: Self) -> std::time::Duration {
        std::time::Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

/// SplitMix64: small, seedable, good enough for sampling and jitter; never for secrets.
///
/// Source: G. Steele, D. Lea, C. Flood, "Fast Splittable Pseudorandom Number Generators", 2014.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// A generator that depends on nothing but `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The next 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// A number in `0..bound`; zero when `bound` is zero.
    pub fn below(&mut self, bound: u64) -> u64 {
        // Multiply-shift keeps the bias below 2^-64 * bound, far under what sampling can notice.
        let wide = u128::from(self.next_u64()) * u128::from(bound);
        (wide >> 64) as u64
    }

    /// A number in `[0, 1)`.
    pub fn unit(&mut self) -> f64 {
        (self.next_u64() >> 11) as f64 / (1u64 << 53) as f64
    }
}

/// A state machine that performs no I/O.
pub trait Machine {
    /// The events that it handles.
    type Input;
    /// The actions and events that it produces.
    type Output;

    /// Takes one input at `now` and appends what follows from it to `out`. Never panics.
    fn handle(&mut self, now: Time, input: Self::Input, out: &mut Vec<Self::Output>);

    /// When it needs to be called next, if no other input arrives.
    fn poll_timeout(&self) -> Option<Time>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_numbers_are_those_of_the_reference_implementation() {
        let mut random = Rng::new(1_234_567);
        assert_eq!(random.next_u64(), 6_457_827_717_110_365_317);
        assert_eq!(random.next_u64(), 3_203_168_211_198_807_973);
    }

    #[test]
    fn numbers_stay_below_their_bound_and_reach_all_of_it() {
        let mut random = Rng::new(7);
        let mut seen = [0; 5];
        (0..1_000).for_each(|_| seen[random.below(5) as usize] += 1);
        assert!(seen.iter().all(|&n| n > 100), "{seen:?}");
    }
}
