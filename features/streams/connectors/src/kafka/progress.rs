//! What a sink has committed of a load that needs several transactions.
//!
//! A stream repeats the same results in the same order after a failure, although it may combine the rounds
//! into other loads. So it is enough to count the items after the last whole load. Checksums show if the
//! results have changed after all, as they may in a deploy.

use serde::{Deserialize, Serialize};

use crate::Item;

/// The items after the last whole load that the topic has. It is stored as the metadata of the offset.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Partial {
    pub(super) items: usize,
    /// The last round of the load to which they belonged.
    until: u64,
    /// The checksum of the first item, if that is known.
    first: Option<u32>,
    /// The sum of all their checksums.
    sum: u32,
}

/// How a load compares with the items that the topic has already.
pub(super) enum Overlap {
    /// The load begins with all of them.
    Prefix,
    /// The topic has the whole load, and these items after it.
    Covered(Partial),
    Different,
}

impl Partial {
    /// Reads the metadata of an offset, which is empty after a whole load.
    pub(super) fn parse(metadata: &str) -> Self {
        serde_json::from_str(metadata).unwrap_or_default()
    }

    pub(super) fn metadata(&self) -> String {
        serde_json::to_string(self).expect("it has only numbers")
    }

    /// Counts further items of the load that ends with a round.
    pub(super) fn add(&mut self, round: u64, items: &[Item]) {
        if self.items == 0 {
            self.first = items.first().map(checksum);
        }
        self.items += items.len();
        self.until = round;
        self.sum = self.sum.wrapping_add(sum(items));
    }

    /// Compares the next load, which ends with a round.
    pub(super) fn compare(&self, round: u64, load: &[Item]) -> Overlap {
        match load.get(..self.items) {
            Some(prefix) if sum(prefix) == self.sum => Overlap::Prefix,
            None if round < self.until
                && self.first.is_none_or(|first| load.first().map(checksum) == Some(first)) =>
            {
                let (items, sum) = (self.items - load.len(), self.sum.wrapping_sub(sum(load)));
                Overlap::Covered(Self { items, until: self.until, first: None, sum })
            }
            _ => Overlap::Different,
        }
    }
}

fn sum(items: &[Item]) -> u32 {
    items.iter().map(checksum).fold(0, u32::wrapping_add)
}

fn checksum(item: &Item) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(item.key.as_deref().unwrap_or_default());
    hasher.update(&item.value);
    hasher.finalize()
}
