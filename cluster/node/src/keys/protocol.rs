//! The requests about keys that need not know the type of their kind.

use std::sync::Arc;

use futures::FutureExt;
use mobula_actors::id::NodeId;
use mobula_actors::{Reply, SpawnBoxed, protocol};
use serde::{Deserialize, Serialize};

use super::actors::{KeyPage, ReminderStatus};
use super::directory::Directory;
use super::lists::KindLists;
use super::routes::CONFIRM_TIMEOUT;
use super::view::Shard;
use crate::access::authority::Violation;
use crate::hosting::state::ActorState;
use crate::protocol::NodeProtocol;

#[derive(Serialize, Deserialize)]
pub(crate) enum KeyMsg {
    /// Answers when the earlier messages for this shard have reached an owner (KR-1).
    Settle { label: String, shard: Shard, settled: Reply<()> },
    /// Answers when the receiver sends no more messages for these keys to the sender, which leaves.
    Leaving { label: String, known: Reply<()> },
    /// Asks for the kinds of the receiver that have no label of their own.
    List { kinds: Reply<Vec<u64>> },
    /// Tells the receiver to hold back its messages for a key of the sender (KQ-1).
    Full { label: String, key: String },
    /// Answers when the key has room again.
    Room { label: String, key: String, room: Reply<()> },
    /// Kills the actor of a key, if it runs on the receiver.
    Kill { label: String, key: String },
    /// Lists the keys of a shard from one on. The answer is `None` unless the receiver serves the shard.
    Keys { label: String, shard: Shard, from: String, page: Reply<Option<KeyPage>> },
    /// Asks for the state of a key, with the same `None`.
    State { label: String, key: String, state: Reply<Option<ActorState>> },
    /// Asks for the reminders of a key, with the same `None`.
    Reminders { label: String, key: String, reminders: Reply<Option<Vec<ReminderStatus>>> },
}
protocol!(KeyMsg = "mobula.keys/1", cold);

impl NodeProtocol for KeyMsg {
    type Module = KindLists;

    fn check(&self, _: NodeId, _: &KindLists) -> Result<(), Violation> {
        Ok(())
    }

    async fn handle(self, from: NodeId, lists: Arc<KindLists>) {
        let runtime = lists.peers.system.runtime().clone();
        runtime
            .spawn_boxed(tokio::time::timeout(CONFIRM_TIMEOUT, self.answer(from, lists)).map(drop));
    }
}

impl KeyMsg {
    async fn answer(self, from: NodeId, lists: Arc<KindLists>) {
        let directory = |label: &str| Directory::existing(&lists.peers.engine, label);
        let actors = |label: &str| directory(label)?.actors.get()?.upgrade();
        match self {
            Self::Settle { label, shard, settled } => {
                if let Some(directory) = directory(&label) {
                    directory.settle(shard).await;
                }
                settled.send(());
            }
            Self::Leaving { label, known } => {
                if let Some(directory) = directory(&label) {
                    directory.forget(from).await;
                }
                known.send(());
            }
            Self::List { kinds } => kinds.send(lists.own_kinds()),
            Self::Full { label, key } => {
                if let Some(directory) = directory(&label) {
                    directory.hold_back(&key, from);
                }
            }
            Self::Room { label, key, room } => {
                if let Some(directory) = directory(&label) {
                    directory.wait_for_room(&key, &room).await;
                }
                room.send(());
            }
            Self::Kill { label, key } => {
                if let Some(actors) = actors(&label) {
                    actors.kill(&key);
                }
            }
            Self::Keys { label, shard, from, page } => {
                let Some(actors) = actors(&label) else { return page.send(None) };
                page.send(actors.keys(shard, &from).await);
            }
            Self::Reminders { label, key, reminders } => {
                let Some(actors) = actors(&label) else { return reminders.send(None) };
                reminders.send(actors.reminders(&key).await);
            }
            Self::State { label, key, state } => {
                let Some(actors) = actors(&label) else { return state.send(None) };
                state.send(match actors.find(&key).await {
                    Some((actor, checkpoint)) => Some(ActorState::of(actor, checkpoint).await),
                    None => None,
                });
            }
        }
    }
}
