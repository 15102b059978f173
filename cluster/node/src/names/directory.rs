//! The names that this node stores for the cluster.
//!
//! Every name is stored by the [`NAME_COPIES`] living nodes that rank highest for it in rendezvous
//! hashing (D. G. Thaler, C. V. Ravishankar, "Using name-based mappings to increase hit rates",
//! 1998). Each node computes the same ranking from the members it sees, and a join or a death moves
//! few names. Of two copies, one survives any single change of the members. Visitors store none.
//!
//! Invariants:
//! - **DI-1** A stored name is not granted to another actor: a new registration of it is refused.
//! - **DI-2** Of two registrations that were both granted, the older one stays, regardless of which
//!   arrives first. The node of the other one is notified until it confirms this or is dead.
//! - **DI-3** The names that a node incarnation registered end with it.
//! - **DI-4** For each node, at most [`NAMES_MAX`] names are stored, each of at most
//!   [`NAME_BYTES_MAX`] bytes.

use std::collections::HashMap;
use std::time::Duration;

use mobula_actors::SpawnBoxed;
use mobula_actors::carrier::Address;
use mobula_actors::id::NodeId;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::members::peers::origin_of;
use crate::names::protocol::NameMsg;
use crate::names::state::Names;
use crate::routing::shapes::NAME_BYTES_MAX;
use mobula_decisions::machine::Rng;

/// The number of nodes that store a name.
pub const NAME_COPIES: usize = 2;
/// The number of names that a node can have registered at the same time.
pub const NAMES_MAX: usize = 65_536;
/// The number of names in one message between nodes. It is small enough that the message never
/// counts as large, because large messages can be overtaken.
pub(crate) const NAMES_PER_MESSAGE_MAX: usize = 64;
/// The pause between two attempts to notify a node that it has lost a name.
const TELL_AGAIN: Duration = Duration::from_millis(200);

/// Identifies a registration. An older registration has a smaller stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Stamp {
    /// The Unix time on the clock of the node that registered the name.
    pub(crate) at_ms: u64,
    pub(crate) by: NodeId,
    /// The number of the registration on that node.
    pub(crate) number: u64,
}

/// A stored name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) protocol: String,
    pub(crate) address: Address,
    pub(crate) stamp: Stamp,
}

/// The reason why a name was not entered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Refusal {
    /// The registration with this stamp has the name.
    Taken(Stamp),
    /// According to the members that the asked node sees, other nodes store this name.
    NotMine,
    /// The name would exceed a limit (DI-4).
    TooMany,
}

#[derive(Default)]
pub(crate) struct Directory(Mutex<NameTable>);

#[derive(Default)]
struct NameTable {
    entries: HashMap<String, Entry>,
    /// The number of entries by the node that registered them.
    counts: HashMap<NodeId, usize>,
}

/// Determines which nodes store a name.
pub(crate) struct NameDirectories(Vec<(u64, NodeId)>);

impl NameDirectories {
    pub(crate) fn among(living: &[NodeId]) -> Self {
        Self(living.iter().map(|&node| (origin_of(node), node)).collect())
    }

    /// Returns the nodes that store `name`, in the order of their rank.
    pub(crate) fn of(&self, name: &str) -> Vec<NodeId> {
        let mut digest = Rng::new(name.len() as u64).next_u64();
        for chunk in name.as_bytes().chunks(8) {
            let word = chunk.iter().fold(0u64, |word, byte| word << 8 | u64::from(*byte));
            digest = Rng::new(digest ^ word).next_u64();
        }
        let mut best: Vec<(u64, NodeId)> = Vec::with_capacity(NAME_COPIES + 1);
        for &(origin, node) in &self.0 {
            best.push((Rng::new(digest ^ origin).next_u64(), node));
            best.sort_unstable_by(|a, b| b.cmp(a));
            best.truncate(NAME_COPIES);
        }
        best.into_iter().map(|(_, node)| node).collect()
    }
}

