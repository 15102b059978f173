//! Use of another actor's matrix in place, without a copy.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Weak};

use super::buffer::Buffer;
use super::error::LoanError;
use super::queue::Queue;
use super::reference::DeviceRef;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// What the runs of a process lend, by the mark of the run and the matrix's number there.
#[derive(Debug, Default)]
pub(super) struct LentBuffers(Mutex<HashMap<(u64, u64), Weak<LentBuffer>>>);

/// A lent matrix, which others in this process can find until this is dropped.
pub(super) struct LentBuffer {
    place: (u64, u64),
    lent_buffers: Arc<LentBuffers>,
    /// Read by other actors, written by its owner.
    buffer: RwLock<Buffer>,
}

impl Queue {
    /// Calls `then` with the whole matrix of a handle, without copying it. This works for actors of
    /// the same node, or of the same [shared](crate::process::Program::shared) process, on the same
    /// device.
    ///
    /// The owner cannot change the matrix until `then` returns, so do not block in it. Only one
    /// matrix can be used in this way at a time.
    ///
    /// # Errors
    /// [`LoanError::Elsewhere`]: the matrix is in another process or on another device, or its
    /// owner's run has ended. [Read](DeviceRef::read) or [copy](DeviceRef::copy_to) it instead.
    /// [`DeviceError::Lost`](super::DeviceError::Lost): the device has failed.
    pub fn near<R>(
        &mut self,
        handle: &DeviceRef,
        then: impl FnOnce(&mut Self, &Buffer) -> R,
    ) -> Result<R, LoanError> {
        let lent = self
            .lent_buffers
            .as_ref()
            .and_then(|lent_buffers| lent_buffers.find((handle.run, handle.number)));
        self.borrow(&*lent.ok_or(LoanError::Elsewhere)?, then)
    }

    fn borrow<R>(
        &mut self,
        lent: &LentBuffer,
        then: impl FnOnce(&mut Self, &Buffer) -> R,
    ) -> Result<R, LoanError> {
        if self.borrowed.is_some() {
            let twice = "only one matrix of another actor can be used in place at a time";
            return Err(LoanError::Refused(twice.into()));
        }
        let buffer = lent.read();
        if !self.device.reaches(&buffer.memory) {
            return Err(LoanError::Elsewhere);
        }
        // Operations of the owner finish first, and operations started here finish before the owner
        // continues.
        self.device.settle()?;
        self.borrowed = Some(std::ptr::from_ref(&*buffer).addr());
        let borrow = Borrow(self);
        let done = then(borrow.0, &buffer);
        drop(borrow);
        self.device.settle()?;
        Ok(done)
    }
}

/// Ends the use of a matrix even after a panic, so that nothing reads it when the owner continues.
struct Borrow<'a>(&'a mut Queue);

impl Drop for Borrow<'_> {
    fn drop(&mut self) {
        // The next operation reports an error.
        let _ = self.0.device.settle();
        self.0.borrowed = None;
    }
}

impl LentBuffers {
    /// A number that identifies a run among all processes.
    pub(super) fn random_number() -> u64 {
        RandomState::new().hash_one(())
    }

    pub(super) fn put(self: &Arc<Self>, place: (u64, u64), buffer: Buffer) -> Arc<LentBuffer> {
        let lent =
            Arc::new(LentBuffer { place, lent_buffers: self.clone(), buffer: RwLock::new(buffer) });
        self.lock().insert(place, Arc::downgrade(&lent));
        lent
    }

    fn find(&self, place: (u64, u64)) -> Option<Arc<LentBuffer>> {
        self.lock().get(&place)?.upgrade()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<(u64, u64), Weak<LentBuffer>>> {
        self.0.lock()
    }
}

impl LentBuffer {
    pub(super) fn read(&self) -> RwLockReadGuard<'_, Buffer> {
        self.buffer.read()
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Buffer> {
        self.buffer.write()
    }
}

impl Drop for LentBuffer {
    fn drop(&mut self) {
        self.lent_buffers.lock().remove(&self.place);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::{Cpu, FaultDevice, Faults, Injected};

    /// DV-7.
    #[test]
    fn a_matrix_is_as_its_owner_has_it_while_others_use_it() {
        let (faults, lent_buffers) = (Faults::default(), Arc::<LentBuffers>::default());
        let mut owner = Queue::new(Box::new(Cpu), 1 << 10);
        let device = FaultDevice::open(Box::new(Cpu), &faults).unwrap();
        let mut queue = Queue::new(device, 1 << 10);
        let lent = lent_buffers.put((7, 1), owner.upload([1, 2], &[3.0_f32, 4.0]).unwrap());
        let done = queue.borrow(&lent, |queue, theirs| {
            assert!(lent.buffer.try_write().is_none());
            assert!(matches!(queue.borrow(&lent, |_, _| ()), Err(LoanError::Refused(_))));
            let mine = queue.upload([1, 2], &[1.0_f32, 2.0])?;
            let product = queue.product(&mine, theirs)?;
            queue.read::<f32>(&product, 0..1)
        });
        assert_eq!(done, Ok(Ok(vec![11.0])));
        assert!(queue.read::<f32>(&lent.read(), 0..1).is_err(), "it was lent for so long only");
        assert!(lent.buffer.try_write().is_some());
        faults.after(0, Injected::Sticky);
        assert!(matches!(queue.borrow(&lent, |_, _| ()), Err(LoanError::Device(_))));
        drop(lent);
        assert!(lent_buffers.find((7, 1)).is_none());
        assert_eq!(owner.memory().0, 0);
    }
}
