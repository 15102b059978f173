//! The presence of one topic on one node, whatever the type of its values.
//!
//! Each node publishes the changes of its own entries on a topic of their own, and all of them when another
//! node asks. That topic repeats what a broken connection has lost, and no two nodes have the same entry, so
//! there is nothing to merge.
//!
//! Invariant **PS-1**: once the nodes can reach each other and nothing changes, each has exactly the entries of
//! the nodes that are members of the group, and so none of a dead node.

mod entries;

use std::collections::BTreeSet;
use std::fmt;
use std::future::{pending, poll_fn};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{Engine, SpawnBoxed};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{OnceCell, watch};
use tokio::time::{MissedTickBehavior, interval, timeout};

pub use self::entries::{Change, Record};
use self::entries::{Entries, Unread};
use super::error::{Missed, TopicError};
use super::hub::PRESENCE;
use super::limits::{PRESENCE_ENTRIES_MAX, PRESENCE_ENTRY_BYTES_MAX};
use super::message::{Encoded, Item, Message};
use super::protocol::ANSWER_TIMEOUT;
use super::relay::Relay;
use super::stream::Feed;
use super::subscribe::Slow;

/// How often a node asks again for entries that it lacks.
const ASK_INTERVAL: Duration = Duration::from_millis(250);

/// The presence of one topic on one node.
pub struct Roster {
    /// That of the changes.
    relay: Arc<Relay>,
    /// Keeps the topic itself in the dashboard.
    topic: Arc<Relay>,
    entries: Mutex<Entries>,
    is_open: OnceCell<()>,
    /// Whether the entries of all members are known. Dropping it ends the task of the roster.
    is_complete: watch::Sender<bool>,
}

/// An entry of this node, which leaves when this is dropped.
#[derive(Debug)]
pub struct Seat {
    pub(super) roster: Arc<Roster>,
    key: String,
    number: u64,
}

/// The changes that one reader has not seen.
#[derive(Debug)]
pub struct Watcher {
    pub(super) roster: Arc<Roster>,
    unread: Arc<Mutex<Unread>>,
}

/// What a node publishes about its entries.
#[derive(Serialize, Deserialize)]
enum Update<'a> {
    Put {
        number: u64,
        key: &'a str,
        value: &'a [u8],
    },
    Remove(u64),
    /// These nodes are asked for all their entries.
    Ask(Vec<NodeId>),
    /// All entries are put between these two.
    Begin,
    End,
}

enum Event {
    Update(Option<Item>),
    Members,
    /// Nodes that were asked may not have answered.
    Silence,
}

impl Roster {
    /// Returns the presence of a topic, once it has the entries of the other nodes.
    pub fn open(topic: Arc<Relay>) -> BoxFuture<'static, Result<Arc<Self>, TopicError>> {
        Box::pin(async move {
            let roster = Self::of(topic)?;
            roster.is_open.get_or_try_init(|| roster.start()).await?;
            Ok(roster)
        })
    }

    /// Returns the engine of the node.
    #[must_use]
    pub fn engine(&self) -> &Engine {
        self.relay.engine()
    }

    /// Adds an entry.
    ///
    /// # Errors
    /// As for [`Presence::join`](super::Presence::join).
    pub fn join(self: &Arc<Self>, key: String, value: Encoded) -> Result<Seat, TopicError> {
        let seat = Seat { roster: self.clone(), key, number: self.relay.topics.next_number() };
        seat.set(value).map(|()| seat)
    }

    /// Returns all entries, in the order of their keys.
    #[must_use]
    pub fn list(&self) -> Vec<Arc<Record>> {
        let mut all = Vec::from_iter(self.entries.lock().all().cloned());
        all.sort_by(|a, b| a.key.cmp(&b.key));
        all
    }

    /// Returns the changes from an empty list on.
    #[must_use]
    pub fn watch(self: &Arc<Self>) -> Watcher {
        Watcher { roster: self.clone(), unread: self.entries.lock().watch() }
    }

    /// Reports an entry that cannot be read.
    pub fn report(&self, why: &Missed) {
        self.topic.report_missed(ActorId { origin: 0, number: 0 }, why);
    }

    pub(super) fn count_here(&self) -> usize {
        self.entries.lock().of(self.relay.topics.me).len()
    }

    fn of(topic: Arc<Relay>) -> Result<Arc<Self>, TopicError> {
        let (topics, name) = (topic.topics.clone(), topic.name().to_owned());
        let relay = topics.open(PRESENCE, &name)?;
        let mut rosters = topics.rosters.lock();
        if let Some(roster) = rosters.get(&name).and_then(Weak::upgrade) {
            return Ok(roster);
        }
        if rosters.len() == rosters.capacity() {
            rosters.retain(|_, roster| roster.strong_count() > 0);
        }
        let (entries, is_open, is_complete) = Default::default();
        let roster = Arc::new(Self { relay, topic, entries, is_open, is_complete });
        rosters.insert(name, Arc::downgrade(&roster));
        Ok(roster)
    }

    async fn start(self: &Arc<Self>) -> Result<(), TopicError> {
        let feed = Feed::open(self.relay.clone(), Slow::Wait, None).await?;
        let (mut is_complete, mut lives) =
            (self.is_complete.subscribe(), self.is_complete.subscribe());
        let groups = self.relay.topics.groups.as_ref().map(|groups| groups.changes());
        let following = follow(Arc::downgrade(self), feed, groups);
        self.engine().runtime().spawn_boxed(async move {
            tokio::select! {
                () = following => {}
                _ = lives.wait_for(|_| false) => {}
            }
        });
        // The entries of a node that is slow to answer follow as changes.
        let _ = timeout(ANSWER_TIMEOUT, is_complete.wait_for(|it| *it)).await;
        Ok(())
    }

    /// Follows the members of the group. Returns the members whose entries are not known, and asks them unless
    /// they have just been `asked`.
    fn ask_members(&self, asked: &[NodeId]) -> Vec<NodeId> {
        let members = BTreeSet::from_iter(self.relay.members());
        let mut entries = self.entries.lock();
        entries.keep_only(self.relay.topics.me, &members);
        let unknown = entries.unknown();
        self.is_complete.send_replace(unknown.is_empty());
        let new = Vec::from_iter(unknown.iter().copied().filter(|node| !asked.contains(node)));
        if !new.is_empty() {
            self.publish(&Update::Ask(new));
        }
        unknown
    }

    fn apply(&self, message: &Message) {
        let (node, me) = (message.origin, self.relay.topics.me);
        // A later release may know further updates.
        let Ok(update) = postcard::from_bytes(&message.body.bytes) else { return };
        let mut entries = self.entries.lock();
        match update {
            _ if node == me => {}
            Update::Ask(nodes) if nodes.contains(&me) => {
                self.publish(&Update::Begin);
                entries.of(me).for_each(|record| self.publish(&Update::put(record)));
                self.publish(&Update::End);
            }
            Update::Ask(_) => {}
            Update::Put { number, key, value } => {
                let value = Encoded::new(value.to_vec().into());
                entries.put_of_member(Record { key: key.into(), value, node, number });
            }
            Update::Remove(number) => _ = entries.remove(node, number),
            Update::Begin => entries.begin_list(node),
            Update::End => {
                entries.end_list(node);
                self.is_complete.send_replace(entries.unknown().is_empty());
            }
        }
    }

    /// Updates of entries are published under their lock, which gives them their order.
    fn publish(&self, update: &Update<'_>) {
        // Postcard can write all of these.
        if let Ok(bytes) = postcard::to_vec(update) {
            self.relay.push(Encoded::new(bytes.into()));
        }
    }
}

