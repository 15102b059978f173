//! The sum that forgets gradually.

use serde::{Deserialize, Serialize};

use super::setting::leaves_revision_out;
use crate::time::Millis;

/// A sum in which each value loses half of its weight every `HALF_LIFE` milliseconds.
///
/// It stores only the time of its newest value and the sum at that time. A deploy that changes the half-life
/// takes effect from that time on.
///
/// # Examples
/// ```
/// use mobula_streams::{Decayed, HOUR};
///
/// let mut views = Decayed::<HOUR>::default();
/// views.add(0, 8.0);
/// views.add(HOUR, 1.0);
/// assert_eq!(views.at(2 * HOUR), 2.5);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Decayed<const HALF_LIFE: Millis>(Option<Millis>, f64);

impl<const HALF_LIFE: Millis> Decayed<HALF_LIFE> {
    /// Adds a value. Times may step back. NaN and infinity are taken as missing, and are left out.
    pub fn add(&mut self, time: Millis, value: f64) {
        if value.is_finite() && !leaves_revision_out() {
            let newest = time.max(self.0.unwrap_or(time));
            *self = Self(Some(newest), self.at(newest) + Self(Some(time), value).at(newest));
        }
    }

    /// Returns the sum at a time, or at that of the newest value if this is later.
    #[must_use]
    pub fn at(&self, time: Millis) -> f64 {
        const { assert!(HALF_LIFE > 0, "a half-life must be positive") };
        match *self {
            // The function of the standard library rounds differently from one system to another.
            Self(Some(newest), sum) if newest < time => {
                sum * libm::exp2(newest.saturating_sub(time) as f64 / HALF_LIFE as f64)
            }
            Self(_, sum) => sum,
        }
    }
}
