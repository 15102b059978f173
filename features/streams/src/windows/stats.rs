//! What windows hold.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A summary that a window can hold in place of [`Stats`]. Its default is the summary of no values.
///
/// A [`Count`], a `BTreeSet` and a tuple of up to four summaries are summaries too.
///
/// # Examples
/// ```
/// use std::collections::BTreeSet;
/// use mobula_streams::{HOUR, Merge, Sliding};
///
/// #[derive(Default)]
/// struct Shops(BTreeSet<u32>);
///
/// impl Merge for Shops {
///     fn merge(&mut self, later: &Self) {
///         self.0.extend(&later.0);
///     }
/// }
///
/// let mut visited = Sliding::<HOUR, Shops>::default();
/// visited.add(0, Shops([7].into()));
/// visited.add(1, Shops([7].into()));
/// assert_eq!(visited.at(1).0.len(), 1);
/// ```
pub trait Merge: Default {
    /// Adds the summary of later values to this one.
    fn merge(&mut self, later: &Self);
}

/// A number of events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Count(pub u64);

impl Merge for Count {
    fn merge(&mut self, later: &Self) {
        self.0 = self.0.saturating_add(later.0);
    }
}

impl<T: Clone + Ord> Merge for BTreeSet<T> {
    fn merge(&mut self, later: &Self) {
        self.extend(later.iter().cloned());
    }
}

macro_rules! merge_tuples {
    ($(($($part:ident $index:tt),*)),*) => {$(
        impl<$($part: Merge),*> Merge for ($($part,)*) {
            fn merge(&mut self, later: &Self) {
                $(self.$index.merge(&later.$index);)*
            }
        }
    )*};
}
merge_tuples!((A 0, B 1), (A 0, B 1, C 2), (A 0, B 1, C 2, D 3));

/// The count, sum and extremes of some numbers. Without any, all four are 0.
///
/// NaN and infinity are taken as missing, and are left out like `NULL` in SQL.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Stats {
    /// How many numbers there are.
    pub count: u64,
    /// Their sum.
    pub sum: f64,
    /// The lowest one.
    pub min: f64,
    /// The highest one.
    pub max: f64,
}

impl Stats {
    /// Returns the mean, or 0 if there are no numbers.
    #[must_use]
    pub fn mean(&self) -> f64 {
        self.sum / self.count.max(1) as f64
    }
}

impl From<f64> for Stats {
    #[inline]
    fn from(value: f64) -> Self {
        if !value.is_finite() {
            return Self::default();
        }
        Self { count: 1, sum: value, min: value, max: value }
    }
}

impl Merge for Stats {
    #[inline]
    fn merge(&mut self, later: &Self) {
        if self.count == 0 {
            *self = *later;
        } else if later.count > 0 {
            self.count = self.count.saturating_add(later.count);
            self.sum += later.sum;
            // `f64::min` may choose either of 0 and -0, and a repeated round must give the same bytes.
            self.min = if later.min < self.min { later.min } else { self.min };
            self.max = if later.max > self.max { later.max } else { self.max };
        }
    }
}

/// Text has the names of the fields. Binary formats have `[sum, min, max, count]`, or `[sum]` for a single
/// number, which is what most buckets of most keys hold.
impl Serialize for Stats {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return Named::serialize(self, serializer);
        }
        let is_single = *self == Self::from(self.sum) && self.count == 1;
        let mut list = serializer.serialize_seq(Some(if is_single { 1 } else { 4 }))?;
        list.serialize_element(&self.sum)?;
        if !is_single {
            list.serialize_element(&self.min)?;
            list.serialize_element(&self.max)?;
            list.serialize_element(&self.count)?;
        }
        list.end()
    }
}

impl<'de> Deserialize<'de> for Stats {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Within a flattened struct or a tagged enum, serde calls every format human-readable.
        if deserializer.is_human_readable() {
            deserializer.deserialize_any(EitherForm)
        } else {
            deserializer.deserialize_seq(EitherForm)
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Stats", rename = "Stats")]
struct Named {
    count: u64,
    sum: f64,
    min: f64,
    max: f64,
}

struct EitherForm;

impl<'de> Visitor<'de> for EitherForm {
    type Value = Stats;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a count, a sum, a minimum and a maximum")
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Stats, A::Error> {
        Named::deserialize(MapAccessDeserializer::new(fields))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Stats, A::Error> {
        let sum = list.next_element()?.ok_or_else(|| Error::missing_field("sum"))?;
        let Some(min) = list.next_element()? else { return Ok(Stats::from(sum)) };
        let max = list.next_element()?.ok_or_else(|| Error::missing_field("max"))?;
        let count = list.next_element()?.ok_or_else(|| Error::missing_field("count"))?;
        Ok(Stats { count, sum, min, max })
    }
}
