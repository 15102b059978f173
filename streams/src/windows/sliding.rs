//! The window that ends now.

use std::collections::VecDeque;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Merge, Stats};
use crate::time::Millis;

const BUCKETS: Millis = 60;

/// The values of the last `SPAN` milliseconds.
///
/// The span is divided into 60 buckets, of which the empty ones take no room. A value counts at once, and
/// until the start of its bucket is `SPAN` old: in a window of an hour, for 59 to 60 minutes. After a deploy
/// that changes the span, the stored buckets expire by the new one.
///
/// # Examples
/// ```
/// use mobula_streams::{HOUR, MINUTE, Sliding};
///
/// let mut spent = Sliding::<HOUR>::default();
/// spent.add(0, 20.0);
/// spent.add(30 * MINUTE, 5.0);
/// assert_eq!(spent.at(30 * MINUTE).sum, 25.0);
/// assert_eq!(spent.at(HOUR).sum, 5.0);
/// ```
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sliding<const SPAN: Millis, V = Stats> {
    /// They are sorted by their start.
    buckets: VecDeque<(Millis, V)>,
    /// All buckets but the newest. They are always merged from the oldest on, so that a sum is rounded in
    /// the same way after a restart.
    older: V,
}

impl<const SPAN: Millis, V: Merge> Sliding<SPAN, V> {
    /// Adds a value, and drops the buckets that have expired by its time. Times may step back.
    pub fn add(&mut self, time: Millis, value: impl Into<V>) {
        let (start, value) = (Self::bucket_start(time), value.into());
        match self.buckets.back_mut() {
            Some((newest, bucket)) if start == *newest => return bucket.merge(&value),
            Some((newest, _)) if start < *newest => return self.add_earlier(start, value),
            Some((_, bucket)) => self.older.merge(bucket),
            None => {}
        }
        let expired = self.expired_at(start);
        if expired > 0 {
            self.buckets.drain(..expired);
            self.older = merged(&self.buckets);
        }
        self.buckets.push_back((start, value));
    }

    /// Returns the summary of the span that ends at `time`. For a time before the newest value, it has the
    /// whole bucket of that time, and lacks what has been dropped since.
    #[must_use]
    pub fn at(&self, time: Millis) -> V {
        let expired = self.expired_at(time);
        match self.buckets.back() {
            Some((start, newest)) if expired == 0 && *start <= time => {
                let mut all = V::default();
                all.merge(&self.older);
                all.merge(newest);
                all
            }
            _ => merged(self.buckets.range(expired..).take_while(|(start, _)| *start <= time)),
        }
    }

    /// If 60 does not divide the span, the lengths of the buckets differ by a millisecond.
    fn bucket_start(time: Millis) -> Millis {
        const { assert!(SPAN > 0 && SPAN <= 1 << 56, "a span must be between 1 and 2^56 ms") };
        time.saturating_sub(time.rem_euclid(SPAN) * BUCKETS % SPAN / BUCKETS)
    }

    fn expired_at(&self, time: Millis) -> usize {
        self.buckets.iter().take_while(|(start, _)| time.saturating_sub(*start) >= SPAN).count()
    }

    #[cold]
    fn add_earlier(&mut self, start: Millis, value: V) {
        if self.buckets.back().is_some_and(|(newest, _)| newest.saturating_sub(start) >= SPAN) {
            return;
        }
        match self.buckets.binary_search_by_key(&start, |(start, _)| *start) {
            Ok(index) => self.buckets[index].1.merge(&value),
            Err(index) => self.buckets.insert(index, (start, value)),
        }
        self.older = merged(self.buckets.range(..self.buckets.len() - 1));
    }
}

/// It is a list of `[start, value]`, in which each start is counted from the one before.
impl<const SPAN: Millis, V: Serialize> Serialize for Sliding<SPAN, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut previous = 0;
        serializer.collect_seq(self.buckets.iter().map(|(start, value)| {
            (start.wrapping_sub(std::mem::replace(&mut previous, *start)), value)
        }))
    }
}

impl<'de, const SPAN: Millis, V: Merge + Deserialize<'de>> Deserialize<'de> for Sliding<SPAN, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut buckets = VecDeque::<(Millis, V)>::deserialize(deserializer)?;
        let mut previous = 0;
        for (start, _) in &mut buckets {
            *start = start.wrapping_add(previous);
            previous = *start;
        }
        Ok(Self { older: merged(buckets.range(..buckets.len().saturating_sub(1))), buckets })
    }
}

fn merged<'a, V: Merge + 'a>(buckets: impl IntoIterator<Item = &'a (Millis, V)>) -> V {
    let mut all = V::default();
    buckets.into_iter().for_each(|(_, bucket)| all.merge(bucket));
    all
}
