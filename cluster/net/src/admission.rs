//! Admission of connections: which peers may connect, how many at a time, and the outcome of dials.
//!
//! A connection passes three checks. Before any cryptography, its address must be within the rate
//! limit, and fewer than `pending_max` inbound connections may be waiting. Once the keys are
//! proved, and before any protocol is offered, the key must belong to a possible member with few
//! enough connections. The handler then checks the certificate, unless the node uses an allowlist,
//! and the hello.

use std::{
    collections::{BTreeMap, VecDeque},
    error::Error,
    hash::{BuildHasher, RandomState},
    io,
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, Weak},
    task::{Context, Poll},
    time::Instant,
};

use libp2p::{
    Multiaddr, PeerId,
    core::{Endpoint, transport::PortUse},
    multiaddr::Protocol,
    swarm::{
        CloseConnection, ConnectionDenied, ConnectionId, DialError, FromSwarm, NetworkBehaviour,
        ToSwarm,
        dial_opts::{DialOpts, PeerCondition},
    },
};
use mobula_actors::id::PeerKey;
use tokio::sync::mpsc;

use super::{
    DialOutcome, NetError,
    access::identity::{peer_id, peer_key},
    handler::{DialInProgress, HandlerEvent, LaneHandler, Origin},
    hello::Class,
    hub::{Command, Hub, count},
    limits::CIRCUIT_DIALS_MAX,
    slots::{InboundSlots, SlotDenied},
};

pub(super) struct Admission {
    hub: Arc<Hub>,
    commands: mpsc::Receiver<Command>,
    /// Inbound connections whose peers are not admitted yet.
    slots: InboundSlots,
    /// Established connections of each peer.
    held: BTreeMap<PeerKey, usize>,
    dials: BTreeMap<ConnectionId, Dial>,
    /// Dials whose connection is established, and whose handler has yet to report the outcome.
    joining: BTreeMap<PeerKey, Weak<DialInProgress>>,
    /// The addresses of circuits through the connected relays.
    pub(super) relays: Vec<Multiaddr>,
    /// The members that wait for their turn to be dialled through a relay, each at most once.
    circuits: VecDeque<PeerKey>,
    out: VecDeque<ToSwarm<!, !>>,
}

struct Dial {
    /// `None` if any member may answer.
    key: Option<PeerKey>,
    class: Class,
    address: String,
}

#[derive(Debug, thiserror::Error)]
enum DenyReason {
    #[error("too many connections")]
    TooManyConnections,
    #[error("too many recent connections from that address or network")]
    RateLimited,
    #[error("the key is not on the allowlist, or has been revoked")]
    NotMember,
    #[error("the member violated the protocol too often")]
    Quarantined,
}

impl Admission {
    pub(super) fn new(hub: Arc<Hub>, commands: mpsc::Receiver<Command>) -> Self {
        let slots = InboundSlots::new(hub.limits.pending_max);
        Self {
            hub,
            commands,
            slots,
            held: BTreeMap::new(),
            dials: BTreeMap::new(),
            joining: BTreeMap::new(),
            relays: Vec::new(),
            circuits: VecDeque::new(),
            out: VecDeque::new(),
        }
    }

    fn admit(&self, peer: &PeerId) -> Result<PeerKey, ConnectionDenied> {
        let member = peer_key(peer).filter(|key| self.hub.membership.may_be_member(key));
        let Some(key) = member else {
            count(&self.hub.counters.denied, 1);
            return Err(ConnectionDenied::new(DenyReason::NotMember));
        };
        if self.hub.is_out(&key) {
            count(&self.hub.counters.denied, 1);
            return Err(ConnectionDenied::new(DenyReason::Quarantined));
        }
        let held = self.held.get(&key).copied().unwrap_or(0);
        if held >= self.hub.limits.connections_per_peer_max {
            return Err(self.too_many_connections());
        }
        Ok(key)
    }

    fn too_many_connections(&self) -> ConnectionDenied {
        count(&self.hub.counters.crowded, 1);
        ConnectionDenied::new(DenyReason::TooManyConnections)
    }

    fn command(&mut self, command: Command) {
        match command {
            Command::Dial(key, address) if address.is_empty() => self.queue_circuit(key),
            Command::Dial(key, address) => self.dial(key, Class::Control, address),
            Command::DialBulk(key, address) => self.dial(key, Class::Bulk, address),
            Command::DialAddress(address) => self.dial_address(address),
        }
    }

    fn queue_circuit(&mut self, key: PeerKey) {
        if !self.circuits.contains(&key) {
            self.circuits.push_back(key);
        }
    }

