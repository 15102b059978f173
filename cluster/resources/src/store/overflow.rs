//! Gives objects files in place of memory while other processes map too much of that.
//!
//! Eviction cannot free what a Python process reads in place, and that process may be waiting for the next
//! object. The files are mapped and lent as memory is, and count towards the limit of the disk.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Store;
use super::content::{Block, WriteBuffer};

/// How often an object that waits for memory looks whether it can still get any.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

impl Store {
    /// Returns a file for an object of this size once `reserved_bytes` do not fit beside what is lent.
    /// Waits forever if the store has no such files, or the disk is full.
    pub(super) async fn overflow(&self, size: usize, reserved_bytes: u64) -> WriteBuffer {
        let Some(pool) = &self.0.overflow else { return std::future::pending().await };
        let budget = &self.0.budget;
        loop {
            if budget.lent_bytes.load(Ordering::Acquire) + reserved_bytes > budget.bytes_max() {
                let files = pool.clone();
                let slot = self.0.runtime.spawn_blocking(move || files.take(size, 0)).await;
                if let (Ok(Ok(slot)), Some(nothing)) = (slot, budget.try_reserve(0)) {
                    return WriteBuffer::Large(Block::new(slot, size, pool.clone(), nothing));
                }
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }
}
