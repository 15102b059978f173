//! Finds peers on the local network by multicast DNS, and dials those that the node does not know.
//!
//! Invariant **MD-1**: an announcement only suggests an address. Whoever answers there is admitted as
//! always, and a failed dial says nothing about the member that was named.

use std::{
    collections::HashMap,
    future::poll_fn,
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use libp2p::{
    Multiaddr, PeerId,
    core::transport::ListenerId,
    swarm::{FromSwarm, NetworkBehaviour, NewListenAddr, ToSwarm},
};
use libp2p_mdns::{Config, Event, tokio::Behaviour};
use mobula_actors::ExponentialBackoff;
use mobula_actors::id::PeerKey;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{
    admission::split_address,
    hub::{Command, Hub},
};

const QUERY_INTERVAL: Duration = Duration::from_secs(5);
/// How long others remember the announcement of this node.
const TTL: Duration = Duration::from_secs(30);
/// With more announcements than this, all are forgotten and the search starts again.
const FOUND_MAX: usize = 4096;
/// One member is enough to join, so few addresses are dialled at a time.
const DIALS_PER_ROUND: usize = 4;
/// The pause between dials of one address doubles, because it may belong to another cluster.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// A running search. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct Mdns {
    found: Arc<Found>,
    _stop: oneshot::Sender<!>,
}

type Found = Mutex<HashMap<Multiaddr, Candidate>>;

#[derive(Debug)]
struct Candidate {
    key: PeerKey,
    dialled: Instant,
    pause: Duration,
}

struct Search {
    me: PeerId,
    addresses: Vec<Multiaddr>,
    found: Arc<Found>,
    started: Option<oneshot::Sender<io::Result<()>>>,
}

impl Mdns {
    /// Announces the addresses at which this node listens, and collects those of others.
    pub(super) async fn start(me: PeerId, addresses: &[String]) -> io::Result<Self> {
        let addresses = addresses.iter().filter_map(|address| address.parse().ok());
        let addresses = addresses.map(|address| without_key(&address)).collect();
        let ((stop, stopped), (started, outcome)) = (oneshot::channel(), oneshot::channel());
        let found = Arc::<Found>::default();
        let search = Search { me, addresses, found: Arc::clone(&found), started: Some(started) };
        std::thread::Builder::new().name("mobula-mdns".into()).spawn(|| search.run(stopped))?;
        outcome.await.map_err(io::Error::other)??;
        Ok(Self { found, _stop: stop })
    }

    /// Dials some of the wanted peers whose pause is over.
    pub(super) fn dial(&self, hub: &Hub, is_wanted: &dyn Fn(PeerKey) -> bool) {
        let mut found = self.found.lock();
        let due = found.iter_mut().filter(|(_, peer)| {
            peer.dialled.elapsed() >= peer.pause
                && is_wanted(peer.key)
                && hub.membership.may_be_member(&peer.key)
        });
        for (address, peer) in due.take(DIALS_PER_ROUND) {
            let dial = Command::DialAddress(without_key(address).to_string());
            if hub.commands.try_send(dial).is_ok() {
                peer.dialled = Instant::now();
                peer.pause = ExponentialBackoff::new(PAUSE_MIN, PAUSE_MAX).pause_after(peer.pause);
            }
        }
    }
}

impl Search {
    fn run(mut self, stopped: oneshot::Receiver<!>) {
        let Err(why) = self.repeat(stopped) else { return };
        match self.started.take() {
            // The start of the node may have been cancelled.
            Some(started) => drop(started.send(Err(why))),
            None => tracing::error!(target: "mobula::net", %why, "mDNS has stopped"),
        }
    }

    fn repeat(&mut self, mut stopped: oneshot::Receiver<!>) -> io::Result<()> {
        loop {
            // The tasks of libp2p's mDNS outlive their behaviour, and end only with their runtime.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let overflowed = runtime.block_on(async {
                tokio::select! {
                    _ = &mut stopped => None,
                    outcome = self.until_overflow() => Some(outcome),
                }
            });
            let Some(outcome) = overflowed else { return Ok(()) };
            outcome?;
            drop(runtime);
            tracing::warn!(target: "mobula::net", "too many mDNS announcements: forgetting them");
            self.found.lock().clear();
            std::thread::sleep(QUERY_INTERVAL);
        }
    }

    async fn until_overflow(&mut self) -> io::Result<()> {
        let config = Config { ttl: TTL, query_interval: QUERY_INTERVAL, enable_ipv6: false };
        let mut mdns = Behaviour::new(config, self.me)?;
        for addr in &self.addresses {
            let listener_id = ListenerId::next();
            mdns.on_swarm_event(FromSwarm::NewListenAddr(NewListenAddr { listener_id, addr }));
        }
        if let Some(started) = self.started.take() {
            // If the start was cancelled, the search is stopped as well.
            let _ = started.send(Ok(()));
        }
        while mdns.discovered_nodes().len() <= FOUND_MAX {
            if let ToSwarm::GenerateEvent(event) = poll_fn(|cx| mdns.poll(cx)).await {
                self.note(event);
            }
        }
        Ok(())
    }

    fn note(&self, event: Event) {
        match event {
            Event::Discovered(peers) => {
                for (_, address) in peers {
                    // Other programs that use libp2p have other keys and transports.
                    let Ok((key, _)) = split_address(&address.to_string()) else { continue };
                    let peer = Candidate { key, dialled: Instant::now(), pause: Duration::ZERO };
                    self.found.lock().insert(address, peer);
                }
            }
            Event::Expired(peers) => {
                for (_, address) in peers {
                    self.found.lock().remove(&address);
                }
            }
        }
    }
}

fn without_key(address: &Multiaddr) -> Multiaddr {
    address.iter().take(2).collect()
}
