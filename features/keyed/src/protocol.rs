//! The messages with which the hosts of a kind move and replicate shards.

use std::marker::PhantomData;
use std::time::{Duration, SystemTime};

use mobula_actors::id::NodeId;
use mobula_actors::{Kind, Protocol, Reply};
use mobula_node::keys::Mail;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::once::answers::Answer;
use crate::sharding::{Place, Shard};

/// The size from which no further entry is added to a message.
pub(crate) const PAGE_BYTES: usize = 256 << 10;

/// The protocol between the hosts of the kind `A`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "", transparent)]
pub struct KeyedMsg<A>(pub(crate) Request, #[serde(skip)] PhantomData<fn() -> A>);

impl<A> From<Request> for KeyedMsg<A> {
    fn from(request: Request) -> Self {
        Self(request, PhantomData)
    }
}

impl<A: Kind> Protocol for KeyedMsg<A> {
    const NAME: &'static str = A::NAME;
    const LISTED_AS: Option<&'static str> = Some("mobula.keyed/1");
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Accept no more writes of earlier terms. The answer lists the shards of which the receiver has
    /// entries, or is `None` if it has seen a later term.
    Claim { shards: Vec<Shard>, term: u64, reply: Reply<Option<Vec<Shard>>> },
    /// Return the entries from a key on.
    Read { shard: Shard, from: String, reply: Reply<Page> },
    /// Keep these entries. The answer lists the shards that have a later owner.
    Store { updates: Vec<Update>, reply: Reply<Vec<Shard>> },
    /// Drop these shards, which are complete on two other nodes in the given terms.
    Discard { shards: Vec<(Shard, u64)>, reply: Reply<()> },
    /// Let the keys of these shards leave. The answer is the highest term that the receiver has seen, with the
    /// keys that are not done yet, or `None` if its view disagrees. Without shards, this asks whether it serves.
    HandOver { shards: Vec<Shard>, hosts: Vec<NodeId>, reply: Reply<Option<(u64, Vec<Leaver>)>> },
    /// List the keys of these shards that are still leaving.
    Leavers { shards: Vec<Shard>, reply: Reply<Vec<Leaver>> },
    /// Store the checkpoint of a leaving key. The answer is `None` until the receiver serves it in `term`.
    Confirm { key: String, entry: Entry, term: u64, reply: Reply<Option<bool>> },
    /// Take messages that follow their key. The answer says whether the receiver has.
    Pass { parcel: Parcel, mail: Mail, reply: Reply<bool> },
    /// Delete the checkpoint of a key that sleeps or has a reminder.
    Delete { key: String, reply: Reply<Deletion> },
    /// Keep these entries for the next owner, whoever that is.
    Keep { shard: Shard, entries: Vec<(String, Entry)>, reply: Reply<()> },
    /// Say what is known of each of these shards.
    Traces { shards: Vec<Shard>, reply: Reply<Traces> },
}

/// What a host knows of the state of a shard, from the least to the most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Trace {
    #[default]
    None,
    /// It has begun the shard while it knew no other host, so its copy says nothing about an earlier state.
    Alone,
    /// It was told that two other hosts have the shard.
    Elsewhere,
    /// It has owned the shard or been its backup, and has not been told to drop its copy.
    Copy,
}

impl Trace {
    pub(crate) fn is_copy(self) -> bool {
        matches!(self, Self::Alone | Self::Copy)
    }
}

/// What a host knows of the shards that another one is about to claim.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Traces {
    /// One trace for each shard.
    pub(crate) traces: Vec<Trace>,
    /// Whether the host has served a key with state before it met the one that asks.
    pub(crate) has_served_before: bool,
}

/// A key whose actor, checkpoint or messages are still on a previous owner of its shard.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Leaver {
    pub(crate) hash: u64,
    /// Its actor cannot move yet, and wants the messages that wait at the owner.
    pub(crate) stays: bool,
}

/// What accompanies messages that follow their key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Parcel {
    pub(crate) key: String,
    /// One for each message.
    pub(crate) places: Vec<Option<Place>>,
    /// The groups that its actor had joined.
    pub(crate) groups: Vec<String>,
    /// They go from the owner to an actor that stays.
    pub(crate) is_back: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Deletion {
    Done { had_state: bool },
    Active,
    Moving,
}

/// The term of the owner that wrote a checkpoint, and a counter.
pub(crate) type Version = (u64, u64);

/// The latest checkpoint of a key.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) version: Version,
    /// `None` if the actor saves no state, or has deleted it.
    pub(crate) state: Option<ByteBuf>,
    pub(crate) written_at: Millis,
    /// Its actor runs, so the next owner starts it at once.
    pub(crate) is_awake: bool,
    pub(crate) reminders: Vec<Reminder>,
    /// They outlast a deletion.
    #[serde(default)]
    pub(crate) answers: Vec<Answer>,
    /// Until then only a message starts the key. Only the node that runs it knows this and the failed starts.
    #[serde(skip)]
    pub(crate) not_before: Millis,
    #[serde(skip)]
    pub(crate) failed_starts: u32,
}

/// A message that a key gets at a certain time. In a journal, the names of its fields are part of the format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reminder {
    pub(crate) name: String,
    pub(crate) due: Millis,
    pub(crate) period: Option<Millis>,
    /// With names, since another version of the program may read it.
    pub(crate) message: ByteBuf,
    /// It waits until then, even if it is due. Only the node that runs the key knows this and the failures.
    #[serde(skip)]
    pub(crate) not_before: Millis,
    #[serde(skip)]
    pub(crate) failures: u32,
}

/// A duration, or a time since the start of 1970, which is all that nodes have in common.
pub(crate) type Millis = u64;

pub(crate) fn now() -> Millis {
    let since_1970 = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Millis::try_from(since_1970.as_millis()).unwrap_or(Millis::MAX)
}

/// Rounds up, so that nothing happens early.
pub(crate) fn millis(duration: Duration) -> Millis {
    Millis::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(Millis::MAX)
}

impl Entry {
    pub(crate) fn new(version: Version, state: Option<ByteBuf>) -> Self {
        Self { version, state, written_at: now(), ..Self::default() }
    }

    /// Whether it only records that there is nothing left of the key.
    pub(crate) fn is_deleted(&self) -> bool {
        !self.is_awake && !self.has_contents()
    }

    /// Whether not even an answer is left.
    pub(crate) fn is_void(&self) -> bool {
        self.is_deleted() && self.answers.is_empty()
    }

    pub(crate) fn has_contents(&self) -> bool {
        self.state.is_some() || !self.reminders.is_empty()
    }

    /// Returns an upper bound for the encoded size.
    pub(crate) fn bytes(&self, key: &str) -> usize {
        let reminders = self.reminders.iter().map(Reminder::bytes).sum::<usize>();
        let answers = self.answers.iter().map(Answer::bytes).sum::<usize>();
        128 + key.len() + self.state.as_ref().map_or(0, |state| state.len()) + reminders + answers
    }
}

impl Reminder {
    pub(crate) fn next_attempt(&self) -> Millis {
        self.due.max(self.not_before)
    }

    /// Returns an upper bound for the encoded size.
    pub(crate) fn bytes(&self) -> usize {
        64 + self.name.len() + self.message.len()
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) entries: Vec<(String, Entry)>,
    /// The first key of the next page.
    pub(crate) next: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Update {
    pub(crate) shard: Shard,
    pub(crate) term: u64,
    pub(crate) entries: Vec<(String, Entry)>,
}
