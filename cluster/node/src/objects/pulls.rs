//! Transfers objects between nodes.
//!
//! A node that needs an object allocates memory for all of it, and requests it from a node that has it. A
//! small object is part of the answer. A larger one arrives in chunks on the bulk lane, and each chunk is
//! copied to its position as it arrives.
//!
//! Invariants:
//! - **PU-1** A chunk is accepted only from the node that was asked, and only in order.
//! - **PU-2** An interrupted transfer resumes where it stopped, even from another node that has the object.
//! - **PU-3** Data that did not come from the owner is checked against the owner's digest.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mobula_actors::SpawnBoxed;
use mobula_actors::id::NodeId;
use mobula_actors::{CallError, Payload, Reply, Why};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::access::authority::Violation;
use crate::objects::ObjectMsg;
use crate::objects::Objects;
use crate::objects::broadcast::sources::Source;
use crate::routing::frames::CHUNK;
use mobula_net::{self, CHUNK_BYTES_MAX, Lane, Message};
use mobula_resources::store::{
    Address, Content, OBJECT_TIMEOUT_DEFAULT, ObjectError, ObjectId, SMALL_BYTES_MAX, WriteBuffer,
};

/// Objects that a node sends to one other node at the same time.
pub const PULLS_PER_NODE_MAX: usize = 64;
/// How long a transfer may go without a chunk before the object is requested again.
pub const PULL_STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often each node that has the object is asked.
const ROUNDS: usize = 3;
/// Forwarders that may fail before a reader turns to the keepers.
const FORWARDERS_MAX: usize = 3;

/// The transfers to this node and from it.
#[derive(Default)]
pub(crate) struct Pulls {
    coming: Mutex<Coming>,
    /// The senders whose drop cancels an outgoing transfer.
    leaving: Mutex<BTreeMap<(NodeId, u64), oneshot::Sender<()>>>,
    #[cfg(test)]
    pub(super) sent_bytes: std::sync::atomic::AtomicU64,
}

#[derive(Default)]
struct Coming {
    next: u64,
    pulls: HashMap<u64, Pull>,
}

struct Pull {
    from: NodeId,
    part: Part,
    /// Receives the part when it is complete, or will not grow any more.
    ended: oneshot::Sender<Part>,
}

/// The part of an object that has arrived.
struct Part {
    draft: WriteBuffer,
    at: usize,
    /// Some of the data came from a node other than the owner.
    is_second_hand: bool,
}

/// A request for an object.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Order {
    object: ObjectId,
    bytes: u64,
    /// The position of the first byte.
    from: u64,
    /// The number that identifies its chunks.
    number: u64,
}

/// A request that is being carried out.
#[derive(Serialize, Deserialize)]
pub(crate) enum Begun {
    /// The complete data.
    Whole(Payload),
    /// The data follows in chunks.
    Chunks,
}

/// The reason why an object is not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Refusal {
    /// The node does not have it.
    Gone,
    /// Too many objects are already being sent to the requesting node.
    Busy,
}

impl Part {
    /// Copies the next bytes to their position. Returns `None` if there are too many.
    fn add(&mut self, bytes: &[u8]) -> Option<()> {
        let end = self.at.checked_add(bytes.len())?;
        self.draft.bytes_mut().get_mut(self.at..end)?.copy_from_slice(bytes);
        self.at = end;
        Some(())
    }

    fn is_whole(&self) -> bool {
        self.at == self.draft.bytes()
    }
}

impl Pulls {
    fn begin(&self, from: NodeId, part: Part) -> (u64, oneshot::Receiver<Part>) {
        let (ended, came) = oneshot::channel();
        let mut coming = self.coming();
        coming.next += 1;
        let number = coming.next;
        coming.pulls.insert(number, Pull { from, part, ended });
        (number, came)
    }

    /// Ends the transfer with this number, and passes on the part that has arrived.
    fn end(&self, number: u64) {
        let pull = self.coming().pulls.remove(&number);
        if let Some(Pull { part, ended, .. }) = pull {
            // If the node is stopping, there may be no receiver.
            drop(ended.send(part));
        }
    }

    /// Ends all transfers from a node.
    pub(crate) fn break_off(&self, from: NodeId) {
        let coming = self.coming();
        let theirs = coming.pulls.iter().filter(|(_, pull)| pull.from == from);
        let theirs: Vec<u64> = theirs.map(|(number, _)| *number).collect();
        drop(coming);
        theirs.into_iter().for_each(|number| self.end(number));
    }

    /// Cancels a transfer to a node.
    pub(crate) fn stop(&self, to: NodeId, number: u64) {
        // Dropping the sender stops the transfer.
        drop(self.leaving().remove(&(to, number)));
    }

    pub(super) fn progress(&self, number: u64) -> Option<usize> {
        self.coming().pulls.get(&number).map(|pull| pull.part.at)
    }

