//! Finds the hosts of a kind by their labels.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock, Weak};

use mobula_actors::Engine;
use mobula_actors::carrier::Address;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::watch;

use super::KINDS_MAX;
use super::actors::KeyedActors;
use super::roster::Rosters;
use super::routes::Route;
use super::view::{Shard, View, hash_of};
use crate::access::code::is_code_kind;
use crate::members::peers::{Peers, Table};
use crate::{Node, extension};

/// The number of directories from which unused ones are dropped. Peers can name any label.
const CACHED_MAX: usize = 2 * KINDS_MAX;

/// The current [`View`] of the nodes with one label.
pub struct Directory {
    label: String,
    /// The origin in the ids of all its keys.
    pub(super) origin: u64,
    rosters: Arc<Rosters>,
    me: Option<NodeId>,
    /// The number of the latest roster, and the view that follows from it.
    cached: Mutex<(u64, Arc<View>)>,
    routes: Vec<Mutex<Route>>,
    /// The hashes of the keys whose owners have no room (KQ-1).
    pub(super) full_keys: RwLock<BTreeSet<u64>>,
    /// Set on a host. It returns the number of messages that wait for a key.
    #[doc(hidden)]
    pub waiting: OnceLock<Box<dyn Fn(&str) -> usize + Send + Sync>>,
    /// Set on a host of keyed actors.
    #[doc(hidden)]
    pub actors: OnceLock<Weak<dyn KeyedActors>>,
    /// Set on a host. It says whether messages for a shard wait here that have yet to reach its owner.
    pub has_strays: OnceLock<Box<dyn Fn(Shard) -> bool + Send + Sync>>,
}

type Directories = RwLock<Table<String, Arc<Directory>>>;

impl Directory {
    /// Returns the directory that `node` keeps for a label.
    #[must_use]
    pub fn of(node: &Node, label: &str) -> Arc<Self> {
        let all = extension::engine(node).attached::<Directories>();
        if let Some(directory) = all.read().get(label) {
            return directory.clone();
        }
        let mut all = all.write();
        if all.len() >= CACHED_MAX {
            all.retain(|_, directory| Arc::strong_count(directory) > 1);
        }
        let (origin, cached) = (hash_of(label), Mutex::default());
        let directory = Self {
            label: label.to_owned(),
            origin,
            rosters: Rosters::of(node),
            me: node.id(),
            cached,
            routes: (0..=Shard::MAX).map(|_| Mutex::default()).collect(),
            full_keys: RwLock::default(),
            waiting: OnceLock::new(),
            actors: OnceLock::new(),
            has_strays: OnceLock::new(),
        };
        all.entry(label.to_owned()).or_insert_with(|| Arc::new(directory)).clone()
    }

    pub(super) fn existing(engine: &Engine, label: &str) -> Option<Arc<Self>> {
        engine.attached::<Directories>().read().get(label).cloned()
    }

    pub(super) fn route(&self, shard: Shard) -> MutexGuard<'_, Route> {
        self.routes[usize::from(shard)].lock()
    }

    /// Returns the label of the hosts.
    pub fn label(&self) -> &str {
        &self.label
    }

    /// Returns the view. It is the same allocation as long as the hosts do not change.
    pub fn view(&self) -> Arc<View> {
        let number = self.rosters.current_number();
        let mut cached = self.cached.lock();
        if number > cached.0 {
            let roster = self.rosters.latest();
            let view = roster.view(&self.label, self.origin, self.is_code());
            if view.hosts != cached.1.hosts || view.staying != cached.1.staying {
                cached.1 = view;
            }
            cached.0 = roster.number;
        }
        cached.1.clone()
    }

    /// Returns a channel that is told when the view may have changed, and closes when the node ends.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.rosters.changes()
    }

    /// Waits until a condition holds for the view, or the node has ended.
    pub async fn until(&self, holds: impl Fn(&Arc<View>) -> bool) {
        let mut changes = self.changes();
        while !holds(&self.view()) && changes.changed().await.is_ok() {}
    }

    /// Waits until the node has stopped or was declared dead.
    pub async fn node_ended(&self) {
        self.until(|_| false).await;
    }

    /// Returns the node, unless it has stopped or was declared dead.
    pub fn node(&self) -> Option<Node> {
        self.rosters.node()
    }

    pub(super) fn peers(&self) -> Option<Arc<Peers>> {
        Some(self.node()?.cluster()?.peers.clone())
    }

    /// Whether the view assigns the shard to this node.
    pub fn owns(&self, shard: Shard) -> bool {
        self.view().owner(shard) == self.me
    }

    /// Whether the keys have a code kind, whose hosts need the right to it (CR-2).
    fn is_code(&self) -> bool {
        self.label.split_once(':').is_some_and(|(_, kind)| is_code_kind(kind))
    }

    /// Returns the address of the gateway on a host.
    pub(super) fn gateway(&self, node: NodeId) -> Address {
        Address { actor: gateway_of(self.origin, node), epoch: Epoch(1), node, home: node }
    }
}

impl fmt::Debug for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Directory({})", self.label)
    }
}

/// Returns the well-known id of a gateway.
#[must_use]
pub fn gateway_id(label: &str, node: NodeId) -> ActorId {
    gateway_of(hash_of(label), node)
}

/// Returns the id under which a gateway takes the requests of `call_once`.
#[doc(hidden)]
#[must_use]
pub fn call_once_gateway(gateway: ActorId) -> ActorId {
    ActorId { number: 2, ..gateway }
}

fn gateway_of(kind: u64, node: NodeId) -> ActorId {
    let key = u64::from_le_bytes(std::array::from_fn(|at| node.key.0[at]));
    ActorId { origin: kind ^ key ^ node.boot, number: 1 }
}
