//! Ends the younger of two trees that have the same name. They arise only if a node has gone on alone, or if the sides
//! of a partition have each had a majority.
//!
//! Invariant **DU-1**: of two trees of one name whose roots reach each other, the one that was founded first remains.
//! The other tree logs an error and stops, and the remaining tree retains its checkpoints.

use std::sync::Arc;

use bytes::Bytes;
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
use crate::trees::root::SPEC;
use crate::trees::stored_spec::StoredSpec;

/// A checkpoint of the tree that has ended.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct DuplicateState {
    /// The id under which it is retained.
    child: String,
    kind: String,
    state: Payload,
}

impl Trees {
    /// Begins to end each tree whose root is here if an older one has its name.
    pub(super) fn end_duplicates(self: &Arc<Self>) {
        let ruled = self.councils.ruled();
        // They are ordered by name.
        for same_name in ruled.chunk_by(|one, other| one.name == other.name) {
            for id in same_name {
                let founded = self.founded(id);
                let older = if same_name.iter().any(|other| self.founded(other) < founded) {
                    Some(self.peers.id)
                } else {
                    self.routing.root_of_older(TreeKey::of(&id.name), founded)
                };
                if let Some(older) = older.filter(|_| self.ending.lock().insert(id.clone())) {
                    let ended = self.clone().end_if_duplicate(id.clone(), older);
                    self.peers.system.runtime().spawn_boxed(ended);
                }
            }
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
        let is_permitted = !is_code_kind(&kind) || self.peers.has_code_right(from);
        if is_permitted && !self.ending.lock().contains(id) {
            let (key, fact) = retained_fact(&child, &kind, state.0);
            self.have_kept(id, key, fact, Box::new(move || retained.send(())));
        }
    }

    async fn end_if_duplicate(self: Arc<Self>, id: CouncilId, older: NodeId) {
        if older == self.peers.id || self.has_older_tree(older, &id).await {
            self.end_duplicate(&id, older).await;
        }
        self.ending.lock().remove(&id);
        self.councils.changed.notify_waiters();
    }

    /// Asks whether another root still has its tree, since its entry in the table may be outdated.
    async fn has_older_tree(&self, other: NodeId, id: &CouncilId) -> bool {
        let is_code = self.councils.read(id, |council| has_code(council.charter())) == Some(true);
        let is_believed = !is_code || self.peers.has_code_right(other);
        let Some(module) = self.peers.module(other).filter(|_| is_believed) else { return false };
        let founded = module.call(|founded| TreeMsg::Founded { name: id.name.clone(), founded });
        matches!(founded.await, Ok(Some(founded)) if founded < self.founded(id))
    }

    async fn end_duplicate(self: &Arc<Self>, id: &CouncilId, older: NodeId) {
        let root = self.councils.tree_root(id);
        let tree = root.as_ref().and_then(|root| root.tree());
        // A root that is still starting its children gives way when it has done so.
        if root.as_ref().is_some_and(|root| tree.is_none() || root.has_stepped_down()) {
            return;
        }
        tracing::error!(
            target: "mobula::node", tree = id.name, other = self.peers.membership.name_of(older),
            "an older tree of this name runs on another node, so this one stops, and references to its children \
             fail; `mobula retained` lists its checkpoints. Give every node seeds, so that none starts alone"
        );
        if let Some(tree) = tree {
            tree.stop(STOP_TIMEOUT).await;
        }
        self.step_council(id, Input::Close);
        let remaining = ClusterTree::new(Arc::downgrade(self), id.name.clone());
        let states = self.states_of_duplicate(id);
        if !states.is_empty() {
            let what = "has lost its state to an older tree of its name: see `mobula retained`";
            self.losses.report(&id.name, what);
        }
        for state in states {
            let request = |retained| RootRequest::Retain(state.clone(), retained);
            if let Err(error) = remaining.ask(TREE_REQUEST_TIMEOUT, request).await {
                tracing::error!(
                    target: "mobula::node", tree = id.name, child = state.child, %error,
                    "the checkpoint of a duplicate tree could not be retained, and is lost"
                );
            }
        }
    }

    /// Returns the checkpoints of the children and the retained checkpoints, under ids that no other duplicate has.
    fn states_of_duplicate(&self, id: &CouncilId) -> Vec<DuplicateState> {
        let renamed = |child: String, kind, state: Bytes| DuplicateState {
            child: format!("{child}.duplicate-{}", id.started),
            kind,
            state: Payload(state),
        };
        let retained = self.all_retained(id).into_iter();
        let mut states =
            Vec::from_iter(retained.map(|(it, state)| renamed(it.child, it.kind, state)));
        let spec = self.councils.fact(id, SPEC).and_then(|spec| StoredSpec::decode(&spec).ok());
        let Some(mut spec) = spec else { return states };
        self.restore_added(id, &mut spec);
        for child in spec.parts.children {
            let state = self.councils.fact(id, &state_of(&child.id));
            states.extend(state.map(|state| renamed(child.id, child.kind, state)));
        }
        states
    }
}
