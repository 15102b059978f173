//! The messages between the nodes that have a journal.

use mobula_actors::carrier::Address;
use mobula_actors::id::NodeId;
use mobula_actors::{Reply, protocol};
use mobula_node::Node;
use mobula_supervision::{ChildState, Tree};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::codec::Name;
use crate::workflow::protocol::WorkflowError;

/// The protocol of the service.
#[derive(Debug, Serialize, Deserialize)]
pub struct DurableMsg(pub(crate) Request);
protocol!(DurableMsg = "mobula.durable/1");

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Messages were stored for these actors.
    Wake(Vec<Name>),
    /// Asks for a child of a tree. A node that does not run the root drops the request.
    Child { tree: String, path: String, reply: Reply<Option<Address>> },
    /// An encoded [`Question`](crate::inbox::Question) about workflows.
    Ask { question: ByteBuf, reply: Reply<Result<ByteBuf, WorkflowError>> },
}

pub(super) async fn answer_child(
    node: Node,
    name: String,
    path: String,
    reply: Reply<Option<Address>>,
) {
    let Some((tree, home)) = node.tree(&name).await.zip(node.id()) else { return };
    let address = address(tree, &path, home).await;
    // A root that has just ended appears to have no children.
    if address.is_some() || node.tree(&name).await.is_some() {
        reply.send(address);
    }
}

async fn address(root: Tree, path: &str, home: NodeId) -> Option<Address> {
    let supervisor = match path.rsplit_once('/') {
        Some((parent, _)) => root.below(parent)?,
        None => root,
    };
    let mut children = supervisor.children().await.into_iter();
    let child = children.find(|child| child.id == path && child.state != ChildState::Stopped)?;
    Some(Address { actor: child.actor, epoch: child.epoch, node: child.node.unwrap_or(home), home })
}
