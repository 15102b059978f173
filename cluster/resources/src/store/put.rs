//! Storing objects.

use std::fmt;
use std::future::IntoFuture;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::DEADLINE_MAX;
use mobula_actors::carrier::BoxFuture;
use mobula_platform::give_way::Yielder;
use tokio::time::{Instant, timeout, timeout_at};

use super::budget::MemoryPermit;
use super::content::{Block, Content, WriteBuffer};
use super::object::Address;
use super::pool::slot_bytes;
use super::{
    OBJECT_TIMEOUT_DEFAULT, ObjectError, ObjectRef, REPLICAS_MAX, SMALL_BYTES_MAX, Store,
    child_process,
};

/// Memory overhead of an object.
const ENTRY_BYTES: u64 = 512;
/// More than this is not copied on a thread that actors run on.
const COPIED_AT_ONCE_BYTES_MAX: usize = 256 << 10;
/// A longer copy lets other threads have its core after each piece of this size.
const COPIED_PIECE_BYTES: usize = 64 << 10;

/// Storing an object, started by [`Store::put`]. Await it to get the reference.
#[must_use = "nothing is stored until it is awaited"]
pub struct Put {
    store: Store,
    bytes: Bytes,
    replicas: usize,
    timeout: Duration,
}

impl Put {
    /// Keeps copies on this many other nodes, so that the object survives the loss of its owner
    /// (default 0, at most [`REPLICAS_MAX`]). The operation completes once the copies exist.
    pub fn copies(mut self, copies: usize) -> Self {
        self.replicas = copies;
        self
    }

    /// Limits the time to wait for memory and for copies (default [`OBJECT_TIMEOUT_DEFAULT`], at most
    /// [`DEADLINE_MAX`]).
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}

impl IntoFuture for Put {
    type Output = Result<ObjectRef, ObjectError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { store, bytes, replicas, timeout } = self;
        let deadline = Instant::now() + timeout.min(DEADLINE_MAX);
        Box::pin(async move {
            if let Some(node) = store.parent() {
                return child_process::put(node, bytes, replicas, timeout).await;
            }
            let size = bytes.len() as u64;
            let content = store.copied(bytes, timeout).await?;
            let object = store.enter(size, content);
            if replicas == 0 {
                return Ok(object);
            }
            let wanted = replicas;
            let late = |_| {
                let why = "the other nodes did not receive it in time".into();
                Err(ObjectError::Copies { wanted, made: 0, why })
            };
            timeout_at(deadline, store.replicate(object, wanted)).await.unwrap_or_else(late)
        })
    }
}

impl Store {
    /// Stores immutable data, and returns a reference that keeps it. The data is copied once, into
    /// memory that every process of this host can read; small objects are copied to the heap.
    ///
    /// # Errors
    /// Awaiting it returns an [`ObjectError`] if the object was not stored. Cloning `Bytes` is
    /// free, so the data can be stored again.
    pub fn put(&self, bytes: impl Into<Bytes>) -> Put {
        let (store, timeout) = (self.clone(), OBJECT_TIMEOUT_DEFAULT);
        Put { store, bytes: bytes.into(), replicas: 0, timeout }
    }

    /// Registers a new object of this size. Its content is dropped when no node references it any
    /// more.
    #[doc(hidden)]
    pub fn enter(&self, bytes: u64, content: Content) -> ObjectRef {
        let id = self.next_id();
        let object = self.hold(Address { id, bytes, copies: Vec::new(), digest: None });
        // It has just been entered, and has none.
        drop(self.state().catalog.fill(id, content));
        // While it was being written, it could not make room for others.
        self.0.budget.eased();
        object
    }

    /// Allocates memory for an object of this size, as soon as there is enough.
    #[doc(hidden)]
    pub async fn allocate(&self, bytes: u64, within: Duration) -> Result<WriteBuffer, ObjectError> {
        let bytes_max = self.0.budget.bytes_max();
        let too_large = ObjectError::TooLarge { bytes, bytes_max };
        let Ok(size) = usize::try_from(bytes) else { return Err(too_large) };
        let taken = reserved_bytes(bytes);
        if taken > bytes_max {
            return Err(too_large);
        }
        let full = |_| Err(ObjectError::Full { bytes, bytes_max });
        let buffer = async {
            tokio::select! {
                biased;
                permit = self.reserve(taken) => self.buffer(size, permit?),
                file = async { Box::pin(self.overflow(size, taken)).await } => Ok(file),
            }
        };
        timeout(within, buffer).await.unwrap_or_else(full)
    }

