//! The producers' side of the queue; see [the documentation of the module](super) for the protocol.

use std::fmt;
use std::marker::PhantomData;
use std::ptr;
use std::sync::OnceLock;
use std::task::Waker;

use crate::mailbox::block::{Block, OwnedBlock};
use crate::mailbox::consumer::{Consumer, Pop};
use crate::mailbox::push::{PushError, Pushed};
use crate::mailbox::sync::{
    AtomicBool, AtomicPtr, AtomicU8, AtomicU32, AtomicU64, Backoff, Ordering, fence,
};
use crate::mailbox::waiters::Waiters;

/// The consumer sleeps, no block exists, and the next index is the first of a short block.
pub(super) const ASLEEP: u64 = 1;
/// The claimer of a block's first slot is linking that block.
const INSTALLING: u64 = 2;
/// No claim succeeds any more.
pub(super) const CLOSED: u64 = 4;
/// The index sits above the flags.
pub(super) const INDEX_SHIFT: u32 = 3;
const ONE: u64 = 1 << INDEX_SHIFT;

/// From this capacity on the head is published in steps. Loom gets the smallest that has any.
const STEPPED_CAPACITY: u64 = if cfg!(mobula_loom) { 4 } else { 128 };
const STEP: u32 = if cfg!(mobula_loom) { 2 } else { 32 };

/// The fields that producers write.
#[repr(C)]
pub(super) struct Tail<T> {
    /// `index << INDEX_SHIFT | flags`.
    pub(super) state: AtomicU64,
    /// The block of the index; dangling while asleep and at a row's first slot.
    block: AtomicPtr<Block<T>>,
    /// The largest head a producer has seen; never decreases.
    seen_head: AtomicU64,
    capacity: u64,
    /// Null until a push waits for the first time. Every `poll_push` looks at it.
    pub(super) waiters: AtomicPtr<Waiters>,
}

/// The fields that the consumer writes. Only the owner of `claimed` touches `position`, `slot`,
/// `first` and `owed`.
///
/// The order matters: what one side writes with every message lies 64 bytes from what the other side
/// reads with every message, so that the two never share a cache line. The exception is
/// `published` in a small or [prompt](Queue::prompt) queue, which every pop writes.
/// Aligned lines would cost an idle queue twice the memory.
#[repr(C)]
pub(super) struct Head<T> {
    /// A used block kept for the next installer; null while asleep.
    pub(super) spare: AtomicPtr<Block<T>>,
    /// The waker of the consumer. The queue does not use it, but storing it here separates the two
    /// ends.
    waker: OnceLock<Waker>,
    /// The position as producers may know it.
    pub(super) published: AtomicU64,
    /// The block of the position; null while asleep.
    pub(super) block: AtomicPtr<Block<T>>,
    /// How far the position may run ahead of what is published.
    pub(super) step: u32,
    /// Whether pushes may wait. Stored here, since the capacity is on the other cache line.
    pub(super) bounded: bool,
    pub(super) claimed: AtomicBool,
    /// Room was published, and the waiting pushes were not woken yet.
    pub(super) owed: AtomicBool,
    /// The first slot that `block` has, or will have when a push wakes the consumer.
    pub(super) first: AtomicU8,
    /// The index of the next value to pop.
    pub(super) position: AtomicU64,
    /// The slot of the position in `block`.
    pub(super) slot: AtomicU32,
}

/// A bounded queue of many producers and one consumer that owns no slot memory while idle.
///
/// The queue does not wake its consumer: a push that finds it asleep returns
/// [`Pushed::WakeConsumer`]. A new queue is asleep. Dropping the queue drops its values.
#[repr(C)]
pub struct Queue<T> {
    tail: Tail<T>,
    head: Head<T>,
    /// Owns values of `T`, and is not shared by default: see the impls below.
    owns: PhantomData<*mut T>,
}

// SAFETY: values move from producers to the consumer by the ready flags (Release, Acquire) and no
// reference to a queued value is ever handed out, so sharing the queue needs `Send` only.
unsafe impl<T: Send> Send for Queue<T> {}
// SAFETY: as above.
unsafe impl<T: Send> Sync for Queue<T> {}

impl<T> Queue<T> {
    /// Bytes from the last word that every push reads to the first that every pop writes, and from the
    /// word that every push writes to the first that every pop reads. 64 keep two words off the same
    /// cache line, wherever it begins.
    #[cfg(all(test, not(mobula_loom)))]
    pub(super) const ENDS_APART: [usize; 2] = [
        std::mem::offset_of!(Self, head.position) - std::mem::offset_of!(Self, tail.waiters),
        std::mem::offset_of!(Self, head.published) - std::mem::offset_of!(Self, tail.state),
    ];

