//! The entries of a presence by their nodes, and the changes that readers have not seen.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use mobula_actors::id::NodeId;
use parking_lot::Mutex;

use crate::topics::limits::{PRESENCE_ENTRIES_MAX, PRESENCE_ENTRY_BYTES_MAX};
use crate::topics::message::Encoded;

/// One entry.
#[derive(Debug)]
pub struct Record {
    /// Who it is.
    pub key: String,
    /// Its value.
    pub value: Encoded,
    /// The node on which it has joined.
    pub node: NodeId,
    /// Its number on that node.
    pub number: u64,
}

/// An entry as a reader has last seen it, and as it is now. At least one of them exists.
#[derive(Debug)]
pub struct Change {
    /// `None` if it has joined.
    pub before: Option<Arc<Record>>,
    /// `None` if it has left.
    pub after: Option<Arc<Record>>,
}

#[derive(Default)]
pub(super) struct Entries {
    nodes: BTreeMap<NodeId, OfNode>,
    readers: Vec<Weak<Mutex<Unread>>>,
    is_closed: bool,
}

#[derive(Default)]
struct OfNode {
    records: BTreeMap<u64, Arc<Record>>,
    /// It is another node, and has not listed all its entries yet.
    is_unknown: bool,
    /// While it lists its entries, the entries that it has not mentioned so far.
    stale: Option<BTreeSet<u64>>,
}

/// It has at most one change for each entry that exists or that its reader knows.
#[derive(Debug, Default)]
pub(super) struct Unread {
    /// By their age.
    changes: BTreeMap<u64, Change>,
    ages: BTreeMap<(NodeId, u64), u64>,
    count: u64,
    reader: Option<Waker>,
    is_closed: bool,
}

impl Entries {
    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Record>> {
        self.nodes.values().flat_map(|of| of.records.values())
    }

    pub(super) fn of(&self, node: NodeId) -> impl ExactSizeIterator<Item = &Arc<Record>> {
        self.nodes.get(&node).map_or_default(|of| of.records.values())
    }

    pub(super) fn has(&self, record: &Record) -> bool {
        self.nodes.get(&record.node).is_some_and(|of| of.records.contains_key(&record.number))
    }

    pub(super) fn unknown(&self) -> Vec<NodeId> {
        self.nodes.iter().filter(|(_, of)| of.is_unknown).map(|(node, _)| *node).collect()
    }

    pub(super) fn put(&mut self, record: Record) {
        let (of, record) = (self.nodes.entry(record.node).or_default(), Arc::new(record));
        if let Some(stale) = &mut of.stale {
            stale.remove(&record.number);
        }
        if of.records.get(&record.number).is_none_or(|it| it.value.bytes != record.value.bytes) {
            let before = of.records.insert(record.number, record.clone());
            self.tell(before.as_ref(), Some(&record));
        }
    }

    /// Ignores the entry of a node that is not known to be a member, which is asked for it once it is. Also
    /// ignores what is beyond the limits, which no correct node sends.
    pub(super) fn put_of_member(&mut self, record: Record) {
        let fits = record.key.len() + record.value.bytes.len() <= PRESENCE_ENTRY_BYTES_MAX
            && (self.of(record.node).len() < PRESENCE_ENTRIES_MAX || self.has(&record));
        if fits && self.nodes.contains_key(&record.node) {
            self.put(record);
        }
    }

    /// Returns whether there was such an entry.
    pub(super) fn remove(&mut self, node: NodeId, number: u64) -> bool {
        let removed = self.nodes.get_mut(&node).and_then(|of| of.records.remove(&number));
        removed.map(|record| self.tell(Some(&record), None)).is_some()
    }

    pub(super) fn begin_list(&mut self, node: NodeId) {
        if let Some(of) = self.nodes.get_mut(&node) {
            of.stale = Some(of.records.keys().copied().collect());
        }
    }

    /// A list whose beginning was missed counts for nothing.
    pub(super) fn end_list(&mut self, node: NodeId) {
        let Some(of) = self.nodes.get_mut(&node) else { return };
        let Some(stale) = of.stale.take() else { return };
        of.is_unknown = false;
        for number in stale {
            self.remove(node, number);
        }
    }

    /// Drops the entries of other nodes than these, and expects the entries of the new nodes.
    pub(super) fn keep_only(&mut self, me: NodeId, members: &BTreeSet<NodeId>) {
        let gone = self.nodes.extract_if(.., |node, _| *node != me && !members.contains(node));
        for record in Vec::from_iter(gone.flat_map(|(_, of)| of.records.into_values())) {
            self.tell(Some(&record), None);
        }
        for node in members {
            self.nodes
                .entry(*node)
                .or_insert_with(|| OfNode { is_unknown: true, ..OfNode::default() });
        }
    }

    pub(super) fn watch(&mut self) -> Arc<Mutex<Unread>> {
        let mut unread = Unread { is_closed: self.is_closed, ..Unread::default() };
        self.all().for_each(|record| unread.note(None, Some(record)));
        let unread = Arc::new(Mutex::new(unread));
        if self.readers.len() == self.readers.capacity() {
            self.readers.retain(|reader| reader.strong_count() > 0);
        }
        self.readers.push(Arc::downgrade(&unread));
        unread
    }

    pub(super) fn close(&mut self) {
        self.is_closed = true;
        self.for_readers(|unread| unread.is_closed = true);
    }

    fn tell(&mut self, before: Option<&Arc<Record>>, after: Option<&Arc<Record>>) {
        self.for_readers(|unread| unread.note(before, after));
    }

    fn for_readers(&mut self, change: impl Fn(&mut Unread)) {
        self.readers.retain(|reader| {
            let Some(unread) = reader.upgrade() else { return false };
            let mut unread = unread.lock();
            change(&mut unread);
            unread.reader.take().into_iter().for_each(Waker::wake);
            true
        });
    }
}

impl Unread {
    pub(super) fn poll_next(&mut self, cx: &Context<'_>) -> Poll<Option<Change>> {
        if let Some((_, change)) = self.changes.pop_first() {
            if let Some(record) = change.after.as_ref().or(change.before.as_ref()) {
                self.ages.remove(&(record.node, record.number));
            }
            return Poll::Ready(Some(change));
        }
        self.reader = Some(cx.waker().clone());
        if self.is_closed { Poll::Ready(None) } else { Poll::Pending }
    }

    fn note(&mut self, before: Option<&Arc<Record>>, after: Option<&Arc<Record>>) {
        let Some(id) = after.or(before).map(|record| (record.node, record.number)) else { return };
        self.count += 1;
        let age = *self.ages.entry(id).or_insert(self.count);
        let new = || Change { before: before.cloned(), after: None };
        let change = self.changes.entry(age).or_insert_with(new);
        change.after = after.cloned();
        if change.before.is_none() && after.is_none() {
            self.changes.remove(&age);
            self.ages.remove(&id);
        }
    }
}
