//! Sends the checkpoints of this node's shards to their backups, one message per node and round.
//!
//! A round carries the checkpoints that have changed. A new backup also gets the whole shard, a
//! page at a time. The owner is then the only other node that needs a copy, and tells the rest to
//! drop theirs.
//!
//! Invariants:
//! - **KB-1** A checkpoint is acknowledged only once the backup has it, unless the view has no
//!   backup for its shard.
//! - **KB-2** The other copies of a shard are discarded, but only after its backup has all of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use mobula_actors::Kind;
use mobula_actors::id::NodeId;

use crate::limits::VIEW_INTERVAL;
use crate::protocol::{PAGE_BYTES, Request, Update};
use crate::replica::{Changes, Progress, Replica};
use crate::sharding::{Shard, View};
use crate::shards::Shards;

/// How far the first shard of a round is from that of the previous round. The number is odd, so each of
/// the 256 shards gets its turn.
const ROUND_STRIDE: usize = 97;

/// The part of a round that concerns one shard.
struct ShardTransfer {
    update: Update,
    /// The term in which the ownership began. It tells this ownership from a later one.
    since: u64,
    /// The acknowledgements that wait for this update (KB-1).
    changes: Changes,
    /// The progress once the backup has the update.
    progress: Progress,
}

impl<A: Kind> Shards<A> {
    /// Replicates until the node ends.
    pub(crate) async fn keep_replicated(self: Arc<Self>) {
        let mut views = self.directory.changes();
        let mut last_view = None;
        // Each round starts at another shard, so that busy shards cannot starve the others.
        for first in (0..=Shard::MAX).cycle().step_by(ROUND_STRIDE) {
            if self.directory.node().is_none() {
                return;
            }
            let view = self.directory.view();
            let mut shards = std::mem::take(&mut *self.replicas.unreplicated.lock());
            if last_view.replace(view.clone()).is_none_or(|last| !Arc::ptr_eq(&last, &view)) {
                shards.extend(0..=Shard::MAX);
            }
            // The view of a node that has ended is empty. That must not be taken to mean that its shards
            // need no backup (KB-1), and neither must that of a minority.
            let may_copy = !view.hosts.is_empty() && self.majority.vouches_for(&view);
            let round =
                if may_copy { self.collect(&shards, first, &view) } else { BTreeMap::new() };
            let sent =
                join_all(round.into_iter().map(|(backup, batch)| self.send(backup, batch))).await;
            let has_discarded = self.discard_spare_copies(&shards, &view).await;
            shards.retain(|shard| !self.is_replicated(*shard, &view));
            self.replicas.unreplicated.lock().append(&mut shards);
            // A backup that has not answered gets a pause, even if further changes are waiting.
            if sent.contains(&false) || !may_copy {
                tokio::time::sleep(VIEW_INTERVAL).await;
            } else if sent.is_empty() {
                tokio::select! {
                    biased;
                    () = self.replicas.changed.notified() => {}
                    Ok(()) = views.changed() => {}
                    () = tokio::time::sleep(VIEW_INTERVAL), if !has_discarded => {}
                }
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Whether a shard needs no round until it changes, or the view does.
    fn is_replicated(&self, shard: Shard, view: &View) -> bool {
        self.replicas.get(shard).ownership.as_ref().is_none_or(|held| {
            held.changes.is_empty()
                && held.progress == Progress::Done
                && held.backup == view.backup(shard, self.me)
        })
    }

    /// Returns the transfers of one round by their backup. Together they fill about one page.
    fn collect(
        &self,
        shards: &BTreeSet<Shard>,
        first: Shard,
        view: &View,
    ) -> BTreeMap<Option<NodeId>, Vec<ShardTransfer>> {
        let mut round = BTreeMap::<_, Vec<_>>::new();
        let mut room = PAGE_BYTES;
        for &shard in shards.range(first..).chain(shards.range(..first)) {
            let backup = view.backup(shard, self.me);
            if let Some(transfer) =
                next_transfer(&mut self.replicas.get(shard), shard, backup, &mut room)
            {
                round.entry(backup).or_default().push(transfer);
            }
        }
        round
    }

    /// Returns whether the backup answered. The only host of a kind has none to wait for.
    async fn send(&self, backup: Option<NodeId>, batch: Vec<ShardTransfer>) -> bool {
        let refused = match backup {
            Some(backup) => {
                let updates = batch.iter().map(|transfer| transfer.update.clone()).collect();
                self.ask(backup, |reply| Request::Store { updates, reply }).await
            }
            None => Some(Vec::new()),
        };
        for transfer in batch {
            match &refused {
                Some(refused) if refused.contains(&transfer.update.shard) => self.resign(&transfer),
                Some(_) => self.confirm(transfer),
                None => self.requeue(transfer),
            }
        }
        refused.is_some()
    }

    /// Acknowledges the checkpoints that the backup has stored.
    fn confirm(&self, transfer: ShardTransfer) {
        // A new term starts the copy again, so the progress of an earlier term does not count.
        let Update { shard, term, .. } = transfer.update;
        if let Some(held) =
            self.replicas.get(shard).ownership.as_mut().filter(|held| held.term == term)
        {
            held.progress = transfer.progress;
        }
        transfer.changes.into_values().flatten().for_each(|acknowledge| acknowledge());
    }

    /// Puts back the changes that the backup has not confirmed, in front of newer ones for the same
    /// key.
    fn requeue(&self, transfer: ShardTransfer) {
        let mut replica = self.replicas.get(transfer.update.shard);
        let Some(held) = replica.ownership.as_mut().filter(|held| held.since == transfer.since)
        else {
            return;
        };
        for (key, earlier) in transfer.changes {
            held.changes.entry(key).or_default().splice(..0, earlier);
        }
    }

    /// Gives up a shard whose backup knows of a later owner. The checkpoints are not acknowledged.
    fn resign(&self, transfer: &ShardTransfer) {
        let shard = transfer.update.shard;
        self.replicas.get(shard).ownership.take_if(|held| held.since == transfer.since);
        self.note_loss(shard);
    }

    /// Tells the other hosts to drop the shards that are complete on their backups (KB-2). Returns whether all have
    /// answered.
    async fn discard_spare_copies(&self, shards: &BTreeSet<Shard>, view: &View) -> bool {
        let copied = |shard| {
            let replica = self.replicas.get(shard);
            let held = replica.serving().filter(|held| held.progress == Progress::Copied)?;
            Some((shard, held.term, held.backup))
        };
        let copied: Vec<_> = shards.iter().copied().filter_map(copied).collect();
        let others = view.hosts.iter().filter(|host| **host != self.me && !copied.is_empty());
        let discards = others.map(|host| {
            let spare = copied.iter().filter(|(.., backup)| *backup != Some(*host));
            let shards = spare.map(|(shard, term, _)| (*shard, *term)).collect();
            self.ask(*host, |reply| Request::Discard { shards, reply })
        });
        // If a host has not answered, the next round asks all of them again.
        if join_all(discards).await.contains(&None) {
            return false;
        }
        for (shard, term, _) in copied {
            if let Some(held) =
                self.replicas.get(shard).ownership.as_mut().filter(|held| held.term == term)
            {
                held.progress = Progress::Done;
            }
        }
        true
    }
}

/// Takes the changes of a shard, and the next part of its first copy, as far as there is room.
fn next_transfer(
    replica: &mut Replica,
    shard: Shard,
    backup: Option<NodeId>,
    room: &mut usize,
) -> Option<ShardTransfer> {
    let held = replica.ownership.as_mut()?;
    // A new backup needs the whole shard.
    if held.backup != backup {
        held.backup = backup;
        held.progress = Progress::default();
    }
    let mut entries = Vec::new();
    let mut changes = Changes::new();
    while *room > 0
        && let Some((key, waiting)) = held.changes.pop_first()
    {
        let Some(entry) = replica.entries.get(&key) else { continue };
        *room = room.saturating_sub(entry.bytes(&key));
        entries.push((key.clone(), entry.clone()));
        changes.insert(key, waiting);
    }
    let term = held.term;
    let since = held.since;
    let mut progress = held.progress.clone();
    if let Progress::Copying(from) = &progress {
        let page = replica.page(from, room);
        entries.extend(page.entries);
        progress = page.next.map_or(Progress::Copied, Progress::Copying);
    } else if changes.is_empty() {
        return None;
    }
    Some(ShardTransfer { update: Update { shard, term, entries }, since, changes, progress })
}