    /// Creates a queue with room for `capacity` values, at least 1.
    pub fn bounded(capacity: usize) -> Self {
        Self::with_capacity(capacity.max(1) as u64)
    }

    /// Creates a queue that is never full. The caller has to bound it by other means.
    pub fn unbounded() -> Self {
        Self::with_capacity(u64::MAX)
    }

    /// Adapts the queue to a consumer that takes long for each value: the room after each pop is
    /// visible immediately and given to waiting pushes. Otherwise, from a capacity of 128 on, room
    /// becomes visible in steps of 32, and is given to waiting pushes in steps of 128 (M-7).
    #[must_use]
    pub fn prompt(mut self) -> Self {
        self.head.step = 1;
        self
    }

    fn with_capacity(capacity: u64) -> Self {
        let first = Block::<T>::SHORT_FIRST;
        let start = first as u64;
        Self {
            tail: Tail {
                state: AtomicU64::new(start << INDEX_SHIFT | ASLEEP),
                block: AtomicPtr::new(ptr::null_mut()),
                seen_head: AtomicU64::new(start),
                capacity,
                waiters: AtomicPtr::new(ptr::null_mut()),
            },
            head: Head {
                published: AtomicU64::new(start),
                position: AtomicU64::new(start),
                block: AtomicPtr::new(ptr::null_mut()),
                spare: AtomicPtr::new(ptr::null_mut()),
                bounded: capacity != u64::MAX,
                step: if capacity < STEPPED_CAPACITY { 1 } else { STEP },
                slot: AtomicU32::new(first as u32),
                first: AtomicU8::new(first as u8),
                claimed: AtomicBool::new(false),
                owed: AtomicBool::new(false),
                waker: OnceLock::new(),
            },
            owns: PhantomData,
        }
    }

    /// Pushes a value without waiting for room. It may wait a few instructions for another producer
    /// that links a block. From a capacity of 128 on, new room becomes visible late, in steps of up
    /// to 32 values.
    #[inline(always)]
    pub fn push(&self, value: T) -> Result<Pushed, PushError<T>> {
        self.push_beyond(value, 0)
    }

    /// [`Queue::push`] with `extra` room on top of the capacity, for values whose room was promised
    /// beforehand.
    #[inline(always)]
    pub fn push_beyond(&self, value: T, extra: usize) -> Result<Pushed, PushError<T>> {
        let (block, slot, pushed) = match self.claim_slot(extra) {
            Ok(claimed) => claimed,
            Err(PushError::Full(())) => return Err(PushError::Full(value)),
            Err(PushError::Closed(())) => return Err(PushError::Closed(value)),
        };
        // SAFETY: the claim is ours, and the block lives until the slot was popped.
        unsafe { Block::write(block, slot, value) };
        Ok(pushed)
    }

    /// Like [`Queue::push_beyond`], but takes the value only after its slot is claimed, so that it is not
    /// copied through the stack. `wrap` must not panic: the consumer would wait for the slot forever.
    /// Returns `None` if the value was not pushed.
    #[inline(always)]
    pub(crate) fn push_from<V>(
        &self,
        value: &mut Option<V>,
        extra: usize,
        wrap: impl FnOnce(V) -> T,
    ) -> Option<Pushed> {
        value.as_ref()?;
        let (block, slot, pushed) = self.claim_slot(extra).ok()?;
        // SAFETY: as in `push_beyond`.
        unsafe { Block::write(block, slot, wrap(value.take()?)) };
        Some(pushed)
    }

    /// Claims the next index. The caller must write to the slot.
    #[inline(always)]
    fn claim_slot(&self, extra: usize) -> Result<(*mut Block<T>, usize, Pushed), PushError<()>> {
        match self.claim_inside() {
            Some((block, slot)) => Ok((block, slot, Pushed::Awake)),
            None => self.claim_next(extra),
        }
    }

    /// Claims the next index in the common case: the consumer is awake, nobody else is claiming,
    /// the block is there and room is known.
    #[inline(always)]
    fn claim_inside(&self) -> Option<(*mut Block<T>, usize)> {
        let state = self.tail.state.load(Ordering::Acquire);
        let slot = (state >> INDEX_SHIFT) as usize % Block::<T>::SLOTS;
        let seen = self.tail.seen_head.load(Ordering::Relaxed);
        let has_room = (state >> INDEX_SHIFT).saturating_sub(seen) < self.tail.capacity;
        if state & (ASLEEP | INSTALLING | CLOSED) != 0 || slot == 0 || !has_room {
            return None;
        }
        // The right block if the claim succeeds: it changes only with the index.
        let block = self.tail.block.load(Ordering::Relaxed);
        let (success, failure) = (Ordering::AcqRel, Ordering::Relaxed);
        let claimed = self.tail.state.compare_exchange(state, state + ONE, success, failure);
        claimed.is_ok().then_some((block, slot))
    }

