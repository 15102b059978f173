//! The other nodes as this node sees them, and the connections with them.
//!
//! All modules of a node share this module. Apart from it, a module depends only on the modules
//! that it is built on.

use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use foldhash::SharedSeed;
use foldhash::fast::{FoldHasher, SeedableRandomState};
use mobula_actors::Engine;
use mobula_actors::carrier::Carrier;
use mobula_actors::id::{NodeId, PeerKey};
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use tokio::sync::Notify;

use crate::access::authority::Violation;
use crate::access::code::is_code_kind;
use crate::access::rate_limit::RequestLimiter;
use crate::members::dials::Dials;
use crate::members::member::Member;
use crate::members::membership::Membership;
use crate::members::peer_events::PeerEvents;
use crate::members::quorum::Quorum;
use crate::members::watch::SharedWatch;
use mobula_decisions::machine::Rng;
use mobula_net::{Link, Net, NetError, Verb};

/// How long the rights of a member outlast its retired link.
const RIGHTS_KEPT: Duration = Duration::from_secs(5);

/// A table that is used for every message.
pub(crate) type Table<K, V> = HashMap<K, V, FastHash>;

/// A fast hash function with secret seeds. They are random numbers of the system, which a simulation can repeat.
/// The seeds of `foldhash` itself come from addresses.
#[derive(Clone)]
pub(crate) struct FastHash(SeedableRandomState);

impl Default for FastHash {
    fn default() -> Self {
        let random = || RandomState::new().hash_one(());
        static SHARED: OnceLock<SharedSeed> = OnceLock::new();
        let shared = SHARED.get_or_init(|| SharedSeed::from_u64(random()));
        Self(SeedableRandomState::with_seed(random(), shared))
    }
}

impl BuildHasher for FastHash {
    type Hasher = FoldHasher<'static>;

    #[inline]
    fn build_hasher(&self) -> Self::Hasher {
        self.0.build_hasher()
    }
}

/// Counts the changes that can redirect messages.
#[derive(Default)]
pub(crate) struct Changes(AtomicU64);

impl Changes {
    /// Counts a change, which has been made or will be before the lock that protects it is released.
    pub(crate) fn note(&self) {
        self.0.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn now(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
}

/// The state that all modules of a node share.
pub(crate) struct Peers {
    pub(crate) id: NodeId,
    /// Runs the user's actors.
    pub(crate) engine: Engine,
    /// Runs tasks that must continue while actors keep their runtime busy.
    pub(crate) system: Engine,
    pub(crate) membership: Membership,
    pub(crate) quorum: Quorum,
    pub(crate) dials: Dials,
    pub(crate) limiter: RequestLimiter,
    /// Notified when something changes that a waiting send, or a caller waiting for members, may
    /// depend on.
    pub(crate) changed: Notify,
    /// Notified about once a second, for periodic checks.
    pub(crate) each_second: Notify,
    pub(super) member_watch: OnceLock<SharedWatch>,
    net: RwLock<Option<Net>>,
    links: RwLock<Table<NodeId, Link>>,
    /// Retired links and since when. They hold the rights for messages that are not handled yet.
    retired: Mutex<Table<NodeId, (Link, Instant)>>,
    changes: Arc<Changes>,
    carrier: OnceLock<Weak<dyn Carrier>>,
    listeners: OnceLock<Vec<Weak<dyn PeerEvents>>>,
}

/// Returns the digest of a node's id that marks the actors it creates.
pub(crate) fn origin_of(node: NodeId) -> u64 {
    let mut hash = Rng::new(node.boot).next_u64();
    for chunk in node.key.0.chunks(8) {
        let word = chunk.iter().fold(0u64, |word, byte| word << 8 | u64::from(*byte));
        hash = Rng::new(hash ^ word).next_u64();
    }
    hash
}

/// Returns a hash that is the same on all nodes.
pub(crate) fn digest_of(bytes: &[u8]) -> u64 {
    let hash = blake3::hash(bytes);
    u64::from_le_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
}

impl Peers {
    pub(crate) fn new(
        id: NodeId,
        engine: Engine,
        system: Engine,
        membership: Membership,
        changes: Arc<Changes>,
    ) -> Self {
        Self {
            id,
            engine,
            system,
            membership,
            quorum: Quorum::default(),
            dials: Dials::default(),
            retired: Mutex::default(),
            limiter: RequestLimiter::default(),
            changed: Notify::new(),
            each_second: Notify::new(),
            member_watch: OnceLock::new(),
            net: RwLock::default(),
            links: RwLock::default(),
            changes,
            carrier: OnceLock::new(),
            listeners: OnceLock::new(),
        }
    }

    /// Connects the modules: `carrier` sends messages, and `listeners` are notified of events at
    /// peers, in this order.
    pub(crate) fn serve(&self, carrier: Weak<dyn Carrier>, listeners: Vec<Weak<dyn PeerEvents>>) {
        // Both are set once, when the node is built.
        let _ = self.carrier.set(carrier);
        let _ = self.listeners.set(listeners);
    }

    /// Returns the carrier that sends messages to other nodes, or `None` once the node has ended.
    pub(crate) fn carrier(&self) -> Option<Arc<dyn Carrier>> {
        self.carrier.get()?.upgrade()
    }

    pub(crate) fn listeners(&self) -> impl DoubleEndedIterator<Item = Arc<dyn PeerEvents>> {
        self.listeners.get().into_iter().flatten().filter_map(Weak::upgrade)
    }

    /// Waits until a condition holds whose changes are announced through [`changed`](Self::changed).
    pub(crate) async fn until(&self, holds: impl Fn() -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds() {
                return;
            }
            changed.await;
        }
    }

    pub(crate) fn link(&self, node: NodeId) -> Option<Link> {
        let links = self.links.read();
        links.get(&node).filter(|link| link.is_open()).cloned()
    }

    pub(crate) fn add_link(&self, node: NodeId, link: Link) {
        self.links_to_change().insert(node, link);
    }

    /// Returns the connected nodes, without observers (OV-2).
    pub(crate) fn linked(&self) -> Vec<NodeId> {
        let links = self.links.read();
        let nodes = links.iter().filter(|(_, link)| !link.terms().observer);
        nodes.map(|(node, _)| *node).collect()
    }

    pub(crate) fn remove_link(&self, node: NodeId) -> Option<Link> {
        let mut links = self.links_to_change();
        let link = links.remove(&node);
        match link.clone().filter(Link::is_retired) {
            Some(retired) => self.retired.lock().insert(node, (retired, Instant::now())),
            None => self.retired.lock().remove(&node),
        };
        link
    }

    pub(super) fn forget_retired_links(&self) {
        self.retired.lock().retain(|_, (_, since)| since.elapsed() < RIGHTS_KEPT);
    }

    /// Returns the link that has the rights of a member: an open link, or a link that has just been retired.
    pub(crate) fn link_with_rights(&self, node: NodeId) -> Option<Link> {
        match self.links.read().get(&node) {
            Some(link) => (link.is_open() || link.is_retired()).then(|| link.clone()),
            None => self.retired.lock().get(&node).map(|(link, _)| link.clone()),
        }
    }

    fn links_to_change(&self) -> RwLockWriteGuard<'_, Table<NodeId, Link>> {
        let links = self.links.write();
        self.changes.note();
        links
    }

