//! Connections between peers that do not listen, through a member that does: libp2p's circuit relay.
//!
//! A relayed node has no address, so gossip never dials it and cannot take a relay's refusal for its
//! death. It connects to every member that listens, and makes a reservation at each relay among them.
//! A circuit is a substream of those control connections. It takes the place of a socket: handshake,
//! encryption and admission are those of any connection.
//!
//! - **RY-1** The relay protocols run only on a connection that carries a link, and end with it.
//! - **RY-2** A circuit has no limit on its bytes or its duration.

mod behaviour;
mod gate;

use std::time::Duration;

use either::Either;
use libp2p::{
    Multiaddr, PeerId, Transport,
    multiaddr::Protocol,
    swarm::{FromSwarm, NetworkBehaviour, behaviour::ExternalAddrConfirmed},
};
use libp2p_relay::{Config, client};

use crate::{
    NetConfig,
    admission::Admission,
    limits::{CIRCUITS_MAX, RELAYED_MAX},
    muxer::Yamux,
    start::{Secured, secure},
};
use behaviour::Relaying;

/// The longest time that the protocol can express.
const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);

/// A relay, or a peer that uses relays.
type Role = Either<libp2p_relay::Behaviour, client::Behaviour>;

/// Adds relaying to the parts of a swarm.
pub(super) fn add(
    config: &NetConfig,
    muxer: Yamux,
    tcp: Secured,
    admission: Admission,
) -> (Secured, Relaying) {
    let me = config.identity.keypair().public().to_peer_id();
    if config.relay {
        return (tcp, Relaying::new(admission, Either::Left(server(me)), config));
    }
    let (circuits, client) = client::new(me);
    let circuits = secure(circuits, Yamux { circuits_max: 0, ..muxer }, config);
    let both = circuits.or_transport(tcp).map(|connection, _| connection.into_inner());
    let both = both.map_err(Either::into_inner).boxed();
    (both, Relaying::new(admission, Either::Right(client), config))
}

fn server(me: PeerId) -> libp2p_relay::Behaviour {
    // The defaults suit a public relay, which ends a circuit after 128 KiB or two minutes.
    let config = Config {
        max_reservations: RELAYED_MAX,
        max_reservations_per_peer: 1,
        reservation_duration: FOREVER,
        reservation_rate_limiters: Vec::new(),
        max_circuits: RELAYED_MAX.saturating_mul(CIRCUITS_MAX),
        max_circuits_per_peer: CIRCUITS_MAX,
        max_circuit_duration: FOREVER,
        max_circuit_bytes: 0,
        circuit_src_rate_limiters: Vec::new(),
    };
    let mut server = libp2p_relay::Behaviour::new(me, config);
    // A reservation must name an address, but members know a relay by its link.
    let addr = &Multiaddr::from(Protocol::P2p(me));
    server.on_swarm_event(FromSwarm::ExternalAddrConfirmed(ExternalAddrConfirmed { addr }));
    server
}
