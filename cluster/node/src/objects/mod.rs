//! Objects shared between nodes: which node holds which object, and the messages about them.
//!
//! All references on a node form one lease with each keeper of the object. Changes are reported at once,
//! many in one message, and everything is reported again three times in each [`LEASE`], so that a lost
//! message does no harm.
//!
//! Invariants:
//! - **LE-1** An object is kept for as long as a reachable node holds it.
//! - **LE-2** An object that no node holds is removed: at once if its holders report that they released it,
//!   otherwise when their leases expire.
//! - **LE-3** A member without the right to objects receives no information about them and changes nothing;
//!   NB-2 has the exception for a member on the same host that has just lost it.

pub(crate) mod broadcast;
pub(crate) mod protocol;
pub(crate) mod pulls;
pub(crate) mod shared_memory;

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};

use futures::future::join_all;
use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::NodeId;
use mobula_decisions::machine::SharedSort;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;

use crate::members::member::Standing;
use crate::members::peer_events::PeerEvents;
use crate::members::peers::Peers;
use crate::objects::broadcast::Broadcasts;
use crate::objects::protocol::{Holding, ObjectMsg};
use crate::objects::pulls::Pulls;
use crate::objects::shared_memory::SharedMemory;
use mobula_resources::store::{
    Address, Content, LEASE, OBJECT_TIMEOUT_DEFAULT, ObjectError, ObjectId, Peers as Elsewhere,
    Store,
};

/// Changes in one message, far below the limit of a lane.
const HOLDINGS_MAX: usize = 16_384;

/// The objects of a node in a cluster.
pub(crate) struct Objects {
    me: Weak<Self>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) store: Store,
    pub(crate) pulls: Pulls,
    broadcasts: Broadcasts,
    pub(crate) shared_memory: SharedMemory,
    news: Mutex<HashMap<ObjectId, News>>,
    changed: Notify,
    /// The nodes whose connection has broken, so that reports may have been lost.
    interrupted: Mutex<HashSet<NodeId>>,
}

/// A pending report to the keepers of an object. Whether the object is held is looked up when the report is
/// sent.
#[derive(Default)]
struct News {
    keepers: Vec<NodeId>,
    came: u32,
}

impl Objects {
    pub(crate) fn new(peers: Arc<Peers>, store: Store, shared_memory: SharedMemory) -> Arc<Self> {
        let objects = Arc::new_cyclic(|me| Self {
            me: me.clone(),
            peers,
            store,
            pulls: Pulls::default(),
            broadcasts: Broadcasts::default(),
            shared_memory,
            news: Mutex::default(),
            changed: Notify::new(),
            interrupted: Mutex::default(),
        });
        objects.store.connect(objects.me.clone() as Weak<dyn Elsewhere>);
        objects
    }

    fn note(&self, object: &Address, came: u32) {
        let mut news = self.news();
        let news = news.entry(object.id).or_default();
        news.keepers = object.keepers().collect();
        news.came = news.came.saturating_add(came);
        self.changed.notify_one();
    }

    fn news(&self) -> MutexGuard<'_, HashMap<ObjectId, News>> {
        self.news.lock()
    }
}

impl PeerEvents for Objects {
    fn connected(&self, peer: NodeId) {
        let was_interrupted = self.interrupted.lock().remove(&peer);
        if was_interrupted || !self.peers.membership.is_large() {
            self.renew_leases();
        }
    }

    fn disconnected(&self, peer: NodeId) {
        if self.peers.membership.is_living(peer) {
            self.interrupted.lock().insert(peer);
        }
        self.pulls.break_off(peer);
        self.broadcasts.forget(peer);
    }

    fn retired(&self, peer: NodeId) {
        self.pulls.break_off(peer);
    }

    fn died(&self, peer: NodeId) {
        self.interrupted.lock().remove(&peer);
        self.objects_node_is_gone(peer);
    }
}

impl Elsewhere for Objects {
    fn received(&self, object: &Address, from_owner: bool) {
        self.note(object, from_owner.into());
    }

    fn release(&self, object: &Address) {
        self.note(object, 0);
    }

    fn map_now(&self, object: &Address) -> Option<Content> {
        // A member without a connection has no rights.
        self.peers.link(object.id.owner)?;
        self.shared_memory.map_now(object)
    }

