//! Ensures that one node starts a tree on the cluster if several try to at the same time.
//!
//! A node claims the name of the tree at all other nodes before it founds the council. A node that has
//! the tree refuses. Of two nodes with a claim, the node whose claim has the smaller id refuses, and the
//! other node gives up.
//!
//! Invariant **CL-1**: of the nodes that reach each other, at most one founds a tree of a given name.

use std::collections::HashMap;

use futures::future::join_all;
use mobula_actors::id::{ActorId, NodeId};
use parking_lot::Mutex;

use crate::trees::Trees;
use crate::trees::councils::CouncilId;
use crate::trees::protocol::TreeMsg;
use crate::trees::records::has_checkpoints;
use crate::trees::root::FOUND_WITHIN;

/// The claims of this node, by the name of the tree.
#[derive(Default)]
pub(crate) struct Claims(Mutex<HashMap<String, Claim>>);

struct Claim {
    started: ActorId,
    /// The node that starts the tree instead.
    lost_to: Option<NodeId>,
}

/// A claim, which ends when this is dropped.
pub(crate) struct Claimed<'a> {
    trees: &'a Trees,
    name: &'a str,
}

impl Trees {
    /// Claims the name of a tree that is about to start here.
    ///
    /// # Errors
    /// Returns the node that has such a tree, or starts one.
    pub(crate) async fn claim<'a>(&'a self, id: &'a CouncilId) -> Result<Claimed<'a>, NodeId> {
        let CouncilId { name, started } = id;
        let claimed = {
            let mut claims = self.claims.0.lock();
            if claims.contains_key(name) {
                return Err(self.peers.id);
            }
            claims.insert(name.clone(), Claim { started: *started, lost_to: None });
            Claimed { trees: self, name }
        };
        let asked = self.peers.everybody().await.into_iter().map(|node| async move {
            let (service, name) = (self.peers.module(node)?, name.clone());
            let asked = service.call(|root| TreeMsg::Claim { name, started: *started, root });
            asked.timeout(FOUND_WITHIN).await.ok().flatten()
        });
        let found = join_all(asked).await.into_iter().flatten();
        match found.chain(self.holder_of(name)).max() {
            Some((_, node)) => Err(node),
            None => Ok(claimed),
        }
    }

    /// Returns the term and the node of a tree's root, or this node if it is about to start the tree.
    /// Whoever was told that a tree exists can therefore find it.
    pub(crate) fn tree_or_claim_here(&self, name: &str) -> Option<(u64, NodeId)> {
        let claims = self.claims.0.lock();
        self.tree_here(name).or_else(|| claims.contains_key(name).then_some((0, self.peers.id)))
    }

    /// Answers the claim of another node: with the term and the node of the root if the claim is
    /// refused. The term of a tree that has not started yet is 0.
    pub(crate) fn answer_claim(
        &self,
        from: NodeId,
        name: &str,
        started: ActorId,
    ) -> Option<(u64, NodeId)> {
        let mut claims = self.claims.0.lock();
        if let Some(root) = self.holder_of(name) {
            return Some(root);
        }
        let claim = claims.get_mut(name)?;
        if claim.started < started {
            return Some((0, self.peers.id));
        }
        claim.lost_to.get_or_insert(from);
        None
    }

    /// Like [`tree_here`](Self::tree_here), but a tree with checkpoints keeps its name while it cannot go on (LO-1).
    fn holder_of(&self, name: &str) -> Option<(u64, NodeId)> {
        self.councils.root_of(name, |council| self.goes_on(council) || has_checkpoints(council))
    }
}

impl Claimed<'_> {
    /// Calls `found`, which makes the tree known, unless another node has been given precedence.
    ///
    /// # Errors
    /// Returns that node.
    pub(crate) fn redeem<R>(self, found: impl FnOnce() -> R) -> Result<R, NodeId> {
        let claims = self.trees.claims.0.lock();
        match claims.get(self.name).and_then(|claim| claim.lost_to) {
            Some(node) => Err(node),
            None => Ok(found()),
        }
    }
}

impl Drop for Claimed<'_> {
    fn drop(&mut self) {
        self.trees.claims.0.lock().remove(self.name);
    }
}
