//! Finds the node for a key. Keyed actors, entities and workflows are built on this; it is part of
//! every node so that each can receive and use references to them.

mod actors;
mod carrier;
mod directory;
mod full_keys;
mod handover;
mod lists;
mod protocol;
mod roster;
mod routes;
mod view;

use std::time::Duration;

use mobula_actors::carrier::KeyResolver;

pub use self::actors::ReminderStatus;
#[doc(hidden)]
pub use self::actors::{ActorAndCheckpoint, KeyPage, KeyedActors};
pub use self::carrier::{KeyCarrier, check_key};
pub use self::directory::{Directory, call_once_gateway, gateway_id};
pub use self::handover::{actor_of_key, dead_letter, groups_of, rejoin};
pub(crate) use self::lists::{KindList, KindLists};
pub use self::lists::{may_host, offer};
pub(crate) use self::protocol::KeyMsg;
pub use self::view::{Shard, View, hash_of, shard_of};
use crate::Node;
pub use crate::hosting::drain::time_for_pipes;
pub use crate::routing::mail::Mail;

/// The maximum length of a key.
pub const KEY_BYTES_MAX: usize = 255;
/// The number of kinds that a node can host, counting the kinds of keyed actors, entities and
/// workflows.
pub const KINDS_MAX: usize = 4_096;
/// The number of messages that may wait for one key.
pub const WAITING_MAX: usize = 1_024;
/// How long a change among the hosts of a kind may take to reach its view.
pub const VIEW_INTERVAL: Duration = Duration::from_millis(25);

/// Lets the node decode references to keys, and keep the messages to them in order.
pub(crate) fn attach(node: &Node) {
    if let Some(cluster) = node.cluster() {
        // This fails only if the node is stopping.
        let _ = cluster.peers.receive::<KeyMsg>(&cluster.lists);
    }
    let weak = node.downgrade();
    node.0.engine.attached::<KeyResolver>().0.get_or_init(|| {
        Box::new(move |key| Some(KeyCarrier::new(&weak.upgrade()?, key, None)?.into_route()))
    });
}
