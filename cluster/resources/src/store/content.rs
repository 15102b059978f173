//! The content of an object in memory.

use std::os::fd::BorrowedFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::budget::MemoryPermit;
use super::index::{Index, Indexed};
use super::pool::Pool;
use super::segment::Slot;

/// The content of an object.
#[derive(Debug)]
pub enum Content {
    /// A small one, in the heap.
    Small(Bytes, MemoryPermit),
    /// A large one in a slot, which can be shared with other processes of this host.
    Large(Arc<Block>),
    /// Content that its provider keeps until this is dropped, such as memory of another process.
    External(Bytes),
}

/// A slot in use.
#[derive(Debug)]
pub struct Block {
    /// `None` only while it is being dropped.
    slot: Option<Slot>,
    bytes: usize,
    /// The number of other processes that map it.
    shared: AtomicUsize,
    indexed: OnceLock<Option<Indexed>>,
    pool: Arc<Pool>,
    permit: MemoryPermit,
}

/// A block that another process maps. If this is dropped without [`give_back`](Self::give_back),
/// its memory is never written again.
#[derive(Debug)]
pub struct SharedBlock(Arc<Block>);

/// Memory for an object that is being written. It holds whatever was there before.
#[derive(Debug)]
pub enum WriteBuffer {
    /// A small object, in the heap.
    Small(Vec<u8>, MemoryPermit),
    /// An object in a slot of shared memory.
    Large(Block),
}

impl Content {
    /// The data without a copy. It stays in place as long as the result exists.
    pub fn view(&self) -> Bytes {
        match self {
            Self::Small(bytes, _) | Self::External(bytes) => bytes.clone(),
            Self::Large(block) => Bytes::from_owner(View(Some(block.clone()))),
        }
    }

    /// Whether memory becomes free when it goes.
    pub(super) fn is_idle(&self) -> bool {
        match self {
            // A reader that still has a small one keeps its memory.
            Self::Small(..) => true,
            Self::Large(block) => {
                Arc::strong_count(block) == 1 && !block.is_locked() && !block.pool.is_on_disk()
            }
            Self::External(_) => false,
        }
    }

    /// Takes what an idle object has reserved, for another one.
    pub(super) fn take_permit(&mut self) -> Option<MemoryPermit> {
        match self {
            Self::Small(_, permit) => permit.take(),
            Self::Large(block) => Arc::get_mut(block)?.permit.take(),
            Self::External(_) => None,
        }
    }
}

impl Block {
    pub(super) fn new(slot: Slot, bytes: usize, pool: Arc<Pool>, permit: MemoryPermit) -> Self {
        let (shared, indexed) = (AtomicUsize::new(0), OnceLock::new());
        Self { slot: Some(slot), bytes, shared, indexed, pool, permit }
    }

    /// Lets other processes find it under this number, for as long as it exists.
    pub(super) fn add_to(&self, index: &Arc<Index>, number: u64) {
        self.indexed.get_or_init(|| index.insert(number, self.slot.as_ref()?, self.bytes as u64));
    }

    fn end_loan(&self) {
        self.permit.budget.lent_bytes.fetch_sub(self.permit.bytes(), Ordering::AcqRel);
    }

    /// Whether another process has mapped it through the index.
    fn is_locked(&self) -> bool {
        matches!(self.indexed.get(), Some(Some(_)))
            && self.slot.as_ref().is_some_and(Slot::is_locked)
    }
}

impl SharedBlock {
    pub(super) fn new(block: Arc<Block>) -> Self {
        if block.shared.fetch_add(1, Ordering::AcqRel) == 0 {
            block.permit.budget.lent_bytes.fetch_add(block.permit.bytes(), Ordering::AcqRel);
        }
        Self(block)
    }

    /// The descriptor of its sealed segment, its offset there, and its length, with which another
    /// process can map it.
    pub fn place(&self) -> Option<(BorrowedFd<'_>, u64, usize)> {
        let (fd, at) = self.0.slot.as_ref()?.place();
        Some((fd, at, self.0.bytes))
    }

    /// The other process does not see it any more.
    pub fn give_back(self) {
        if self.0.shared.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.end_loan();
        }
        drop(View(Some(self.0)));
    }
}

impl AsRef<[u8]> for Block {
    fn as_ref(&self) -> &[u8] {
        self.slot.as_ref().map_or(&[], |slot| slot.read(self.bytes))
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        // The reserved memory is returned after the slot. If another process still maps the slot,
        // it is unmapped only here.
        let is_seen = self.shared.load(Ordering::Acquire) > 0;
        if is_seen {
            self.end_loan();
        }
        match (self.slot.take().filter(|_| !is_seen), self.indexed.take().flatten()) {
            (Some(slot), Some(indexed)) => indexed.free(slot, self.permit.take()),
            (Some(slot), None) => self.pool.give_back(slot),
            // A slot that is never written again may keep its entry.
            (None, _) => {}
        }
    }
}

impl WriteBuffer {
    /// The size of the object.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Small(bytes, _) => bytes.len(),
            Self::Large(block) => block.bytes,
        }
    }

    /// Where its bytes are written.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        match self {
            Self::Small(bytes, _) => bytes,
            Self::Large(block) => {
                let bytes = block.bytes;
                block.slot.as_mut().map_or(&mut [], |slot| slot.write(bytes))
            }
        }
    }

    /// Adds reserved memory.
    pub(super) fn add(&mut self, more: MemoryPermit) {
        match self {
            Self::Small(_, permit) => permit.add(more),
            Self::Large(block) => block.permit.add(more),
        }
    }

    /// Nobody writes it from here on.
    pub fn finish(self) -> Content {
        match self {
            Self::Small(bytes, permit) => Content::Small(bytes.into(), permit),
            Self::Large(block) => Content::Large(Arc::new(block)),
        }
    }
}

/// A reader of a block. When the last one goes, the block can leave memory.
struct View(Option<Arc<Block>>);

impl AsRef<[u8]> for View {
    fn as_ref(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |block| block.as_ref().as_ref())
    }
}

impl Drop for View {
    fn drop(&mut self) {
        let Some(block) = self.0.take() else { return };
        let budget = block.permit.budget.clone();
        drop(block);
        budget.eased();
    }
}
