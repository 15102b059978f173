//! Payloads in memory that a node and a child share.
//!
//! Each side creates segments and is the only one that writes to them; the other side reads them
//! and returns them. Both use reads and writes of the file descriptor, because a mapping could be
//! truncated or changed by the other process while it is read.
//!
//! Invariants:
//! - **SS-1** A segment is written only while the other side does not read it.
//! - **SS-2** Misuse of a segment by the other side causes an error, and nothing worse.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use mobula_platform::{files, memory};
use parking_lot::{Mutex, MutexGuard};
use rustix::buffer::spare_capacity;
use rustix::fs::fstat;
use rustix::io::{pread, pwrite};

use super::frames::{FREE, ProtocolError, SEGMENT};
use super::socket::Outbox;

/// Payloads up to this size are sent within their messages.
pub const INLINE_BYTES_MAX: usize = 64 << 10;
/// Shared memory segments that each side of a connection can create.
pub const SEGMENTS_MAX: usize = 256;
/// The largest payload that is accepted from a child process.
pub const PAYLOAD_BYTES_MAX: u64 = 4 << 30;
/// The smallest segment.
const SEGMENT_BYTES_MIN: usize = 1 << 20;
/// A free segment that is larger gives its pages back; what is kept of payloads that were read is less.
const WARM_BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
pub(super) struct Segments {
    /// The other side reads shared memory too.
    is_on: AtomicBool,
    ours: Mutex<Vec<OwnSegment>>,
    theirs: Mutex<HashMap<u64, (Arc<OwnedFd>, u64)>>,
    read: Arc<BufferPool>,
}

/// Its number is its place.
struct OwnSegment {
    memory: Arc<OwnedFd>,
    bytes: usize,
    is_free: bool,
}

impl Segments {
    pub(super) fn turn_on(&self) {
        self.is_on.store(true, Ordering::Release);
    }

    /// Puts `payload` into a free segment; `None` if it is small, or there is none.
    pub(super) fn share(&self, payload: &Bytes, out: &Outbox) -> Option<u64> {
        if payload.len() <= INLINE_BYTES_MAX || !self.is_on.load(Ordering::Acquire) {
            return None;
        }
        let (number, memory) = match self.take(payload.len()) {
            Some(taken) => taken,
            None => self.make(payload.len(), out).inspect_err(no_memory).ok()??,
        };
        let written = write_all(&memory, payload).inspect_err(no_memory);
        if written.is_err() {
            self.returned(number);
            return None;
        }
        Some(number)
    }

    /// The smallest free segment that is large enough.
    fn take(&self, bytes: usize) -> Option<(u64, Arc<OwnedFd>)> {
        let mut ours = self.ours();
        let fits = ours.iter_mut().enumerate().filter(|(_, one)| one.is_free && one.bytes >= bytes);
        let (number, one) = fits.min_by_key(|(_, one)| one.bytes)?;
        one.is_free = false;
        Some((number as u64, one.memory.clone()))
    }

    /// Creates a segment, and announces it to the other side.
    fn make(&self, bytes: usize, out: &Outbox) -> io::Result<Option<(u64, Arc<OwnedFd>)>> {
        let bytes = bytes.next_power_of_two().max(SEGMENT_BYTES_MIN);
        let memory = Arc::new(memory::create(c"mobula", bytes as u64)?);
        let mut ours = self.ours();
        if ours.len() >= SEGMENTS_MAX {
            return Ok(None);
        }
        let number = ours.len() as u64;
        ours.push(OwnSegment { memory: memory.clone(), bytes, is_free: false });
        // Sent under the lock, so that segments are announced in order.
        let size = mobula_actors::interchange::write(&bytes, Vec::new()).unwrap_or_default();
        out.push_with(SEGMENT, number, &size, memory.clone());
        Ok(Some((number, memory)))
    }

    /// The other side does not read it any more, or never will.
    pub(super) fn returned(&self, number: u64) {
        let mut ours = self.ours();
        let place = usize::try_from(number).unwrap_or(usize::MAX);
        let Some(one) = ours.get_mut(place).filter(|one| !one.is_free) else { return };
        one.is_free = true;
        if one.bytes > WARM_BYTES_MAX {
            files::punch_hole(one.memory.as_fd(), 0, one.bytes as u64);
        }
    }

    /// A segment of the other side.
    pub(super) fn received(
        &self,
        number: u64,
        bytes: u64,
        memory: Option<OwnedFd>,
    ) -> Result<(), ProtocolError> {
        let memory = memory.ok_or(ProtocolError::Segment("arrived without its file descriptor"))?;
        let size = fstat(&memory).map_err(io::Error::from)?.st_size;
        if u64::try_from(size).unwrap_or(0) < bytes {
            return Err(ProtocolError::Segment("is smaller than announced"));
        }
        let mut theirs = self.theirs();
        if theirs.len() >= SEGMENTS_MAX {
            return Err(ProtocolError::Segment("exceeds the limit of segments"));
        }
        match theirs.insert(number, (Arc::new(memory), bytes)) {
            None => Ok(()),
            Some(_) => Err(ProtocolError::Segment("was announced twice")),
        }
    }