/// Applies what the other nodes publish, until the node ends (PS-1).
async fn follow(roster: Weak<Roster>, feed: Feed, mut groups: Option<watch::Receiver<()>>) {
    let (mut again, mut asked) = (interval(ASK_INTERVAL), Vec::new());
    again.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut event = Event::Members;
    while let Some(roster) = roster.upgrade() {
        match event {
            Event::Update(Some(item)) => item.iter().for_each(|message| roster.apply(message)),
            Event::Update(None) => return roster.entries.lock().close(),
            Event::Members => asked = roster.ask_members(&asked),
            Event::Silence => asked = roster.ask_members(&[]),
        }
        drop(roster);
        let has_changed = async {
            match &mut groups {
                Some(groups) => groups.changed().await.is_ok(),
                None => pending().await,
            }
        };
        event = tokio::select! {
            item = poll_fn(|cx| feed.poll_next(cx)) => Event::Update(item),
            true = has_changed => Event::Members,
            _ = again.tick(), if !asked.is_empty() => Event::Silence,
        };
    }
}

impl<'a> Update<'a> {
    fn put(record: &'a Record) -> Self {
        Self::Put { number: record.number, key: &record.key, value: &record.value.bytes }
    }
}

impl Seat {
    /// Replaces the value.
    ///
    /// # Errors
    /// As for [`Presence::join`](super::Presence::join).
    pub fn set(&self, value: Encoded) -> Result<(), TopicError> {
        let (roster, topics) = (&self.roster, &self.roster.relay.topics);
        let (bytes, max) = (self.key.len() + value.bytes.len(), PRESENCE_ENTRY_BYTES_MAX);
        if bytes > max {
            return Err(TopicError::TooLarge { bytes, max });
        }
        topics.check_open()?;
        let record = Record { key: self.key.clone(), value, node: topics.me, number: self.number };
        let mut entries = roster.entries.lock();
        if entries.of(topics.me).len() >= PRESENCE_ENTRIES_MAX && !entries.has(&record) {
            return Err(TopicError::TooManyPresent);
        }
        roster.publish(&Update::put(&record));
        entries.put(record);
        Ok(())
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut entries = self.roster.entries.lock();
        if entries.remove(self.roster.relay.topics.me, self.number) {
            self.roster.publish(&Update::Remove(self.number));
        }
    }
}

impl Watcher {
    /// Returns the next change, or `None` once the node has ended.
    pub fn poll_next(&self, cx: &Context<'_>) -> Poll<Option<Change>> {
        self.unread.lock().poll_next(cx)
    }
}

impl fmt::Debug for Roster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Roster({:?})", self.relay.name())
    }
}
