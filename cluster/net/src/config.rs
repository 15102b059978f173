//! What a node tells its network at the start.

use std::ops::RangeInclusive;

use crate::{Identity, Limits, Membership, hello};

/// The network configuration of a node.
///
/// Internals: no promise of stability.
#[doc(hidden)]
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NetConfig {
    /// The node's secret key.
    pub identity: Identity,
    /// The boot number, which must be larger than in any earlier run with this key.
    pub boot: u64,
    /// Decides which nodes may connect.
    pub membership: Membership,
    /// The address to listen on, such as `/ip4/127.0.0.1/tcp/0`. With `None` (the default) the node
    /// only dials, and receives bulk messages on the call lane.
    pub listen: Option<String>,
    /// The address under which other nodes reach this node, such as `/ip4/10.0.0.7/tcp/7000`, if it
    /// differs from `listen`, for example behind a forwarded port. `None` (the default) means the
    /// same address.
    pub announce: Option<String>,
    /// Forwards the connections of relayed members.
    pub relay: bool,
    /// Does not listen, and is reached through relays.
    pub relayed: bool,
    /// Announces the node and finds others on the local network.
    pub mdns: bool,
    /// Dials every member through this port, which a node forwards.
    pub gateway: Option<std::net::SocketAddr>,
    /// Limits and timeouts.
    pub limits: Limits,
    /// The protocol features of the layers above, in the lower 32 bits. [`Link::terms`](crate::Link::terms) reports which of
    /// them the peer supports too. None by default.
    pub features: u64,
    /// Connects as an observer, not as a node: its links say so, and it receives only replies. Use
    /// a boot number below the boot numbers of the node with the same key, so that the observer never replaces
    /// it.
    pub observer: bool,
    /// The runtime that serves direct connections. With `None` (the default), that of the network does.
    pub actors: Option<tokio::runtime::Handle>,
    /// The network to use instead of sockets.
    #[cfg(feature = "simulation")]
    pub memory_network: Option<crate::MemoryNetwork>,
    pub(crate) versions: RangeInclusive<u16>,
    /// The features of this layer that do not depend on other settings, and the release.
    pub(crate) own_features: u64,
}

impl NetConfig {
    /// A node that does not listen, with the default limits.
    #[must_use]
    pub fn new(identity: Identity, boot: u64, membership: impl Into<Membership>) -> Self {
        let membership = membership.into();
        let versions = hello::VERSIONS;
        Self {
            identity,
            boot,
            membership,
            listen: None,
            announce: None,
            relay: false,
            relayed: false,
            mdns: false,
            gateway: None,
            limits: Limits::default(),
            features: 0,
            observer: false,
            actors: None,
            #[cfg(feature = "simulation")]
            memory_network: None,
            versions,
            own_features: hello::feature::DIRECT
                | u64::from(hello::RELEASE) << hello::RELEASE_SHIFT,
        }
    }
}
