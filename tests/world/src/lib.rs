//! A deterministic world of simulated nodes: the production machines under virtual time.
//!
//! The world owes the machines what the transport owes them: reliable ordered frames per
//! connection, and connections that close or go silent. It carries encoded bytes, so that the
//! limits of the wire are simulated too. It plays the driver's part: it dials, answers dials,
//! closes connections to the dead, and starts a node anew that was declared dead.
//!
//! A further machine per node (placement, supervision) joins in `driver`: its timers become
//! happenings, its frames travel over the same `network`.
//!
//! Placement has scenarios of its own, without a network: [`Load`] and [`GangLoad`]. So have councils:
//! [`Reign`].
//!
//! The same seed and the same calls give the same [`World::trace`]. The frames of one connection arrive in the
//! order in which they were sent, and a close comes after them. A silent link holds its frames until it heals.

mod agenda;
mod chaos;
mod councils;
mod driver;
mod gangs;
mod ground;
mod network;
mod placing;
mod schedule;
mod trace;
mod world;

pub use chaos::Chaos;
pub use councils::{Reign, Reigned};
pub use gangs::{GangLoad, GangWaits};
pub use placing::{Load, Waits};
pub use world::{Seen, World};
