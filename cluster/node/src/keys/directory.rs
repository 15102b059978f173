//! Finds the hosts of a kind by their labels.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use mobula_actors::Engine;
use mobula_actors::carrier::Address;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_decisions::machine::SharedSort;
use parking_lot::{Mutex, MutexGuard};

use super::VIEW_INTERVAL;
use super::routes::Route;
use super::view::{Shard, View, digest};
use crate::access::code::is_code_kind;
use crate::{Member, Node, Standing, WeakNode, extension};

/// The number of directories from which unused ones are dropped. Peers can name any label.
const CACHED_MAX: usize = 1_024;

/// The current [`View`] of the nodes with one label.
pub struct Directory {
    label: String,
    /// The origin in the ids of all its keys.
    pub(super) origin: u64,
    node: WeakNode,
    me: Option<NodeId>,
    cached: Mutex<(Option<Instant>, Arc<View>)>,
    routes: Vec<Mutex<Route>>,
    /// Set on a host. It says whether messages for a shard wait here that have yet to reach its owner.
    pub has_strays: OnceLock<Box<dyn Fn(Shard) -> bool + Send + Sync>>,
}

type Directories = Mutex<HashMap<String, Arc<Directory>>>;

impl Directory {
    /// Returns the directory that `node` keeps for a label.
    #[must_use]
    pub fn of(node: &Node, label: &str) -> Arc<Self> {
        let all = extension::engine(node).attached::<Directories>();
        let mut all = all.lock();
        if let Some(directory) = all.get(label) {
            return directory.clone();
        }
        if all.len() >= CACHED_MAX {
            all.retain(|_, directory| Arc::strong_count(directory) > 1);
        }
        let (origin, cached) = (digest(&[label.as_bytes()]), Mutex::default());
        let directory = Self {
            label: label.to_owned(),
            origin,
            node: node.downgrade(),
            me: node.id(),
            cached,
            routes: (0..=Shard::MAX).map(|_| Mutex::default()).collect(),
            has_strays: OnceLock::new(),
        };
        all.entry(label.to_owned()).or_insert_with(|| Arc::new(directory)).clone()
    }

    pub(super) fn existing(engine: &Engine, label: &str) -> Option<Arc<Self>> {
        engine.attached::<Directories>().lock().get(label).cloned()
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
        let (read_at, view) = self.cached.lock().clone();
        if read_at.is_some_and(|at| at.elapsed() < VIEW_INTERVAL) {
            return view;
        }
        // This can be the last handle of the node, which must not end under the lock.
        let node = self.node();
        let mut cached = self.cached.lock();
        let mut members = node.as_ref().map(Node::members).unwrap_or_default();
        if let Some(node) = node.as_ref().filter(|_| self.is_code()) {
            members.retain(|member| extension::code_right(node, member.node) != Some(false));
        }
        let (hosts, staying) = hosts(members, &self.label, &cached.1);
        if hosts != cached.1.hosts || staying != cached.1.staying {
            cached.1 = Arc::new(View::new(hosts, staying));
        }
        cached.0 = Some(Instant::now());
        cached.1.clone()
    }

    /// Returns the node, unless it has stopped or was declared dead.
    pub fn node(&self) -> Option<Node> {
        let node = self.node.upgrade()?;
        let ended = extension::engine(&node).is_stopping() || node.is_fenced();
        (!ended).then_some(node)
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

/// Returns the members with `label`, and those of them that are not being drained. Gossip hides the
/// labels of a suspected member, which remains a host with all its state until it is declared dead.
fn hosts(mut members: Vec<Member>, label: &String, before: &View) -> (Vec<NodeId>, Vec<NodeId>) {
    let was_host = |member: &Member| before.hosts.contains(&member.node);
    let was_draining = |member: &Member| was_host(member) && !before.staying.contains(&member.node);
    members.retain(|member| {
        member.standing != Standing::Gone && (member.labels.contains(label) || was_host(member))
    });
    members.shared_sort_by_key(|host| host.node);
    let staying = members.iter().filter(|host| !host.draining && !was_draining(host));
    (members.iter().map(|host| host.node).collect(), staying.map(|host| host.node).collect())
}

/// Returns the well-known id of a gateway.
#[must_use]
pub fn gateway_id(label: &str, node: NodeId) -> ActorId {
    gateway_of(digest(&[label.as_bytes()]), node)
}

fn gateway_of(kind: u64, node: NodeId) -> ActorId {
    let key = u64::from_le_bytes(std::array::from_fn(|at| node.key.0[at]));
    ActorId { origin: kind ^ key ^ node.boot, number: 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_suspected_host_keeps_its_shards_until_it_is_dead() {
        let unlabelled = Node::builder().start().await.unwrap().members().remove(0);
        let before = View::new(vec![unlabelled.node], vec![unlabelled.node]);
        let staying = |standing| {
            hosts(vec![Member { standing, ..unlabelled.clone() }], &"cart".into(), &before).1
        };
        assert_eq!(staying(Standing::Suspect), before.staying);
        assert_eq!(staying(Standing::Gone), []);
    }
}
