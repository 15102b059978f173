//! The root of a tree that is kept in an external store instead of a council.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::spawner::{Seed, Spawner};
use mobula_supervision::{ChildParts, PreviousChild, SuperviseError, SupervisorSpec, Tree, resume};

use crate::Node;
use crate::hosting::position::TreeId;
use crate::placing::{NodeSpawner, Placer};
use crate::trees::orphans::{Orphan, previous_children};
use crate::trees::stored_spec::{StoredChild, seed};

/// Starts the root of one tree on this node. The store decides which node may do so.
pub struct StoredRoot {
    placer: Arc<Placer>,
    name: String,
}

impl StoredRoot {
    /// Returns `None` if the node has no cluster, or already has such a value for this name.
    #[must_use]
    pub fn new(node: &Node, name: &str) -> Option<Self> {
        let placer = node.0.cluster.as_ref()?.placer.clone();
        let is_new = {
            let mut stored = placer.trees.stored.lock();
            !stored.contains_key(name) && stored.insert(name.to_owned(), false).is_none()
        };
        is_new.then(|| Self { placer, name: name.to_owned() })
    }

    /// Frees the name for another attempt.
    pub fn release(&self) {
        self.placer.trees.stored.lock().remove(&self.name);
    }

    /// Sets whether another node would continue the tree, so that an autoscaler may remove this
    /// node.
    pub fn set_has_successor(&self, has_successor: bool) {
        if let Some(known) = self.placer.trees.stored.lock().get_mut(&self.name) {
            *known = has_successor;
        }
    }

    /// Returns what has been [set](Self::set_has_successor) for the tree with this name on a node.
    #[must_use]
    pub fn has_successor(node: &Node, name: &str) -> bool {
        let trees = node.0.cluster.as_ref().map(|cluster| &cluster.placer.trees);
        trees.is_some_and(|trees| trees.stored.lock().get(name) == Some(&true))
    }

    /// Returns the spawner of the node.
    #[must_use]
    pub fn spawner(&self) -> Arc<dyn Spawner> {
        Arc::new(NodeSpawner(self.placer.clone()))
    }

    /// Returns the node incarnation that created a child.
    #[must_use]
    pub fn maker(&self, child: ActorId) -> NodeId {
        self.placer.routing.successors.maker(child).unwrap_or(self.placer.peers.id)
    }

    /// Encodes the arguments of a child.
    ///
    /// # Errors
    /// Describes the part that cannot leave this process.
    pub fn encode(&self, child: ChildParts) -> Result<Vec<u8>, String> {
        Ok(StoredChild::of(&self.placer.trees, child)?.args)
    }

    /// Returns the seed for arguments that the node `by` has encoded.
    ///
    /// # Errors
    /// Fails if this node does not host the kind.
    pub fn seed(&self, kind: &str, by: NodeId, args: Vec<u8>) -> Result<Arc<dyn Seed>, String> {
        seed(&self.placer.trees, kind, by, args)
    }

    /// Whether a dead root has left children running. While another root lives, this takes 2 s.
    pub async fn has_orphans(&self) -> bool {
        !self.placer.trees.find_orphans(&self.id()).await.is_empty()
    }

    /// Starts the tree, and adopts the children that a dead root has left running. `dead_makers` are
    /// the other nodes that created `recorded` children.
    ///
    /// # Errors
    /// As for [`Node::supervise`].
    pub async fn resume(
        &self,
        spec: SupervisorSpec,
        spawner: Arc<dyn Spawner>,
        recorded: Vec<PreviousChild>,
        dead_makers: BTreeSet<NodeId>,
    ) -> Result<Tree, SuperviseError> {
        Box::pin(self.resume_after(spec, spawner, recorded, dead_makers, |_, _, _| false)).await
    }

    /// Like [`resume`](Self::resume), for a store that knows which runs have been replaced. `is_outdated` gets the
    /// path, the actor and the epoch of each run that is found. Those that it selects are ended instead of adopted.
    ///
    /// # Errors
    /// As for [`Node::supervise`].
    pub async fn resume_after(
        &self,
        spec: SupervisorSpec,
        spawner: Arc<dyn Spawner>,
        recorded: Vec<PreviousChild>,
        dead_makers: BTreeSet<NodeId>,
        is_outdated: impl Fn(&str, ActorId, Epoch) -> bool,
    ) -> Result<Tree, SuperviseError> {
        let trees = &self.placer.trees;
        let mut inherited = trees.inherit(&self.name, dead_makers, &recorded);
        let found = trees.find_orphans(&self.id()).await;
        let is_outdated =
            move |orphan: &Orphan| is_outdated(&orphan.child, orphan.actor, orphan.epoch);
        let orphans = trees.end_outdated(&self.name, found, is_outdated).await;
        let running = previous_children(&orphans);
        inherited.extend(trees.inherit_orphans(&self.name, &orphans, &running).await);
        let tree = resume(&trees.peers.system, spawner, spec, merge(recorded, running)).await;
        trees.routing.children.drop_inherited(inherited);
        let tree = tree?;
        trees.end_others(orphans);
        trees.started.add(tree.clone(), &trees.peers.engine);
        Ok(tree)
    }

    fn id(&self) -> TreeId {
        TreeId { founder: None, name: self.name.clone() }
    }
}

/// A running child replaces its record, but its next epoch follows the recorded one.
fn merge(recorded: Vec<PreviousChild>, running: Vec<PreviousChild>) -> Vec<PreviousChild> {
    let mut newest = BTreeMap::<String, PreviousChild>::new();
    for mut child in recorded.into_iter().chain(running) {
        child.last = newest.get(&child.id).map_or(child.last, |known| known.last.max(child.last));
        newest.insert(child.id.clone(), child);
    }
    newest.into_values().collect()
}

impl fmt::Debug for StoredRoot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoredRoot({:?})", self.name)
    }
}
