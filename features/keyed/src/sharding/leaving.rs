//! The keys whose shards have been handed over, and the messages that follow them.
//!
//! Each change here holds the lock of the table, so a message is either in an inbox that leaves, or in one
//! that was made afterwards.

use std::sync::Arc;

use mobula_actors::Protocol;

use super::Shard;
use super::activations::{ActivationTable, Activations};
use super::inbox::{Backlog, Inbox, OVERFLOW_MAX};
use crate::limits::WAITING_MAX;
use crate::protocol::Leaver;

/// The number of messages from which an inbox takes no more that follow their key.
const PASSED_MAX: usize = 4 * OVERFLOW_MAX;

impl<M: Protocol> Activations<M> {
    /// Lets the keys of some shards leave. `release` stops serving the shards, and returns their terms.
    pub(crate) fn detach(&self, release: impl FnOnce() -> Vec<(Shard, u64)>) {
        let ActivationTable { active, in_shard, leaving } = &mut *self.table.write();
        let mut terms = vec![None; in_shard.len()];
        for (shard, term) in release() {
            let count = std::mem::take(&mut in_shard[usize::from(shard)]);
            terms[usize::from(shard)] = (count > 0).then_some(term);
        }
        if terms.iter().all(Option::is_none) {
            return;
        }
        active.retain(|_, (inbox, task)| {
            let Some(term) = terms[usize::from(inbox.shard)] else { return true };
            inbox.leave(term);
            leaving.entry(inbox.hash).or_default().push((inbox.clone(), task.clone()));
            false
        });
    }

    /// Returns the keys of these shards that are leaving.
    pub(crate) fn leavers(&self, shards: &[Shard]) -> Vec<Leaver> {
        let table = self.table.read();
        let leaving = table.leaving.iter().filter(|(hash, _)| shards.contains(&(**hash as Shard)));
        let leaver = |(hash, all): (&u64, &Vec<(Arc<Inbox<M>>, _)>)| Leaver {
            hash: *hash,
            stays: all.iter().any(|(inbox, _)| inbox.stays()),
        };
        leaving.map(leaver).collect()
    }

    /// Adds what `open` returns to the inbox of a key that `is_served`. Returns whether it has.
    pub(crate) fn receive(
        self: &Arc<Self>,
        key: &str,
        is_served: impl FnOnce() -> bool,
        open: impl FnOnce() -> Backlog<M>,
    ) -> bool {
        let mut table = self.table.write();
        let is_full = table.active.get(key).is_some_and(|(inbox, _)| inbox.len() >= PASSED_MAX);
        let takes = !is_full && !self.is_stopping() && is_served();
        if takes {
            self.with_inbox_of(&mut table, key, |inbox| inbox.receive(open()));
        }
        takes
    }

    /// The same for a key that is leaving, and whose actor stays.
    pub(crate) fn receive_back(&self, key: &str, open: impl FnOnce() -> Backlog<M>) -> bool {
        let table = self.table.read();
        let inboxes = table.leaving.get(&mobula_node::keys::hash_of(key)).into_iter().flatten();
        let mut staying = inboxes
            .filter(|(inbox, _)| *inbox.key == *key && inbox.stays() && inbox.len() < WAITING_MAX);
        staying.next().map(|(inbox, _)| inbox.receive(open())).is_some()
    }

    /// Queues a message for a key that `is_served`, so that it is among the messages that follow the key. Returns
    /// whether it has.
    pub(crate) fn offer(
        self: &Arc<Self>,
        key: &str,
        message: M,
        is_served: impl FnOnce() -> bool,
    ) -> bool {
        let mut table = self.table.write();
        !self.is_stopping()
            && is_served()
            && self
                .with_inbox_of(&mut table, key, |inbox| inbox.push(message, None, WAITING_MAX))
                .is_ok()
    }

    /// Starts the actor of a key that sleeps.
    pub(crate) fn rouse(self: &Arc<Self>, key: &str) {
        let mut table = self.table.write();
        if !self.is_stopping() {
            self.with_inbox_of(&mut table, key, Inbox::rouse);
        }
    }

    /// Whether a key of the shard is active, other than those that are leaving.
    pub(crate) fn has_inbox_in(&self, shard: Shard) -> bool {
        self.table.read().in_shard[usize::from(shard)] > 0
    }

    pub(crate) fn has_messages(&self) -> bool {
        let table = self.table.read();
        table.active.values().any(|(inbox, _)| inbox.len() > 0) || !table.leaving.is_empty()
    }
}

impl<M> ActivationTable<M> {
    pub(super) fn forget_leaver(&mut self, inbox: &Arc<Inbox<M>>) {
        let Some(all) = self.leaving.get_mut(&inbox.hash) else { return };
        all.retain(|(other, _)| !Arc::ptr_eq(other, inbox));
        if all.is_empty() {
            self.leaving.remove(&inbox.hash);
        }
    }
}
