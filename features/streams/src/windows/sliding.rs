//! The window that ends now.

use std::collections::VecDeque;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::setting::{Findings, leaves_revision_out};
use super::{Merge, Stats};
use crate::time::Millis;

const BUCKETS: Millis = 60;

/// The values of the last `SPAN` milliseconds.
///
/// The span is divided into 60 buckets, of which the empty ones take no room. A value counts at once, and
/// until the start of its bucket is `SPAN` old: in a window of an hour, for 59 to 60 minutes. After a deploy
/// that changes the span, the stored buckets expire by the new span.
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
    /// All buckets but the newest, sorted by their start. Reading them misses the cache, so the other fields
    /// have all that most events need.
    older: VecDeque<(Millis, V)>,
    /// It is always merged from the oldest bucket on, so that a sum is rounded in the same way after a restart.
    older_total: V,
    newest: Option<(Millis, V)>,
    oldest_start: Millis,
}

impl<const SPAN: Millis, V: Merge> Sliding<SPAN, V> {
    /// Adds a value, and drops the buckets that have expired by its time. Times may step back.
    pub fn add(&mut self, time: Millis, value: impl Into<V>) {
        if leaves_revision_out() {
            return;
        }
        let (start, value) = (Self::bucket_start(time), value.into());
        match &mut self.newest {
            Some((newest, bucket)) if start == *newest => return bucket.merge(&value),
            Some((newest, _)) if Self::has_expired(start, *newest) => return Findings::leave_out(),
            Some((newest, _)) if start < *newest => return self.add_earlier(start, value),
            Some((_, bucket)) => self.older_total.merge(bucket),
            None => self.oldest_start = start,
        }
        if let Some(previous) = self.newest.replace((start, value)) {
            self.older.push_back(previous);
        }
        if Self::has_expired(self.oldest_start, start) {
            while self.older.pop_front_if(|(oldest, _)| Self::has_expired(*oldest, start)).is_some()
            {
            }
            self.summarize();
        }
    }

    /// Returns the summary of the span that ends at `time`. For a time before the newest value, it has the
    /// whole bucket of that time, and lacks what has been dropped since.
    #[must_use]
    pub fn at(&self, time: Millis) -> V {
        match &self.newest {
            Some((start, newest))
                if *start <= time && !Self::has_expired(self.oldest_start, time) =>
            {
                let mut all = V::default();
                all.merge(&self.older_total);
                all.merge(newest);
                all
            }
            newest => {
                let buckets = self.older.iter().chain(newest);
                merged(
                    buckets.filter(|(start, _)| *start <= time && !Self::has_expired(*start, time)),
                )
            }
        }
    }

    /// If 60 does not divide the span, the lengths of the buckets differ by a millisecond.
    fn bucket_start(time: Millis) -> Millis {
        const { assert!(SPAN > 0 && SPAN <= 1 << 56, "a span must be between 1 and 2^56 ms") };
        time.saturating_sub(time.rem_euclid(SPAN) * BUCKETS % SPAN / BUCKETS)
    }

    fn has_expired(start: Millis, time: Millis) -> bool {
        time.saturating_sub(start) >= SPAN
    }

    #[cold]
    fn add_earlier(&mut self, start: Millis, value: V) {
        match self.older.binary_search_by_key(&start, |(start, _)| *start) {
            Ok(index) => self.older[index].1.merge(&value),
            Err(index) => self.older.insert(index, (start, value)),
        }
        self.summarize();
    }

    fn summarize(&mut self) {
        self.older_total = merged(&self.older);
        self.oldest_start =
            self.older.iter().chain(&self.newest).next().map_or(0, |(start, _)| *start);
    }
}

/// It is a list of `[start, value]`, in which each start is counted from the one before.
impl<const SPAN: Millis, V: Serialize> Serialize for Sliding<SPAN, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut previous = 0;
        serializer.collect_seq(self.older.iter().chain(&self.newest).map(|(start, value)| {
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
        let mut window = Self { newest: buckets.pop_back(), older: buckets, ..Self::default() };
        window.summarize();
        Ok(window)
    }
}

fn merged<'a, V: Merge + 'a>(buckets: impl IntoIterator<Item = &'a (Millis, V)>) -> V {
    let mut all = V::default();
    buckets.into_iter().for_each(|(_, bucket)| all.merge(bucket));
    all
}
