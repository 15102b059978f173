//! An index in shared memory, with which other processes map objects without waiting for their owner.
//!
//! An entry names the slot of an object. A reader opens the segment through `/proc`, locks the slot, and
//! checks that the entry is still there. The owner removes the entry before it frees the slot, and
//! does not reuse slots that are locked. Entries may be replaced at any time; the reader then asks.
//!
//! Invariants:
//! - **OI-1** Memory that was found through the index holds the object for as long as it is mapped.
//! - **OI-2** Until then it counts against the budget of the owner, even if the object is gone there.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeBounds;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use mobula_platform::memory;
use mobula_platform::neighbour::Neighbour;
use parking_lot::Mutex;
use rustix::fs::fstat;
use rustix::io::pread;

use super::budget::MemoryPermit;
use super::pool::Pool;
use super::segment::{Slot, Window};

const ENTRIES: usize = 8_192;
/// Five numbers and a checksum, which exposes an entry that is just being written.
const ENTRY_BYTES: usize = 48;

/// The index of the objects that this node owns.
#[derive(Debug)]
pub(super) struct Index {
    entries: Mutex<Slot>,
    /// The slots that are still locked after their objects have left memory, by the number of the object.
    retained: Mutex<BTreeMap<u64, Vec<(Slot, Option<MemoryPermit>)>>>,
    pool: Arc<Pool>,
}

/// An object that has had an entry.
#[derive(Debug)]
pub(super) struct Indexed {
    index: Arc<Index>,
    number: u64,
}

/// The index of another process.
#[derive(Debug)]
pub struct ForeignIndex {
    memory: OwnedFd,
    /// `None` if `/proc` could not be opened; every object is then requested from its owner.
    owner: Option<Neighbour>,
}

#[derive(Debug, PartialEq)]
struct Entry {
    number: u64,
    bytes: u64,
    /// The owner's descriptor of the segment.
    fd: u64,
    inode: u64,
    at: u64,
}

impl Index {
    pub(super) fn new(pool: Arc<Pool>) -> Option<Arc<Self>> {
        let entries = Mutex::new(Slot::cut(ENTRIES * ENTRY_BYTES, 1).ok()?.pop()?);
        Some(Arc::new(Self { entries, retained: Mutex::default(), pool }))
    }

    /// A descriptor for [`ForeignIndex::new`].
    pub(super) fn share(&self) -> io::Result<OwnedFd> {
        self.entries.lock().place().0.try_clone_to_owned()
    }

    /// The slot must be freed with [`Indexed::free`] from now on.
    pub(super) fn insert(
        self: &Arc<Self>,
        number: u64,
        slot: &Slot,
        bytes: u64,
    ) -> Option<Indexed> {
        let (segment, at) = slot.place();
        let (fd, inode) = (segment.as_raw_fd().try_into().ok()?, fstat(segment).ok()?.st_ino);
        self.write(number, &Entry { number, bytes, fd, inode, at }.encode());
        Some(Indexed { index: self.clone(), number })
    }

    /// Frees the retained slots of these objects that are no longer locked.
    pub(super) fn release(&self, numbers: impl RangeBounds<u64>) {
        let mut retained = self.retained.lock();
        let emptied = retained.extract_if(numbers, |_, slots| {
            for (slot, _permit) in slots.extract_if(.., |(slot, _)| !slot.is_locked()) {
                self.pool.give_back(slot);
            }
            slots.is_empty()
        });
        emptied.for_each(drop);
    }

    fn write(&self, number: u64, entry: &[u8; ENTRY_BYTES]) {
        self.entries.lock().write(usize::MAX)[offset(number)..][..ENTRY_BYTES]
            .copy_from_slice(entry);
    }
}

impl Indexed {
    /// Removes the entry, and frees the slot and its part of the budget once no reader has locked it.
    pub(super) fn free(self, slot: Slot, permit: Option<MemoryPermit>) {
        let Self { index, number } = self;
        index.write(number, &[0; ENTRY_BYTES]);
        // With the fence in `map_entry`: the reader sees this, or its lock is seen below.
        fence(Ordering::SeqCst);
        index.retained.lock().entry(number).or_default().push((slot, permit));
        index.release(number..=number);
    }
}

impl ForeignIndex {
    /// Takes the descriptor that the process with this id has shared.
    pub fn new(memory: OwnedFd, process: i32) -> Self {
        Self { owner: Neighbour::new(process, &memory), memory }
    }

    /// Maps an object, if it has an entry of this size and `/proc` gives access to the other process.
    pub fn map(&self, number: u64, bytes: u64) -> Option<Window> {
        self.map_entry(&self.entry(number).filter(|entry| entry.bytes == bytes)?)
    }

    fn map_entry(&self, entry: &Entry) -> Option<Window> {
        let segment = self.owner.as_ref()?.open(entry.fd, entry.inode)?;
        let window = Window::new(segment.as_fd(), entry.at, entry.bytes.try_into().ok()?).ok()?;
        memory::lock(segment.as_fd(), entry.at).ok()?;
        fence(Ordering::SeqCst);
        (self.entry(entry.number)? == *entry).then_some(window)
    }

