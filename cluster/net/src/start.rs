//! Assembles libp2p: TCP, Noise, yamux, and a swarm with admission control.

use std::{
    error::Error,
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::{FutureExt, StreamExt, future::BoxFuture};
use libp2p::{
    Multiaddr, PeerId, Swarm, Transport,
    core::{
        muxing::StreamMuxerBox,
        transport::{Boxed, timeout::TransportTimeout, timeout::TransportTimeoutError},
    },
    multiaddr::Protocol,
    swarm,
    swarm::{NetworkBehaviour, SwarmEvent},
};
use mobula_actors::id::NodeId;
use socket2::{Domain, Socket, Type};
use tokio::sync::{Notify, mpsc, oneshot};

use super::{
    Identity, Inbound, Membership, Net, NetConfig, NetError,
    admission::{Admission, host, is_loopback, parse_address},
    buffers::keep_freed_frames,
    direct::connect,
    gateway::target_of,
    hedge::HedgedTcp,
    hello::feature,
    hub::{Command, Counters, Hub},
    limits::{CIRCUITS_MAX, COMMANDS_MAX, NEGOTIATING_STREAMS_MAX, REREAD_INTERVAL},
    muxer::Yamux,
    noise,
    pace::Paced,
    upgrade::{negotiate, upgrade},
};

/// Largest `message_bytes_max` and `bulk_message_bytes_max`.
const MESSAGE_BYTES_LIMIT: usize = 16 << 20;
const BULK_MESSAGE_BYTES_LIMIT: usize = (16 << 20) + (64 << 10);

pub(super) type Secured = Boxed<(PeerId, StreamMuxerBox)>;

/// Boxed, so that libp2p is compiled in this crate and not in each one that awaits the start.
#[inline(never)]
pub(super) fn start(
    config: NetConfig,
    inbound: Arc<dyn Inbound>,
) -> BoxFuture<'static, Result<Net, NetError>> {
    Box::pin(start_swarm(config, inbound))
}

async fn start_swarm(config: NetConfig, inbound: Arc<dyn Inbound>) -> Result<Net, NetError> {
    check_options(&config)?;
    check(&config)?;
    config.membership.check_own(&config.identity.peer_key())?;
    #[cfg(feature = "simulation")]
    if let Some(network) = config.memory_network.clone() {
        return crate::memory::start(&config, network, inbound);
    }
    let has_circuits = config.relay || uses_relays(&config);
    let (relay_feature, circuits_max) =
        if has_circuits { (feature::RELAY, CIRCUITS_MAX) } else { (0, 0) };
    let (hub, queue) = new_hub(&config, relay_feature, inbound);
    let muxer = Yamux { slow_heartbeats: Arc::clone(&hub.slow_heartbeats), circuits_max };
    keep_freed_frames();
    let admission = Admission::new(Arc::clone(&hub), queue);
    #[cfg(feature = "relay")]
    if has_circuits {
        let tcp = transport(muxer.clone(), &config, hub.clone());
        let (transport, relaying) = crate::relay::add(&config, muxer, tcp, admission);
        return run(&config, hub, transport, relaying).await;
    }
    run(&config, hub.clone(), transport(muxer, &config, hub), admission).await
}

/// Returns the hub of a node, and the queue of what it asks the swarm to do.
pub(super) fn new_hub(
    config: &NetConfig,
    more_features: u64,
    inbound: Arc<dyn Inbound>,
) -> (Arc<Hub>, mpsc::Receiver<Command>) {
    let (commands, queue) = mpsc::channel(COMMANDS_MAX);
    let hub = Arc::new(Hub {
        me: NodeId { key: config.identity.peer_key(), boot: config.boot },
        observer: config.observer,
        versions: config.versions.clone(),
        features: config.features | config.own_features | more_features,
        identity: config.identity.clone(),
        gateway: config.gateway,
        // A runtime without an I/O driver is recognized by a panic.
        actors: config.actors.clone().filter(|_| cfg!(panic = "unwind")).into(),
        direct_dials: Default::default(),
        address: OnceLock::new(),
        limits: config.limits.clone(),
        membership: config.membership.clone(),
        inbound,
        commands,
        slow_heartbeats: Arc::default(),
        buffers: Arc::default(),
        counters: Counters::default(),
        links: parking_lot::Mutex::default(),
        strikes: parking_lot::Mutex::default(),
        released: Notify::new(),
    });
    (hub, queue)
}

