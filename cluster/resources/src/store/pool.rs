//! A pool of unused memory slots for future objects.
//!
//! Invariant PO-1: unused slots take no more memory than is free for objects, except for slots
//! whose neighbours in the segment are in use.

use std::collections::{BTreeMap, HashMap};
use std::io;

use parking_lot::{Mutex, MutexGuard};
use rustix::param::page_size;

use super::segment::Slot;
use super::spill::Spill;

/// Smaller slots share a segment of about this size, so that descriptors do not run out.
const SEGMENT_BYTES: usize = 64 << 20;

#[derive(Debug, Default)]
pub(super) struct Pool {
    /// The idle slots by their size.
    idle: Mutex<BTreeMap<usize, Vec<Slot>>>,
    /// Where its segments are, if they are files.
    disk: Option<Spill>,
}

/// The size of the slot for so many bytes: at most an eighth larger, so that few sizes serve all, but whole
/// pages.
pub(super) fn slot_bytes(bytes: usize) -> usize {
    rounded(bytes, page_size())
}

fn rounded(bytes: usize, page_bytes: usize) -> usize {
    let step = (bytes.checked_next_power_of_two().unwrap_or(0) / 16).max(page_bytes);
    bytes.max(1).checked_next_multiple_of(step).unwrap_or(usize::MAX)
}

impl Pool {
    /// A pool whose segments are files, each of which is freed with its last object.
    pub(super) fn on_disk(disk: Spill) -> Self {
        Self { idle: Mutex::default(), disk: Some(disk) }
    }

    pub(super) fn is_on_disk(&self) -> bool {
        self.disk.is_some()
    }

    /// A slot of [`slot_bytes`]. `free` is the unused part of the budget.
    pub(super) fn take(&self, bytes: usize, free: u64) -> io::Result<Slot> {
        let bytes = slot_bytes(bytes);
        if let Some(slot) = self.idle().get_mut(&bytes).and_then(Vec::pop) {
            return Ok(slot);
        }
        let mut slots = Slot::cut_in(self.disk.as_ref(), bytes, (SEGMENT_BYTES / bytes).max(1))?;
        let slot = slots.pop().ok_or(io::ErrorKind::OutOfMemory)?;
        let mut idle = self.idle();
        idle.entry(bytes).or_default().extend(slots);
        let unused = trim(&mut idle, free);
        drop(idle);
        // Unmapping takes a while.
        drop(unused);
        Ok(slot)
    }

    pub(super) fn give_back(&self, slot: Slot) {
        let mut idle = self.idle();
        idle.entry(slot.bytes()).or_default().push(slot);
        let unused = self.is_on_disk().then(|| trim(&mut idle, 0));
        drop(idle);
        drop(unused);
    }

    fn idle(&self) -> MutexGuard<'_, BTreeMap<usize, Vec<Slot>>> {
        self.idle.lock()
    }
}

/// Takes out whole segments until no more than `free` bytes are idle.
fn trim(idle: &mut BTreeMap<usize, Vec<Slot>>, free: u64) -> Vec<Slot> {
    let bytes = |slots: &Vec<Slot>| slots.iter().map(|slot| slot.bytes() as u64).sum::<u64>();
    let mut surplus = idle.values().map(bytes).sum::<u64>().saturating_sub(free);
    let mut unused = Vec::new();
    for slots in idle.values_mut().rev() {
        if surplus == 0 {
            break;
        }
        let mut counts: HashMap<(usize, usize), usize> = HashMap::new();
        slots.iter().for_each(|slot| *counts.entry(slot.segment()).or_default() += 1);
        // A segment's memory goes with the last of its slots.
        counts.retain(|(_, slots), idle| slots == idle);
        let whole = slots.extract_if(.., |slot| counts.contains_key(&slot.segment()));
        let whole: Vec<Slot> = whole.collect();
        surplus = surplus.saturating_sub(bytes(&whole));
        unused.extend(whole);
    }
    idle.retain(|_, slots| !slots.is_empty());
    unused
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn a_slot_is_at_most_an_eighth_larger_than_it_must_be() {
        let sizes = || (64 << 10..MIB).step_by(777).chain([100 * MIB, 128 * MIB, (128 * MIB) + 1]);
        for (page, bytes) in
            [4 << 10, 64 << 10].into_iter().flat_map(|page| sizes().map(move |bytes| (page, bytes)))
        {
            let slot = rounded(bytes, page);
            assert!(slot >= bytes && slot.is_multiple_of(page), "{bytes} in {slot}");
            assert!(slot - bytes <= (bytes / 8).max(page), "{bytes} in {slot}");
            assert_eq!(rounded(slot, page), slot);
        }
        assert_eq!(slot_bytes(0), page_size());
        assert_eq!(slot_bytes(usize::MAX), usize::MAX);
    }

    #[test]
    fn a_slot_that_came_back_serves_again_with_its_pages() {
        let pool = Pool::default();
        let mut slot = pool.take(100 * MIB, u64::MAX).unwrap();
        slot.write(3).copy_from_slice(b"old");
        let segment = slot.segment();
        pool.give_back(slot);
        let again = pool.take(100 * MIB - 5, u64::MAX).unwrap();
        assert_eq!((again.segment(), again.read(3)), (segment, &b"old"[..]));
    }

    /// PO-1.
    #[test]
    fn segments_that_nobody_uses_go_when_there_is_no_room_for_them() {
        let pool = Pool::default();
        let idle = |pool: &Pool| pool.idle().values().flatten().map(Slot::bytes).sum::<usize>();
        let (small, large) = (pool.take(MIB, 0).unwrap(), pool.take(100 * MIB, 0).unwrap());
        assert_eq!(idle(&pool), SEGMENT_BYTES - MIB, "its segment is in use");
        pool.give_back(small);
        pool.give_back(large);
        assert_eq!(idle(&pool), SEGMENT_BYTES + slot_bytes(100 * MIB));
        let _next = pool.take(200 * MIB, SEGMENT_BYTES as u64).unwrap();
        assert_eq!(idle(&pool), SEGMENT_BYTES, "the largest go first");
        let _next = pool.take(300 * MIB, 0).unwrap();
        assert_eq!(idle(&pool), 0);
    }
}
