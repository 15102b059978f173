//! Tests of the public interface of actors on one node.
#![allow(missing_docs)]

mod attached;
mod bad_input;
mod batches;
mod births;
mod calls;
mod checkpoints;
mod cold;
mod cycles;
mod exits;
mod fairness;
mod fake_net;
mod families;
mod groups;
#[cfg(feature = "ractor")]
mod guests;
mod inspect;
mod kinds;
mod metered;
mod monitors;
mod names;
mod pipes;
mod ports;
mod puppet;
mod receipts;
mod refused;
mod retries;
mod runs;
mod scheduling;
mod starts;
mod stashes;
mod streams;
mod threads;
mod timers;
mod traced;
mod verbs;
mod waits;
mod wire;
