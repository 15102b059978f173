//! Memory that other processes may read and only this one can write.
//!
//! A segment is mapped once for writing and, on Linux, sealed then: from there on the system
//! refuses every other writable mapping, every write and every change of size through the
//! descriptor. Its own map stays writable, so that its pages serve again when an object is gone:
//! they are there already, and are written four times as fast as fresh ones.
//!
//! Invariants:
//! - **SE-1** Nobody but its own map can change a segment. Without seals, this relies on the readers, which
//!   run as the same user and map it read-only.
//! - **SE-2** A slot is written by its one owner, while it is not shared. Slots do not overlap.
//! - **SE-3** Of what another process offers only sealed segments are mapped.
#![allow(unsafe_code)]

use std::ffi::c_void;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::ptr::{self, NonNull};
use std::slice;
use std::sync::Arc;

use mobula_platform::memory;
use rustix::fs::fstat;
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};
use rustix::param::page_size;

use super::spill::{DiskSpace, Spill};

/// Shared memory and its one writable map.
#[derive(Debug)]
struct Segment {
    map: Map,
    fd: Arc<OwnedFd>,
    slots: usize,
    _on_disk: Option<DiskSpace>,
}

/// A part of a segment that one owner may write.
#[derive(Debug)]
pub(super) struct Slot {
    segment: Arc<Segment>,
    at: usize,
    bytes: usize,
}

impl Slot {
    /// A new segment, cut into `count` slots of `bytes`. They begin where pages do, which this is a multiple
    /// of.
    pub(super) fn cut(bytes: usize, count: usize) -> io::Result<Vec<Self>> {
        Self::cut_in(None, bytes, count)
    }

    /// The same, in a file of `disk` if there is one. That is not sealed.
    pub(super) fn cut_in(
        disk: Option<&Spill>,
        bytes: usize,
        count: usize,
    ) -> io::Result<Vec<Self>> {
        debug_assert!(bytes > 0 && bytes.is_multiple_of(page_size()));
        let all = bytes.checked_mul(count).ok_or(io::ErrorKind::OutOfMemory)?;
        let (fd, on_disk) = match disk {
            Some(disk) => disk.create(all as u64).map(|(fd, space)| (fd, Some(space)))?,
            None => (memory::create(c"mobula-objects", all as u64)?, None),
        };
        let fd = Arc::new(fd);
        let map = Map::new(fd.as_fd(), 0, all, ProtFlags::READ | ProtFlags::WRITE)?;
        if on_disk.is_none() || mobula_platform::is_portable() {
            memory::publish(&fd)?;
        }
        let segment = Arc::new(Segment { map, fd, slots: count, _on_disk: on_disk });
        let slot = |n| Self { segment: segment.clone(), at: n * bytes, bytes };
        Ok((0..count).map(slot).collect())
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Which of all segments it is a part of, and how many slots that has.
    pub(super) fn segment(&self) -> (usize, usize) {
        (Arc::as_ptr(&self.segment).addr(), self.segment.slots)
    }

    /// The first bytes of it.
    pub(super) fn read(&self, bytes: usize) -> &[u8] {
        let bytes = bytes.min(self.bytes);
        // SAFETY: the slot lies within the map, which lives as long as `self`. Only `write` changes it,
        // which needs `self` for itself; other slots lie elsewhere, and other processes cannot write
        // (SE-1, SE-2).
        unsafe { slice::from_raw_parts(self.start(), bytes) }
    }

    /// The first bytes of it, to be changed. They hold whatever was there before.
    pub(super) fn write(&mut self, bytes: usize) -> &mut [u8] {
        let bytes = bytes.min(self.bytes);
        // SAFETY: as for `read`; `self` is borrowed for the writer alone.
        unsafe { slice::from_raw_parts_mut(self.start(), bytes) }
    }

    /// The descriptor of its segment, and where in that it begins.
    pub(super) fn place(&self) -> (BorrowedFd<'_>, u64) {
        (self.segment.fd.as_fd(), self.at as u64)
    }

    /// Whether a reader has locked it with [`memory::lock`].
    pub(super) fn is_locked(&self) -> bool {
        let (fd, at) = self.place();
        memory::is_locked(fd, at)
    }

    fn start(&self) -> *mut u8 {
        // SAFETY: `at` lies within the map: `cut` made both.
        unsafe { self.segment.map.start.cast::<u8>().add(self.at).as_ptr() }
    }
}

/// Bytes in a segment of another process, which does not change them until they are no longer read.
#[derive(Debug)]
pub struct Window {
    map: Map,
    bytes: usize,
}

impl Window {
    /// Maps `bytes` of the segment from `at` on.
    ///
    /// # Errors
    /// When it is no sealed segment of that size, or cannot be mapped.
    pub fn new(fd: BorrowedFd<'_>, at: u64, bytes: usize) -> io::Result<Self> {
        let end = at.checked_add(bytes as u64);
        let size = u64::try_from(fstat(fd)?.st_size).unwrap_or(0);
        // Reading behind the end of a file would end the process.
        if !memory::is_sealed(fd) || end.is_none_or(|end| end > size) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "not a sealed segment"));
        }
        Ok(Self { map: Map::new(fd, at, bytes, ProtFlags::READ)?, bytes })
    }
}

