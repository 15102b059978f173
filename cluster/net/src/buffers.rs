//! Reuses the buffers in which large messages are reassembled.
//!
//! An allocator returns memory of this size to the system, and faulting it in again takes longer
//! than decrypting the message.

use std::hint::black_box;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use super::limits::IDLE_BUFFER_BYTES_MAX;

/// Keeps glibc from shrinking its heap whenever the muxer frees a few frames, which would then be
/// faulted in again: that costs a quarter of the throughput of large messages. glibc tolerates twice
/// as much free memory as the largest block that was ever freed.
pub(super) fn keep_freed_frames() {
    drop(black_box(Vec::<u8>::with_capacity(2 << 20)));
}

/// The unused buffers of a node, the most recently used one last.
#[derive(Debug, Default)]
pub(super) struct BufferPool(Mutex<Vec<Vec<u8>>>);

/// A buffer that returns to its pool when it is dropped.
struct Lent {
    buffer: Vec<u8>,
    pool: Weak<BufferPool>,
}

impl BufferPool {
    /// Returns an empty buffer for this many bytes, and at most a quarter more.
    pub(super) fn take(&self, bytes: usize) -> Vec<u8> {
        let sizes = bytes..=bytes.saturating_add(bytes / 4);
        let mut idle = self.0.lock();
        let fitting = idle.iter().rposition(|buffer| sizes.contains(&buffer.capacity()));
        fitting.map_or_else(|| Vec::with_capacity(bytes), |at| idle.remove(at))
    }

    /// Shares a filled buffer, which returns here when the last reference to it is dropped.
    pub(super) fn lend(self: &Arc<Self>, buffer: Vec<u8>) -> Bytes {
        if buffer.capacity() > IDLE_BUFFER_BYTES_MAX {
            return buffer.into();
        }
        Bytes::from_owner(Lent { buffer, pool: Arc::downgrade(self) })
    }

    fn give_back(&self, mut buffer: Vec<u8>) {
        buffer.clear();
        let mut idle = self.0.lock();
        idle.push(buffer);
        while idle.iter().map(Vec::capacity).sum::<usize>() > IDLE_BUFFER_BYTES_MAX {
            idle.remove(0);
        }
    }
}

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        if let Some(pool) = self.pool.upgrade() {
            pool.give_back(std::mem::take(&mut self.buffer));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn idle_bytes(pool: &BufferPool) -> usize {
        pool.0.lock().iter().map(Vec::capacity).sum()
    }

    #[test]
    fn a_buffer_is_reused_empty_after_its_last_reader() {
        let pool = Arc::<BufferPool>::default();
        let message = pool.lend(vec![7; MIB]);
        let (address, part) = (message.as_ptr(), message.slice(..3));
        drop(message);
        assert_eq!(idle_bytes(&pool), 0);
        drop(part);
        assert_eq!(pool.take(MIB / 2).capacity(), MIB / 2, "a small message must not keep it");
        let again = pool.take(MIB - 100);
        assert_eq!((again.as_ptr(), again.len()), (address, 0));
    }

    #[test]
    fn idle_buffers_stay_within_their_limit() {
        let pool = Arc::<BufferPool>::default();
        let sizes = [MIB; 20].into_iter().chain([IDLE_BUFFER_BYTES_MAX + 1]);
        drop(sizes.map(|bytes| pool.lend(pool.take(bytes))).collect::<Vec<_>>());
        assert_eq!(idle_bytes(&pool), IDLE_BUFFER_BYTES_MAX);
    }
}
