//! The checkpoints of actors that have ended at a limit of restarts that their program has stated.
//!
//! Invariant **ET-1**: the node of such a supervisor keeps them for [`RETENTION`], and lists them as retained. They are
//! used only on request, since a program that starts the actor again expects a new actor.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use mobula_actors::SpawnBoxed;
use mobula_actors::id::Epoch;
use mobula_decisions::council::Input;
use mobula_supervision::{PreviousChild, Tree};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::access::code::is_code_kind;
use crate::trees::Trees;
use crate::trees::councils::CouncilId;
use crate::trees::records::{NO_STATE, state_of};
use crate::trees::retained::{RETENTION, RetainedState};
use crate::trees::stored_spec::StoredSpec;

/// The number of ended trees whose checkpoints a node keeps.
pub const ENDED_TREES_MAX: usize = 64;

/// The newest is first.
#[derive(Default)]
pub(super) struct EndedTrees(Mutex<VecDeque<EndedTree>>);

#[derive(Clone)]
struct EndedTree {
    name: String,
    /// The id, the kind and the checkpoint of each child that had one.
    states: Vec<(String, &'static str, Bytes)>,
    /// For a tree on the cluster, its spec and its last term.
    council: Option<(Arc<StoredSpec>, u64)>,
    since: Instant,
}

impl EndedTrees {
    pub(super) fn list(&self) -> Vec<RetainedState> {
        let mut all = Vec::new();
        for EndedTree { name, states, since, .. } in &*self.0.lock() {
            all.extend(states.iter().map(|(child, kind, state)| RetainedState {
                tree: name.clone(),
                child: child.clone(),
                kind: (*kind).to_owned(),
                bytes: state.len(),
                time_left: RETENTION.saturating_sub(since.elapsed()),
            }));
        }
        all
    }

    /// Deletes the checkpoints of a child. Returns whether there were any.
    pub(super) fn delete(&self, name: &str, child: &str) -> bool {
        let mut all = self.0.lock();
        let named = all.iter_mut().filter(|ended| ended.name == name);
        named.flat_map(|ended| ended.states.extract_if(.., |(id, ..)| id == child)).count() > 0
    }

    pub(super) fn expire(&self) {
        self.0.lock().retain(|ended| ended.since.elapsed() < RETENTION && !ended.states.is_empty());
    }

    fn newest(&self, name: &str) -> Option<EndedTree> {
        self.0.lock().iter().find(|ended| ended.name == name).cloned()
    }

    pub(super) fn forget_newest(&self, name: &str) {
        let mut all = self.0.lock();
        all.iter().position(|ended| ended.name == name).and_then(|newest| all.remove(newest));
    }
}

impl Trees {
    /// Retains the checkpoints of a tree of this node if it gives up, under a name that begins with `prefix`.
    pub(crate) fn retain_when_given_up(self: &Arc<Self>, prefix: &str, tree: Tree) {
        let (trees, name) = (Arc::downgrade(self), format!("{prefix}.ended-{}", tree.actor()));
        self.peers.system.runtime().spawn_boxed(async move {
            tree.wait_past_pauses().await;
            if let Some(trees) = trees.upgrade() {
                trees.retain_ended(name, &tree, None);
            }
        });
    }

    /// Retains the checkpoints of a tree that has ended, if that was after too many restarts (ET-1).
    pub(super) fn retain_ended(
        &self,
        name: String,
        tree: &Tree,
        council: Option<(Arc<StoredSpec>, u64)>,
    ) {
        let states = tree.take_last_checkpoints();
        if states.iter().any(|(_, kind, state)| !is_code_kind(kind) || state != NO_STATE) {
            self.losses.show(
                &name,
                "has ended after too many restarts: `mobula retained` lists its state",
            );
            let mut all = self.ended.0.lock();
            all.push_front(EndedTree { name, states, council, since: Instant::now() });
            all.truncate(ENDED_TREES_MAX);
        }
    }

    /// Returns the children of an ended tree of this node, as new actors with their checkpoints.
    pub(super) fn ended_children(&self, name: &str) -> Option<Vec<PreviousChild>> {
        let ended = self.ended.newest(name).filter(|ended| ended.council.is_none())?;
        let child = |(id, _, state)| {
            let (actor, last) = (self.peers.engine.next_id(), Epoch::default());
            PreviousChild { id, actor, last, run: None, state: Some(state) }
        };
        Some(ended.states.into_iter().map(child).collect())
    }

    /// Starts an ended tree on the cluster again, from its checkpoints. Returns `None` if this node cannot do so.
    pub(super) async fn start_ended(&self, name: &str) -> Option<()> {
        let EndedTree { states, council, .. } = self.ended.newest(name)?;
        let ((spec, term), placer) = (council?, self.placer.get().and_then(Weak::upgrade)?);
        let id = CouncilId { name: name.to_owned(), started: self.peers.engine.next_id() };
        let claimed = self.claim(&id).await.ok()?;
        self.peers.most_are_there().await.ok()?;
        // The next term keeps the epochs of the children growing.
        claimed.redeem(|| self.found_council(&id, term + 1)).ok()?.then_some(())?;
        self.record_founding(&id);
        self.store_spec(&id, &spec, &[]);
        for (child, _, state) in states {
            self.record_identity(&id, &child, self.peers.engine.next_id());
            self.step_council(&id, Input::Write(state_of(&child), state));
        }
        self.ended.forget_newest(name);
        self.peers.system.runtime().spawn_boxed(placer.take_over(id, term + 1));
        Some(())
    }
}
