//! Slows down the senders of a key for which too many messages wait.
//!
//! Credit belongs to the gateway, and so to all keys of a kind. A host therefore accepts the casts that are on their
//! way to a full key, and tells their node to hold back further messages for that key alone.
//!
//! Invariant **KQ-1**: a node refuses messages for a key with [`Why::Full`](mobula_actors::Why::Full), from when its
//! owner has said that it is full until that has room, or has lost the key.

use std::sync::Arc;

use mobula_actors::id::NodeId;
use mobula_actors::{CallError, Lost, Reply, SpawnBoxed};

use super::WAITING_MAX;
use super::directory::Directory;
use super::protocol::KeyMsg;
use super::routes::LOOK_AGAIN;
use super::view::{Shard, hash_of};

impl Directory {
    /// Tells the node `sender` that a key of this host is full.
    #[doc(hidden)]
    pub fn report_full(self: &Arc<Self>, key: &str, sender: NodeId) {
        let Some(peers) = self.peers() else { return };
        if sender == peers.id {
            // Nothing slows this sender down while a message would be on its way.
            self.hold_back(key, sender);
        } else {
            peers
                .tell(sender, KeyMsg::Full { label: self.label().to_owned(), key: key.to_owned() });
        }
    }

    pub(super) fn is_full(&self, hash: u64) -> bool {
        self.full_keys.read().contains(&hash)
    }

    /// Refuses messages for a key until `host` has room for them.
    pub(super) fn hold_back(self: &Arc<Self>, key: &str, host: NodeId) {
        let (hash, key, directory) = (hash_of(key), key.to_owned(), self.clone());
        let is_owner = move |it: &Self| it.view().owner(hash as Shard) == Some(host);
        let Some(peers) = self.peers().filter(|_| is_owner(self)) else { return };
        let Some(module) = peers.module(host) else { return };
        if !self.full_keys.write().insert(hash) {
            return;
        }
        peers.system.runtime().spawn_boxed(async move {
            let label = directory.label();
            let ask = |room| KeyMsg::Room { label: label.to_owned(), key: key.clone(), room };
            while is_owner(&directory)
                && module.call(ask).await == Err(CallError::Unknown(Lost::Deadline))
            {}
            directory.full_keys.write().remove(&hash);
        });
    }

    /// Waits until half of the room of a key on this host is free, or nobody wants to know any more.
    pub(super) async fn wait_for_room(&self, key: &str, asker: &Reply<()>) {
        let waiting = || self.waiting.get().map_or(0, |waiting| waiting(key));
        while waiting() > WAITING_MAX / 2 && !asker.is_abandoned() {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }
}
