//! Membership: which nodes belong to the cluster, and the connections to them.
//!
//! [`membership`] runs gossip, [`peers`] holds the links, [`connections`] opens and closes them, and [`peer_events`]
//! notifies the other modules when one begins or ends. [`records`] describes what a node offers, [`samples`] keeps
//! records from other sections, and [`candidates`] prepares both for placement. [`quorum`] checks whether a majority
//! answers, [`boot`] numbers the incarnations of this node, [`seeds`] finds the nodes to join, [`joining`] decides
//! when they have been found, and [`revocations`] distributes the list of revoked keys. [`watch`] reports
//! changes of the members to other modules, and [`changes`] to programs. [`retirement`] stops counting the dead.

pub(crate) mod boot;
pub(crate) mod candidates;
pub(crate) mod changes;
pub(crate) mod connections;
pub(crate) mod dials;
mod discovery;
pub(crate) mod joining;
pub(crate) mod member;
pub(crate) mod membership;
pub(crate) mod peer_events;
pub(crate) mod peers;
pub(crate) mod protocol;
pub(crate) mod quorum;
pub(crate) mod records;
pub(crate) mod retirement;
pub(crate) mod revocations;
pub(crate) mod samples;
pub(crate) mod seeds;
mod timers;
pub(crate) mod watch;