    fn bring(self: Arc<Self>, object: Address) -> BoxFuture<'static, Result<Content, ObjectError>> {
        Box::pin(async move { self.bring_object(&object).await })
    }

    fn copy(
        self: Arc<Self>,
        object: Address,
        copies: usize,
    ) -> BoxFuture<'static, (Vec<NodeId>, Option<String>)> {
        Box::pin(async move { self.copies(&object, copies).await })
    }
}

impl Objects {
    /// Reports to the keepers of objects what this node holds, until it stops (LE-1, LE-2).
    pub(crate) async fn keep_leases(self: Arc<Self>) {
        let mut renewal = tokio::time::interval(LEASE / 3);
        renewal.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = self.changed.notified() => {}
                () = self.peers.each_second.notified() => self.review_broadcasts(),
                _ = renewal.tick() => {
                    self.store.expire(None);
                    self.renew_leases();
                }
            }
            self.tell_holdings();
        }
    }

    /// Reports all objects of other nodes that are held here again.
    pub(crate) fn renew_leases(&self) {
        self.store.held_elsewhere().iter().for_each(|object| self.note(object, 0));
    }

    /// Handles the end of an incarnation: objects that only that node held are removed, and its own objects
    /// pass to other keepers, if there are any.
    pub(crate) fn objects_node_is_gone(&self, node: NodeId) {
        self.pulls.break_off(node);
        self.broadcasts.forget(node);
        self.shared_memory.node_is_gone(node);
        self.store.expire(Some(node));
        self.store.find_last_copies(|keeper| self.peers.membership.is_living(keeper));
        self.renew_leases();
    }

    fn tell_holdings(&self) {
        let news = std::mem::take(&mut *self.news());
        let mut told: HashMap<(NodeId, NodeId), Vec<Holding>> = HashMap::new();
        for (id, News { keepers, came }) in news {
            let held = self.store.is_held(id);
            let holding = Holding { number: id.number, held, came };
            let others = keepers.into_iter();
            let others = others
                .filter(|node| *node != self.peers.id && !self.peers.membership.is_gone(*node));
            // The owner holds each of the copies. Any other node holds the object at its first keeper only.
            let count = if id.owner == self.peers.id { usize::MAX } else { 1 };
            for keeper in others.take(count) {
                told.entry((keeper, id.owner)).or_default().push(holding);
            }
        }
        for ((keeper, owner), holdings) in told {
            for holdings in holdings.chunks(HOLDINGS_MAX) {
                self.tell_keeper(keeper, ObjectMsg::Hold { owner, objects: holdings.to_vec() });
            }
        }
    }

    /// Sends a report that is repeated later, so it may be lost.
    pub(crate) fn tell_keeper(&self, node: NodeId, message: ObjectMsg) {
        let Some(keeper) = self.peers.module(node) else { return };
        if let Err(refused) = keeper.cast(message) {
            tracing::debug!(
                target: "mobula::node", %node, why = %refused.why,
                "could not send a report to a keeper of objects"
            );
        }
    }

    /// Asks other nodes, those with the most free memory first, until there are enough copies.
    async fn copies(&self, object: &Address, wanted: usize) -> (Vec<NodeId>, Option<String>) {
        let mut others = self.peers.membership.members();
        others.retain(|other| other.node != self.peers.id && other.standing == Standing::Alive);
        others.retain(|other| !other.is_visitor());
        others.shared_sort_by_key(|other| Reverse(other.memory_bytes.1));
        let mut others = others.into_iter().map(|other| other.node);
        let (mut made, mut why) = (
            Vec::new(),
            Some("there are too few other nodes: add nodes or request fewer copies".to_owned()),
        );
        while made.len() < wanted {
            let asked: Vec<NodeId> = others.by_ref().take(wanted - made.len()).collect();
            if asked.is_empty() {
                return (made, why);
            }
            let answers = join_all(asked.iter().map(|node| self.copy_at(*node, object))).await;
            for (node, answer) in asked.into_iter().zip(answers) {
                match answer {
                    Ok(()) => made.push(node),
                    Err(refused) => why = Some(format!("{node}: {refused}")),
                }
            }
        }
        (made, None)
    }

    async fn copy_at(&self, node: NodeId, object: &Address) -> Result<(), String> {
        let keeper = self.peers.module(node).ok_or("the node is stopping")?;
        let copy = |kept| ObjectMsg::Copy { object: object.clone(), kept };
        let kept = keeper.call(copy).timeout(OBJECT_TIMEOUT_DEFAULT).await;
        kept.map_err(|error| error.to_string())?
    }
}