    /// Waits until the transfer with this number ends or stalls.
    async fn ended(&self, number: u64, mut came: oneshot::Receiver<Part>) -> Option<Part> {
        let mut before = None;
        loop {
            match timeout(PULL_STALL_TIMEOUT, &mut came).await {
                Ok(part) => return part.ok(),
                Err(_) => {
                    let now = self.progress(number);
                    if now == before {
                        self.end(number);
                    }
                    before = now;
                }
            }
        }
    }

    fn coming(&self) -> MutexGuard<'_, Coming> {
        self.coming.lock()
    }

    fn leaving(&self) -> MutexGuard<'_, BTreeMap<(NodeId, u64), oneshot::Sender<()>>> {
        self.leaving.lock()
    }
}

impl Objects {
    /// Accepts a chunk (PU-1). Returns `None` if it is malformed.
    pub(crate) fn chunk_came(&self, from: NodeId, message: &Message) -> Option<()> {
        let pulls = &self.pulls;
        let mut coming = pulls.coming();
        let Some(pull) = coming.pulls.get_mut(&message.target) else {
            drop(coming);
            // The transfer was cancelled while some of its chunks were on their way.
            if !self.peers.limiter.allows(from.key, Instant::now()) {
                self.peers.accuse(from, &Violation::Flood);
            }
            return Some(());
        };
        if pull.from != from {
            drop(coming);
            self.peers.accuse(from, &Violation::NotOrdered(message.target));
            return Some(());
        }
        if message.payload.is_empty() || !message.head.is_empty() {
            return None;
        }
        pull.part.add(&message.payload)?;
        let is_whole = pull.part.is_whole();
        drop(coming);
        if is_whole {
            pulls.end(message.target);
        }
        Some(())
    }

    /// Transfers an object to this node.
    pub(crate) async fn pull(&self, object: &Address) -> Result<Content, ObjectError> {
        let draft = self.store.allocate(object.bytes, OBJECT_TIMEOUT_DEFAULT).await?;
        let part = Part { draft, at: 0, is_second_hand: false };
        let pulled = self.pull_from_any(object.clone(), part).await;
        self.report_pulled(object);
        pulled
    }

    /// Transfers an object from the forwarders that its owner names, and what is missing from its keepers.
    async fn pull_from_any(
        &self,
        mut object: Address,
        mut part: Part,
    ) -> Result<Content, ObjectError> {
        for _ in 0..FORWARDERS_MAX {
            let Source::Forwarder { node, digest } = self.source_of(&object).await else { break };
            (object.digest, part.is_second_hand) = (Some(digest), true);
            part = self.pull_from(node, &object, part).await.0.ok_or(ObjectError::Stopped)?;
            if part.is_whole() {
                match self.checked(&object, part, node).await? {
                    Ok(content) => return Ok(content),
                    Err((emptied, why)) => {
                        tracing::warn!(target: "mobula::node", %why, "a forwarded object is fetched again");
                        part = emptied;
                    }
                }
            }
        }
        self.pull_from_keepers(&object, part).await
    }

    /// Transfers the rest of an object from the first of its keepers that sends all of it.
    async fn pull_from_keepers(
        &self,
        object: &Address,
        mut part: Part,
    ) -> Result<Content, ObjectError> {
        let mut failed = ObjectError::OwnerDied { object: object.id };
        for _ in 0..ROUNDS {
            let keepers = object.keepers().filter(|keeper| *keeper != self.peers.id);
            for keeper in keepers.filter(|keeper| !self.peers.membership.is_gone(*keeper)) {
                part.is_second_hand |= keeper != object.id.owner;
                let (came, why) = self.pull_from(keeper, object, part).await;
                part = came.ok_or(ObjectError::Stopped)?;
                if part.is_whole() {
                    match self.checked(object, part, keeper).await? {
                        Ok(content) => return Ok(content),
                        Err(damaged) => (part, failed) = damaged,
                    }
                    continue;
                }
                // For these errors, another attempt would give the same result.
                let is_final = matches!(why, ObjectError::Expired(_) | ObjectError::Denied(_));
                if is_final && object.copies.is_empty() {
                    return Err(why);
                }
                failed = why;
            }
        }
        Err(failed)
    }

