//! The times at which one key is woken. Most keys have none or one, which takes no allocation.

use std::collections::BTreeSet;

use crate::time::Millis;

#[derive(Default)]
pub(super) enum Timers {
    #[default]
    None,
    One(Millis),
    /// It has at least two.
    #[expect(clippy::box_collection, reason = "a set would enlarge the entries of all keys")]
    Many(Box<BTreeSet<Millis>>),
}

impl Timers {
    /// Returns whether the time is new.
    pub(super) fn insert(&mut self, time: Millis) -> bool {
        *self = match self {
            Self::None => Self::One(time),
            Self::One(only) if *only == time => return false,
            Self::One(only) => Self::Many(Box::new([*only, time].into())),
            Self::Many(all) => return all.insert(time),
        };
        true
    }

    pub(super) fn remove(&mut self, time: Millis) {
        match self {
            Self::One(only) if *only == time => *self = Self::None,
            Self::None | Self::One(_) => {}
            Self::Many(all) => {
                all.remove(&time);
                if let Some(only) = all.first().filter(|_| all.len() == 1) {
                    *self = Self::One(*only);
                }
            }
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        matches!(self, Self::None)
    }

    /// Returns the times in their order.
    pub(super) fn iter(&self) -> impl Iterator<Item = Millis> {
        let (one, many) = match self {
            Self::None => (None, None),
            Self::One(only) => (Some(*only), None),
            Self::Many(all) => (None, Some(all.iter().copied())),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }
}
