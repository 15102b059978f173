//! Why the network does not start, and why a dial fails.

use mobula_actors::id::PeerKey;
use thiserror::Error;

use crate::CertificateError;

/// The reason why a dial failed.
///
/// Internals: no promise of stability.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DialOutcome {
    /// No process listens at the address.
    Refused,
    /// The peer did not answer in time.
    TimedOut,
    /// The peer closed the connection before it admitted this node.
    Denied,
    /// The node at the address has another key.
    WrongKey,
    /// Any other reason, as text.
    Other(String),
}

/// Why the network did not start, or a dial was not attempted. Nothing has changed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum NetError {
    /// The node would accept connections without any admission rule.
    #[error(
        "refusing to listen on {address} without a certificate or an allowlist: configure one, or listen on a loopback address"
    )]
    Open {
        /// The address to listen on.
        address: String,
    },
    /// The address is not in a supported format.
    #[error("{address} is not an address of the form /ip4/HOST/tcp/PORT or /ip6/HOST/tcp/PORT")]
    Address {
        /// The given text, shortened.
        address: String,
    },
    /// The text is not the address of a node to join.
    #[error(
        "{address} is not an address: write HOST:PORT, or /ip4/HOST/tcp/PORT/p2p/KEY as a node reports it"
    )]
    Seed {
        /// The given text, shortened.
        address: String,
    },
    /// The socket could not be bound.
    #[error("cannot listen on {address}: {why}")]
    Listen {
        /// The address to listen on.
        address: String,
        /// The error of the operating system.
        why: String,
    },
    /// A configured limit is outside of the range that the protocol supports.
    #[error("the limit {name} must be between 1 and {max}")]
    Limit {
        /// The field of `Limits`.
        name: &'static str,
        /// Its largest allowed value.
        max: usize,
    },
    /// An option cannot act in this build, or with the other settings.
    #[error("cannot use the option `{name}`: {why}")]
    Setting {
        /// The name of the option.
        name: &'static str,
        /// What is missing.
        why: String,
    },
    /// The certificate of this node is not valid.
    #[error("cannot start the node: {0}")]
    Certificate(#[from] CertificateError),
    /// The peer is not on the allowlist, or has been revoked.
    #[error("{0} is not on the allowlist or has been revoked: add it, or create a new key for it")]
    NotMember(PeerKey),
    /// The peer has violated the protocol too often.
    #[error("{0} violated the protocol too often and is quarantined: try again in ten minutes")]
    Quarantined(PeerKey),
    /// A node cannot connect to itself.
    #[error("cannot dial this node's own key")]
    Myself,
    /// Too many dials are waiting.
    #[error("too many dials are waiting: try again later")]
    Busy,
}
