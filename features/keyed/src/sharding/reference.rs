//! References to keys, and the messages that they send.

use std::time::Instant;

use mobula_actors::carrier::KeyAddress;
use mobula_actors::id::NodeId;
use mobula_actors::wire::{self, Schema};
use mobula_actors::{ActorRef, Protocol, Why};
use mobula_node::keys::{Directory, KeyCarrier};
use mobula_node::{Node, extension};
use serde::{Deserialize, Serialize};

/// A message with its key, as a [`KeyCarrier`] encodes it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Addressed<M> {
    /// The backup of the shard in the sender's view: its previous owner, if the receiver is new.
    pub(super) backup: Option<NodeId>,
    pub(super) key: String,
    pub(super) message: M,
}

impl<M: Protocol> Protocol for Addressed<M> {
    const NAME: &'static str = M::NAME;
    const IS_COLD: bool = M::IS_COLD;
    const LISTED_AS: Option<&'static str> = M::LISTED_AS;
}

/// Returns a reference to a key whose hosts have `label` and receive `Received`. That type is either
/// `M`, or an enum that wraps `M` in the variant with the index `variant`.
///
/// # Panics
/// Panics if the node was created by `Node::local`.
#[track_caller]
pub fn reference<M: Protocol, Received: Protocol>(
    node: &Node,
    label: &str,
    key: &str,
    variant: Option<u8>,
) -> ActorRef<M> {
    let to = KeyAddress { label: label.to_owned(), key: key.to_owned(), variant };
    let carrier = KeyCarrier::new(node, &to, Some(Schema::of::<Addressed<Received>>()));
    let carrier = carrier.expect("keys need a node from `Node::builder`, not from `Node::local`");
    ActorRef::to_key(extension::engine(node), to, carrier.into_route())
}

/// Sends a message that arrived at the wrong node to the owner of its key.
pub(super) async fn forward<M: Protocol>(
    directory: &Directory,
    key: &str,
    message: M,
    deadline: Option<Instant>,
) -> Result<(), Why> {
    let to = KeyAddress { label: directory.label().to_owned(), key: key.to_owned(), variant: None };
    let encoded = directory.node().and_then(|node| {
        let carrier = KeyCarrier::new(&node, &to, Some(Schema::of::<Addressed<M>>()))?;
        Some((wire::pass_on_named(&extension::carrier(&node)?, &message), carrier))
    });
    let until = deadline.unwrap_or_else(|| Instant::now() + mobula_actors::DEADLINE_DEFAULT);
    let sent = match encoded {
        Some((Ok(outgoing), carrier)) => carrier
            .deliver_past_route(None, outgoing, until, deadline)
            .await
            .map_err(|(_, why)| why),
        Some((Err(why), _)) => Err(why),
        None => Err(Why::Unreachable),
    };
    wire::discarding(|| Why::Unreachable, || drop(message));
    sent
}
