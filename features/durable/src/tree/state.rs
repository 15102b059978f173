//! A tree in the memory of its root, and the changes that have yet to reach the journal.

use std::collections::BTreeMap;

use mobula_actors::id::Epoch;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::format::{ChildRecord, Record};
use crate::limits::TREE_BYTES_MAX;
use crate::run::{Halt, Run};
use crate::time::Millis;

/// The size of the changes from which a tree is written as a whole, if they also outweigh it.
const COMPACTION_BYTES: usize = 1 << 20;

/// Confirms a checkpoint, and all earlier ones of its run.
type Confirm = Box<dyn FnOnce() + Send>;

pub(super) struct TreeState {
    inner: Mutex<Inner>,
    pub(super) changed: Notify,
    /// The latest version that is on disk.
    saved: watch::Sender<u64>,
}

#[derive(Default)]
struct Inner {
    tree: Record,
    bytes: usize,
    version: u64,
    /// A child has one entry, however slow the journal is.
    unsaved: BTreeMap<String, Option<Confirm>>,
    unsaved_restarts: BTreeMap<String, Vec<Millis>>,
    /// The size of the records since the last whole one; `None` before this root has written one.
    logged: Option<usize>,
}

impl TreeState {
    pub(super) fn new(tree: Record) -> Self {
        let bytes = tree.children.values().map(ChildRecord::bytes).sum();
        let inner = Mutex::new(Inner { tree, bytes, ..Inner::default() });
        Self { inner, changed: Notify::new(), saved: watch::Sender::new(0) }
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Record) -> T) -> T {
        read(&self.inner.lock().tree)
    }

    /// Returns a value that grows with each change, and from root to root.
    pub(super) fn position(&self) -> (u64, u64) {
        let inner = self.inner.lock();
        (inner.tree.term, inner.version)
    }

    /// Creates, changes or removes the record of a child.
    pub(super) fn update(
        &self,
        path: &str,
        update: impl FnOnce(Option<ChildRecord>) -> Option<ChildRecord>,
    ) {
        self.change(|inner| inner.update(path, update));
    }

    /// Calls `confirm` once the checkpoint is on disk, or drops it if there is no room.
    pub(super) fn store_checkpoint(
        &self,
        path: &str,
        epoch: Epoch,
        state: Vec<u8>,
        confirm: Confirm,
    ) {
        self.change(|inner| {
            let Some(child) = inner.tree.children.get(path) else { return };
            if inner.bytes - child.bytes() + state.len() > TREE_BYTES_MAX {
                return tracing::warn!(
                    target: "mobula::durable", path,
                    "a checkpoint is not stored: a tree may have {TREE_BYTES_MAX} bytes"
                );
            }
            let (checkpoint, writer) = (Some(state.into()), Some(epoch));
            inner.update(path, |child| Some(ChildRecord { checkpoint, writer, ..child? }));
            inner.unsaved.insert(path.to_owned(), Some(confirm));
        });
    }

    pub(super) fn update_restarts(&self, supervisor: &str, update: impl FnOnce(&mut Vec<Millis>)) {
        self.change(|inner| {
            let times = inner.tree.restarts.entry(supervisor.to_owned()).or_default();
            update(times);
            inner.unsaved_restarts.insert(supervisor.to_owned(), times.clone());
        });
    }

    /// Commits all changes so far. Not cancel safe.
    pub(super) async fn save(&self, run: &mut Run) -> Result<(), Halt> {
        let (record, confirms, version) = self.inner.lock().take_unsaved();
        if record.is_whole {
            run.forget_records();
        }
        run.commit(&record).await?;
        confirms.into_iter().for_each(|confirm| confirm());
        self.saved.send_replace(version);
        Ok(())
    }

    /// Waits until all changes so far are on disk, or the root has ended.
    pub(super) async fn flushed(&self) {
        let version = self.inner.lock().version;
        // This cannot fail, because the sender is part of `self`.
        let _ = self.saved.subscribe().wait_for(|saved| *saved >= version).await;
    }

    /// Fails the calls that wait for checkpoints, and frees the memory.
    pub(super) fn close(&self) {
        *self.inner.lock() = Inner::default();
        self.saved.send_replace(u64::MAX);
    }

    fn change(&self, change: impl FnOnce(&mut Inner)) {
        let mut inner = self.inner.lock();
        change(&mut inner);
        inner.version += 1;
        self.changed.notify_one();
    }
}

impl Inner {
    fn update(
        &mut self,
        path: &str,
        update: impl FnOnce(Option<ChildRecord>) -> Option<ChildRecord>,
    ) {
        let old = self.tree.children.remove(path);
        self.bytes -= old.as_ref().map_or(0, ChildRecord::bytes);
        if let Some(new) = update(old) {
            self.bytes += new.bytes();
            self.tree.children.insert(path.to_owned(), new);
        }
        self.unsaved.entry(path.to_owned()).or_default();
    }

    fn take_unsaved(&mut self) -> (Record, Vec<Confirm>, u64) {
        let restarts = std::mem::take(&mut self.unsaved_restarts);
        let (mut record, mut confirms) = (Record { restarts, ..Record::default() }, Vec::new());
        for (path, confirm) in std::mem::take(&mut self.unsaved) {
            confirms.extend(confirm);
            match self.tree.children.get(&path) {
                Some(child) => drop(record.children.insert(path, child.clone())),
                None => record.removed.push(path),
            }
        }
        let bytes: usize = record.children.values().map(ChildRecord::bytes).sum();
        let logged = self
            .logged
            .map(|logged| logged + bytes)
            .filter(|logged| *logged < self.bytes.max(COMPACTION_BYTES));
        self.logged = Some(logged.unwrap_or(0));
        (if logged.is_some() { record } else { self.tree.clone() }, confirms, self.version)
    }
}
