//! Ends the younger of two trees that have the same name. They arise only if a node has gone on alone, or if the sides
//! of a partition have each had a majority.
//!
//! Invariant **DU-1**: of two trees of one name whose roots reach each other, the one that was founded first remains.
//! The other one logs an error and stops, and the remaining tree retains its checkpoints.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mobula_actors::id::NodeId;
use mobula_actors::{Payload, Reply, SpawnBoxed};
use mobula_decisions::council::Input;
use serde::{Deserialize, Serialize};

use crate::STOP_TIMEOUT;
use crate::access::code::is_code_kind;
use crate::routing::roots::TreeKey;
use crate::trees::Trees;
use crate::trees::councils::CouncilId;
use crate::trees::handle::{ClusterTree, TREE_REQUEST_TIMEOUT};
use crate::trees::protocol::TreeMsg;
use crate::trees::records::{has_code, state_of};
use crate::trees::requests::RootRequest;
use crate::trees::retained::retained_fact;
use crate::trees::root::TreeRoot;
use crate::trees::stored_spec::StoredSpec;

/// What is appended to the id of a child under which its checkpoint is retained.
const SUFFIX: &str = ".duplicate";

/// The last checkpoint of a child of the tree that has ended.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct DuplicateState {
    child: String,
    kind: String,
    state: Payload,
}

impl Trees {
    /// Begins to end each tree whose root is here if an older one has its name.
    pub(super) fn end_duplicates(self: &Arc<Self>) {
        for id in self.councils.ruled() {
            let older = self.routing.root_of_older(TreeKey::of(&id.name), self.founded(&id));
            let Some((older, root)) = older.zip(self.councils.tree_root(&id)) else { continue };
            if root.is_yielding.swap(true, Ordering::SeqCst) {
                continue;
            }
            let trees = self.clone();
            self.peers.system.runtime().spawn_boxed(async move {
                if trees.has_precedence(older, &id).await {
                    trees.end_duplicate(&id, &root, older).await;
                }
                root.is_yielding.store(false, Ordering::SeqCst);
            });
        }
    }

    /// Retains a checkpoint that a duplicate of a tree has left.
    pub(super) fn retain_duplicate(
        &self,
        id: &CouncilId,
        from: NodeId,
        duplicate: DuplicateState,
        retained: Reply<()>,
    ) {
        let DuplicateState { child, kind, state } = duplicate;
        // A child could later start from this state (CR-2).
        if !is_code_kind(&kind) || self.peers.has_code_right(from) {
            let (key, fact) = retained_fact(&format!("{child}{SUFFIX}"), &kind, state.0);
            self.have_kept(id, key, fact, Box::new(move || retained.send(())));
        }
    }

    /// Asks whether another root still has its tree, since its entry in the table may be outdated.
    async fn has_precedence(&self, other: NodeId, id: &CouncilId) -> bool {
        let is_code = self.councils.read(id, |council| has_code(council.charter())) == Some(true);
        let module =
            self.peers.module(other).filter(|_| !is_code || self.peers.has_code_right(other));
        let Some(module) = module else { return false };
        let founded =
            module.call(|founded| TreeMsg::Founded { name: id.name.clone(), founded }).await;
        matches!(founded, Ok(Some(founded)) if founded < self.founded(id))
    }

    async fn end_duplicate(self: &Arc<Self>, id: &CouncilId, root: &TreeRoot, older: NodeId) {
        let Some(tree) = root.tree().filter(|_| !root.has_stepped_down()) else { return };
        tracing::error!(
            target: "mobula::node", tree = id.name, other = self.peers.membership.name_of(older),
            "an older tree of this name runs on another node, so this one stops, and references to its children \
             fail; `mobula retained` lists its checkpoints. Give every node seeds, so that none starts alone"
        );
        tree.stop(STOP_TIMEOUT).await;
        self.step_council(id, Input::Close);
        let mut spec = StoredSpec::clone(&root.spec.lock());
        self.restore_added(id, &mut spec);
        let remaining = ClusterTree::new(Arc::downgrade(self), id.name.clone());
        for child in spec.parts.children {
            let Some(state) = self.councils.fact(id, &state_of(&child.id)) else { continue };
            let state = DuplicateState { child: child.id, kind: child.kind, state: Payload(state) };
            let request = |retained| RootRequest::Retain(state.clone(), retained);
            if let Err(error) = remaining.ask(TREE_REQUEST_TIMEOUT, request).await {
                tracing::error!(
                    target: "mobula::node", tree = id.name, child = state.child, %error,
                    "the checkpoint of a duplicate tree could not be retained, and is lost"
                );
            }
        }
    }
}
