//! The table of roots: which node is the root of each tree on the cluster, and in which term.
//!
//! Each root announces its own entries to all members. A tree is *vacant* while its root is gone or has released it,
//! and no other node has announced itself. Messages to its children wait until then, within their deadlines.
//!
//! Invariants:
//! - **RB-1** A node speaks only for its own entries. So a tree passes from a living root only after that root has
//!   released it.
//! - **RB-2** The changes of an entry reach each member in their order, and are repeated until it has them or is gone.
//! - **RB-3** A vacancy is awaited for at most [`ORPHAN_GRACE`] after the root is gone.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{CallError, SpawnBoxed, Why};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::members::dials::REDIAL_INTERVAL;
use crate::members::peers::digest_of;
use crate::routing::Routing;
use crate::routing::protocol::RoutingMsg;

/// How long actors continue after their home has died, so that their tree can find them again.
pub const ORPHAN_GRACE: Duration = Duration::from_secs(30);
/// The number of trees in the table.
const TREES_MAX: usize = 65_536;
/// The number of origins that are kept of the entry of another node.
const ORIGINS_MAX: usize = 1_024;
/// The number of entries in one announcement.
const ENTRIES_PER_MESSAGE: usize = 256;

/// Stands for the name of a tree, which not every member has the right to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TreeKey(u64);

/// Tells apart the trees that have had one name. The older tree is the smaller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Founded {
    /// The wall clock of the founder, in milliseconds since the Unix epoch.
    pub(crate) unix_ms: u64,
    pub(crate) id: ActorId,
}

/// What a root says about one of its trees.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RootEntry {
    pub(crate) founded: Founded,
    pub(crate) term: u64,
    /// The origins in the ids of the children.
    pub(crate) origins: BTreeSet<u64>,
    /// Whether other nodes can continue the tree without the root.
    pub(crate) has_successors: bool,
    /// Whether the root is about to leave, and permits a successor to adopt the children. This is never taken back.
    pub(crate) is_released: bool,
}

/// Changed entries of one root. `None` means that it no longer has the tree.
pub(crate) type Announcement = Vec<(TreeKey, Option<RootEntry>)>;

/// The entries of one tree, by their roots. There are several during a succession.
type Entries = BTreeMap<NodeId, RootEntry>;

#[derive(Default)]
pub(crate) struct RootTable {
    trees: Mutex<BTreeMap<TreeKey, Entries>>,
    /// The living nodes that have released a tree.
    releasers: Mutex<BTreeSet<NodeId>>,
    /// The members that do not have all entries of this node yet. Each of them has a task that sends these.
    unsent: Mutex<HashMap<NodeId, BTreeSet<TreeKey>>>,
    /// Notified when another node has announced entries.
    pub(crate) announced: Notify,
}

impl TreeKey {
    pub(crate) fn of(name: &str) -> Self {
        Self(digest_of(name.as_bytes()))
    }
}

impl RootEntry {
    fn follows(&self, other: &Self) -> bool {
        (self.founded, self.term) > (other.founded, other.term)
    }
}

impl RootTable {
    pub(crate) fn entry(&self, tree: TreeKey, root: NodeId) -> Option<RootEntry> {
        self.trees.lock().get(&tree)?.get(&root).cloned()
    }

    pub(crate) fn has_released(&self, root: NodeId, tree: TreeKey) -> bool {
        self.entry(tree, root).is_some_and(|entry| entry.is_released)
    }

    pub(crate) fn has_released_any(&self, root: NodeId) -> bool {
        self.releasers.lock().contains(&root)
    }

    /// Whether a member has all entries of this node, or cannot take them.
    pub(crate) fn has_told(&self, node: NodeId) -> bool {
        !self.unsent.lock().contains_key(&node)
    }
}

impl Routing {
    /// Sets or removes the entry of a tree whose root is this node, and announces a change (RB-2).
    pub(crate) fn publish_root(&self, tree: TreeKey, entry: Option<RootEntry>) {
        if self.set_root(tree, self.peers.id, entry) {
            self.peers.changed.notify_waiters();
            for node in self.peers.membership.living() {
                self.announce_roots(node, BTreeSet::from([tree]));
            }
        }
    }

    /// Whether a node is no longer the home of the children of a tree, or is willing not to be (RB-1).
    pub(crate) fn has_vacated(&self, node: NodeId, tree: TreeKey) -> bool {
        self.peers.membership.is_gone(node) || self.roots.has_released(node, tree)
    }

    /// Returns the root of a tree that has the same key and is older.
    pub(crate) fn root_of_older(&self, tree: TreeKey, founded: Founded) -> Option<NodeId> {
        let trees = self.roots.trees.lock();
        let mut entries = trees.get(&tree)?.iter();
        let older = entries.find(|(root, it)| it.founded < founded && self.is_ruling(**root, it));
        older.map(|(root, _)| *root)
    }

    /// Whether the tree that was founded with this id has a root.
    pub(crate) fn has_root(&self, tree: TreeKey, id: ActorId) -> bool {
        let trees = self.roots.trees.lock();
        let mut entries = trees.get(&tree).into_iter().flatten();
        entries.any(|(root, entry)| entry.founded.id == id && self.is_ruling(*root, entry))
    }

    /// Whether a tree has a later root than `home`, which has not found this child or its record.
    pub(crate) fn has_started_without(&self, tree: TreeKey, home: NodeId, child: ActorId) -> bool {
        let trees = self.roots.trees.lock();
        let Some(entries) = trees.get(&tree) else { return false };
        entries.iter().any(|(root, entry)| {
            entries.get(&home).is_none_or(|earlier| entry.follows(earlier))
                && self.is_ruling(*root, entry)
                && !entry.origins.contains(&child.origin)
        })
    }

