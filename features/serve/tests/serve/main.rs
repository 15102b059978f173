//! Services on loopback, as programs and HTTP clients see them.

mod client;
mod cluster;
mod hops;
#[cfg(feature = "durable")]
mod keys;
mod openai;
#[cfg(feature = "cli")]
mod python;
mod replicas;
mod routes;
#[cfg(feature = "simulation")]
mod simulated;
mod take_over;
mod warnings;
mod worker;
