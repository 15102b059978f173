//! The parts that subcommands of `mobula` share: the flags for connecting to a cluster, and output.
//!
//! Each addition defines its subcommands in its own crate. This crate is internal to Mobula and carries
//! no promise of stability.

mod connect;
mod launched;
mod output;

pub use connect::{OBSERVE_HELP, ObserveArgs};
pub use launched::{Launched, STATE_DEFAULT};
pub use output::{print, silent_text, table};
