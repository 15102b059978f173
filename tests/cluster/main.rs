//! Integration tests over real libp2p, on loopback.

#![allow(unreachable_pub)] // A test exports nothing: `pub` marks what its modules share.

mod added;
mod calls;
mod cases;
#[cfg(feature = "keyed")]
mod changes;
mod code;
mod council_rights;
#[cfg(feature = "process")]
mod crashes;
mod deaths;
#[cfg(all(feature = "device", feature = "process"))]
mod devices;
mod drains;
mod faults;
mod flow;
mod gangs;
#[cfg(all(feature = "cuda", feature = "process"))]
mod gpus;
mod grants;
mod groups;
#[cfg(feature = "ractor")]
mod guests;
#[cfg(feature = "process")]
mod holdings;
mod inspections;
mod joining;
mod large;
mod lives;
#[cfg(all(feature = "device", feature = "process"))]
mod loans;
mod losses;
mod methods;
mod monitors;
mod moves;
mod names;
mod objects;
mod observers;
mod partitions;
#[cfg(all(feature = "mdns", feature = "relay"))]
mod peer_to_peer;
mod places;
mod process;
#[cfg(feature = "process")]
mod processes;
#[cfg(feature = "keyed")]
mod provided;
mod puppet;
#[cfg(feature = "process")]
mod python;
mod relay;
mod remote;
mod reservations;
mod rogues;
mod runtimes;
#[cfg(feature = "process")]
mod sharers;
mod singletons;
#[cfg(feature = "simulation")]
mod slow_moves;
mod strangers;
mod support;
mod topics;
mod trees;
mod versions;
mod waiting;
mod warnings;