    fn entry(&self, number: u64) -> Option<Entry> {
        let mut bytes = [0; ENTRY_BYTES];
        pread(&self.memory, &mut bytes, offset(number) as u64).ok()?;
        Entry::decode(&bytes).filter(|entry| entry.number == number)
    }
}

impl Entry {
    fn encode(&self) -> [u8; ENTRY_BYTES] {
        let words = [self.number, self.bytes, self.fd, self.inode, self.at];
        let mut bytes = [0; ENTRY_BYTES];
        let (fields, sum) = bytes.split_at_mut(size_of_val(&words));
        fields.copy_from_slice(words.map(u64::to_le_bytes).as_flattened());
        sum.copy_from_slice(&checksum(words).to_le_bytes());
        bytes
    }

    fn decode(encoded: &[u8; ENTRY_BYTES]) -> Option<Self> {
        let [number, bytes, fd, inode, at] =
            encoded.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
        Some(Self { number, bytes, fd, inode, at }).filter(|entry| entry.encode() == *encoded)
    }
}

/// A multiplicative hash. It only has to detect accidents, and is the same in every build.
fn checksum(words: [u64; 5]) -> u64 {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    words.into_iter().fold(ODD, |sum, word| (sum ^ word).wrapping_mul(ODD).rotate_left(32))
}

fn offset(number: u64) -> usize {
    (number % ENTRIES as u64) as usize * ENTRY_BYTES
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::super::budget::Budget;
    use super::super::content::{Block, Content};
    use super::*;

    const MIB: usize = 1 << 20;

    struct Owner {
        index: Arc<Index>,
        budget: Arc<Budget>,
    }

    impl Owner {
        fn with_reader() -> (Self, ForeignIndex) {
            let index = Index::new(Arc::default()).unwrap();
            let reader =
                ForeignIndex::new(index.share().unwrap(), std::process::id().cast_signed());
            (Self { index, budget: Arc::new(Budget::new(1 << 30)) }, reader)
        }

        fn put(&self, number: u64, content: &[u8; 3]) -> Content {
            let pool = self.index.pool.clone();
            let mut slot = pool.take(MIB, u64::MAX).unwrap();
            slot.write(3).copy_from_slice(content);
            let block = Block::new(slot, 3, pool, self.budget.try_reserve(MIB as u64).unwrap());
            block.add_to(&self.index, number);
            Content::Large(Arc::new(block))
        }
    }

    /// OI-1, OI-2.
    #[test]
    fn a_mapped_object_keeps_its_slot_and_its_budget_until_it_is_unmapped() {
        if mobula_platform::is_portable() {
            return;
        }
        let (owner, reader) = Owner::with_reader();
        let [object, neighbour] = [(7, b"old"), (8, b"two")].map(|(n, bytes)| owner.put(n, bytes));
        let window = reader.map(7, 3).unwrap();
        assert!(!object.is_idle() && neighbour.is_idle());
        drop((object, neighbour));
        drop([9, 10].map(|number| owner.put(number, b"new")));
        owner.index.release(..);
        assert_eq!((window.as_ref(), owner.budget.used()), (&b"old"[..], MIB as u64));
        drop(window);
        // A child that another test has forked shares the mapping until it executes its program.
        let deadline = Instant::now() + Duration::from_secs(20);
        while owner.budget.used() > 0 {
            assert!(Instant::now() < deadline);
            owner.index.release(7..=7);
        }
    }

    /// OI-1.
    #[test]
    fn an_entry_that_is_removed_or_replaced_during_the_lookup_is_not_used() {
        let (owner, reader) = Owner::with_reader();
        let object = owner.put(7, b"old");
        let entry = reader.entry(7).unwrap();
        drop(object);
        assert!(reader.map_entry(&entry).is_none());
        let _other = owner.put(7 + ENTRIES as u64, b"new");
        assert!(reader.map_entry(&entry).is_none());
    }

    #[test]
    fn a_reference_with_a_wrong_size_maps_nothing() {
        if mobula_platform::is_portable() {
            return;
        }
        let (owner, reader) = Owner::with_reader();
        let _object = owner.put(7, b"old");
        assert_eq!(
            [2, 3, 2 * MIB as u64].map(|n| reader.map(7, n).is_some()),
            [false, true, false]
        );
    }

    #[test]
    fn a_half_written_entry_is_not_used() {
        let entry = |n| Entry { number: n, bytes: n, fd: n, inode: n, at: n };
        let [old, new] = [1, 2].map(|n| entry(n).encode());
        let mixed = [&new[..16], &old[16..]].concat().try_into().unwrap();
        assert_eq!([mixed, [0; ENTRY_BYTES]].map(|bytes| Entry::decode(&bytes)), [None, None]);
    }
}
