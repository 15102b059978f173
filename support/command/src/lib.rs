//! The parts that subcommands of `mobula` share: the flags for connecting to a cluster, and output.
//!
//! Each addition defines its subcommands in its own crate. This crate is internal to Mobula and carries
//! no promise of stability.

mod connect;
pub mod declared;
mod journal;
mod launched;
mod member;
mod needs;
mod output;
mod pod;
mod ticket;
mod values;

pub use connect::{ConnectArgs, OBSERVE_HELP, ObserveArgs, as_visitor};
pub use journal::JournalFlags;
pub use launched::{Launched, MANIFEST_MARK, PYTHON_MARK, STATE_DEFAULT};
pub use member::{MemberArgs, learn_members, local_address_towards, python_beside_program};
pub use needs::Needs;
pub use output::{print, printable, silent_text, table};
pub use ticket::{INVITATION_VARIABLE, Ticket};
pub use values::{amount, name_and_value, size};
