//! One node's copy of a shard.
//!
//! An owner writes to itself and one backup. A new owner first claims the shard on all living hosts
//! and then reads all their copies. It therefore finds every acknowledged checkpoint unless both
//! nodes died, and the previous owner gets no more acknowledgements.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Weak;

use mobula_actors::id::NodeId;

use crate::agenda::Agenda;
use crate::keeper::KeyCheckpoints;
use crate::protocol::{Entry, Millis, Page, Trace, Version};

/// Tells an actor that its checkpoint is stored.
pub(crate) type Acknowledge = Box<dyn FnOnce() + Send>;
/// The keys that the backup has yet to get, and who waits for each.
pub(crate) type Changes = BTreeMap<String, Vec<Acknowledge>>;

pub(crate) type Awaited = BTreeMap<u64, BTreeMap<NodeId, bool>>;

#[derive(Default)]
pub(crate) struct Replica {
    pub(crate) entries: BTreeMap<String, Entry>,
    /// The keys that this node holds in the journal. No other node gets these.
    pub(crate) loaded: BTreeMap<String, Entry>,
    /// The entries do not say whether this is a copy, since a shard may be empty.
    pub(crate) trace: Trace,
    /// The latest term that has claimed the shard, and its node.
    pub(crate) promised: Option<(u64, NodeId)>,
    pub(crate) ownership: Option<Ownership>,
    /// The keys whose actors run here.
    pub(crate) running: BTreeMap<Box<str>, Weak<KeyCheckpoints>>,
    pub(crate) agenda: Agenda,
    /// The highest count in any version so far. A key that is used again after its deletion was forgotten must still
    /// get a later version, since the backup may remember for longer.
    highest_count: u64,
}

/// The state of a shard on its owner.
#[derive(Default)]
pub(crate) struct Ownership {
    pub(crate) term: u64,
    /// The term since which this node has owned the shard without interruption.
    pub(crate) since: u64,
    /// Another node is about to claim the shard, so no more actors start.
    pub(crate) released: bool,
    /// The hosts whose copies have been merged.
    pub(crate) consulted: Vec<NodeId>,
    pub(crate) backup: Option<NodeId>,
    pub(crate) progress: Progress,
    pub(crate) changes: Changes,
    /// By the hash of each key that has yet to arrive: the hosts that it is leaving, and whether it stays there.
    pub(crate) awaited: Awaited,
}

/// How far the backup is from having the whole shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// The entries from this key on have yet to be sent.
    Copying(String),
    /// Other nodes may still have copies, which are no longer needed.
    Copied,
    Done,
}

impl Default for Progress {
    fn default() -> Self {
        Self::Copying(String::new())
    }
}

impl Replica {
    pub(crate) fn new(agenda: Agenda) -> Self {
        Self { agenda, ..Self::default() }
    }

    /// Returns the latest checkpoint of a key that is in memory.
    pub(crate) fn latest(&self, key: &str) -> Option<&Entry> {
        self.loaded.get(key).or_else(|| self.entries.get(key))
    }

    pub(crate) fn latest_mut(&mut self, key: &str) -> Option<&mut Entry> {
        self.loaded.get_mut(key).or_else(|| self.entries.get_mut(key))
    }

    /// Returns the ownership if new actors may start here.
    pub(crate) fn serving(&self) -> Option<&Ownership> {
        self.ownership.as_ref().filter(|ownership| !ownership.released)
    }

    /// Accepts `node` as the owner, unless another node has claimed this term or a later one.
    pub(crate) fn promise(&mut self, term: u64, node: NodeId) -> bool {
        match self.promised {
            Some((_, owner)) if owner == node => {}
            Some((promised, _)) if promised >= term => return false,
            _ => self.ownership = None,
        }
        self.promised = self.promised.max(Some((term, node)));
        true
    }

    /// Keeps the newer version of each entry.
    pub(crate) fn merge(&mut self, entries: Vec<(String, Entry)>) {
        // A node of 0.5.0 can hold a copy that has lost its schedule on the way through an older node.
        let rank = |entry: &Entry| (entry.version, entry.is_awake || !entry.reminders.is_empty());
        for (key, entry) in entries {
            if self.entries.get(&key).is_none_or(|known| rank(known) < rank(&entry)) {
                self.put(&key, entry);
            }
        }
    }