    /// Claims the next index in all other cases.
    #[inline(never)]
    fn claim_next(&self, extra: usize) -> Result<(*mut Block<T>, usize, Pushed), PushError<()>> {
        let room = self.tail.capacity.saturating_add(extra as u64);
        let mut fresh = None;
        let mut state = self.settled();
        loop {
            if state & CLOSED != 0 {
                return Err(PushError::Closed(()));
            }
            if state & ASLEEP == 0 && !self.has_room(state >> INDEX_SHIFT, room) {
                return Err(PushError::Full(()));
            }
            match self.claim(state, &mut fresh) {
                Ok((block, slot)) => {
                    self.keep_spare(fresh);
                    return Ok((block, slot, Pushed::from_state(state)));
                }
                Err(now) if now & INSTALLING == 0 => state = now,
                Err(_) => state = self.settled(),
            }
        }
    }

    /// Claims the index of `state`, and installs a block if the index is the first of one: of a short
    /// one if the consumer sleeps.
    #[inline]
    fn claim(
        &self,
        state: u64,
        fresh: &mut Option<OwnedBlock<T>>,
    ) -> Result<(*mut Block<T>, usize), u64> {
        let (success, failure) = (Ordering::AcqRel, Ordering::Acquire);
        let slot = (state >> INDEX_SHIFT) as usize % Block::<T>::SLOTS;
        if slot != 0 && state & ASLEEP == 0 {
            // The right block if the claim succeeds: it changes only with the index.
            let block = self.tail.block.load(Ordering::Relaxed);
            self.tail.state.compare_exchange_weak(state, state + ONE, success, failure)?;
            return Ok((block, slot));
        }
        // Allocated before the claim, so that the others wait for a few stores only.
        let block = fresh.take().filter(|block| block.begins_with(slot));
        let block = block.unwrap_or_else(|| match slot {
            0 => self.take_spare(),
            first => OwnedBlock::new(first),
        });
        let next = ((state & !ASLEEP) + ONE) | INSTALLING;
        match self.tail.state.compare_exchange_weak(state, next, success, failure) {
            Ok(_) => Ok((self.install(block, state), slot)),
            Err(now) => {
                *fresh = Some(block);
                Err(now)
            }
        }
    }

    /// Links the block whose first slot was claimed by the change from `state`.
    #[inline(never)]
    fn install(&self, block: OwnedBlock<T>, state: u64) -> *mut Block<T> {
        let block = block.into_raw();
        if state & ASLEEP != 0 {
            // The queue is empty at this index; the consumer may not have published that yet. Nobody
            // has seen more than that, and nobody else installs now, so that a store is enough.
            self.tail.seen_head.store(state >> INDEX_SHIFT, Ordering::Relaxed);
            self.head.block.store(block, Ordering::Release);
        } else {
            let last = self.tail.block.load(Ordering::Relaxed);
            // SAFETY: the consumer keeps the last block until it has a successor or sleeps, and it
            // cannot sleep before the value we claimed a slot for was popped.
            unsafe { &(*last).next }.store(block, Ordering::Release);
        }
        self.tail.block.store(block, Ordering::Relaxed);
        self.tail.state.fetch_and(!INSTALLING, Ordering::Release);
        block
    }

    #[inline(never)]
    fn take_spare(&self) -> OwnedBlock<T> {
        let spare = &self.head.spare;
        let block = match spare.load(Ordering::Relaxed) {
            none if none.is_null() => none,
            _ => spare.swap(ptr::null_mut(), Ordering::AcqRel),
        };
        // SAFETY: the code that swaps a spare block out owns it.
        let Some(mut block) = (unsafe { OwnedBlock::from_raw(block, 0) }) else {
            return OwnedBlock::new(0);
        };
        // Done here and not by the consumer, so that this core fetches all cache lines of the block at
        // once instead of one for every other push.
        block.reset();
        block
    }

    /// Keeps a whole block for the next installer, which must reset it. Called only while a claimed
    /// or popped slot keeps the queue awake, so that a sleeping queue has none.
    pub(super) fn keep_spare(&self, block: Option<OwnedBlock<T>>) {
        let Some(block) = block.filter(|block| block.begins_with(0)) else { return };
        let old = self.head.spare.swap(block.into_raw(), Ordering::AcqRel);
        // SAFETY: the code that swaps a spare block out owns it.
        drop(unsafe { OwnedBlock::from_raw(old, 0) });
    }

