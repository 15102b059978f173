//! Lets the readers of a large object pass it on, so that its owner does not send it to each of them.
//!
//! A reader asks the owner for a source, pulls the object from there, and reports whether it can be a source
//! from now on. All of this only saves time: whenever a step fails, the reader pulls from the owner.
//!
//! Invariants:
//! - **BR-1** A reader gets the owner's bytes, whatever becomes of its forwarder.
//! - **BR-2** A forwarder and the digest are named only to members that may read the owner's objects.

pub(crate) mod sources;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mobula_actors::id::NodeId;
use mobula_actors::{Reply, SpawnBoxed};
use mobula_resources::store::{Address, ObjectId};
use parking_lot::Mutex;

use self::sources::{Source, Sources};
use crate::objects::pulls::PULL_STALL_TIMEOUT;
use crate::objects::{ObjectMsg, Objects};

/// The size from which the readers of an object pass it on.
pub const BROADCAST_BYTES_MIN: u64 = 8 << 20;
/// A transfer that is slower than this no longer makes other readers wait.
const BYTES_PER_SECOND_MIN: u64 = 50_000_000;
/// A reader waits for a source as long as this many slow transfers take.
const TRANSFERS_AWAITED_MAX: u32 = 4;

/// The large objects of this node that other nodes have asked for.
#[derive(Default)]
pub(crate) struct Broadcasts {
    objects: Mutex<HashMap<ObjectId, Broadcast>>,
}

struct Broadcast {
    sources: Sources<Reply<Source>>,
    is_hashing: bool,
    /// The forwarders that keep their copies until they are answered.
    keeping: HashMap<NodeId, Reply<()>>,
}

impl Broadcasts {
    /// Notes that a reader's transfer has ended, and answers it once no other reader needs its copy.
    pub(crate) fn pulled(
        &self,
        object: ObjectId,
        reader: NodeId,
        forwards: bool,
        reply: Reply<()>,
    ) {
        let mut broadcasts = self.objects.lock();
        let Some(broadcast) = broadcasts.get_mut(&object) else { return reply.send(()) };
        if forwards {
            broadcast.sources.add_forwarder(reader);
        } else {
            broadcast.sources.remove(reader);
        }
        broadcast.keeping.insert(reader, reply);
        broadcast.answer();
    }

    /// Notes that a node has dropped its last reference to an object, and so its copy.
    pub(crate) fn released(&self, object: ObjectId, node: NodeId) {
        self.change(object, |sources| sources.remove_forwarder(node));
    }

    /// Forgets a node that has died or lost its connection.
    pub(crate) fn forget(&self, node: NodeId) {
        for broadcast in self.objects.lock().values_mut() {
            broadcast.sources.remove(node);
            broadcast.answer();
        }
    }

    fn change(&self, object: ObjectId, change: impl FnOnce(&mut Sources<Reply<Source>>)) {
        if let Some(broadcast) = self.objects.lock().get_mut(&object) {
            change(&mut broadcast.sources);
            broadcast.answer();
        }
    }
}

impl Broadcast {
    fn answer(&mut self) {
        while let Some((reply, source)) = self.sources.next(Instant::now()) {
            reply.send(source);
        }
        let unneeded = self.keeping.extract_if(|node, _| !self.sources.needs(*node));
        unneeded.for_each(|(_, reply)| reply.send(()));
    }
}

/// The owner's side.
impl Objects {
    /// Answers a reader as soon as a source is free.
    pub(crate) fn name_source(
        self: &Arc<Self>,
        id: ObjectId,
        reader: NodeId,
        reply: Reply<Source>,
    ) {
        let is_broadcast =
            |it: &Address| id.owner == self.peers.id && it.bytes >= BROADCAST_BYTES_MIN;
        let Some(object) = self.store.address(id).filter(is_broadcast) else {
            // The pull tells the reader what is wrong.
            return reply.send(Source::Owner);
        };
        let mut broadcasts = self.broadcasts.objects.lock();
        let broadcast = broadcasts.entry(id).or_insert_with(|| Broadcast {
            sources: Sources::new(object.digest, patience(object.bytes)),
            is_hashing: false,
            keeping: HashMap::new(),
        });
        let Broadcast { sources, is_hashing, .. } = broadcast;
        sources.ask(reader, reply);
        // Most objects have one reader, which needs no digest.
        if sources.has_several_readers() && sources.digest.is_none() && !*is_hashing {
            *is_hashing = true;
            self.peers.system.runtime().spawn_boxed(self.clone().hash(id));
        }
        broadcast.answer();
    }

    /// Forgets objects that have ended, and answers readers that have waited for overdue transfers.
    pub(crate) fn review_broadcasts(&self) {
        let mut broadcasts = self.broadcasts.objects.lock();
        broadcasts.retain(|id, _| self.store.is_held(*id));
        broadcasts.values_mut().for_each(Broadcast::answer);
    }

    async fn hash(self: Arc<Self>, id: ObjectId) {
        // Without a digest, the owner remains the only source.
        let Ok(bytes) = self.store.read(id).await else { return };
        let hash = move || *blake3::hash(&bytes).as_bytes();
        let digest = self.peers.system.runtime().spawn_blocking(hash).await.ok();
        self.broadcasts.change(id, |sources| sources.digest = digest);
    }
}

/// The reader's side.
impl Objects {
    /// Waits until the owner names a source. If it fails to, it is the source.
    pub(crate) async fn source_of(&self, object: &Address) -> Source {
        let owner = object.id.owner;
        let Some(service) = self.peers.module(owner).filter(|_| self.is_broadcast(object)) else {
            return Source::Owner;
        };
        let question = |source| ObjectMsg::Source { object: object.id, source };
        let answer =
            service.call(question).timeout(patience(object.bytes) * TRANSFERS_AWAITED_MAX).await;
        answer.unwrap_or(Source::Owner)
    }

    /// Tells the owner that a transfer has ended, once its result is in the store for others to read. The
    /// copy stays while they wait for it, because a reader often drops its reference as soon as it has the bytes.
    pub(crate) fn report_pulled(&self, object: &Address) {
        let Some(objects) = self.me.upgrade().filter(|_| self.is_broadcast(object)) else { return };
        let (copy, object) = (self.store.hold(object.clone()), object.id);
        let timeout = patience(copy.bytes()) * TRANSFERS_AWAITED_MAX;
        self.peers.system.runtime().spawn_boxed(async move {
            let forwards = objects.store.is_loaded(object).await && objects.can_forward();
            let Some(service) = objects.peers.module(object.owner) else { return };
            let report = |unneeded| ObjectMsg::Pulled { object, forwards, unneeded };
            // If this is lost, the transfer becomes overdue.
            let _ = service.call(report).timeout(timeout).await;
            drop(copy);
        });
    }

    fn is_broadcast(&self, object: &Address) -> bool {
        object.bytes >= BROADCAST_BYTES_MIN && !self.peers.membership.is_gone(object.id.owner)
    }

    /// Not every reader can reach a node that does not listen, and a visitor is often far away.
    fn can_forward(&self) -> bool {
        self.peers.listens() && !self.peers.membership.is_visitor(self.peers.id)
    }
}

/// The time after which a transfer of this size is overdue.
fn patience(bytes: u64) -> Duration {
    PULL_STALL_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN)
}

#[cfg(test)]
mod tests;