    /// Adds entries to the copy that this node keeps for an owner.
    pub(crate) fn keep(&mut self, entries: Vec<(String, Entry)>) {
        self.trace = Trace::Copy;
        self.merge(entries);
    }

    /// Returns the version of the next checkpoint of a key, if this node owns the shard.
    pub(crate) fn next_version(&self, key: &str) -> Option<Version> {
        let term = self.entries.get(key).map_or(0, |entry| entry.version.0);
        Some((self.ownership.as_ref()?.term.max(term), self.highest_count.saturating_add(1)))
    }

    /// Stores a checkpoint and has it replicated, if this node owns the shard.
    pub(crate) fn write(&mut self, key: &str, entry: Entry, stored: Acknowledge) {
        let Some(ownership) = &mut self.ownership else { return };
        ownership.changes.entry(key.to_owned()).or_default().push(stored);
        self.put(key, entry);
    }

    /// Drops a copy that is no longer needed.
    pub(crate) fn clear(&mut self) {
        self.trace = Trace::Elsewhere;
        self.entries.clear();
        self.agenda.clear();
    }

    /// Puts a key on the agenda again, for `earliest` or later.
    pub(crate) fn reschedule(&mut self, key: &str, earliest: Millis) {
        if let Some(entry) = self.entries.get(key) {
            self.agenda.remove(key, entry);
            self.agenda.add(key, entry, earliest);
        }
    }

    pub(crate) fn reschedule_all(&mut self) {
        self.entries.iter().for_each(|(key, entry)| self.agenda.add(key, entry, 0));
    }

    fn put(&mut self, key: &str, entry: Entry) {
        self.highest_count = self.highest_count.max(entry.version.1);
        if let Some(previous) = self.entries.get(key) {
            self.agenda.remove(key, previous);
        }
        // The end of a run and a takeover put the other entries on the agenda.
        if entry.is_deleted() || (self.ownership.is_some() && !self.running.contains_key(key)) {
            self.agenda.add(key, &entry, 0);
        }
        self.entries.insert(key.to_owned(), entry);
    }

    /// Returns entries from a key on, until `room` bytes are used up.
    pub(crate) fn page(&self, from: &str, room: &mut usize) -> Page {
        let mut page = Page::default();
        for (key, entry) in self.entries.range::<str, _>((Bound::Included(from), Bound::Unbounded))
        {
            if *room == 0 {
                page.next = Some(key.clone());
                break;
            }
            *room = room.saturating_sub(entry.bytes(key));
            page.entries.push((key.clone(), entry.clone()));
        }
        page
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::PeerKey;

    use super::*;

    #[test]
    fn a_later_claim_ends_the_writes_of_the_previous_owner() {
        let [old, new] = [1, 2].map(|n| NodeId { key: PeerKey([n; 32]), boot: 1 });
        let mut replica = Replica::default();
        assert!(replica.promise(1, old));
        replica.ownership = Some(Ownership { term: 1, since: 1, ..Ownership::default() });
        let entry = Entry::new((1, 1), None);
        replica.write("before", entry.clone(), Box::new(|| ()));
        assert!(!replica.promise(1, new) && replica.promise(2, new) && !replica.promise(1, old));
        replica.write("after", entry, Box::new(|| ()));
        assert_eq!(replica.entries.keys().collect::<Vec<_>>(), ["before"]);
    }

    #[test]
    fn a_key_whose_deletion_is_forgotten_gets_a_later_version_than_its_backup_has() {
        let ownership = Some(Ownership { term: 1, since: 1, ..Ownership::default() });
        let mut replica = Replica { ownership, ..Replica::default() };
        replica.write("anna", Entry::new((1, 57), None), Box::new(|| ()));
        replica.entries.remove("anna");
        assert_eq!(replica.next_version("anna"), Some((1, 58)));
    }
}
