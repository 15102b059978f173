//! Authenticated connections between nodes: identity, admission, lanes and frames. This is the only
//! crate that uses libp2p.
//!
//! A node is identified by its public key (`PeerKey`), and one run of it by key and boot number
//! (`NodeId`). Two nodes share at most one `Link`: a control connection with the lanes `Control`
//! and `Call`, and, once a bulk message is pushed, one connection for `Bulk` in each direction.
//! Messages go from the sender's task through the queue of the lane to the connection's task and
//! its socket. The libp2p swarm only manages connections. Between nodes that both support it, the bulk
//! lane and a busy call lane have `direct` connections, which are served on the runtime of the actors.
//!
//! - **N-1** No frame of a peer is decoded unless its key is on the allowlist or it has presented a
//!   valid certificate.
//! - **N-2** The first frame is the hello; no message is delivered before both sides joined.
//! - **N-3** There is at most one link per peer. For one boot of a peer, `connected`, its messages
//!   and `disconnected` arrive in this order; a later boot begins after the earlier one has been
//!   reported disconnected.
//! - **N-4** Messages of a lane arrive in the order in which they were pushed, each at most once.
//!   The only exceptions are those that their `Order` allows.
//! - **N-5** A message is returned to the sender (`Refused`, or in `disconnected`) only if no byte
//!   of it was written.
//! - **N-6** Every queue, buffer and map that a peer or a sender can grow has a bound in `limits`.
//! - **N-7** If a peer violates the protocol, its connection is closed, with no other effect.
//! - **N-8** A link on which nothing arrives for `heartbeat_timeout` is closed, whatever the state
//!   of TCP. With `Net::slow_heartbeats`, that time begins when the link is used.
//! - **N-9** A link that is retired delivers every message that either side has pushed on it.
#![cfg_attr(
    not(test),
    deny(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::arithmetic_side_effects
    )
)]

mod access;
mod admission;
mod buffers;
mod clock;
mod config;
mod cork;
#[cfg(any(test, feature = "fuzz"))]
#[doc(hidden)]
pub mod corpus;
mod direct;
mod error;
mod frame;
#[cfg(feature = "fuzz")]
#[doc(hidden)]
pub mod fuzz;
mod gateway;
mod handler;
mod hedge;
mod hello;
mod hub;
mod key_exchange;
mod lane;
mod limits;
mod link;
#[cfg(feature = "mdns")]
mod mdns;
#[cfg(feature = "simulation")]
mod memory;
mod message;
mod muxer;
mod noise;
mod pace;
mod queue;
mod rate;
mod received;
mod record;
#[cfg(feature = "relay")]
mod relay;
mod slots;
mod start;
mod strikes;
#[cfg(test)]
mod tests;
mod upgrade;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use mobula_actors::id::{NodeId, PeerKey};
use tokio::{sync::oneshot, task::JoinHandle, time::timeout};

use hub::{Command, Hub};
use link::End;

#[cfg(feature = "simulation")]
#[doc(hidden)]
pub use self::memory::{Effect, MemoryNetwork, Trouble};
#[doc(hidden)]
pub use self::received::{MessageBatch, MessageRef};
pub use self::{
    config::NetConfig,
    error::{DialOutcome, NetError},
    frame::{Violation, may_skip},
    hello::Terms,
    limits::{CHUNK_BYTES_MAX, FRAMED_BYTES_MAX},
    link::Link,
    message::{Lane, Message, Order, Pieces, Refused, Why},
    rate::Refill,
};
pub use access::allowlist::{Allowlist, AllowlistError, parse_key};
pub use access::certificate::{Certificate, CertificateError};
pub use access::cluster_key::{ClusterId, ClusterKey};
/// Internals: no promise of stability.
#[doc(hidden)]
pub use access::date::utc_date;
pub use access::grant::Grant;
pub use access::identity::{Identity, IdentityError};
pub use access::invitation::{Invitation, InvitationError};
pub use access::membership::Membership;
pub use access::revocations::Revocations;
pub use access::rights::{Caps, Denied, Rights, Verb};
pub use hub::Counts;
pub use limits::Limits;

