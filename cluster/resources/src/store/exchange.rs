//! Lets an object on disk change places with others in memory when both are full.

use std::sync::Arc;

use bytes::Bytes;

use super::budget::MemoryPermit;
use super::catalog::Eviction;
use super::content::{Content, WriteBuffer};
use super::object::ObjectId;
use super::put::reserved_bytes;
use super::spill::{OnDisk, Part};
use super::{ObjectError, Store};

/// Idle objects that leave memory for the place of another one on disk.
struct Replacements {
    objects: Vec<(ObjectId, Bytes)>,
    /// What the object on disk needs beyond their memory.
    missing_bytes: u64,
}

impl Store {
    /// Reads an object from disk when no other can be written there. Idle objects take its place, and it
    /// takes theirs; fails with `why` if there are none that fit. Until then it exceeds the budget.
    pub(super) async fn change_places(
        &self,
        id: ObjectId,
        copy: Arc<OnDisk>,
        why: ObjectError,
    ) -> Result<Content, ObjectError> {
        let store = self.clone();
        let changing = move || store.change_places_now(id, copy, why);
        self.0.runtime.spawn_blocking(changing).await.map_err(|_| ObjectError::Stopped)?
    }

    fn change_places_now(
        &self,
        id: ObjectId,
        copy: Arc<OnDisk>,
        why: ObjectError,
    ) -> Result<Content, ObjectError> {
        let Replacements { objects, missing_bytes } = self.replacements(copy.bytes());
        let Some(permit) = self.0.budget.try_reserve(missing_bytes) else { return Err(why) };
        let mut buffer = self.buffer(usize::try_from(copy.bytes()).unwrap_or(0), permit)?;
        copy.read_whole(id, buffer.bytes_mut())?;
        let Some(copy) = self.take_copy(id, copy) else { return Err(why) };
        // From here on the buffer has the only copy.
        let (ids, contents): (Vec<_>, Vec<_>) = objects.into_iter().unzip();
        let written = copy.overwrite(&contents);
        drop(contents);
        let replaced = match written {
            Ok(parts) => self.leave_memory(&ids, &parts, copy),
            Err(_) => Err(copy),
        };
        match replaced {
            Ok(permits) => permits.into_iter().for_each(|permit| buffer.add(permit)),
            Err(copy) => {
                if self.write_back(id, copy, &mut buffer) {
                    return Err(why);
                }
                // The disk has failed. Too much memory is better than a lost object.
            }
        }
        Ok(buffer.finish())
    }

    /// The least recently used objects that fit into `place_bytes` on disk, until their memory is enough for
    /// an object of that size.
    fn replacements(&self, place_bytes: u64) -> Replacements {
        let (mut free_bytes, mut missing_bytes) = (place_bytes, reserved_bytes(place_bytes));
        let mut objects = Vec::new();
        let state = self.state();
        for eviction in state.catalog.evictions(u64::MAX, true, Content::is_idle) {
            let Eviction::Write(id) = eviction else { continue };
            let Some(entry) = state.catalog.get(id).filter(|_| missing_bytes > 0) else { break };
            let (bytes, content) = (entry.address.bytes, entry.content.as_ref());
            if let Some(content) = content.filter(|_| bytes <= free_bytes) {
                free_bytes -= bytes;
                missing_bytes = missing_bytes.saturating_sub(reserved_bytes(bytes));
                objects.push((id, content.view()));
            }
        }
        Replacements { objects, missing_bytes }
    }

    /// Takes the copy on disk out of the catalog. Others who want the object wait until it is loaded.
    fn take_copy(&self, id: ObjectId, copy: Arc<OnDisk>) -> Option<OnDisk> {
        let mut state = self.state();
        let disk = &mut state.catalog.get_mut(id)?.disk;
        drop(copy);
        match Arc::try_unwrap(disk.take()?) {
            Ok(copy) => Some(copy),
            Err(shared) => {
                *disk = Some(shared);
                None
            }
        }
    }

    /// Takes objects that were written to the place of `copy` out of memory, and returns what they had
    /// reserved. Gives the place back if one of them is in use again, or gone.
    fn leave_memory(
        &self,
        ids: &[ObjectId],
        parts: &[Part],
        copy: OnDisk,
    ) -> Result<Vec<MemoryPermit>, OnDisk> {
        let mut state = self.state();
        let content =
            |id: &ObjectId| state.catalog.get(*id).and_then(|entry| entry.content.as_ref());
        if !ids.iter().all(|id| content(id).is_some_and(Content::is_idle)) {
            return Err(copy);
        }
        let mut left = Vec::new();
        for (id, copy) in ids.iter().zip(copy.divide(parts)) {
            if let Some(entry) = state.catalog.get_mut(*id) {
                entry.disk = Some(Arc::new(copy));
            }
            left.extend(state.catalog.forget(*id));
        }
        drop(state);
        Ok(left.iter_mut().filter_map(Content::take_permit).collect())
    }

    /// Returns an object to its place on disk. False if that fails.
    fn write_back(&self, id: ObjectId, copy: OnDisk, buffer: &mut WriteBuffer) -> bool {
        let is_written = copy.overwrite(&[buffer.bytes_mut()]).is_ok();
        if is_written && let Some(entry) = self.state().catalog.get_mut(id) {
            entry.disk = Some(Arc::new(copy));
        }
        is_written
    }
}
