//! How much of a device's memory a queue may use, and how much it does.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use mobula_actors::id::{ActorId, Epoch};
use parking_lot::Mutex;

use super::error::DeviceError;

#[derive(Debug)]
pub(super) struct MemoryGrant {
    pub(super) bytes: u64,
    used: AtomicU64,
}

/// The grants of an engine's actors that have a queue, by their runs.
#[derive(Debug, Default)]
pub(super) struct MemoryGrants(Mutex<HashMap<(ActorId, Epoch), Weak<MemoryGrant>>>);

impl MemoryGrants {
    /// All that a run was granted; `None` if it has a queue, or buffers of one, that have it.
    pub(super) fn take(&self, run: (ActorId, Epoch), bytes: u64) -> Option<Arc<MemoryGrant>> {
        let mut grants = self.0.lock();
        grants.retain(|_, grant| grant.strong_count() > 0);
        if grants.contains_key(&run) {
            return None;
        }
        let grant = MemoryGrant::new(bytes);
        grants.insert(run, Arc::downgrade(&grant));
        Some(grant)
    }
}

/// Bytes of a grant that are in use until this is dropped.
#[derive(Debug)]
pub(super) struct Lease {
    grant: Arc<MemoryGrant>,
    bytes: u64,
}

impl MemoryGrant {
    pub(super) fn new(bytes: u64) -> Arc<Self> {
        Arc::new(Self { bytes, used: AtomicU64::new(0) })
    }

    pub(super) fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Takes `bytes`, or says how much there is (DV-1).
    pub(super) fn lease(self: &Arc<Self>, bytes: u64) -> Result<Lease, DeviceError> {
        let more = |used: u64| used.checked_add(bytes).filter(|used| *used <= self.bytes);
        match self.used.try_update(Ordering::Relaxed, Ordering::Relaxed, more) {
            Ok(_) => Ok(Lease { grant: self.clone(), bytes }),
            Err(used) => Err(DeviceError::OutOfMemory { asked: bytes, used, granted: self.bytes }),
        }
    }
}

impl Lease {
    pub(super) fn is_of(&self, grant: &Arc<MemoryGrant>) -> bool {
        Arc::ptr_eq(&self.grant, grant)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.grant.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// DV-1.
    #[test]
    fn a_run_is_granted_its_bytes_once_at_a_time() {
        let (grants, run) = (MemoryGrants::default(), (ActorId { origin: 1, number: 1 }, Epoch(1)));
        let grant = grants.take(run, 10).unwrap();
        let lease = grant.lease(10).unwrap();
        drop(grant);
        assert!(grants.take(run, 10).is_none());
        assert!(grants.take((run.0, Epoch(2)), 10).is_some());
        drop(lease);
        assert!(grants.take(run, 10).is_some());
    }
}