impl AsRef<[u8]> for Window {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: so much is mapped, and the seals keep it there (SE-3). The process that owns it does
        // not write before this one has given it back. It runs as the same user, which could change
        // this process's memory anyway, so nothing is trusted here that was not before.
        unsafe { slice::from_raw_parts(self.map.start.cast::<u8>().as_ptr(), self.bytes) }
    }
}

/// Memory that is mapped until this is dropped.
#[derive(Debug)]
struct Map {
    start: NonNull<c_void>,
    bytes: usize,
}

// SAFETY: it is an address and a length; its owners control which reads and writes are allowed.
unsafe impl Send for Map {}
// SAFETY: as above.
unsafe impl Sync for Map {}

impl Map {
    fn new(fd: BorrowedFd<'_>, at: u64, bytes: usize, may: ProtFlags) -> io::Result<Self> {
        // SAFETY: the system chooses a free place, so nothing that is in use is replaced.
        let start = unsafe { mmap(ptr::null_mut(), bytes, may, MapFlags::SHARED, fd, at)? };
        let start = NonNull::new(start).ok_or(io::ErrorKind::OutOfMemory)?;
        Ok(Self { start, bytes })
    }
}

impl Drop for Map {
    fn drop(&mut self) {
        // SAFETY: it was mapped by `new`, and all users of the memory have borrowed `self`.
        let unmapped = unsafe { munmap(self.start.as_ptr(), self.bytes) };
        debug_assert!(unmapped.is_ok(), "{unmapped:?}");
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::ftruncate;

    use super::*;

    /// SE-1: the kernel refuses all ways to change a segment that somebody was given.
    #[test]
    fn who_has_the_descriptor_can_read_and_nothing_else() {
        if mobula_platform::is_portable() {
            return;
        }
        let mut slot = Slot::cut(page_size(), 1).unwrap().remove(0);
        slot.write(5).copy_from_slice(b"hello");
        let (fd, at) = slot.place();
        let window = Window::new(fd, at, 5).unwrap();
        assert_eq!(window.as_ref(), b"hello");
        assert!(rustix::io::pwrite(fd, b"x", 0).is_err());
        assert!(ftruncate(fd, 0).is_err() && ftruncate(fd, 1 << 20).is_err());
        assert!(Map::new(fd, 0, page_size(), ProtFlags::WRITE).is_err());
        #[cfg(target_os = "linux")]
        assert!(rustix::fs::fcntl_add_seals(fd, rustix::fs::SealFlags::WRITE).is_err());
        slot.write(5).copy_from_slice(b"again");
        assert_eq!(window.as_ref(), b"again", "the pages are the same");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn memory_that_is_shared_can_never_be_executed() {
        use rustix::fs::{MemfdFlags, memfd_create};

        let knows_flag = memfd_create("test", MemfdFlags::NOEXEC_SEAL).is_ok();
        let mode = fstat(memory::create(c"test", 1).unwrap()).unwrap().st_mode;
        assert!(!knows_flag || mode & 0o111 == 0, "{mode:o}");
    }

    /// SE-2.
    #[test]
    fn slots_of_a_segment_lie_beside_each_other() {
        let mut slots = Slot::cut(page_size(), 3).unwrap();
        for (n, slot) in (1..).zip(&mut slots) {
            slot.write(usize::MAX).fill(n);
        }
        for (n, slot) in (1..).zip(&slots) {
            assert!(slot.read(usize::MAX).iter().all(|byte| *byte == n));
            assert_eq!(slot.read(usize::MAX).len(), page_size());
        }
        assert_eq!(slots[0].segment(), slots[2].segment());
    }

    /// SE-3.
    #[test]
    fn what_is_not_sealed_or_too_short_is_not_mapped() {
        let fd = memory::create(c"loose", 1 << 20).unwrap();
        assert!(Window::new(fd.as_fd(), 0, 5).is_err());
        let slot = Slot::cut(page_size(), 1).unwrap().remove(0);
        let (fd, _) = slot.place();
        assert!(Window::new(fd, 0, page_size() + 1).is_err());
        assert!(Window::new(fd, u64::MAX, 1).is_err());
        let file = std::fs::File::open(mobula_platform::host::own_program()).unwrap();
        assert!(Window::new(file.as_fd(), 0, 1).is_err());
    }
}