    fn dial_circuits(&mut self) {
        while let Some(&key) = self.circuits.front()
            && self.dials.values().filter(|it| it.address.is_empty()).count() < CIRCUIT_DIALS_MAX
        {
            self.circuits.pop_front();
            self.dial(key, Class::Control, String::new());
        }
    }

    fn dial(&mut self, key: PeerKey, class: Class, address: String) {
        if self.is_redundant(key, class) {
            return;
        }
        let (to, problem) = if address.is_empty() {
            (self.any_relay(), "it does not listen, and no relay is connected")
        } else {
            (parse_address(&address, &key).ok(), "the address is malformed")
        };
        let (Some(peer), Some(to)) = (peer_id(&key), to) else {
            return self.dial_ended(key, class, DialOutcome::Other(problem.into()));
        };
        let opts = DialOpts::peer_id(peer)
            .condition(PeerCondition::Always)
            .addresses(vec![to])
            .allocate_new_port()
            .build();
        self.dials.insert(opts.connection_id(), Dial { key: Some(key), class, address });
        self.out.push_back(ToSwarm::Dial { opts });
    }

    /// A random choice spreads the load, and lets a later dial avoid a relay that has failed.
    fn any_relay(&self) -> Option<Multiaddr> {
        let order = RandomState::new();
        self.relays.iter().min_by_key(|relay| order.hash_one(relay)).cloned()
    }

    /// Whether the outcome of an earlier dial, or a link that has just opened, answers this dial too.
    fn is_redundant(&self, key: PeerKey, class: Class) -> bool {
        let is_joining = || self.joining.get(&key).is_some_and(|dial| dial.strong_count() > 0);
        self.dials.values().any(|dial| (dial.key, dial.class) == (Some(key), class))
            || class == Class::Control && (is_joining() || self.hub.open_link(&key).is_some())
    }

    fn dial_address(&mut self, address: String) {
        let is_dialled = self.dials.values().any(|dial| dial.address == address);
        let Some(to) = address.parse().ok().filter(|_| !is_dialled) else { return };
        let opts = DialOpts::unknown_peer_id().address(to).allocate_new_port().build();
        let dial = Dial { key: None, class: Class::Control, address };
        self.dials.insert(opts.connection_id(), dial);
        self.out.push_back(ToSwarm::Dial { opts });
    }

    fn dial_ended(&self, key: PeerKey, class: Class, outcome: DialOutcome) {
        match class {
            Class::Control | Class::Observer => self.hub.inbound.dial_outcome(key, outcome),
            Class::Bulk => {
                if let Some(link) = self.hub.link(&key) {
                    link.bulk_ended();
                }
            }
        }
    }

    fn closed(&mut self, peer: &PeerId) {
        let Some(key) = peer_key(peer) else { return };
        if let Some(held) = self.held.get_mut(&key) {
            *held = held.saturating_sub(1);
            if *held == 0 {
                self.held.remove(&key);
            }
        }
    }
}

impl NetworkBehaviour for Admission {
    type ConnectionHandler = LaneHandler;
    type ToSwarm = !;