    /// Reads a payload of the other side, and gives its segment back.
    pub(super) fn read(
        &self,
        number: u64,
        bytes: u64,
        out: &Outbox,
    ) -> Result<Bytes, &'static str> {
        let segment = self.theirs().get(&number).cloned();
        let (memory, size) =
            segment.ok_or("the payload refers to an unknown shared memory segment")?;
        if bytes > size || bytes > PAYLOAD_BYTES_MAX {
            return Err("the payload exceeds its shared memory segment or the size limit");
        }
        let payload = self.read.take(bytes as usize);
        let payload = payload.and_then(|payload| read_all(&memory, bytes as usize, payload));
        out.push(FREE, number, &[]);
        payload.map_err(|_| "the payload could not be read from shared memory")
    }

    /// Releases all of them.
    pub(super) fn end(&self) {
        self.is_on.store(false, Ordering::Release);
        self.ours().clear();
        self.theirs().clear();
    }

    fn ours(&self) -> MutexGuard<'_, Vec<OwnSegment>> {
        // Nothing under this lock panics half-way.
        self.ours.lock()
    }

    fn theirs(&self) -> MutexGuard<'_, HashMap<u64, (Arc<OwnedFd>, u64)>> {
        self.theirs.lock()
    }
}

fn no_memory(error: &io::Error) {
    tracing::warn!(target: "mobula::process", %error, "no shared memory available for a payload: it is sent within its message; check the limit for open files");
}

fn write_all(memory: &OwnedFd, payload: &[u8]) -> io::Result<()> {
    let mut written = 0;
    while written < payload.len() {
        written += pwrite(memory, &payload[written..], written as u64)?;
    }
    Ok(())
}

fn read_all(memory: &OwnedFd, bytes: usize, mut payload: Payload) -> io::Result<Bytes> {
    while payload.bytes.len() < bytes {
        let read = payload.bytes.len();
        if pread(memory, spare_capacity(&mut payload.bytes), read as u64)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    payload.bytes.truncate(bytes);
    Ok(Bytes::from_owner(payload))
}

/// Reusable memory of payloads that were dropped, whose pages are already mapped.
#[derive(Default)]
struct BufferPool(Mutex<Vec<Vec<u8>>>);

/// A payload that was read.
struct Payload {
    bytes: Vec<u8>,
    home: Weak<BufferPool>,
}

impl BufferPool {
    /// The smallest memory that is large enough, without anything in it.
    fn take(self: &Arc<Self>, size: usize) -> io::Result<Payload> {
        let mut spare = self.spare();
        let fits = spare.iter().enumerate().filter(|(_, one)| one.capacity() >= size);
        let found = fits.min_by_key(|(_, one)| one.capacity()).map(|(place, _)| place);
        let mut bytes = found.map_or_default(|place| spare.swap_remove(place));
        drop(spare);
        bytes.try_reserve_exact(size)?;
        Ok(Payload { bytes, home: Arc::downgrade(self) })
    }

    fn spare(&self) -> MutexGuard<'_, Vec<Vec<u8>>> {
        self.0.lock()
    }
}

impl AsRef<[u8]> for Payload {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Payload {
    fn drop(&mut self) {
        let Some(home) = self.home.upgrade() else { return };
        let mut bytes = std::mem::take(&mut self.bytes);
        bytes.clear();
        let mut spare = home.spare();
        let held: usize = spare.iter().map(Vec::capacity).sum();
        if held + bytes.capacity() <= WARM_BYTES_MAX {
            spare.push(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What one side makes, given to the other as the socket would.
    fn handed_over(from: &Segments, to: &Segments, number: u64) {
        let ours = from.ours();
        let one = &ours[number as usize];
        to.received(number, one.bytes as u64, Some(one.memory.try_clone().unwrap())).unwrap();
    }

    /// SS-1.
    #[test]
    fn a_segment_is_used_again_only_when_it_came_back() {
        let (near, far, out) = (Segments::default(), Segments::default(), Outbox::default());
        near.turn_on();
        let payload = Bytes::from(vec![7; 100_000]);
        assert_eq!(near.share(&payload, &out), Some(0));
        assert_eq!(near.share(&payload, &out), Some(1));
        handed_over(&near, &far, 0);
        assert_eq!(far.read(0, 100_000, &out).unwrap(), payload);
        near.returned(0);
        assert_eq!(near.share(&Bytes::from(vec![8; 200_000]), &out), Some(0));
        assert_eq!(far.read(0, 200_000, &out).unwrap()[199_999], 8);
        assert_eq!(near.share(&Bytes::from_static(b"small"), &out), None);
    }

    /// SS-2.
    #[test]
    fn what_is_wrong_with_a_segment_is_an_error() {
        let (near, far, out) = (Segments::default(), Segments::default(), Outbox::default());
        near.turn_on();
        near.share(&Bytes::from(vec![7; 100_000]), &out).unwrap();
        assert!(far.read(0, 1, &out).is_err(), "it never came");
        assert!(far.received(0, 1, None).is_err(), "it has no descriptor");
        let memory = |one: &Segments| one.ours()[0].memory.try_clone().unwrap();
        assert!(far.received(0, 2 << 20, Some(memory(&near))).is_err(), "it is smaller");
        handed_over(&near, &far, 0);
        assert!(far.received(0, 1, Some(memory(&near))).is_err(), "it came before");
        assert!(far.read(0, 2 << 20, &out).is_err(), "it has not so much");
    }
}