async fn run(
    config: &NetConfig,
    hub: Arc<Hub>,
    transport: Secured,
    behaviour: impl NetworkBehaviour<ToSwarm = !> + Send,
) -> Result<Net, NetError> {
    let announced = config.announce.as_deref();
    let announced = announced.map(|address| announce(address, &config.identity)).transpose()?;
    let me = config.identity.keypair().public().to_peer_id();
    // Zero: a connection whose handler is done closes in the same poll.
    let settings = swarm::Config::with_tokio_executor()
        .with_max_negotiating_inbound_streams(NEGOTIATING_STREAMS_MAX)
        .with_idle_connection_timeout(Duration::ZERO);
    let mut swarm = Swarm::new(transport, behaviour, me, settings);
    let mut addresses = match &config.listen {
        Some(address) => listen(&mut swarm, address).await?,
        None => Vec::new(),
    };
    #[cfg(feature = "mdns")]
    let mdns = if config.mdns {
        let failed = |why: io::Error| NetError::Setting { name: "mdns", why: why.to_string() };
        Some(crate::mdns::Mdns::start(me, &addresses).await.map_err(failed)?)
    } else {
        None
    };
    addresses.splice(..0, announced);
    if let Some(first) = addresses.first() {
        let _ = hub.address.set(first.clone());
    }
    let (stop, stopped) = oneshot::channel();
    let membership = hub.membership.clone();
    let swarm = tokio::spawn(async move {
        tokio::select! {
            () = drive(swarm, stopped) => {}
            () = reread(membership) => {}
        }
    });
    Ok(Net {
        hub,
        addresses,
        stop,
        swarm,
        uses_relays: uses_relays(config),
        #[cfg(feature = "mdns")]
        mdns,
    })
}

async fn drive(
    mut swarm: Swarm<impl NetworkBehaviour<ToSwarm = !>>,
    mut stopped: oneshot::Receiver<()>,
) {
    loop {
        tokio::select! {
            _ = &mut stopped => return,
            event = swarm.select_next_some() => tracing::trace!(target: "mobula::net", ?event, "swarm"),
        }
    }
}

/// Reads the membership files again at intervals, if there are any.
async fn reread(membership: Membership) {
    let mut interval = tokio::time::interval(REREAD_INTERVAL);
    let mut failed = false;
    while membership.has_files() {
        interval.tick().await;
        let again = membership.clone();
        let read = tokio::task::spawn_blocking(move || again.reload()).await;
        match read {
            Ok(Ok(new)) => {
                if new {
                    tracing::info!(target: "mobula::net", "changed membership files were read and are in use");
                }
                failed = false;
            }
            // Logged once for each unreadable change, not once a second.
            Ok(Err(why)) if !failed => {
                tracing::warn!(target: "mobula::net", %why, "cannot read the changed membership files: the previous contents stay in use");
                failed = true;
            }
            _ => {}
        }
    }
    std::future::pending().await
}

fn check(config: &NetConfig) -> Result<(), NetError> {
    let within = |name, value: usize, max| {
        if (1..=max).contains(&value) { Ok(()) } else { Err(NetError::Limit { name, max }) }
    };
    let limits = &config.limits;
    let beat = usize::try_from(limits.heartbeat.as_millis()).unwrap_or(usize::MAX);
    let bulk = limits.bulk_message_bytes_max;
    within("message_bytes_max", limits.message_bytes_max, MESSAGE_BYTES_LIMIT)?;
    within("bulk_message_bytes_max", bulk, BULK_MESSAGE_BYTES_LIMIT)?;
    within("lane_bytes_max", limits.lane_bytes_max, 1 << 30)?;
    within("lane_messages_max", limits.lane_messages_max, 1 << 20)?;
    within("pending_max", limits.pending_max, 1024)?;
    within("connections_per_peer_max", limits.connections_per_peer_max, 16)?;
    within("heartbeat in ms", beat, 60_000)?;
    match &config.listen {
        Some(address) if config.membership.is_empty() && !is_loopback(address) => {
            Err(NetError::Open { address: address.clone() })
        }
        _ => Ok(()),
    }
}

/// Refuses the options for relays and mDNS where they would have no effect.
fn check_options(config: &NetConfig) -> Result<(), NetError> {
    let NetConfig { relay, relayed, mdns, .. } = *config;
    let has_address = config.listen.is_some() || config.announce.is_some();
    let is_off_lan =
        config.listen.as_ref().is_some_and(|it| is_loopback(it) || it.starts_with("/ip6"));
    let (has_relay, has_mdns) = (cfg!(feature = "relay"), cfg!(feature = "mdns"));
    let problems = [
        ("relay", relay && !has_relay, "build with the feature `relay`"),
        ("relayed", relayed && !has_relay, "build with the feature `relay`"),
        ("mdns", mdns && !has_mdns, "build with the feature `mdns`"),
        ("relay", relay && config.listen.is_none(), "give the node an address to listen on"),
        ("relayed", relayed && has_address, "remove the address to listen on or to announce"),
        ("mdns", mdns && is_off_lan, "listen on an IPv4 address of the local network"),
    ];
    let problem = problems.into_iter().find(|(_, applies, _)| *applies);
    problem.map_or(Ok(()), |(name, _, why)| Err(NetError::Setting { name, why: why.into() }))
}

fn uses_relays(config: &NetConfig) -> bool {
    config.relayed || config.observer && cfg!(feature = "relay")
}

