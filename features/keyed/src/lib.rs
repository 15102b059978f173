//! An actor for each key, such as a cart for each customer.
//!
//! [`KeyedNode::keyed`] returns a reference to an ordinary actor from any node. The actor starts with
//! its first message and sleeps when it is idle. Keys are spread over the nodes that
//! [host](KeyedBuilder::host_keyed) their kind, and the latest checkpoint of each is kept in the
//! memory of two of them, so an actor continues elsewhere when its node dies or is drained. With
//! [one option](KeyedOptions::journal), it is kept in a database instead. [`call_once`] makes a call safe to repeat.
//!
//! Programs use this crate as `mobula::keyed`. The manual, with an example, is `docs/guides/actors/keyed.md`.

mod agenda;
mod check;
mod deletion;
mod handover;
mod introduction;
#[doc(hidden)]
pub mod journal;
mod keeper;
pub mod limits;
mod listing;
mod majority;
mod once;
mod options;
mod protocol;
mod reminders;
mod replica;
mod replication;
mod runner;
mod service;
#[doc(hidden)]
pub mod sharding;
mod shards;
mod subscriptions;
mod takeover;

pub use deletion::delete;
pub use listing::{list, reminders};
pub use mobula_node::keys::ReminderStatus;
#[doc(hidden)]
pub use once::answers;
pub use once::idempotency::IdempotencyKey;
pub use once::{CallOnce, CallOnceError, OnceCall, call_once};
pub use options::KeyedOptions;
pub use reminders::{KeyedContext, ReminderError};
pub use service::{Key, Keyed, KeyedBuilder, KeyedNode, KeyedStatus};
