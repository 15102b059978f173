//! The errors that prevent a node from starting.

use mobula_actors::{Fault, SpawnError};
use thiserror::Error;

use mobula_net::{AllowlistError, CertificateError, IdentityError, NetError};

/// The reason why a node could not start. Nothing is left of the node.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The identity file cannot be used.
    #[error("cannot use the identity: {0}")]
    Identity(#[from] IdentityError),
    /// The list of members cannot be used.
    #[error("cannot use the list of members: {0}")]
    Members(#[from] AllowlistError),
    /// The certificate, the grant or the revocation list cannot be used.
    #[error("cannot use the certificate, grant or revocation list: {0}")]
    Certificate(#[from] CertificateError),
    /// The node was to listen beyond its host with a generated key, which no other node can know.
    #[error("cannot listen on {address} with a key made for this run: set an identity file")]
    Nameless {
        /// The address on which it was to listen.
        address: String,
    },
    /// The network could not start.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The directory for spilled objects cannot be used.
    #[error("cannot spill objects: {0}")]
    Spill(std::io::Error),
    /// The system provided no thread or no timer for the network.
    #[error("cannot start the runtime of the network: {0}")]
    System(#[from] std::io::Error),
    /// An actor of the node itself failed to start.
    #[error("an actor of the node itself failed to start: {0}")]
    Service(#[from] SpawnError),
    /// A service added with [`NodeBuilder::with`](crate::NodeBuilder::with) failed to start.
    #[error("the service {service:?} failed to start: {why}")]
    Start {
        /// The name of the service's protocol.
        service: &'static str,
        /// The fault that its `start` returned.
        why: Fault,
    },
    /// An environment variable has a value that cannot be used.
    #[error("{name}={value} is not a count")]
    Variable {
        /// The name of the variable.
        name: &'static str,
        /// Its value.
        value: String,
    },
    /// An environment variable that turns an option on or off has another value.
    #[error("{name}={value} is neither on nor off: write 1 or 0")]
    Switch {
        /// The name of the variable.
        name: &'static str,
        /// Its value.
        value: String,
    },
    /// Two hosted kinds have the same name.
    #[error("two hosted kinds have the name {0:?}: give each its own name in `kind!`")]
    Kind(&'static str),
    /// The node has more kinds of keyed actors, entities and workflows than it can host.
    #[error(
        "the node has {count} kinds of workflows, entities, sinks, projections and keyed actors, \
         and the limit is {}: drop the versions that have no open runs, or spread the kinds over several nodes",
        crate::keys::KINDS_MAX
    )]
    TooManyKinds {
        /// The number of its kinds.
        count: usize,
    },
}