    /// Memory for an object of this size, which `permit` is for.
    pub(super) fn buffer(
        &self,
        size: usize,
        permit: MemoryPermit,
    ) -> Result<WriteBuffer, ObjectError> {
        if size <= SMALL_BYTES_MAX {
            return Ok(WriteBuffer::Small(vec![0; size], permit));
        }
        let free = self.0.budget.bytes_max().saturating_sub(self.0.budget.used());
        let slot = self.0.pool.take(size, free);
        let slot = slot.map_err(|why| ObjectError::System(why.to_string()))?;
        Ok(WriteBuffer::Large(Block::new(slot, size, self.0.pool.clone(), permit)))
    }

    /// Waits for memory, unless objects cannot be evicted.
    async fn reserve(&self, bytes: u64) -> Result<MemoryPermit, ObjectError> {
        let mut spill_error = self.0.spill_error.subscribe();
        let mut permit = pin!(self.0.budget.reserve(bytes));
        loop {
            tokio::select! {
                biased;
                permit = &mut permit => return permit.ok_or(ObjectError::Stopped),
                changed = spill_error.changed() => {
                    changed.map_err(|_| ObjectError::Stopped)?;
                    if let Some(why) = &*spill_error.borrow_and_update() {
                        return Err(ObjectError::Spill(why.to_string()));
                    }
                }
            }
        }
    }

    async fn copied(&self, bytes: Bytes, within: Duration) -> Result<Content, ObjectError> {
        let size = bytes.len();
        let mut buffer = self.allocate(size as u64, within).await?;
        if size <= COPIED_AT_ONCE_BYTES_MAX {
            buffer.bytes_mut().copy_from_slice(&bytes);
            return Ok(buffer.finish());
        }
        let copy = move || {
            let (mut yielder, pieces) = (Yielder::default(), bytes.chunks(COPIED_PIECE_BYTES));
            for (to, from) in buffer.bytes_mut().chunks_mut(COPIED_PIECE_BYTES).zip(pieces) {
                to.copy_from_slice(from);
                yielder.give_way();
            }
            buffer.finish()
        };
        self.0.runtime.spawn_blocking(copy).await.map_err(|_| ObjectError::Stopped)
    }

    /// Returns when this many other nodes have a copy.
    async fn replicate(&self, object: ObjectRef, wanted: usize) -> Result<ObjectRef, ObjectError> {
        let refused = |made, why: &str| ObjectError::Copies { wanted, made, why: why.into() };
        if wanted > REPLICAS_MAX {
            return Err(refused(0, "an object can have at most 8 copies"));
        }
        let peers = self.peers().ok_or_else(|| refused(0, "the node is not part of a cluster"))?;
        let whole = object.get().await?;
        let digest = self.0.runtime.spawn_blocking(move || *blake3::hash(&whole).as_bytes());
        let digest = Some(digest.await.map_err(|_| ObjectError::Stopped)?);
        let address = Address { digest, ..object.address().clone() };
        let (copies, why) = peers.copy(address.clone(), wanted).await;
        let made = copies.len();
        let address = Address { copies, ..address };
        // Recorded even if there are too few, so that they are released with the object.
        if let Some(entry) = self.state().catalog.get_mut(address.id) {
            entry.address = address.clone();
        }
        let object = self.hold(address);
        if made < wanted { Err(refused(made, &why.unwrap_or_default())) } else { Ok(object) }
    }
}

/// What an object of this size takes of the budget.
pub(super) fn reserved_bytes(bytes: u64) -> u64 {
    match usize::try_from(bytes) {
        Ok(size) if size <= SMALL_BYTES_MAX => bytes + ENTRY_BYTES,
        size => slot_bytes(size.unwrap_or(usize::MAX)) as u64,
    }
}

impl fmt::Debug for Put {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Put({} bytes)", self.bytes.len())
    }
}