impl Directory {
    /// Enters a name. Returns the younger registration that it displaced.
    pub(crate) fn enter(&self, entry: Entry, fresh: bool) -> Result<Option<Entry>, Refusal> {
        if entry.name.len() > NAME_BYTES_MAX || entry.protocol.len() > NAME_BYTES_MAX {
            return Err(Refusal::TooMany);
        }
        let by = entry.stamp.by;
        let mut table = self.table();
        let is_full = table.counts.get(&by).is_some_and(|&count| count >= NAMES_MAX);
        match table.entries.get(&entry.name).map(|kept| kept.stamp) {
            // A node registers a name only once at a time, so its later registration is the valid
            // one.
            Some(kept) if kept.by == by && kept.number <= entry.stamp.number => {}
            Some(kept) if kept.by == by || fresh || kept < entry.stamp => {
                return Err(Refusal::Taken(kept));
            }
            _ if is_full => return Err(Refusal::TooMany),
            _ => {}
        }
        let displaced = table.remove(&entry.name).filter(|kept| kept.stamp.by != by);
        *table.counts.entry(by).or_default() += 1;
        table.entries.insert(entry.name.clone(), entry);
        Ok(displaced)
    }

    /// Removes the registration with this stamp, if it is the stored one.
    pub(crate) fn leave(&self, name: &str, stamp: Stamp) {
        let mut table = self.table();
        if table.entries.get(name).is_some_and(|kept| kept.stamp == stamp) {
            table.remove(name);
        }
    }

    pub(crate) fn find(&self, name: &str) -> Option<Entry> {
        self.table().entries.get(name).cloned()
    }

    /// Removes the names of a node incarnation that has ended (DI-3).
    pub(crate) fn node_is_gone(&self, node: NodeId) {
        let mut table = self.table();
        if table.counts.remove(&node).is_some() {
            table.entries.retain(|_, entry| entry.stamp.by != node);
        }
    }

    fn table(&self) -> MutexGuard<'_, NameTable> {
        self.0.lock()
    }
}

impl NameTable {
    fn remove(&mut self, name: &str) -> Option<Entry> {
        let entry = self.entries.remove(name)?;
        if let Some(count) = self.counts.get_mut(&entry.stamp.by) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&entry.stamp.by);
            }
        }
        Some(entry)
    }
}

impl Names {
    /// Enters a name on behalf of another node or of this one.
    pub(crate) fn enter_name(&self, entry: Entry, fresh: bool) -> Result<(), Refusal> {
        let by = entry.stamp.by;
        // Nothing is stored for nodes that are not alive, because any number of them could be
        // invented.
        if !self.peers.membership.is_living(by) {
            return Err(Refusal::NotMine);
        }
        if fresh && !self.keeps(self.peers.id, &entry.name) {
            return Err(Refusal::NotMine);
        }
        let (name, winner) = (entry.name.clone(), entry.stamp);
        let displaced = self.directory.enter(entry, fresh)?;
        if self.peers.membership.is_gone(by) {
            // The node died in the meantime, and the notification of its death did not find this
            // entry.
            self.directory.node_is_gone(by);
        }
        if let Some(loser) = displaced {
            self.notify_loser(name, loser.stamp, winner);
        }
        Ok(())
    }

    /// Applies the changes that a node sends for its names, and returns the refused ones. Returns
    /// `None` if the message contains too many.
    pub(crate) fn names_changed(
        &self,
        enter: Vec<Entry>,
        leave: Vec<(String, Stamp)>,
    ) -> Option<Vec<(String, Refusal)>> {
        if enter.len().max(leave.len()) > NAMES_PER_MESSAGE_MAX {
            return None;
        }
        leave.iter().for_each(|(name, stamp)| self.directory.leave(name, *stamp));
        let entered = enter.into_iter().map(|entry| (entry.name.clone(), entry));
        let refused = |(name, entry)| Some((name, self.enter_name(entry, false).err()?));
        Some(entered.filter_map(refused).collect())
    }

    /// Returns the entry of a name, or `NotMine` if other nodes are responsible for it.
    pub(crate) fn find_name(&self, name: &str) -> Result<Option<Entry>, Refusal> {
        match self.directory.find(name) {
            Some(entry) => Ok(Some(entry)),
            None if self.keeps(self.peers.id, name) => Ok(None),
            None => Err(Refusal::NotMine),
        }
    }

    /// Whether `keeper` is one of the nodes that store a name, according to the members seen here. Only
    /// those may report that this node has lost it.
    pub(crate) fn keeps(&self, keeper: NodeId, name: &str) -> bool {
        NameDirectories::among(&self.peers.membership.residents()).of(name).contains(&keeper)
    }