/// TCP without Nagle, sealed, yamux. All errors are I/O errors, timeouts of kind `TimedOut`.
///
/// An inbound direct connection counts against the limits of the swarm until its link has taken it.
fn transport(muxer: Yamux, config: &NetConfig, hub: Arc<Hub>) -> Secured {
    let tcp = HedgedTcp::new(config.gateway);
    let tcp = TransportTimeout::with_outgoing_timeout(tcp, config.limits.dial_timeout);
    let upgraded =
        tcp.map_err(|error| SocketError(timed_out(error))).and_then(|mut socket, end| async move {
            let dials = end.is_dialer();
            let protocols: &[_] =
                if dials { &[noise::PROTOCOL] } else { &[noise::PROTOCOL, connect::PROTOCOL] };
            if negotiate(&mut socket, protocols, dials).await? == connect::PROTOCOL {
                connect::accept(&hub, socket).await?;
                return Err(io::Error::other("the connection has left the swarm as a direct one"));
            }
            upgrade(Paced::new(socket), hub.identity.clone(), muxer, dials).await
        });
    with_timeout(upgraded.boxed(), config)
}

/// Adds the handshake, encryption and substreams to circuits.
#[cfg(feature = "relay")]
pub(super) fn secure<T>(plain: T, muxer: Yamux, config: &NetConfig) -> Secured
where
    T: Transport<Dial: Send, ListenerUpgrade: Send, Error: Send + Sync> + Send + Unpin + 'static,
    T::Output: futures::AsyncRead + futures::AsyncWrite + Send + Unpin,
{
    let identity = config.identity.clone();
    let upgraded = plain.and_then(|mut circuit, end| async move {
        negotiate(&mut circuit, &[noise::PROTOCOL], end.is_dialer()).await?;
        upgrade(circuit, identity, muxer, end.is_dialer()).await
    });
    with_timeout(upgraded.boxed(), config)
}

fn with_timeout(transport: Secured, config: &NetConfig) -> Secured {
    TransportTimeout::new(transport, config.limits.handshake_timeout).map_err(timed_out).boxed()
}

/// Keeps the system's error findable: the layers above forward `source` and hide the error itself.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct SocketError(#[source] io::Error);

fn timed_out(error: TransportTimeoutError<io::Error>) -> io::Error {
    match error {
        TransportTimeoutError::Timeout => io::ErrorKind::TimedOut.into(),
        TransportTimeoutError::TimerError(error) | TransportTimeoutError::Other(error) => error,
    }
}

/// Listens and waits for the first address, takes those that are known with it.
async fn listen(
    swarm: &mut Swarm<impl NetworkBehaviour>,
    address: &str,
) -> Result<Vec<String>, NetError> {
    let failed = |why: String| NetError::Listen { address: address.to_owned(), why };
    let to: Multiaddr = address
        .parse()
        .ok()
        .filter(|parsed| host(parsed).is_some())
        .ok_or_else(|| NetError::Address { address: address.to_owned() })?;
    refuse_taken(&to).map_err(|error| failed(error.to_string()))?;
    swarm.listen_on(to).map_err(|error| failed(reason(&error)))?;
    let mut found = Vec::new();
    let mut event = Some(swarm.select_next_some().await);
    while let Some(seen) = event {
        match seen {
            SwarmEvent::NewListenAddr { address, .. } => found.push(address),
            SwarmEvent::ListenerClosed { reason: Err(error), .. } => {
                return Err(failed(reason(&error)));
            }
            SwarmEvent::ListenerError { error, .. } => return Err(failed(reason(&error))),
            _ => {}
        }
        event = if found.is_empty() {
            Some(swarm.select_next_some().await)
        } else {
            swarm.select_next_some().now_or_never()
        };
    }
    found.sort_by_key(|address| host(address).is_none_or(|host| host.is_loopback()));
    let me = *swarm.local_peer_id();
    Ok(found.into_iter().map(|address| address.with(Protocol::P2p(me)).to_string()).collect())
}

/// The first error that says something: those of libp2p that wrap another one can be empty.
fn reason(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    causes.map(ToString::to_string).find(|text| !text.is_empty()).unwrap_or_default()
}

/// An address that is given to others, with the node's key.
pub(super) fn announce(address: &str, identity: &Identity) -> Result<String, NetError> {
    let peer = identity.keypair().public().to_peer_id();
    let malformed = |_| NetError::Address { address: address.chars().take(64).collect() };
    let named = parse_address(address, &identity.peer_key())?.with_p2p(peer);
    named.map(|named| named.to_string()).map_err(malformed)
}

/// libp2p sets `SO_REUSEPORT`, with which two nodes would silently share a port. A plain bind shows
/// whether another process already listens there. As in libp2p, an IPv6 address is for IPv6 only.
fn refuse_taken(address: &Multiaddr) -> io::Result<()> {
    let Some(address) = target_of(address).filter(|it| it.port() != 0) else { return Ok(()) };
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    // Connections of a node that has just ended do not count. On Windows it would share the port.
    #[cfg(unix)]
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(1)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_port_that_is_taken_for_ipv4_is_free_for_ipv6() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let refused = |host| refuse_taken(&format!("{host}/tcp/{port}").parse().unwrap()).is_err();
        assert!(refused("/ip4/127.0.0.1") && refused("/ip4/0.0.0.0"));
        let has_ipv6 = TcpListener::bind("[::1]:0").is_ok();
        assert!(!has_ipv6 || !refused("/ip6/::"));
    }
}
