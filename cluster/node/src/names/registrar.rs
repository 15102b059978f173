//! The names that were registered on this node, and the nodes that store them. When the members
//! change, names are entered at the nodes that are now responsible; when a registration ends, its
//! name is removed. `client` carries this out.
//!
//! Invariants:
//! - **NR-1** A registration is granted only when every node that is to store the name, according
//!   to the members seen here, has granted it.
//! - **NR-2** A registration ends once, with a reason.
//! - **NR-3** If a registration that was entered at a node has ended, its removal is repeated until
//!   that node confirms it or is dead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mobula_actors::NameError;
use mobula_actors::carrier::Address;
use mobula_actors::id::NodeId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use crate::members::boot::unix_ms;
use crate::names::NameEnd;
use crate::names::directory::{
    Entry, NAMES_MAX, NAMES_PER_MESSAGE_MAX, NameDirectories, Refusal, Stamp,
};

#[derive(Default)]
pub(crate) struct Registrar {
    table: Mutex<RegistrationTable>,
    /// Notified when there may be names to enter or to remove.
    pub(crate) changed: Notify,
}

#[derive(Default)]
struct RegistrationTable {
    next: u64,
    held: BTreeMap<String, Held>,
    leaving: BTreeMap<NodeId, BTreeMap<String, Stamp>>,
}

struct Held {
    entry: Entry,
    granted: bool,
    /// The nodes that store the name, or may store it while it is claimed.
    at: BTreeSet<NodeId>,
    end: watch::Sender<Option<NameEnd>>,
    /// Keeps the monitor of the named run active.
    token: Arc<()>,
}

/// The changes to be sent to one node.
#[derive(Clone, Default)]
pub(crate) struct Batch {
    pub(crate) enter: Vec<Entry>,
    pub(crate) leave: Vec<(String, Stamp)>,
}

impl Batch {
    /// Splits the batch into messages that are small enough to arrive in order with all others.
    pub(crate) fn parts(self) -> impl Iterator<Item = Self> {
        let enter = self.enter.chunks(NAMES_PER_MESSAGE_MAX).map(<[_]>::to_vec);
        let leave = self.leave.chunks(NAMES_PER_MESSAGE_MAX).map(<[_]>::to_vec);
        let leave = leave.map(|leave| Self { enter: Vec::new(), leave });
        let enter = enter.map(|enter| Self { enter, leave: Vec::new() });
        leave.chain(enter).collect::<Vec<_>>().into_iter()
    }
}

impl Registrar {
    pub(crate) fn is_empty(&self) -> bool {
        let table = self.table();
        table.held.is_empty() && table.leaving.is_empty()
    }

    pub(crate) fn begin(
        &self,
        by: NodeId,
        name: &str,
        protocol: &str,
        address: Address,
    ) -> Result<(Entry, watch::Receiver<Option<NameEnd>>), NameError> {
        let mut table = self.table();
        if table.held.contains_key(name) {
            return Err(NameError::Taken(name.into()));
        }
        if table.held.len() + table.leaving.values().map(BTreeMap::len).sum::<usize>() >= NAMES_MAX
        {
            return Err(NameError::TooMany(name.into(), NAMES_MAX));
        }
        table.next += 1;
        let stamp = Stamp { at_ms: unix_ms(), by, number: table.next };
        let (name, protocol) = (name.to_owned(), protocol.to_owned());
        let entry = Entry { name: name.clone(), protocol, address, stamp };
        let (end, ended) = watch::channel(None);
        let (at, token) = (BTreeSet::new(), Arc::new(()));
        let held = Held { entry: entry.clone(), granted: false, at, end, token };
        table.held.insert(name, held);
        Ok((entry, ended))
    }

    /// Records that `keeper` is about to be asked. Returns `false` if the claim has been displaced
    /// in the meantime.
    pub(crate) fn asks(&self, name: &str, stamp: Stamp, keeper: NodeId) -> bool {
        let mut table = self.table();
        let held = table.held.get_mut(name).filter(|held| held.entry.stamp == stamp);
        held.map(|held| held.at.insert(keeper)).is_some()
    }

    /// Records that `keepers` store the name. Other nodes that were asked may store it as well, so
    /// it is removed there.
    pub(crate) fn grant(&self, name: &str, stamp: Stamp, keepers: &[NodeId]) -> Option<Arc<()>> {
        let mut table = self.table();
        let held = table.held.get_mut(name).filter(|held| held.entry.stamp == stamp)?;
        held.granted = true;
        let asked = std::mem::replace(&mut held.at, keepers.iter().copied().collect());
        let token = held.token.clone();
        let besides = asked.into_iter().filter(|node| !keepers.contains(node));
        table.leave(name, stamp, besides);
        Some(token)
    }