/// Receives messages and connection events. The methods are called from connection tasks and must
/// not block. Messages of different lanes can arrive on different threads at the same time.
///
/// Internals: no promise of stability.
#[doc(hidden)]
pub trait Inbound: Send + Sync + 'static {
    /// A link with a peer is open. `address` is the address to dial it at, or empty if it does not
    /// listen.
    fn connected(&self, node: NodeId, link: Link, address: String);

    /// The link is closed, with all its connections. `bye` says that one side announced the end.
    /// `unwritten` contains the messages of which no byte was written, in order for each lane.
    fn disconnected(&self, node: NodeId, bye: bool, unwritten: Vec<Message>);

    /// The link was closed by [`Link::retire`].
    fn retired(&self, node: NodeId) {
        self.disconnected(node, true, Vec::new());
    }

    /// A dial failed. A successful dial is reported by `connected` only.
    fn dial_outcome(&self, peer: PeerKey, outcome: DialOutcome);

    /// A member refused this node, because a node with the same key and the later boot number `boot`
    /// is connected to it.
    fn replaced(&self, _by: PeerKey, _boot: u64) {}

    /// A message arrived. Messages of a lane arrive in order.
    fn message(&self, from: NodeId, link: &Link, message: Message);

    /// Consecutive messages of a lane, for implementations that can process several at once. Messages
    /// left in `messages` are dropped.
    fn messages(&self, from: NodeId, link: &Link, messages: &mut dyn Iterator<Item = Message>) {
        messages.for_each(|message| self.message(from, link, message));
    }

    /// Like [`messages`](Self::messages), for implementations that can read messages in place.
    #[doc(hidden)]
    fn batch(&self, from: NodeId, link: &Link, batch: &MessageBatch) {
        self.messages(from, link, &mut batch.shared());
    }
}

/// Splits the address of a node to join, `/ip4/HOST/tcp/PORT/p2p/KEY`, and returns its key and the
/// whole address.
///
/// # Errors
/// [`NetError::Seed`] or [`NetError::Address`].
pub fn split_address(address: &str) -> Result<(PeerKey, String), NetError> {
    admission::split_address(address)
}

/// Whether an address is a loopback address, which only this host can reach.
///
/// Internals: no promise of stability.
#[doc(hidden)]
#[must_use]
pub fn is_loopback(address: &str) -> bool {
    admission::is_loopback(address)
}

/// The running network of a node. Dropping it closes all connections without announcing it to the
/// peers.
///
/// Internals: no promise of stability.
#[doc(hidden)]
#[derive(Debug)]
pub struct Net {
    hub: Arc<Hub>,
    addresses: Vec<String>,
    stop: oneshot::Sender<()>,
    swarm: JoinHandle<()>,
    uses_relays: bool,
    #[cfg(feature = "mdns")]
    mdns: Option<mdns::Mdns>,
}

impl Net {
    /// Starts the network on the tokio runtime of the caller, and returns once its addresses are
    /// known.
    ///
    /// # Errors
    /// The configuration is unsafe or malformed, or the socket cannot be bound.
    pub async fn start(config: NetConfig, inbound: Arc<dyn Inbound>) -> Result<Self, NetError> {
        start::start(config, inbound).await
    }

