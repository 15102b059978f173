//! Opens a direct connection.
//!
//! The dialler negotiates [`PROTOCOL`] at the port of the peer, and both prove their keys as on any
//! connection. Then the dialler sends a greeting, which the peer confirms with one byte. The peer keeps the
//! connection until a `SWITCH` with the number from the greeting arrives on the control connection.

use std::io;
use std::sync::atomic::Ordering;
use std::task::{Context, Waker};

use bytes::{Buf, BufMut};
use futures::{AsyncReadExt, AsyncWriteExt};
use libp2p::core::Endpoint;
use libp2p::core::transport::{DialOpts, PortUse};
use libp2p::{Transport, tcp};

use super::socket::Socket;
use crate::access::identity::peer_key;
use crate::admission::parse_address;
use crate::hedge::HedgedTcp;
use crate::hub::{Hub, count};
use crate::link::Link;
use crate::message::Lane;
use crate::noise::{broken, handshake};
use crate::record::Sealed;
use crate::upgrade::negotiate;

pub(crate) const PROTOCOL: &str = "/mobula/direct/1";
const GREETING_BYTES: usize = 18;
const CONFIRMED: [u8; 1] = [1];

/// A direct connection that carries nothing yet.
#[derive(Debug)]
pub(crate) struct Opened {
    pub(crate) lane: Lane,
    /// The dialler numbers its connections in ascending order.
    pub(crate) number: u64,
    pub(super) has_dialled: bool,
    pub(super) socket: Sealed<Socket>,
}

/// The first record of the dialler.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Greeting {
    pub(crate) lane: Lane,
    pub(crate) boot: u64,
    pub(crate) number: u64,
}

/// Dials a direct connection for a lane of `link`. Returns `None` if that fails.
pub(crate) async fn dial(link: Link, lane: Lane) -> Option<Opened> {
    let limits = &link.hub().limits;
    let timeout = limits.dial_timeout.saturating_add(limits.handshake_timeout);
    let dialled = tokio::time::timeout(timeout, try_dial(&link, lane)).await;
    let dialled = dialled.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let report = |why: &io::Error| {
        tracing::debug!(target: "mobula::net", peer = %link.node(), ?lane, %why, "could not open a direct connection");
    };
    dialled.inspect_err(report).ok()
}

async fn try_dial(link: &Link, lane: Lane) -> io::Result<Opened> {
    let (hub, peer) = (link.hub(), link.node().key);
    let address = parse_address(link.address().unwrap_or_default(), &peer).map_err(broken)?;
    let options = DialOpts { role: Endpoint::Dialer, port_use: PortUse::New };
    let mut socket = HedgedTcp::new(hub.gateway).dial(address, options).map_err(broken)?.await?;
    negotiate(&mut socket, &[PROTOCOL], true).await?;
    let (answered, mut socket) = handshake(hub.identity.clone(), socket, true).await?;
    if peer_key(&answered) != Some(peer) {
        return Err(broken("another node has answered"));
    }
    let number = hub.direct_dials.fetch_add(1, Ordering::Relaxed);
    socket.write_all(&Greeting { lane, boot: hub.me.boot, number }.encode()).await?;
    socket.flush().await?;
    socket.read_exact(&mut { CONFIRMED }).await?;
    Ok(Opened { lane, number, has_dialled: true, socket: leave_runtime(socket)? })
}

/// Gives an inbound direct connection to the link with its peer (DC-1).
pub(crate) async fn accept(hub: &Hub, socket: tcp::tokio::TcpStream) -> io::Result<()> {
    let (peer, mut socket) = handshake(hub.identity.clone(), socket, false).await?;
    let peer = peer_key(&peer);
    if !peer.is_some_and(|key| hub.membership.may_be_member(&key)) {
        count(&hub.counters.denied, 1);
    }
    let link = peer.and_then(|key| hub.open_link(&key)).filter(Link::allows_direct);
    let link = link.ok_or_else(|| broken("the peer has no link"))?;
    let mut greeting = [0; GREETING_BYTES];
    socket.read_exact(&mut greeting).await?;
    let greeting = Greeting::decode(&greeting).filter(|it| it.boot == link.node().boot);
    let Greeting { lane, number, .. } =
        greeting.ok_or_else(|| broken("the greeting is invalid"))?;
    let opened = Opened { lane, number, has_dialled: false, socket: leave_runtime(socket)? };
    link.keep_offer(opened, |opened| {
        opened.socket.seal_all(&CONFIRMED)?;
        // A new socket takes these few bytes at once.
        let written = opened.socket.poll_write_out(&mut Context::from_waker(Waker::noop()));
        written.is_ready().ok_or_else(|| broken("the socket is full"))
    })
}

fn leave_runtime(socket: Sealed<tcp::tokio::TcpStream>) -> io::Result<Sealed<Socket>> {
    socket.try_map(|socket| socket.0.into_std().map(Socket::new))
}

impl Greeting {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(GREETING_BYTES);
        out.put_u16_le(self.lane.wire());
        out.put_u64_le(self.boot);
        out.put_u64_le(self.number);
        out
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let lane = bytes.try_get_u16_le().ok()?;
        let lane = [Lane::Call, Lane::Bulk].into_iter().find(|it| it.wire() == lane)?;
        let (boot, number) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
        bytes.is_empty().then_some(Self { lane, boot, number })
    }
}
