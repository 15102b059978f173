//! Takes the place of a supervisor: keeps the checkpoints of one key and learns of its ends.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::spawner::{Notice, Watch};
use mobula_actors::{Control, Exit, Fault};
use mobula_node::keys::hash_of;
use mobula_node::topics::internals::SubscribedKey;
use parking_lot::Mutex;
use serde_bytes::ByteBuf;
use tokio::sync::Notify;

use crate::limits::STATE_BYTES_MAX;
use crate::protocol::{Entry, Version};
use crate::replica::{Acknowledge, Replica};
use crate::sharding::Shard;
use crate::shards::Replicas;
use crate::subscriptions::Subscribers;

pub(crate) struct Keeper {
    replicas: Arc<Replicas>,
    pub(crate) shard: Shard,
    pub(crate) key: String,
    /// The ownership in which the actor started.
    since: u64,
    pub(crate) control: Mutex<Option<Arc<dyn Control>>>,
    pub(crate) ended: Notify,
    writes: Arc<Mutex<Writes>>,
}

/// The checkpoints that no second node is known to have. They outlive the ownership, so that the next owner
/// can confirm them.
struct Writes {
    /// That of the latest checkpoint.
    version: Version,
    /// The latest checkpoint, while `waiting` is not empty.
    state: Option<Bytes>,
    waiting: VecDeque<(Version, Acknowledge)>,
}

/// Counts an actor as running in its shard, and ends it when dropped.
pub(crate) struct Running(pub(crate) Arc<Keeper>);

impl Keeper {
    pub(crate) fn checkpoint(&self) -> Option<Bytes> {
        let replica = self.replicas.get(self.shard);
        Some(Bytes::copy_from_slice(replica.entries.get(&self.key)?.state.as_ref()?))
    }

    /// Whether the ownership in which the actor started still lasts.
    pub(crate) fn is_owner(&self) -> bool {
        self.owns(&self.replicas.get(self.shard))
    }

    /// Returns the latest checkpoint, unless it is stored.
    pub(crate) fn unconfirmed(&self) -> Option<(Version, Option<Bytes>)> {
        let writes = self.writes.lock();
        (!writes.waiting.is_empty()).then(|| (writes.version, writes.state.clone()))
    }

    /// Tells the actor that its checkpoints up to `version` are stored.
    pub(crate) fn acknowledge(&self, version: Version) {
        acknowledge(&self.writes, version);
    }

    /// Tells the actor that its checkpoints are lost.
    pub(crate) fn give_up(&self) {
        let waiting = std::mem::take(&mut self.writes.lock().waiting);
        drop(waiting);
    }

    fn subscribers(&self) -> Option<Arc<dyn Subscribers>> {
        self.replicas.subscribers.get()?.upgrade()
    }

    fn owns(&self, replica: &Replica) -> bool {
        replica.ownership.as_ref().is_some_and(|held| held.since == self.since)
    }

    fn write(&self, state: Option<Bytes>, stored: Acknowledge) {
        let mut replica = self.replicas.get(self.shard);
        let mut writes = self.writes.lock();
        let is_owner = self.owns(&replica);
        let (term, count) = writes.version;
        let version = replica
            .next_version(&self.key)
            .filter(|_| is_owner)
            .unwrap_or_else(|| (term, count.saturating_add(1)));
        if is_owner {
            let entry = Entry { version, state: state.as_deref().map(ByteBuf::from) };
            let writes = self.writes.clone();
            replica.write(&self.key, entry, Box::new(move || acknowledge(&writes, version)));
            self.replicas.changed.notify_one();
        }
        (writes.version, writes.state) = (version, state);
        writes.waiting.push_back((version, stored));
    }

    fn refuse(&self, bytes: usize) {
        let fault = format!(
            "its checkpoint has {bytes} bytes; the limit is {STATE_BYTES_MAX}: split the state over several keys"
        );
        if let Some(control) = &*self.control.lock() {
            control.kill(Exit::Failed(Fault::new(fault)));
        }
    }
}

fn acknowledge(writes: &Mutex<Writes>, stored: Version) {
    let mut writes = writes.lock();
    let count = writes.waiting.partition_point(|(version, _)| *version <= stored);
    let acknowledged = Vec::from_iter(writes.waiting.drain(..count));
    if writes.waiting.is_empty() {
        writes.state = None;
    }
    drop(writes);
    acknowledged.into_iter().for_each(|(_, acknowledge)| acknowledge());
}

impl Watch for Keeper {
    fn notice(&self, notice: Notice) {
        match notice {
            Notice::Checkpoint { state, .. } if state.len() > STATE_BYTES_MAX => {
                self.refuse(state.len())
            }
            Notice::Checkpoint { state, stored, .. } => self.write(Some(state), stored),
            Notice::Ended { exit, .. } => {
                match self.subscribers() {
                    Some(subscribers) if exit == Exit::Normal => {
                        subscribers.unsubscribe_all(&self.key)
                    }
                    Some(subscribers) if exit.is_abnormal() => subscribers.note_crash(&self.key),
                    _ => {}
                }
                if exit == Exit::Normal && (self.checkpoint().is_some() || !self.is_owner()) {
                    self.write(None, Box::new(|| ()));
                } else if exit.is_abnormal() && exit != Exit::Killed {
                    tracing::warn!(target: "mobula::keyed", key = self.key, %exit, "a keyed actor returns to its last checkpoint");
                }
                self.ended.notify_one();
            }
            _ => {}
        }
    }

    fn checkpoint_bytes_max(&self) -> usize {
        STATE_BYTES_MAX
    }

    fn subscriber(&self) -> Option<Box<dyn Any + Send>> {
        let (host, key) = (self.subscribers()?, self.key.as_str().into());
        Some(Box::new(SubscribedKey { host, key, shard: self.shard }))
    }
}

impl Running {
    /// Returns `None` if the shard is not served here, or the key has yet to arrive.
    pub(crate) fn enter(replicas: &Arc<Replicas>, key: &str) -> Option<Self> {
        let hash = hash_of(key);
        let shard = hash as Shard;
        let mut replica = replicas.get(shard);
        let since = replica.serving().filter(|held| !held.awaited.contains_key(&hash))?.since;
        let writes =
            Writes { version: replica.next_version(key)?, state: None, waiting: VecDeque::new() };
        replica.running += 1;
        let (replicas, key, writes) =
            (replicas.clone(), key.to_owned(), Arc::new(Mutex::new(writes)));
        let (control, ended) = Default::default();
        Some(Self(Arc::new(Keeper { replicas, shard, key, since, control, ended, writes })))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let control = self.0.control.lock().take();
        if let Some(control) = control {
            control.retire();
            control.kill(Exit::Killed);
        }
        self.0.replicas.get(self.0.shard).running -= 1;
    }
}
