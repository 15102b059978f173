//! An ordered map for millions of children.
//!
//! Keys increase, so a `BTreeMap` would leave all its nodes half empty. This map stores its entries in
//! sorted blocks, which are filled completely.

use std::collections::BTreeMap;

const BLOCK_ENTRIES: usize = 32;

#[derive(Debug)]
pub(crate) struct ChildMap<K, V> {
    /// By a lower bound of their keys. No block is empty.
    blocks: BTreeMap<K, Vec<(K, V)>>,
    len: usize,
}

impl<K: Copy + Ord, V> ChildMap<K, V> {
    pub(crate) fn new() -> Self {
        Self { blocks: BTreeMap::new(), len: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        let (_, block) = self.blocks.range(..=key).next_back()?;
        Some(&block[find(block, key).ok()?].1)
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (_, block) = self.blocks.range_mut(..=key).next_back()?;
        let index = find(block, key).ok()?;
        Some(&mut block[index].1)
    }

    /// Adds an entry, or replaces the one with this key.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        let Some((_, block)) = self.blocks.range_mut(..=key).next_back() else {
            self.len += 1;
            self.blocks.insert(key, vec![(key, value)]);
            return;
        };
        let index = match find(block, &key) {
            Ok(index) => {
                block[index].1 = value;
                return;
            }
            Err(index) => index,
        };
        self.len += 1;
        if block.len() < BLOCK_ENTRIES {
            return block.insert(index, (key, value));
        }
        let mut next = block.split_off(index);
        if next.is_empty() { &mut next } else { block }.push((key, value));
        self.blocks.insert(next[0].0, next);
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (&bound, block) = self.blocks.range_mut(..=key).next_back()?;
        let (_, value) = block.remove(find(block, key).ok()?);
        self.len -= 1;
        if block.is_empty() {
            self.blocks.remove(&bound);
        } else if block.len() <= block.capacity() / 4 {
            block.shrink_to_fit();
        }
        Some(value)
    }

    pub(crate) fn pop_last(&mut self) -> Option<V> {
        let (last, _) = self.iter_mut().next_back()?;
        self.remove(&last)
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(&V) -> bool) {
        self.blocks.retain(|_, block| {
            block.retain(|(_, value)| keep(value));
            !block.is_empty()
        });
        self.len = self.blocks.values().map(Vec::len).sum();
    }

    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.blocks.values().flatten().map(|(_, value)| value)
    }

    pub(crate) fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = (K, &mut V)> {
        self.blocks.values_mut().flatten().map(|(key, value)| (*key, value))
    }

    /// Returns the entries from `first` on.
    pub(crate) fn iter_mut_from(&mut self, first: K) -> impl Iterator<Item = (K, &mut V)> {
        let bound = self.blocks.range(..=first).next_back().map_or(first, |(bound, _)| *bound);
        let entries = self.blocks.range_mut(bound..).flat_map(|(_, block)| block);
        entries.map(|(key, value)| (*key, value)).skip_while(move |(key, _)| *key < first)
    }
}

fn find<K: Ord, V>(block: &[(K, V)], key: &K) -> Result<usize, usize> {
    block.binary_search_by(|(other, _)| other.cmp(key))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 64,
            rng_seed: RngSeed::Fixed(7),
            ..ProptestConfig::default()
        })]

        #[test]
        fn it_behaves_like_a_btree_map(steps in vec((0..100u8, 0..300u16), 0..600)) {
            let (mut map, mut model) = (ChildMap::new(), BTreeMap::new());
            for (value, (step, key)) in steps.into_iter().enumerate() {
                match step {
                    0 => {
                        map.retain(|value| value % 3 != 0);
                        model.retain(|_, value| *value % 3 != 0);
                    }
                    1..5 => assert_eq!(map.pop_last(), model.pop_last().map(|(_, value)| value)),
                    5..35 => assert_eq!(map.remove(&key), model.remove(&key)),
                    _ => {
                        map.insert(key, value);
                        model.insert(key, value);
                    }
                }
                assert_eq!((map.len(), map.get(&key)), (model.len(), model.get(&key)));
                assert_eq!(map.get_mut(&(key + 1)), model.get_mut(&(key + 1)));
                assert!(map.values().eq(model.values()));
                let later = model.range_mut(key..).map(|(key, value)| (*key, value));
                assert!(map.iter_mut_from(key).eq(later));
            }
        }
    }

    #[test]
    fn blocks_are_full_and_shrink_when_most_children_have_ended() {
        let capacity = |map: &ChildMap<_, _>| map.blocks.values().map(Vec::capacity).sum::<usize>();
        let mut map = ChildMap::new();
        (0..3_200).for_each(|key| map.insert(7 * key, ()));
        assert_eq!(capacity(&map), 3_200);
        (0..3_200).filter(|key| key % 32 != 0).for_each(|key| map.remove(&(7 * key)).unwrap());
        assert!(capacity(&map) <= 4 * map.len());
    }
}