    /// Notifies a node that it has lost a name, until it confirms this (DI-2).
    fn notify_loser(&self, name: String, lost: Stamp, winner: Stamp) {
        let Some(names) = self.me.upgrade() else { return };
        tracing::warn!(
            target: "mobula::node", name, loser = %lost.by, winner = %winner.by,
            "two nodes had registered the same name: the older registration stays"
        );
        self.peers.system.runtime().spawn_boxed(async move {
            while !names.peers.membership.is_gone(lost.by) {
                let Some(service) = names.peers.module(lost.by) else { return };
                let name = name.clone();
                let told = service.call(|known| NameMsg::Lost { name, lost, winner, known });
                if told.await.is_ok() {
                    return;
                }
                tokio::time::sleep(TELL_AGAIN).await;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::{ActorId, Epoch, PeerKey};

    use super::*;

    fn node(number: u8) -> NodeId {
        NodeId { key: PeerKey([number; 32]), boot: 1 }
    }

    fn entry(at_ms: u64, by: u8, number: u64) -> Entry {
        let actor = ActorId { origin: by.into(), number };
        let address = Address { actor, epoch: Epoch(1), node: node(by), home: node(by) };
        let stamp = Stamp { at_ms, by: node(by), number };
        Entry { name: "name".into(), protocol: "test/1".into(), address, stamp }
    }

    /// DI-1.
    #[test]
    fn a_name_that_is_kept_is_refused_even_to_an_older_claim() {
        let directory = Directory::default();
        directory.enter(entry(5, 1, 1), true).unwrap();
        let refused = directory.enter(entry(3, 2, 1), true);
        assert_eq!(refused, Err(Refusal::Taken(entry(5, 1, 1).stamp)));
        directory.leave("name", entry(5, 1, 1).stamp);
        assert_eq!(directory.enter(entry(9, 2, 1), true), Ok(None));
    }

    /// DI-2.
    #[test]
    fn of_two_that_were_granted_the_older_stays_whichever_comes_first() {
        let (old, young) = (entry(5, 2, 1), entry(6, 1, 1));
        let directory = Directory::default();
        directory.enter(young.clone(), false).unwrap();
        assert_eq!(directory.enter(old.clone(), false), Ok(Some(young.clone())));
        assert_eq!(directory.enter(young, false), Err(Refusal::Taken(old.stamp)));
        assert_eq!(directory.find("name"), Some(old));
    }

    #[test]
    fn a_node_that_registers_again_is_known_by_its_latest() {
        let directory = Directory::default();
        directory.enter(entry(5, 1, 1), true).unwrap();
        directory.enter(entry(4, 1, 2), true).unwrap();
        // A late message of the first registration has no effect.
        assert!(directory.enter(entry(5, 1, 1), false).is_err());
        directory.leave("name", entry(5, 1, 1).stamp);
        assert_eq!(directory.find("name"), Some(entry(4, 1, 2)));
    }

    /// DI-3, DI-4.
    #[test]
    fn names_are_bounded_for_each_node_and_go_with_it() {
        let directory = Directory::default();
        let numbered = |by: u8, number: usize| Entry {
            name: format!("{by} {number}"),
            ..entry(1, by, number as u64)
        };
        for number in 0..NAMES_MAX {
            directory.enter(numbered(1, number), true).unwrap();
        }
        assert_eq!(directory.enter(numbered(1, NAMES_MAX), true), Err(Refusal::TooMany));
        assert_eq!(directory.enter(numbered(2, 0), true), Ok(None));
        directory.node_is_gone(node(1));
        assert_eq!(directory.table().entries.len(), 1);
        assert_eq!(directory.table().counts.len(), 1);
        let long = Entry { name: "n".repeat(NAME_BYTES_MAX + 1), ..entry(1, 2, 2) };
        assert_eq!(directory.enter(long, true), Err(Refusal::TooMany));
    }

    #[test]
    fn one_node_more_or_less_moves_few_names_and_leaves_a_copy_of_each() {
        let nodes: Vec<NodeId> = (1..=10).map(node).collect();
        let names: Vec<String> = (0..1_000).map(|number| format!("name {number}")).collect();
        let mut kept = HashMap::<NodeId, usize>::new();
        let mut moved = 0;
        let (before, after) = (NameDirectories::among(&nodes[..9]), NameDirectories::among(&nodes));
        for name in &names {
            let (before, after) = (before.of(name), after.of(name));
            assert!(after.iter().any(|node| before.contains(node)), "{name}");
            moved += usize::from(before != after);
            after.iter().for_each(|&node| *kept.entry(node).or_default() += 1);
        }
        // About two of ten places belong to the new node.
        assert!((130..=270).contains(&moved), "{moved}");
        assert!(kept.values().all(|&names| (130..=270).contains(&names)), "{kept:?}");
    }
}