    /// The state once no block is being installed.
    #[inline]
    fn settled(&self) -> u64 {
        let mut backoff = Backoff::default();
        loop {
            let state = self.tail.state.load(Ordering::Acquire);
            if state & INSTALLING == 0 {
                return state;
            }
            backoff.pause();
        }
    }

    #[inline]
    fn has_room(&self, index: u64, room: u64) -> bool {
        let seen = self.tail.seen_head.load(Ordering::Relaxed);
        if index.saturating_sub(seen) < room {
            return true;
        }
        let head = self.known_head();
        self.tail.seen_head.fetch_max(head, Ordering::Relaxed);
        index.saturating_sub(head) < room
    }

    fn known_head(&self) -> u64 {
        // Acquire: code that uses the room also sees that the values in it are gone.
        let head = self.head.published.load(Ordering::Acquire);
        head.max(self.tail.seen_head.load(Ordering::Relaxed))
    }

    /// Returns the number of values, including those that are being written and up to 32 that were
    /// popped recently.
    pub fn len(&self) -> usize {
        let state = self.settled();
        if state & ASLEEP != 0 {
            return 0;
        }
        (state >> INDEX_SHIFT).saturating_sub(self.known_head()) as usize
    }

    /// Whether [`Queue::len`] is 0.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the consumer sleeps, and nothing has been pushed since.
    pub(crate) fn is_asleep(&self) -> bool {
        self.tail.state.load(Ordering::Acquire) & ASLEEP != 0
    }

    /// The capacity; `usize::MAX` if unbounded.
    pub fn capacity(&self) -> usize {
        usize::try_from(self.tail.capacity).unwrap_or(usize::MAX)
    }

    /// Whether the queue is closed.
    pub fn is_closed(&self) -> bool {
        self.tail.state.load(Ordering::Acquire) & CLOSED != 0
    }

    /// Closes the queue: later pushes fail, and waiting ones are woken and fail. Values in the
    /// queue can still be popped. Returns, once, whether the consumer was asleep and must be woken.
    /// Idempotent.
    pub fn close(&self) -> Pushed {
        let mut state = self.tail.state.load(Ordering::Relaxed);
        loop {
            let closed = (state & !ASLEEP) | CLOSED;
            let (success, failure) = (Ordering::AcqRel, Ordering::Relaxed);
            match self.tail.state.compare_exchange_weak(state, closed, success, failure) {
                Ok(_) => break,
                Err(now) => state = now,
            }
        }
        fence(Ordering::SeqCst);
        self.wake_waiters();
        Pushed::from_state(state)
    }

    /// Claims the consumer's side; `None` while another consumer exists. Dropping the consumer
    /// releases it.
    pub fn consumer(&self) -> Option<Consumer<'_, T>> {
        let free = !self.head.claimed.swap(true, Ordering::Acquire);
        free.then(|| Consumer::new(self))
    }

    /// Returns the waker of the consumer, once it was set.
    #[inline]
    pub fn waker(&self) -> Option<&Waker> {
        self.head.waker.get()
    }

    /// Sets the waker of the consumer; only the first call has an effect.
    pub fn set_waker(&self, waker: &Waker) {
        self.head.waker.get_or_init(|| waker.clone());
    }

    /// Whether no slot memory is held. For tests on one thread.
    #[cfg(all(test, not(mobula_loom)))]
    pub(super) fn owns_no_block(&self) -> bool {
        let blocks = [&self.head.block, &self.head.spare];
        blocks.iter().all(|block| block.load(Ordering::Relaxed).is_null())
    }

    pub(super) fn tail(&self) -> &Tail<T> {
        &self.tail
    }

    pub(super) fn head(&self) -> &Head<T> {
        &self.head
    }
}

impl<T> Drop for Queue<T> {
    fn drop(&mut self) {
        // A forgotten consumer does not matter: nobody else reaches the queue any more.
        let mut consumer = Consumer::new(self);
        while let Pop::Value(value) = consumer.pop() {
            drop(value);
        }
        drop(consumer);
        let waiters = self.tail.waiters.load(Ordering::Relaxed);
        // SAFETY: all values are popped, so at most one linked block is left; nobody else reaches
        // it, the spare one or the waiters.
        unsafe {
            let first = self.head.first.load(Ordering::Relaxed);
            drop(OwnedBlock::from_raw(self.head.block.load(Ordering::Relaxed), first.into()));
            drop(OwnedBlock::from_raw(self.head.spare.load(Ordering::Relaxed), 0));
            if !waiters.is_null() {
                drop(Box::from_raw(waiters));
            }
        }
    }
}

impl<T> fmt::Debug for Queue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queue")
            .field("len", &self.len())
            .field("capacity", &self.capacity())
            .field("closed", &self.is_closed())
            .finish()
    }
}