    fn handle_pending_inbound_connection(
        &mut self,
        id: ConnectionId,
        _: &Multiaddr,
        from: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        let from = host(from).unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        self.slots.enter(id, from, Instant::now()).map_err(|why| match why {
            SlotDenied::Full => self.too_many_connections(),
            SlotDenied::RateLimited => {
                count(&self.hub.counters.throttled, 1);
                ConnectionDenied::new(DenyReason::RateLimited)
            }
        })
    }

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<LaneHandler, ConnectionDenied> {
        let key = self.admit(&peer)?;
        if !self.hub.membership.by_certificate() {
            self.slots.admitted(id, Instant::now());
        }
        Ok(LaneHandler::new(Arc::clone(&self.hub), key, Origin::Accepted))
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<LaneHandler, ConnectionDenied> {
        let key = self.admit(&peer)?;
        let dial = self.dials.remove(&id);
        let Dial { class, address, .. } =
            dial.ok_or_else(|| ConnectionDenied::new(DenyReason::NotMember))?;
        let mut handler =
            LaneHandler::new(Arc::clone(&self.hub), key, Origin::Dialed { class, address });
        if class == Class::Control {
            self.joining.retain(|_, dial| dial.strong_count() > 0);
            self.joining.insert(key, handler.track_dial());
        }
        Ok(handler)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::ConnectionEstablished(established) => {
                if let Some(key) = peer_key(&established.peer_id) {
                    let held = self.held.entry(key).or_default();
                    *held = held.saturating_add(1);
                }
            }
            FromSwarm::ConnectionClosed(closed) => {
                self.slots.leave(closed.connection_id);
                self.closed(&closed.peer_id);
            }
            FromSwarm::ListenFailure(failed) => {
                self.slots.leave(failed.connection_id);
            }
            FromSwarm::DialFailure(failed) => {
                let Some(dial) = self.dials.remove(&failed.connection_id) else { return };
                let outcome = outcome(failed.error);
                match dial.key {
                    Some(key) => self.dial_ended(key, dial.class, outcome),
                    None => tracing::debug!(
                        target: "mobula::net", address = dial.address, ?outcome,
                        "could not connect to a node to join"
                    ),
                }
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(
        &mut self,
        peer_id: PeerId,
        id: ConnectionId,
        event: HandlerEvent,
    ) {
        match event {
            HandlerEvent::Admitted => {
                self.slots.admitted(id, Instant::now());
            }
            HandlerEvent::Close => {
                let connection = CloseConnection::One(id);
                self.out.push_back(ToSwarm::CloseConnection { peer_id, connection });
            }
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<Self::ToSwarm, !>> {
        loop {
            self.dial_circuits();
            if let Some(action) = self.out.pop_front() {
                return Poll::Ready(action);
            }
            match self.commands.poll_recv(cx) {
                Poll::Ready(Some(command)) => self.command(command),
                Poll::Ready(None) | Poll::Pending => return Poll::Pending,
            }
        }
    }
}

/// An address of the forms `/ip4/…/tcp/…` and `/ip6/…/tcp/…`, with or without the peer's name.
pub(super) fn parse_address(text: &str, key: &PeerKey) -> Result<Multiaddr, NetError> {
    let malformed = || NetError::Address { address: text.chars().take(64).collect() };
    let address: Multiaddr = text.parse().map_err(|_| malformed())?;
    let parts: Vec<Protocol<'_>> = address.iter().collect();
    match parts.as_slice() {
        [Protocol::Ip4(_) | Protocol::Ip6(_), Protocol::Tcp(_)] => Ok(address),
        [Protocol::Ip4(_) | Protocol::Ip6(_), Protocol::Tcp(_), Protocol::P2p(name)]
            if peer_key(name) == Some(*key) =>
        {
            Ok(address)
        }
        _ => Err(malformed()),
    }
}

/// The IP address at the front.
pub(super) fn host(address: &Multiaddr) -> Option<IpAddr> {
    match address.iter().next() {
        Some(Protocol::Ip4(host)) => Some(host.into()),
        Some(Protocol::Ip6(host)) => Some(host.into()),
        _ => None,
    }
}

/// Whether it is an address of this host only.
pub(super) fn is_loopback(address: &str) -> bool {
    let parsed = address.parse::<Multiaddr>().ok();
    parsed.as_ref().and_then(host).is_some_and(|host| host.is_loopback())
}

/// Splits an address with a key (`/ip4/…/tcp/…/p2p/…`) into the key and the whole.
pub(super) fn split_address(text: &str) -> Result<(PeerKey, String), NetError> {
    let malformed = || NetError::Seed { address: text.chars().take(64).collect() };
    let address: Multiaddr = text.parse().map_err(|_| malformed())?;
    let key = match address.iter().last() {
        Some(Protocol::P2p(name)) => peer_key(&name).ok_or_else(malformed)?,
        _ => return Err(malformed()),
    };
    parse_address(text, &key).map(|_| (key, text.to_owned()))
}

fn outcome(error: &DialError) -> DialOutcome {
    match error {
        DialError::WrongPeerId { .. } | DialError::LocalPeerId { .. } => DialOutcome::WrongKey,
        DialError::Denied { .. } => DialOutcome::Denied,
        DialError::Transport(attempts) => {
            let kinds = || attempts.iter().filter_map(|(_, error)| io_kind(error));
            if kinds().any(|kind| kind == io::ErrorKind::ConnectionRefused) {
                DialOutcome::Refused
            } else if kinds().any(|kind| kind == io::ErrorKind::TimedOut) {
                DialOutcome::TimedOut
            } else {
                DialOutcome::Other(error.to_string())
            }
        }
        other => DialOutcome::Other(other.to_string()),
    }
}

/// The kind of the innermost I/O error. `io::Error::source` skips the error that it wraps.
fn io_kind(error: &(dyn Error + 'static)) -> Option<io::ErrorKind> {
    let mut found = None;
    let mut next = Some(error);
    while let Some(error) = next {
        let io = error.downcast_ref::<io::Error>();
        if let Some(io) = io.filter(|io| io.kind() != io::ErrorKind::Other) {
            found = Some(io.kind());
        }
        let wrapped = io.and_then(io::Error::get_ref);
        next = match wrapped {
            Some(wrapped) => Some(wrapped),
            None => error.source(),
        };
    }
    found
}
