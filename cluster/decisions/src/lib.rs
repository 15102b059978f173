//! The decisions of a cluster, as state machines that perform no I/O and read no clock.
//!
//! A driver passes them time and inputs: a running node, or the simulation in `tests/world`.

pub mod council;
pub mod gossip;
pub mod machine;
pub mod placement;
