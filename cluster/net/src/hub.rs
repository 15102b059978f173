//! The state that all connections of a node share: its identity, limits and links.

use std::{
    collections::BTreeMap,
    fmt,
    net::SocketAddr,
    ops::RangeInclusive,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::Waker,
    time::Instant,
};

use futures::task::AtomicWaker;
use mobula_actors::id::{NodeId, PeerKey};
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};

use super::{
    Identity, Inbound, Violation,
    access::membership::Membership,
    buffers::BufferPool,
    hello::{Class, Hello, Terms},
    limits::Limits,
    link::{End, Link},
    message::Lane,
    strikes::Strikes,
};

/// Requests to the swarm.
#[derive(Debug)]
pub(super) enum Command {
    Dial(PeerKey, String),
    DialBulk(PeerKey, String),
    /// Dials whichever member answers at an address.
    DialAddress(String),
}

pub(super) struct Hub {
    pub(super) me: NodeId,
    /// It only looks, and says so when it dials.
    pub(super) observer: bool,
    pub(super) versions: RangeInclusive<u16>,
    pub(super) features: u64,
    pub(super) identity: Identity,
    pub(super) gateway: Option<SocketAddr>,
    /// The runtime that serves direct connections, unless that of the network does.
    pub(super) actors: Mutex<Option<Handle>>,
    /// The number of the next direct connection that this node dials.
    pub(super) direct_dials: AtomicU64,
    pub(super) address: OnceLock<String>,
    pub(super) limits: Limits,
    pub(super) membership: Membership,
    pub(super) inbound: Arc<dyn Inbound>,
    pub(super) commands: mpsc::Sender<Command>,
    /// Unused links slow down their heartbeat.
    pub(super) slow_heartbeats: Arc<AtomicBool>,
    pub(super) buffers: Arc<BufferPool>,
    pub(super) counters: Counters,
    pub(super) links: Mutex<Links>,
    pub(super) strikes: Mutex<Strikes>,
    /// Notified when a link is released.
    pub(super) released: Notify,
}

/// At most one link per peer. A new run of a peer waits until the link with the previous run is
/// closed.
#[derive(Default)]
pub(super) struct Links {
    map: BTreeMap<PeerKey, Link>,
    waiting: Vec<Waker>,
}

/// The answer to a connection that wants to carry a link.
pub(super) enum Claim {
    Carry(Link),
    /// Ask again after a wake.
    Wait,
    /// Another connection carries the link.
    Spare,
    /// A later run of the peer is connected.
    Stale(u64),
}

impl Hub {
    pub(super) fn hello(&self, class: Class) -> Hello {
        let observer = self.observer && class == Class::Control;
        let class = if observer { Class::Observer } else { class };
        Hello {
            versions: self.versions.clone(),
            features: self.features,
            class,
            boot: self.me.boot,
            address: self.address.get().cloned().unwrap_or_default(),
        }
    }

    pub(super) fn message_bytes_max(&self, lane: Lane) -> usize {
        match lane {
            Lane::Control | Lane::Call => self.limits.message_bytes_max,
            Lane::Bulk => self.limits.bulk_message_bytes_max,
        }
    }

    /// The largest message that may arrive on a lane. A node that does not listen gets bulk messages as calls.
    pub(super) fn received_bytes_max(&self, lane: Lane) -> usize {
        let takes_bulk = lane == Lane::Call && self.address.get().is_none();
        let bulk = if takes_bulk { self.limits.bulk_message_bytes_max } else { 0 };
        self.message_bytes_max(lane).max(bulk)
    }

    /// Of two nodes, the one with the smaller key chooses the control connection to use.
    pub(super) fn chooses(&self, peer: &PeerKey) -> bool {
        self.me.key < *peer
    }

    /// A control connection wants to carry the link with `node`. `chosen` says that the peer,
    /// whose choice it is, chose this connection: one that is still here is over for the peer.
    pub(super) fn claim_control(
        self: &Arc<Self>,
        node: NodeId,
        address: Option<String>,
        hello: &Hello,
        chosen: bool,
        task_waker: &Arc<AtomicWaker>,
        waker: &Waker,
    ) -> Claim {
        let mut links = self.links();
        let Some(link) = links.map.get(&node.key).cloned() else {
            let link = Link::new(Arc::clone(self), node, address, hello);
            link.attach(task_waker);
            links.map.insert(node.key, link.clone());
            links.wake();
            return Claim::Carry(link);
        };
        if link.node().boot > node.boot {
            return Claim::Stale(link.node().boot);
        }
        if link.is_open() && link.node().boot == node.boot && !chosen {
            return Claim::Spare;
        }
        links.wait(waker);
        drop(links);
        // The last messages of a retired link must still be delivered (N-9).
        if !link.is_retired() {
            link.close(End::Cut);
        }
        Claim::Wait
    }

