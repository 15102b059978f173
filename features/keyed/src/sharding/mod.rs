//! Routing by key, shared by keyed actors, entities and workflows. It is internal to Mobula and
//! carries no promise of stability.
//!
//! A key belongs to one of 256 shards, and a shard to one of the nodes that host its kind. Each node
//! computes this from its own view of the cluster. Messages go to the *gateway* of the kind on the
//! owner, which queues them for the *activation* of the key: a task that exists while the key is in
//! use. While views differ, two nodes can activate the same key, so the layer above needs a fence.

mod activations;
mod calls_once;
mod gateway;
mod inbox;
mod leaving;
mod mentions;
mod reference;

pub use activations::{Activate, Activations};
pub use gateway::host;
pub(crate) use gateway::host_with_call_once;
pub(crate) use inbox::{Backlog, Place, Queued};
pub use inbox::{Event, Inbox};
pub use mobula_node::keys::{Directory, Shard, View, check_key, may_host, shard_of};
pub(crate) use reference::Addressed;
pub use reference::reference;
