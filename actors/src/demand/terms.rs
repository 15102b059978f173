//! The terms of a demand that are no resources: its priority, and the bundle that it draws on.
//!
//! They travel as counters with reserved names. Nodes of earlier releases lack these counters, so
//! they refuse such a demand instead of misreading it. Marks have the amount zero, and these nodes
//! ignore them.

use serde::{Deserialize, Serialize};

use super::Demand;

const PRIORITY: &str = "mobula.priority";
/// The counters for the id of a reservation, and for one more than the index of a bundle.
const WITHIN: [&str; 2] = ["mobula.within", "mobula.within.bundle"];
const HOLDS: [&str; 2] = ["mobula.holds", "mobula.holds.bundle"];
const MARKS: [&str; 4] =
    ["mobula.brief", "mobula.interruptible", "mobula.insistent", "mobula.lenient"];

/// One bundle of a reservation, or any of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Within {
    /// The id of the reservation.
    pub reservation: u64,
    /// The index of the bundle; `None` for any bundle with enough free resources.
    pub bundle: Option<u32>,
}

/// What placement may assume about an actor. Internals: no promise of stability.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// It usually ends within seconds, so it is worth waiting for its resources.
    Brief,
    /// It can be pre-empted although no supervisor restarts it.
    Interruptible,
    /// The node that it is to be near is chosen if it has room, whatever its load.
    Insistent,
    /// Its memory is reserved but not limited, and it waits even if no node is large enough.
    Lenient,
}

impl Demand {
    /// Sets the priority (default 0). A demand that finds no room takes it from actors with a lower
    /// priority that can move: they end as in a drain, and continue with their state and their
    /// messages when there is room again. A priority above 0 needs the right `end`.
    ///
    /// ```
    /// use mobula_actors::demand::Demand;
    ///
    /// let serving = Demand::gpu_share(1.0).priority(10);
    /// assert_eq!(serving.priority_level(), 10);
    /// ```
    #[must_use]
    pub fn priority(mut self, priority: i32) -> Self {
        match priority {
            0 => self.counters.remove(PRIORITY),
            _ => self.counters.insert(PRIORITY.into(), priority.cast_unsigned().into()),
        };
        self
    }

    /// Takes the resources from a reservation or from one of its bundles, instead of from what the
    /// nodes have free. The actor waits until the bundle is placed and has room, runs on its node,
    /// and ends with it. It has the priority of the reservation.
    #[must_use]
    pub fn within(self, within: impl Into<Within>) -> Self {
        self.with_bundle(WITHIN, within.into())
    }

    /// Returns the [priority](Self::priority).
    #[must_use]
    pub fn priority_level(&self) -> i32 {
        self.counters.get(PRIORITY).map_or(0, |bits| *bits as i32)
    }

    /// Returns what was passed to [`within`](Self::within).
    #[must_use]
    pub fn reservation(&self) -> Option<Within> {
        self.bundle(WITHIN)
    }

    /// Makes this the demand of a bundle. Internals: no promise of stability.
    #[doc(hidden)]
    #[must_use]
    pub fn holding(self, reservation: u64, bundle: u32) -> Self {
        self.with_bundle(HOLDS, Within { reservation, bundle: Some(bundle) })
    }

    /// Returns what was passed to [`holding`](Self::holding).
    #[doc(hidden)]
    #[must_use]
    pub fn holds(&self) -> Option<(u64, u32)> {
        self.bundle(HOLDS).and_then(|held| Some((held.reservation, held.bundle?)))
    }

    #[doc(hidden)]
    #[must_use]
    pub fn marked(mut self, mark: Mark) -> Self {
        self.counters.insert(MARKS[mark as usize].into(), 0);
        self
    }

    #[doc(hidden)]
    #[must_use]
    pub fn is_marked(&self, mark: Mark) -> bool {
        self.counters.contains_key(MARKS[mark as usize])
    }

    /// Removes what means nothing to people: the marks, and which bundle this is.
    #[doc(hidden)]
    #[must_use]
    pub fn plain(mut self) -> Self {
        self.counters.retain(|name, _| !MARKS.iter().chain(&HOLDS).any(|term| term == name));
        self
    }

    fn with_bundle(mut self, [reservation, bundle]: [&str; 2], within: Within) -> Self {
        self.counters.insert(reservation.into(), within.reservation);
        self.counters.insert(bundle.into(), within.bundle.map_or(0, |index| u64::from(index) + 1));
        self
    }

    fn bundle(&self, [reservation, bundle]: [&str; 2]) -> Option<Within> {
        let reservation = *self.counters.get(reservation)?;
        let index = self.counters.get(bundle).and_then(|number| number.checked_sub(1));
        let bundle = index.map(|index| u32::try_from(index).unwrap_or(u32::MAX));
        Some(Within { reservation, bundle })
    }
}

pub(super) fn is_term(name: &str) -> bool {
    name == PRIORITY || WITHIN.contains(&name) || HOLDS.contains(&name) || MARKS.contains(&name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_are_read_as_they_were_set_and_are_no_resources() {
        assert_eq!(Demand::default().priority(3).priority(0), Demand::default());
        assert_eq!(Demand::default().priority(i32::MIN).priority_level(), i32::MIN);
        for bundle in [None, Some(0), Some(u32::MAX)] {
            let within = Within { reservation: u64::MAX, bundle };
            let demand = Demand::default().within(within).marked(Mark::Brief);
            assert_eq!((demand.reservation(), demand.resources().count()), (Some(within), 0));
        }
    }
}
