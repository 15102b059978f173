//! Profiles: the part of a record that does not change with the load, such as kinds, labels and
//! total capacity.
//!
//! Records stay within their section, but every node knows the profile of every member. The table
//! of members holds only a hash of it, which spreads like a join. Most members share a profile, and
//! a node requests the contents of each from its peers once.
//!
//! Invariants:
//! - **GP-1** A profile is stored only under its own hash, and only if the table has named that hash.
//! - **GP-2** In a large cluster, an event has announced each member whose profile is known.

use std::collections::BTreeSet;

use mobula_actors::demand::amounts::PARTS_PREFIX;
use serde::{Deserialize, Serialize};

use super::record::Record;
use crate::machine::{Rng, SharedMap};

/// Most profiles in a request or an answer.
pub(super) const PROFILES_MAX: usize = 128;
const HASH_BITS: u32 = 55;

/// From the highest bits down: a version, whether the member is draining, and the hash of its
/// profile. The larger one is newer, and zero means unknown. Two halves need no padding in the table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ProfileId([u32; 2]);

impl ProfileId {
    /// The id that replaces this id, or this id if nothing has changed.
    pub(super) fn next(self, hash: u64, draining: bool) -> Self {
        if (self.hash(), self.is_draining()) == (hash, draining) {
            return self;
        }
        let version = ((self.bits() >> (HASH_BITS + 1)) as u8).saturating_add(1);
        let bits = (u64::from(version) << 1 | u64::from(draining)) << HASH_BITS | hash;
        Self([(bits >> 32) as u32, bits as u32])
    }

    pub(super) fn bits(self) -> u64 {
        u64::from(self.0[0]) << 32 | u64::from(self.0[1])
    }

    pub(super) fn hash(self) -> u64 {
        self.bits() & ((1 << HASH_BITS) - 1)
    }

    pub(super) fn is_draining(self) -> bool {
        self.bits() >> HASH_BITS & 1 == 1
    }
}

/// The contents of profiles, by hash.
#[derive(Debug, Default)]
pub(super) struct Profiles {
    known: SharedMap<u64, Record>,
    missing: BTreeSet<u64>,
    /// The missing hashes that have not been requested yet.
    unrequested: Vec<u64>,
}

impl Profiles {
    pub(super) fn get(&self, hash: u64) -> Option<&Record> {
        self.known.get(&hash)
    }

    /// Stores the profile of the local record and returns its hash.
    pub(super) fn insert_own(&mut self, record: &Record) -> u64 {
        let profile = profile_of(record);
        let hash = hash_of(&profile);
        self.missing.remove(&hash);
        self.known.insert(hash, profile);
        hash
    }

    /// Stores a profile from a peer, and returns its hash, if it was missing (GP-1).
    pub(super) fn insert(&mut self, profile: Record) -> Option<u64> {
        let hash = self.missing.take(&hash_of(&profile))?;
        self.known.insert(hash, profile);
        Some(hash)
    }

    pub(super) fn require(&mut self, hash: u64) {
        if !self.known.contains_key(&hash) && self.missing.insert(hash) {
            self.unrequested.push(hash);
        }
    }

    pub(super) fn take_unrequested(&mut self) -> Vec<u64> {
        self.unrequested.truncate(PROFILES_MAX);
        std::mem::take(&mut self.unrequested)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    /// Missing hashes from a random one on, so that the hashes which no peer has cannot block the
    /// others.
    pub(super) fn some_missing(&self, rng: &mut Rng) -> Vec<u64> {
        let first = rng.below(1 << HASH_BITS);
        let all = self.missing.range(first..).chain(self.missing.range(..first));
        all.take(PROFILES_MAX).copied().collect()
    }

    pub(super) fn len(&self) -> usize {
        self.known.len() + self.missing.len()
    }

    pub(super) fn retain(&mut self, used: &BTreeSet<u64>) {
        self.known.retain(|hash, _| used.contains(hash));
        self.missing.retain(|hash| used.contains(hash));
    }
}

fn profile_of(record: &Record) -> Record {
    let mut profile = Record {
        cpu_milli_total: record.cpu_milli_total,
        memory_bytes_total: record.memory_bytes_total,
        actors_total: record.actors_total,
        devices: record.devices.clone(),
        counters: record.counters.clone(),
        kinds: record.kinds.clone(),
        labels: record.labels.clone(),
        ..Record::default()
    };
    for device in &mut profile.devices {
        (device.gpu_milli_free, device.vram_bytes_free) = (0, 0);
    }
    // The fractions of counters come and go with the load.
    profile.counters.retain(|it| it.total > 0 || !it.name.starts_with(PARTS_PREFIX));
    profile.counters.iter_mut().for_each(|counter| counter.free = 0);
    profile
}

fn hash_of(profile: &Record) -> u64 {
    let bytes = postcard::to_vec(profile).unwrap_or_default();
    let hash = bytes.iter().fold(0, |hash, byte| Rng::new(hash ^ u64::from(*byte)).next_u64());
    hash >> (u64::BITS - HASH_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    // GP-1
    #[test]
    fn only_a_required_profile_is_stored() {
        let [gpu, other] = ["gpu", "other"]
            .map(|label| Record { labels: vec![label.into()], ..Record::default() });
        let (mut profiles, hash) = (Profiles::default(), hash_of(&gpu));
        profiles.require(hash);
        assert_eq!(profiles.insert(other), None);
        assert!(!profiles.is_complete());
        assert_eq!(profiles.insert(gpu.clone()), Some(hash));
        assert_eq!((profiles.get(hash), profiles.len()), (Some(&gpu), 1));
    }

    #[test]
    fn draining_changes_the_id_and_load_does_not() {
        let mut profiles = Profiles::default();
        let [idle, busy] = [900, 0].map(|cpu_milli_free| {
            profiles.insert_own(&Record { cpu_milli_free, ..Record::default() })
        });
        let first = ProfileId::default().next(idle, false);
        assert_eq!(first.next(busy, false), first);
        let draining = first.next(busy, true);
        assert!(draining > first && draining.is_draining() && draining.hash() == idle);
    }
}