    /// Requests the rest of an object from `keeper`. Returns the part that has arrived, and the reason why
    /// it is incomplete.
    async fn pull_from(
        &self,
        keeper: NodeId,
        object: &Address,
        part: Part,
    ) -> (Option<Part>, ObjectError) {
        let pulls = &self.pulls;
        let from = part.at as u64;
        let (number, mut came) = pulls.begin(keeper, part);
        let order = Order { object: object.id, bytes: object.bytes, from, number };
        let begun = async {
            let service = self.peers.module(keeper).ok_or(CallError::Rejected(Why::NoRoute))?;
            service.call(|begun| ObjectMsg::Pull { order, begun }).await
        };
        let begun = tokio::select! {
            begun = begun => begun,
            // Chunks use a different lane and may overtake the answer.
            part = &mut came => return (part.ok(), unreachable(object, "the transfer was interrupted")),
        };
        let why = match begun {
            Ok(Ok(Begun::Chunks)) => {
                return (
                    pulls.ended(number, came).await,
                    unreachable(object, "the transfer was interrupted"),
                );
            }
            Ok(Ok(Begun::Whole(Payload(bytes)))) => {
                let mut coming = pulls.coming();
                // If the data is too long, none of it is accepted and the object stays incomplete.
                let _ = coming.pulls.get_mut(&number).map(|pull| pull.part.add(&bytes));
                unreachable(object, "the node that keeps it has an object of another size")
            }
            Ok(Err(Refusal::Gone)) => ObjectError::Expired(object.id),
            Ok(Err(Refusal::Busy)) => unreachable(
                object,
                "the node that keeps it is busy with other transfers, try again",
            ),
            Err(CallError::Rejected(Why::Denied(text))) => ObjectError::Denied(text.to_string()),
            Err(why) => {
                self.tell_keeper(keeper, ObjectMsg::Stop { number });
                unreachable(object, why)
            }
        };
        pulls.end(number);
        (came.await.ok(), why)
    }

    /// Returns the object, or an empty part if the data differs from what the owner stored (PU-3).
    async fn checked(
        &self,
        object: &Address,
        mut part: Part,
        from: NodeId,
    ) -> Result<Result<Content, (Part, ObjectError)>, ObjectError> {
        let Some(digest) = object.digest.filter(|_| part.is_second_hand) else {
            return Ok(Ok(part.draft.finish()));
        };
        let hashing = self.peers.system.runtime().spawn_blocking(move || {
            let is_it = blake3::hash(part.draft.bytes_mut()) == digest;
            (part, is_it)
        });
        let (mut part, is_it) = hashing.await.map_err(|_| ObjectError::Stopped)?;
        if is_it {
            return Ok(Ok(part.draft.finish()));
        }
        (part.at, part.is_second_hand) = (0, false);
        Ok(Err((part, ObjectError::Damaged { object: object.id, place: from.to_string() })))
    }

    /// Sends an object in a task of its own.
    pub(crate) fn send_object(
        self: &Arc<Self>,
        to: NodeId,
        order: Order,
        begun: Reply<Result<Begun, Refusal>>,
    ) {
        let (stop, stopped) = oneshot::channel();
        {
            let mut leaving = self.pulls.leaving();
            if leaving.range((to, 0)..=(to, u64::MAX)).count() >= PULLS_PER_NODE_MAX {
                return begun.send(Err(Refusal::Busy));
            }
            leaving.insert((to, order.number), stop);
        }
        let objects = self.clone();
        self.peers.system.runtime().spawn_boxed(async move {
            let number = order.number;
            tokio::select! {
                () = objects.carry_out(to, order, begun) => {}
                _ = stopped => {}
            }
            objects.pulls.stop(to, number);
        });
    }

    async fn carry_out(&self, to: NodeId, order: Order, begun: Reply<Result<Begun, Refusal>>) {
        let bytes = self.store.read(order.object).await;
        let from = usize::try_from(order.from).unwrap_or(usize::MAX);
        let bytes = bytes.ok().filter(|all| all.len() as u64 == order.bytes && from <= all.len());
        let Some(rest) = bytes.map(|all| all.slice(from..)) else {
            return begun.send(Err(Refusal::Gone));
        };
        if rest.len() <= SMALL_BYTES_MAX {
            return begun.send(Ok(Begun::Whole(Payload(rest))));
        }
        begun.send(Ok(Begun::Chunks));
        #[cfg(test)]
        self.pulls.sent_bytes.fetch_add(rest.len() as u64, std::sync::atomic::Ordering::Relaxed);
        self.push_chunks(to, order.number, rest).await;
    }

    async fn push_chunks(&self, to: NodeId, number: u64, mut rest: Bytes) {
        let Some(link) = self.peers.link(to) else { return };
        while !rest.is_empty() {
            let payload = rest.split_to(CHUNK_BYTES_MAX.min(rest.len()));
            let mut chunk = Message { kind: CHUNK, target: number, head: Bytes::new(), payload };
            while let Err(refused) = link.push(Lane::Bulk, chunk) {
                chunk = refused.message;
                match refused.why {
                    mobula_net::Why::Full => link.room(Lane::Bulk, chunk.bytes()).await,
                    _ => return,
                }
            }
        }
    }
}

fn unreachable(object: &Address, why: impl ToString) -> ObjectError {
    ObjectError::Unreachable { object: object.id, why: why.to_string() }
}

#[cfg(test)]
mod tests;
