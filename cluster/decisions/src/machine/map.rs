//! An ordered map whose tree is compiled once for each type of key.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::ops::RangeBounds;

/// Like a `BTreeMap`, which compiles about 10 kB for each pair of key and value. Here the tree only has
/// the places of the values, so that all maps with the same keys share its code.
#[derive(Clone)]
pub struct SharedMap<K, V> {
    places: Places<K>,
    /// `None` for a free place.
    values: Vec<Option<V>>,
}

#[derive(Clone)]
struct Places<K> {
    taken: BTreeMap<K, usize>,
    free: Vec<usize>,
}

impl<K, V> SharedMap<K, V> {
    /// Creates an empty map.
    #[must_use]
    pub fn new() -> Self {
        Self { places: Places { taken: BTreeMap::new(), free: Vec::new() }, values: Vec::new() }
    }

    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.places.taken.len()
    }

    /// Whether the map has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.places.taken.is_empty()
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        *self = Self::new();
    }

    /// Returns the keys in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> + Clone {
        self.places.taken.keys()
    }

    /// Returns the entries in the order of their keys.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> + Clone {
        self.places.taken.iter().filter_map(|entry| self.entry_at(entry))
    }

    /// Returns the values in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// Like [`iter`](Self::iter), for changing the values. This allocates.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        let mut values: Vec<_> = self.values.iter_mut().map(Option::as_mut).collect();
        self.places.taken.iter().filter_map(move |(key, &at)| Some((key, values[at].take()?)))
    }

    /// Like [`values`](Self::values), for changing them. This allocates.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    fn entry_at<'a>(&'a self, (key, &at): (&'a K, &usize)) -> Option<(&'a K, &'a V)> {
        Some((key, self.values[at].as_ref()?))
    }
}

impl<K: Ord, V> SharedMap<K, V> {
    /// Whether the map has an entry for `key`.
    pub fn contains_key(&self, key: &K) -> bool {
        self.places.find(key).is_some()
    }

    /// Returns the value of `key`.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.values[self.places.find(key)?].as_ref()
    }

    /// Returns the value of `key`, for changing it.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.values[self.places.find(key)?].as_mut()
    }

    /// Returns the entries whose keys are in `keys`, in order.
    pub fn range(&self, keys: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.places.taken.range(keys).filter_map(|entry| self.entry_at(entry))
    }

    /// Sets the value of `key`, and returns the one that it had.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.place_for(key).replace(value)
    }

    /// Returns the value of `key`, which `make` creates if there is none.
    pub fn get_or_insert_with(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        self.place_for(key).get_or_insert_with(make)
    }

    /// Removes the entry of `key`, and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let value = self.values[self.places.release(key)?].take();
        self.shrink();
        value
    }

    /// Removes the entries for which `keeps` returns `false`, and asks it in the order of the keys.
    pub fn retain(&mut self, mut keeps: impl FnMut(&K, &mut V) -> bool) {
        let values = &mut self.values;
        self.places.retain(&mut |key, at| values[at].take_if(|value| !keeps(key, value)).is_none());
        self.shrink();
    }

    fn place_for(&mut self, key: K) -> &mut Option<V> {
        let at = self.places.take(key);
        if at == self.values.len() {
            self.values.push(None);
        }
        &mut self.values[at]
    }

    /// Gives the places back once all are free.
    fn shrink(&mut self) {
        if self.is_empty() {
            (self.values, self.places.free) = (Vec::new(), Vec::new());
        }
    }
}

// Inlined, these would be compiled for each type of value after all.
impl<K: Ord> Places<K> {
    #[inline(never)]
    fn find(&self, key: &K) -> Option<usize> {
        self.taken.get(key).copied()
    }

    /// Returns the place of `key`. A new key gets a free place, or else the place after the last.
    #[inline(never)]
    fn take(&mut self, key: K) -> usize {
        let count = self.taken.len();
        match self.taken.entry(key) {
            Entry::Occupied(entry) => *entry.get(),
            Entry::Vacant(entry) => *entry.insert(self.free.pop().unwrap_or(count)),
        }
    }

    #[inline(never)]
    fn release(&mut self, key: &K) -> Option<usize> {
        self.taken.remove(key).inspect(|&at| self.free.push(at))
    }

    #[inline(never)]
    fn retain(&mut self, keeps: &mut dyn FnMut(&K, usize) -> bool) {
        let released = self.taken.extract_if(.., |key, at| !keeps(key, *at));
        self.free.extend(released.map(|(_, at)| at));
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Rng;

    /// C-2.
    #[test]
    fn it_behaves_like_the_map_of_the_standard_library() {
        let (mut ours, mut theirs, mut rng) = (SharedMap::new(), BTreeMap::new(), Rng::new(7));
        for value in 0..20_000_u64 {
            let key = rng.next_u64() % 40;
            match rng.next_u64() % 50 {
                0 => {
                    ours.retain(|other, _| *other > key);
                    theirs.retain(|other, _| *other > key);
                }
                1 => {
                    ours.values_mut().zip(0..).for_each(|(value, place)| *value += place);
                    theirs.values_mut().zip(0..).for_each(|(value, place)| *value += place);
                }
                2..10 => {
                    assert_eq!(ours.get_or_insert_with(key, || 0), theirs.entry(key).or_default());
                }
                10..30 => assert_eq!(ours.insert(key, value), theirs.insert(key, value)),
                _ => assert_eq!(ours.remove(&key), theirs.remove(&key)),
            }
            assert!(ours.iter().eq(&theirs) && ours.range(key..).eq(theirs.range(key..)));
            assert_eq!((ours.len(), ours.get(&key)), (theirs.len(), theirs.get(&key)));
            assert!(ours.values.len() <= 40, "free places are used again");
        }
    }
}