    pub(crate) fn drop_claim(&self, name: &str, stamp: Stamp) {
        let granted = |held: &Held| held.granted && held.entry.stamp == stamp;
        let is_granted = self.table().held.get(name).is_some_and(granted);
        if !is_granted {
            self.end(name, stamp, NameEnd::GivenUp);
        }
    }

    /// Ends a registration (NR-2).
    pub(crate) fn end(&self, name: &str, stamp: Stamp, end: NameEnd) {
        let mut table = self.table();
        if table.held.get(name).is_none_or(|held| held.entry.stamp != stamp) {
            return;
        }
        let Some(held) = table.held.remove(name) else { return };
        table.leave(name, stamp, held.at.iter().copied());
        drop(table);
        held.end.send_replace(Some(end));
        self.changed.notify_one();
    }

    /// Ends all registrations. The other nodes have declared this node dead and no longer store its
    /// names.
    pub(crate) fn fenced(&self) {
        let held = {
            let mut table = self.table();
            table.leaving.clear();
            std::mem::take(&mut table.held)
        };
        for held in held.into_values() {
            held.end.send_replace(Some(NameEnd::Fenced));
        }
    }

    pub(crate) fn node_is_gone(&self, node: NodeId) {
        let mut table = self.table();
        table.leaving.remove(&node);
        for held in table.held.values_mut() {
            held.at.remove(&node);
        }
    }

    pub(crate) fn granted(&self, name: &str) -> Option<Entry> {
        let table = self.table();
        table.held.get(name).filter(|held| held.granted).map(|held| held.entry.clone())
    }

    /// Returns the changes to be sent, by node.
    pub(crate) fn work(&self, living: &[NodeId]) -> BTreeMap<NodeId, Batch> {
        let keepers = NameDirectories::among(living);
        let mut work = BTreeMap::<NodeId, Batch>::new();
        let mut table = self.table();
        let mut stale = Vec::new();
        for held in table.held.values_mut().filter(|held| held.granted) {
            let wanted = keepers.of(&held.entry.name);
            let missing = wanted.iter().filter(|node| !held.at.contains(node));
            let missing: Vec<_> = missing.copied().collect();
            // The name is removed from its previous nodes only once all of its new ones store it.
            if missing.is_empty() {
                let (name, stamp) = (&held.entry.name, held.entry.stamp);
                let left = held.at.extract_if(.., |node| !wanted.contains(node));
                stale.extend(left.map(|node| (node, name.clone(), stamp)));
            }
            for node in missing {
                work.entry(node).or_default().enter.push(held.entry.clone());
            }
        }
        for (node, name, stamp) in stale {
            table.leave(&name, stamp, [node]);
        }
        table.leaving.retain(|node, names| !names.is_empty() && living.contains(node));
        for (&node, names) in &table.leaving {
            let leave = names.iter().map(|(name, stamp)| (name.clone(), *stamp)).collect();
            work.entry(node).or_default().leave = leave;
        }
        work
    }

    /// Records that `node` has applied a batch, apart from the names in `refused`. Returns `false`
    /// if some of those must be sent again.
    pub(crate) fn told(&self, node: NodeId, batch: Batch, refused: &[(String, Refusal)]) -> bool {
        let mut lost = Vec::new();
        let mut all = true;
        {
            let mut table = self.table();
            for (name, stamp) in batch.leave {
                if let Some(names) = table.leaving.get_mut(&node)
                    && names.get(&name) == Some(&stamp)
                {
                    names.remove(&name);
                }
            }
            for Entry { name, stamp, .. } in batch.enter {
                match refused.iter().find(|(refused, _)| *refused == name) {
                    Some((_, Refusal::Taken(winner))) => lost.push((name, stamp, winner.by)),
                    Some(_) => all = false,
                    None => table.entered(&name, stamp, node),
                }
            }
        }
        for (name, stamp, winner) in lost {
            self.end(&name, stamp, NameEnd::Lost(winner));
        }
        all
    }

    fn table(&self) -> MutexGuard<'_, RegistrationTable> {
        self.table.lock()
    }
}

impl RegistrationTable {
    fn entered(&mut self, name: &str, stamp: Stamp, node: NodeId) {
        match self.held.get_mut(name).filter(|held| held.entry.stamp == stamp) {
            Some(held) => drop(held.at.insert(node)),
            // The registration ended while it was being entered.
            None => self.leave(name, stamp, [node]),
        }
    }

    fn leave(&mut self, name: &str, stamp: Stamp, nodes: impl IntoIterator<Item = NodeId>) {
        for node in nodes {
            self.leaving.entry(node).or_default().insert(name.to_owned(), stamp);
        }
    }
}