    /// A bulk connection wants to carry its part of the link with `node`.
    pub(super) fn claim_bulk(
        &self,
        node: NodeId,
        task_waker: &Arc<AtomicWaker>,
        waker: &Waker,
    ) -> Claim {
        let mut links = self.links();
        match links.map.get(&node.key) {
            Some(link) if link.node().boot > node.boot => Claim::Stale(link.node().boot),
            Some(link) if link.node() == node && link.attach(task_waker) => {
                Claim::Carry(link.clone())
            }
            _ => {
                links.wait(waker);
                Claim::Wait
            }
        }
    }

    pub(super) fn release(&self, link: &Link) {
        let mut links = self.links();
        let key = link.node().key;
        if links.map.get(&key).is_some_and(|held| held.is(link)) {
            links.map.remove(&key);
        }
        links.wake();
        drop(links);
        self.released.notify_waiters();
    }

    /// Whether a link with the peer exists. If not, wakes when links change.
    pub(super) fn is_linked(&self, peer: &PeerKey, waker: &Waker) -> bool {
        let mut links = self.links();
        let linked = links.map.contains_key(peer);
        if !linked {
            links.wait(waker);
        }
        linked
    }

    /// Counts and logs a violation for which a connection is closed.
    pub(super) fn note_violation(&self, peer: PeerKey, violation: &Violation, terms: Terms) {
        count(&self.counters.violations, 1);
        tracing::warn!(target: "mobula::net", %peer, %violation, %terms, "the peer violated the protocol: connection closed");
    }

    /// Records a protocol violation of a member (ST-1).
    pub(super) fn strike(&self, peer: PeerKey) {
        if self.strikes().strike(peer, Instant::now()) {
            count(&self.counters.quarantined, 1);
            tracing::warn!(target: "mobula::net", %peer, "a member violated the protocol too often and is quarantined: check its version, or revoke it");
            if let Some(link) = self.link(&peer) {
                link.close(End::Cut);
            }
        }
    }

    /// Whether a member is in quarantine.
    pub(super) fn is_out(&self, peer: &PeerKey) -> bool {
        self.strikes().is_out(peer, Instant::now())
    }

    pub(super) fn strikes(&self) -> MutexGuard<'_, Strikes> {
        self.strikes.lock()
    }

    pub(super) fn link(&self, peer: &PeerKey) -> Option<Link> {
        self.links().map.get(peer).cloned()
    }

    /// The open link with a node. Observers are not nodes.
    pub(super) fn open_link(&self, peer: &PeerKey) -> Option<Link> {
        self.link(peer).filter(|link| link.is_open() && !link.terms().observer)
    }

    pub(super) fn all_links(&self) -> Vec<Link> {
        self.links().map.values().cloned().collect()
    }

    /// Closes all links, also those that peers open meanwhile, and waits until none is left.
    pub(super) async fn close_all(&self) {
        let mut released = std::pin::pin!(self.released.notified());
        loop {
            released.as_mut().enable();
            let links = self.all_links();
            if links.is_empty() {
                return;
            }
            links.iter().for_each(|link| link.close(End::Leave));
            released.as_mut().await;
            released.set(self.released.notified());
        }
    }

    /// Returns the peers whose links have to be closed.
    pub(super) fn admit_only(&self, side: Option<Vec<PeerKey>>) -> Vec<PeerKey> {
        self.strikes().side = side;
        let mut peers = Vec::from_iter(self.links().map.keys().copied());
        peers.retain(|peer| self.is_out(peer));
        peers
    }

    fn links(&self) -> MutexGuard<'_, Links> {
        self.links.lock()
    }
}

impl fmt::Debug for Hub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Hub({})", self.me)
    }
}

impl Links {
    fn wait(&mut self, waker: &Waker) {
        if !self.waiting.iter().any(|kept| kept.will_wake(waker)) {
            self.waiting.push(waker.clone());
        }
    }

    fn wake(&mut self) {
        self.waiting.drain(..).for_each(Waker::wake);
    }
}

/// Counters of admission and traffic.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) denied: AtomicU64,
    pub(super) crowded: AtomicU64,
    pub(super) throttled: AtomicU64,
    pub(super) violations: AtomicU64,
    pub(super) quarantined: AtomicU64,
    pub(super) frames: AtomicU64,
}

/// The values of a node's admission and traffic counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// Connections refused because the peer is not a member, or no longer.
    pub denied: u64,
    /// Connections refused because too many were waiting for admission, or one peer had too many.
    pub crowded: u64,
    /// Connections refused because an address or network exceeded its rate limit.
    pub throttled: u64,
    /// Connections closed because the peer violated the protocol.
    pub violations: u64,
    /// How often a member was quarantined for repeated protocol violations.
    pub quarantined: u64,
    /// Decoded frames.
    pub frames: u64,
}

impl Counters {
    pub(super) fn read(&self) -> Counts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counts {
            denied: read(&self.denied),
            crowded: read(&self.crowded),
            throttled: read(&self.throttled),
            violations: read(&self.violations),
            quarantined: read(&self.quarantined),
            frames: read(&self.frames),
        }
    }
}

pub(super) fn count(counter: &AtomicU64, more: u64) {
    counter.fetch_add(more, Ordering::Relaxed);
}