    /// The identity of this run of the node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.hub.me
    }

    /// The addresses at which the node can be dialed, with its key (`/ip4/…/tcp/…/p2p/…`): first
    /// the announced one, then those it listens on, loopback addresses last.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.addresses.clone()
    }

    /// Dials a member in the background; [`Inbound`] reports the outcome. Does nothing if a link is
    /// open or a dial is in progress. A member without an address is dialled through a relay, if this node
    /// [uses them](Self::uses_relays).
    ///
    /// # Errors
    /// The dial was not attempted.
    pub fn dial(&self, peer: PeerKey, address: &str) -> Result<(), NetError> {
        if peer == self.hub.me.key {
            return Err(NetError::Myself);
        }
        if !self.hub.membership.may_be_member(&peer) {
            return Err(NetError::NotMember(peer));
        }
        if self.hub.is_out(&peer) {
            return Err(NetError::Quarantined(peer));
        }
        if !(self.uses_relays && address.is_empty()) {
            admission::parse_address(address, &peer)?;
        }
        if self.link(&peer).is_some() {
            return Ok(());
        }
        let dial = Command::Dial(peer, address.to_owned());
        self.hub.commands.try_send(dial).map_err(|_| NetError::Busy)
    }

    /// Dials whichever member answers at `address` (`/ip4/…/tcp/…`) in the background.
    ///
    /// # Errors
    /// [`NetError::Busy`]: the dial was not attempted.
    pub fn dial_address(&self, address: &str) -> Result<(), NetError> {
        let dial = Command::DialAddress(address.to_owned());
        self.hub.commands.try_send(dial).map_err(|_| NetError::Busy)
    }

    /// Whether this node can dial members that have no address.
    #[must_use]
    pub fn uses_relays(&self) -> bool {
        self.uses_relays
    }

    /// Whether this node looks for peers on the local network.
    #[must_use]
    pub fn has_mdns(&self) -> bool {
        cfg_select! {
            feature = "mdns" => self.mdns.is_some(),
            _ => false,
        }
    }

    /// Dials a few of the wanted peers that mDNS has found, each at growing intervals.
    #[cfg_attr(not(feature = "mdns"), expect(unused_variables))]
    pub fn dial_found(&self, is_wanted: &dyn Fn(PeerKey) -> bool) {
        #[cfg(feature = "mdns")]
        if let Some(mdns) = &self.mdns {
            mdns.dial(&self.hub, is_wanted);
        }
    }

    /// The open link with a node. Observers are not nodes.
    #[must_use]
    pub fn link(&self, peer: &PeerKey) -> Option<Link> {
        self.hub.open_link(peer)
    }

    /// Closes the link with a peer; `disconnected` follows. With `bye`, waiting messages are
    /// written first, for at most `close_timeout`, and the peer is informed. Without it, the
    /// connections are closed at once.
    pub fn close(&self, peer: &PeerKey, bye: bool) {
        if let Some(link) = self.hub.link(peer) {
            link.close(if bye { End::Leave } else { End::Cut });
        }
    }

    /// Sets whether links that carry no calls send their heartbeat only every two minutes, and the
    /// pings of the muxer only along with other frames.
    pub fn slow_heartbeats(&self, slow: bool) {
        self.hub.slow_heartbeats.store(slow, Ordering::Relaxed);
    }

    /// Whether the certificate or the grant of this node gives it a right on its peers.
    #[must_use]
    pub fn has_own_right(&self, right: Verb) -> bool {
        self.hub.membership.has_own_right(right)
    }

    /// Closes the link with a peer that violated the protocol of a higher layer, and counts the
    /// violation. Further reports about the same link do not count again. A peer with three
    /// violations within ten minutes is quarantined.
    pub fn accuse(&self, peer: &PeerKey) {
        hub::count(&self.hub.counters.violations, 1);
        if self.hub.link(peer).is_some_and(|link| link.is_open()) {
            self.hub.strike(*peer);
        }
        self.close(peer, false);
    }

    /// Closes and refuses the connections of all peers but these, for tests. `None` undoes that.
    #[doc(hidden)]
    pub fn admit_only(&self, side: Option<Vec<PeerKey>>) {
        self.hub.admit_only(side).iter().for_each(|peer| self.close(peer, false));
    }

    /// The members that are quarantined because they repeatedly violated the protocol.
    #[must_use]
    pub fn quarantined(&self) -> Vec<PeerKey> {
        self.hub.strikes().out(Instant::now())
    }

    /// The revocation list in use, if there is one.
    #[must_use]
    pub fn revocations(&self) -> Option<Revocations> {
        self.hub.membership.known_revocations()
    }

    /// Applies a revocation list from a peer if the cluster signed it and it is newer than the one
    /// in use, and returns whether that is so. Connections of revoked nodes are closed within a
    /// second.
    ///
    /// # Errors
    /// [`CertificateError`]; nothing has changed.
    pub fn learn_revocations(&self, signed: &[u8]) -> Result<bool, CertificateError> {
        self.hub.membership.learn(signed)
    }

    /// The counters of this node.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.hub.counters.read()
    }

    /// Closes all links in order, and returns when all of them are reported disconnected. This
    /// takes little more than `close_timeout`.
    pub async fn stop(self) {
        let farewell = self.hub.limits.close_timeout.saturating_mul(2);
        if timeout(farewell, self.hub.close_all()).await.is_err() {
            tracing::warn!(target: "mobula::net", "some peers did not close their connections in time");
        }
        drop(self.stop);
        if let Err(failed) = self.swarm.await {
            tracing::error!(target: "mobula::net", %failed, "the swarm task failed");
        }
        self.hub.close_all().await;
    }
}
