//! Who is in a topic, with values of one type.

use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::Stream;
use mobula_actors::Wire;
use mobula_actors::id::NodeId;

use super::error::TopicError;
use super::message::Encoded;
use super::roster::{Change, Record, Roster, Seat, Watcher};

/// Who is in a topic, on all nodes, with a small value of type `V` for each. Cheap to clone.
///
/// Being present is independent of subscribing. Each node answers for its own entries, which the others see
/// a moment later, and forget when that node is dead. An entry whose value is no `V` is left out, and is a
/// dead letter.
///
/// # Examples
/// ```
/// use mobula_node::Node;
/// use mobula_node::topics::PresenceChange;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let node = Node::local();
/// let presence = node.topic::<String>("lobby")?.presence::<String>().await?;
/// let anna = presence.join("anna", "typing".into())?;
/// assert_eq!(presence.list()[0].value, "typing");
///
/// let mut changes = presence.changes();
/// assert!(matches!(changes.next().await, Some(PresenceChange::Joined(who)) if who.key == "anna"));
/// drop(anna);
/// assert!(matches!(changes.next().await, Some(PresenceChange::Left(_))));
/// # Ok(())
/// # }
/// ```
pub struct Presence<V> {
    roster: Arc<Roster>,
    value: PhantomData<fn(V) -> V>,
}

/// One entry of a [`Presence`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Present<V> {
    /// Who it is, such as the name of a user. Several entries can have one key, such as one for each device.
    pub key: String,
    /// Its latest value.
    pub value: V,
    /// The node on which it has joined.
    pub node: NodeId,
    /// Tells it apart from the other entries of that node.
    pub number: u64,
}

/// Keeps an entry in a [`Presence`] until it is dropped. In the state of an actor, it lasts for one run.
#[must_use = "the entry leaves when this is dropped"]
pub struct Attendance<V> {
    seat: Seat,
    value: PhantomData<fn(V)>,
}

/// A change of a [`Presence`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PresenceChange<V> {
    /// A new entry.
    Joined(Present<V>),
    /// An entry has another value.
    Updated(Present<V>),
    /// An entry has been dropped, or its node has died.
    Left(Present<V>),
}

/// The changes of a [`Presence`]. Use it as a [`Stream`], or call [`next`](Self::next) in a loop. It ends with
/// its node.
///
/// The changes of one entry that have not been read are merged, so a slow reader delays nobody and still ends
/// up with the right list. An entry that has joined and left in between is not mentioned.
#[must_use = "changes are collected until it is dropped"]
pub struct PresenceChanges<V> {
    watcher: Watcher,
    value: PhantomData<fn() -> V>,
}

impl<V: Wire + Clone + Sync> Presence<V> {
    /// Adds an entry, which stays until the result is dropped.
    ///
    /// # Errors
    /// Returns [`TopicError::TooLarge`] if key and value have more than 4 KiB, [`TopicError::Unencodable`], or
    /// [`TopicError::TooManyPresent`]. Nothing has changed then.
    pub fn join(&self, key: impl Into<String>, value: V) -> Result<Attendance<V>, TopicError> {
        let seat = self.roster.join(key.into(), Encoded::of(self.roster.engine(), &value)?)?;
        Ok(Attendance { seat, value: PhantomData })
    }

    /// Returns the entries of all nodes, in the order of their keys.
    #[must_use]
    pub fn list(&self) -> Vec<Present<V>> {
        self.roster.list().iter().filter_map(|record| present(&self.roster, record)).collect()
    }

    /// Returns the changes from now on, which begin with a `Joined` for each present entry.
    pub fn changes(&self) -> PresenceChanges<V> {
        PresenceChanges { watcher: self.roster.watch(), value: PhantomData }
    }

    pub(super) fn new(roster: Arc<Roster>) -> Self {
        Self { roster, value: PhantomData }
    }
}

impl<V: Wire> Attendance<V> {
    /// Replaces the value of the entry.
    ///
    /// # Errors
    /// As for [`Presence::join`]. The entry then keeps its value.
    pub fn set(&self, value: V) -> Result<(), TopicError> {
        self.seat.set(Encoded::of(self.seat.roster.engine(), &value)?)
    }
}

impl<V: Wire + Clone + Sync> PresenceChanges<V> {
    /// Waits for the next change. Returns `None` once the node has ended.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<PresenceChange<V>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl<V: Wire + Clone + Sync> Stream for PresenceChanges<V> {
    type Item = PresenceChange<V>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let read = |record: Option<Arc<Record>>| present(&self.watcher.roster, &*record?);
        while let Some(Change { before, after }) = ready!(self.watcher.poll_next(cx)) {
            return Poll::Ready(Some(match (read(before), read(after)) {
                (None, Some(after)) => PresenceChange::Joined(after),
                (Some(_), Some(after)) => PresenceChange::Updated(after),
                (Some(before), None) => PresenceChange::Left(before),
                (None, None) => continue,
            }));
        }
        Poll::Ready(None)
    }
}

fn present<V: Wire + Clone + Sync>(roster: &Roster, record: &Record) -> Option<Present<V>> {
    let value = record.value.read(roster.engine()).map_err(|why| roster.report(&why)).ok()?;
    Some(Present { key: record.key.clone(), value, node: record.node, number: record.number })
}

impl<V> Clone for Presence<V> {
    fn clone(&self) -> Self {
        Self { roster: self.roster.clone(), value: PhantomData }
    }
}

impl<V> fmt::Debug for Presence<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Presence").field(&self.roster).finish()
    }
}

impl<V> fmt::Debug for Attendance<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Attendance").field(&self.seat).finish()
    }
}

impl<V> fmt::Debug for PresenceChanges<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PresenceChanges").field(&self.watcher.roster).finish()
    }
}
