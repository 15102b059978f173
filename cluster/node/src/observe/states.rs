//! Finds the children of trees on all nodes, and asks for their states.

use futures::future::{join_all, try_join_all};
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{CallError, Why};

use super::status::StatusQuery;
use crate::hosting::protocol::HostingMsg;
use crate::hosting::state::ActorState;
use crate::members::peers::Peers;
use crate::{Node, TreeLine};

impl Node {
    /// Returns the state of each child with this id in a tree of this name, with the node on which it runs.
    ///
    /// # Errors
    /// Fails if a node does not answer, or if this node lacks the right `members` or `checkpoint`.
    #[doc(hidden)]
    pub async fn child_states(
        &self,
        tree: &str,
        child: &str,
    ) -> Result<Vec<(NodeId, ActorState)>, CallError> {
        let peers = &self.cluster().ok_or(CallError::Rejected(Why::NoRoute))?.peers;
        let nodes = peers.everybody_but_visitors().await;
        let modules = nodes.into_iter().filter_map(|node| peers.module(node));
        let asked = modules.map(async |it| it.call(|lines| StatusQuery::Trees { lines }).await);
        let mut children = Vec::new();
        for lines in join_all(asked).await {
            children.extend(children_named(&lines?, tree, child));
        }
        try_join_all(children.into_iter().map(|(node, actor)| state_on(peers, node, actor))).await
    }
}

fn children_named(lines: &[TreeLine], tree: &str, child: &str) -> Vec<(NodeId, ActorId)> {
    let trees = lines.chunk_by(|_, next| next.depth > 0).filter(|lines| lines[0].name == tree);
    let children = trees.flat_map(|lines| &lines[1..]).filter(|line| line.name == child);
    children.filter_map(|line| Some((line.node, line.actor?))).collect()
}

async fn state_on(
    peers: &Peers,
    node: NodeId,
    actor: ActorId,
) -> Result<(NodeId, ActorState), CallError> {
    let host = peers.module(node).ok_or(CallError::Rejected(Why::NoRoute))?;
    Ok((node, host.call(|state| HostingMsg::State { actor, state }).await?))
}