    /// Whether an actor may belong to a tree that is waiting for its next root (RB-3).
    pub(super) fn may_be_in_vacant_tree(&self, actor: ActorId) -> bool {
        let is_vacant = |entries: &Entries, (root, entry): (&NodeId, &RootEntry)| {
            let is_successor = |(other, next): (&NodeId, &RootEntry)| {
                next.follows(entry) && self.is_ruling(*other, next)
            };
            entry.origins.contains(&actor.origin)
                && !self.is_ruling(*root, entry)
                && self.is_continued(*root, entry)
                && !entries.iter().any(is_successor)
        };
        let trees = self.roots.trees.lock();
        trees.values().any(|entries| entries.iter().any(|entry| is_vacant(entries, entry)))
    }

    /// Whether an actor may belong to a tree that has a root, or can get one.
    pub(super) fn may_be_in_continued_tree(&self, actor: ActorId) -> bool {
        let trees = self.roots.trees.lock();
        let mut entries = trees.values().flatten();
        entries.any(|(root, it)| it.origins.contains(&actor.origin) && self.is_continued(*root, it))
    }

    pub(super) fn record_roots(&self, root: NodeId, announcement: Announcement) {
        for (tree, mut entry) in announcement {
            if let Some(entry) = &mut entry {
                entry.origins = entry.origins.iter().copied().take(ORIGINS_MAX).collect();
            }
            self.set_root(tree, root, entry);
        }
        self.roots.announced.notify_one();
        self.peers.changed.notify_waiters();
    }

    pub(super) fn announce_roots_to_newcomer(&self, node: NodeId) {
        let trees = self.roots.trees.lock();
        let own = trees.iter().filter(|(_, entries)| entries.contains_key(&self.peers.id));
        let own = own.map(|(tree, _)| *tree).collect();
        drop(trees);
        self.announce_roots(node, own);
    }

    /// Drops the entries that nobody waits for any more, after a node is gone.
    pub(super) fn forget_roots(&self, gone: NodeId) {
        self.roots.releasers.lock().remove(&gone);
        self.roots.trees.lock().retain(|_, entries| {
            entries.retain(|root, entry| self.is_continued(*root, entry));
            !entries.is_empty()
        });
    }

    fn is_ruling(&self, root: NodeId, entry: &RootEntry) -> bool {
        !entry.is_released && !self.peers.membership.is_gone(root)
    }

    fn is_continued(&self, root: NodeId, entry: &RootEntry) -> bool {
        let membership = &self.peers.membership;
        !membership.is_gone(root)
            || (entry.has_successors && membership.is_gone_since_less_than(root, ORPHAN_GRACE))
    }

    /// Returns whether the table has changed.
    fn set_root(&self, tree: TreeKey, root: NodeId, entry: Option<RootEntry>) -> bool {
        let mut trees = self.roots.trees.lock();
        if trees.len() >= TREES_MAX && !trees.contains_key(&tree) {
            return false;
        }
        let entries = trees.entry(tree).or_default();
        let Some(mut entry) = entry else {
            // The tree has ended, so its earlier roots have no successor to wait for.
            let had_entry = entries.remove(&root).is_some();
            entries.retain(|other, _| !(had_entry && self.peers.membership.is_gone(*other)));
            if entries.is_empty() {
                trees.remove(&tree);
            }
            return had_entry;
        };
        entry.is_released |= entries.get(&root).is_some_and(|earlier| earlier.is_released);
        if entry.is_released {
            self.roots.releasers.lock().insert(root);
        }
        entries.insert(root, entry.clone()) != Some(entry)
    }

    fn announce_roots(&self, node: NodeId, trees: BTreeSet<TreeKey>) {
        let routing = self.arc().filter(|_| node != self.peers.id && !trees.is_empty());
        let Some(routing) = routing else { return };
        match self.roots.unsent.lock().entry(node) {
            Entry::Occupied(unsent) => return unsent.into_mut().extend(trees),
            Entry::Vacant(unsent) => unsent.insert(trees),
        };
        self.peers.system.runtime().spawn_boxed(routing.send_unsent_roots(node));
    }

    async fn send_unsent_roots(self: Arc<Self>, node: NodeId) {
        let peers = &self.peers;
        let is_out_of_reach = || !peers.membership.is_living(node) || peers.engine.is_stopping();
        loop {
            peers.until(|| peers.ensure_link(node) || is_out_of_reach()).await;
            let Some(trees) = self.take_unsent_roots(node, is_out_of_reach()) else { break };
            if !self.send_roots(node, &trees).await {
                self.announce_roots(node, trees);
                tokio::time::sleep(REDIAL_INTERVAL).await;
            }
        }
        peers.changed.notify_waiters();
    }

    /// Returns the trees for the next message, or `None` if the task for this member is to end.
    fn take_unsent_roots(&self, node: NodeId, gives_up: bool) -> Option<BTreeSet<TreeKey>> {
        let mut unsent = self.roots.unsent.lock();
        let trees = unsent.get_mut(&node)?;
        if gives_up || trees.is_empty() {
            unsent.remove(&node);
            return None;
        }
        Some(std::iter::from_fn(|| trees.pop_first()).take(ENTRIES_PER_MESSAGE).collect())
    }

    /// Returns `false` if another attempt is needed.
    async fn send_roots(&self, node: NodeId, trees: &BTreeSet<TreeKey>) -> bool {
        let Some(module) = self.peers.module(node) else { return true };
        let entries = trees.iter().map(|tree| (*tree, self.roots.entry(*tree, self.peers.id)));
        let entries = entries.collect();
        let sent = module.call(|known| RoutingMsg::Roots { entries, known }).await;
        matches!(sent, Ok(()) | Err(CallError::Rejected(Why::Denied(_) | Why::Incompatible(_))))
    }
}