    /// Returns whether a member may send this kind of request. A member without a connection has no rights.
    pub(crate) fn grants(&self, from: NodeId, verb: Verb) -> bool {
        from == self.id || self.link_with_rights(from).is_some_and(|link| link.may(verb).is_ok())
    }

    /// Returns whether a member has the right `code`, or `None` if there is no connection that could tell.
    pub(crate) fn code_right(&self, node: NodeId) -> Option<bool> {
        if node == self.id {
            return Some(true);
        }
        self.link_with_rights(node).map(|link| link.may_send_code())
    }

    /// Whether a member is known to have the right `code`. What it sends is accepted only then.
    pub(crate) fn has_code_right(&self, node: NodeId) -> bool {
        self.code_right(node) == Some(true)
    }

    /// Whether a member is known to lack the right `code`. It is not chosen for any work with code then.
    pub(crate) fn lacks_code_right(&self, node: NodeId) -> bool {
        self.code_right(node) == Some(false)
    }

    /// Returns the members, without the code kinds that they offer but have no right to (CR-2).
    pub(crate) fn members(&self) -> Vec<Member> {
        let mut members = self.membership.members();
        for member in members.iter_mut().filter(|member| self.lacks_code_right(member.node)) {
            member.kinds.retain(|kind| !is_code_kind(kind));
        }
        members
    }

    /// Whether all other nodes are gone, being drained or only visiting, as when a whole cluster stops.
    pub(crate) fn are_all_leaving(&self) -> bool {
        self.membership.members().iter().all(|it| it.node == self.id || !it.stays())
    }

    /// Closes the connection to a member that violated the protocol.
    pub(crate) fn accuse(&self, from: NodeId, violation: &Violation) {
        tracing::warn!(target: "mobula::node", %from, %violation, "closing connection: peer violated the protocol; check its version, or revoke it");
        self.net(|net| net.accuse(&from.key));
    }

    pub(crate) fn dial(&self, key: PeerKey, address: &str) -> Result<(), NetError> {
        self.net(|net| net.dial(key, address)).unwrap_or(Err(NetError::Busy))
    }

    /// Calls `body` with the network. Returns `None` before the network has started and after it
    /// has stopped.
    pub(crate) fn net<R>(&self, body: impl FnOnce(&Net) -> R) -> Option<R> {
        self.net.read().as_ref().map(body)
    }

    pub(crate) fn set_net(&self, net: Option<Net>) -> Option<Net> {
        std::mem::replace(&mut *self.net.write(), net)
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Peers({})", self.id)
    }
}
