//! Named trees: how they are started and started again. [`takeover`](super::takeover) continues them on another node.
//!
//! Invariants:
//! - **RE-1** A tree on the cluster starts once its council holds its spec. A checkpoint of such a
//!   tree counts as stored once its council holds it as well.
//! - **RE-2** A node that leaves, is dropped, or is declared dead ends no child of such a tree: the
//!   next root of the tree finds the children that are still running.
//! - **RE-3** A root that leaves in order has no child on its way between two nodes. A child that ends for a
//!   move from then on waits for the next root, with its messages.
//! - **RE-4** Too many restarts do not end a program's tree, and with it the council: the root only pauses.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::{Epoch, NodeId};
use mobula_actors::{SpawnBoxed, SpawnError, is_in_actor};
use mobula_decisions::council::{COUNCIL_MEMBERS_MAX, COUNCIL_MEMBERS_MIN, Input};
use mobula_supervision::{
    PreviousChild, Replication, SuperviseError, SupervisorSpec, Tree, resume, supervise,
};
use parking_lot::Mutex;
use tokio::sync::{RwLock, SetOnce};

use crate::hosting::position::TreeId;
use crate::members::peers::origin_of;
use crate::members::quorum::Minority;
use crate::placing::{NodeSpawner, Placer};
use crate::trees::Trees;
use crate::trees::councils::CouncilId;
use crate::trees::orphans::previous_children;
use crate::trees::protocol::TreeMsg;
use crate::trees::root_spawner::{RootSpawner, Stage};
use crate::trees::stored_spec::StoredSpec;
use crate::trees::updates::Following;

/// How long a tree waits for its council before it starts without one.
const COUNCIL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the tree checks its council while it waits.
pub(super) const LOOK_AGAIN: Duration = Duration::from_millis(10);
/// How long other nodes may take to answer whether a tree exists.
pub(crate) const FOUND_WITHIN: Duration = Duration::from_secs(3);

/// The key under which a council stores the spec.
pub(super) const SPEC: &str = "spec";

/// The root of a tree on this node.
pub(crate) struct TreeRoot {
    /// The kinds of all children.
    pub(crate) kinds: Mutex<BTreeSet<String>>,
    /// The spec, without the children that were added at run time.
    pub(super) spec: Mutex<Arc<StoredSpec>>,
    /// The children that have records in the council.
    pub(super) children: Mutex<HashMap<String, Stage>>,
    /// The nodes that have declared a spec, with its kinds.
    pub(super) declarers: Mutex<BTreeMap<NodeId, BTreeSet<String>>>,
    pub(super) following: Mutex<Following>,
    /// Each start holds this for reading. A root that is about to leave holds it for writing (RE-3).
    pub(super) starts: RwLock<()>,
    /// The number of running children that this root has yet to adopt.
    unadopted: AtomicUsize,
    /// The epoch with which the supervisor is fenced if the root steps down.
    next_epoch: Epoch,
    tree: OnceLock<Tree>,
    /// Set when the tree is left to another node. From then on, events at this root do not end any children.
    stepped_down: SetOnce<()>,
}

impl TreeRoot {
    /// `all` is `spec` with the children that were added at run time.
    pub(super) fn new(spec: StoredSpec, all: &StoredSpec, term: u64) -> Arc<Self> {
        Arc::new(Self {
            kinds: Mutex::new(all.kinds()),
            spec: Mutex::new(Arc::new(spec)),
            children: Mutex::default(),
            declarers: Mutex::default(),
            following: Mutex::default(),
            starts: RwLock::default(),
            // The children have not been looked for yet.
            unadopted: AtomicUsize::new(usize::MAX),
            next_epoch: Epoch::before_term(term + 1).next(),
            tree: OnceLock::new(),
            stepped_down: SetOnce::new(),
        })
    }

    /// Whether a child belongs to the spec, and was not added at run time.
    pub(super) fn declares(&self, child: &str) -> bool {
        self.spec.lock().child(child).is_some()
    }

    /// Has the council keep records of a child. Returns whether it had none.
    pub(super) fn record(&self, child: &str) -> bool {
        self.children.lock().insert(child.to_owned(), Stage::Owned).is_none()
    }

    pub(super) fn forget(&self, child: &str) {
        self.children.lock().remove(child);
    }

    /// Returns the tree once all its children have started.
    pub(super) fn tree(&self) -> Option<&Tree> {
        self.tree.get()
    }

    pub(super) fn has_stepped_down(&self) -> bool {
        self.stepped_down.initialized()
    }

    /// Ends the root and its remaining children.
    pub(crate) fn fence(&self, newer: Epoch) {
        if let Some(tree) = self.tree.get() {
            tree.fence(newer);
        }
    }

    /// Ends the root without its children (RE-2).
    pub(super) fn step_down(&self) {
        // It may have stepped down before.
        let _ = self.stepped_down.set(());
        self.fence(self.next_epoch);
    }

    /// Whether this root is the home of all children that it has found running.
    pub(super) fn has_adopted(&self) -> bool {
        self.unadopted.load(Ordering::SeqCst) == 0
    }
}

impl Placer {
    /// Starts a tree. A named tree adopts the children that an earlier incarnation of this node has
    /// left behind.
    pub(crate) async fn supervise(
        self: &Arc<Self>,
        spec: SupervisorSpec,
    ) -> Result<Tree, SuperviseError> {
        let (placer, trees) = (self, &self.trees);
        let spawner = Arc::new(NodeSpawner(placer.clone()));
        if spec.is_on_cluster() {
            return placer.found(spec).await;
        }
        let Some(name) = spec.name() else {
            return supervise(&trees.peers.system, spawner, spec).await;
        };
        if let Some(children) = trees.ended_children(name) {
            let name = name.to_owned();
            let tree = resume(&trees.peers.system, spawner, spec, children).await;
            return tree.inspect(|_| trees.ended.forget_newest(&name));
        }
        let tree = TreeId { founder: Some(trees.peers.id.key), name: name.into() };
        let orphans = trees.find_orphans(&tree).await;
        let former = previous_children(&orphans);
        let inherited = trees.inherit_orphans(name, &orphans, &former).await;
        let tree = resume(&trees.peers.system, spawner, spec, former).await;
        trees.routing.children.drop_inherited(inherited);
        let tree = tree?;
        trees.end_others(orphans);
        Ok(tree)
    }
}

impl Trees {
    /// Ends the roots on this node, and leaves their children to the next ones (RE-2).
    pub(crate) fn step_down_all(&self) {
        self.councils.roots().iter().for_each(|root| root.step_down());
    }

    /// Counts adoptions that a root has made, or has given up.
    pub(super) fn count_adopted(&self, root: &TreeRoot, count: usize) {
        let counted = |left: usize| Some(left.saturating_sub(count));
        // The function always returns a value.
        let _ = root.unadopted.try_update(Ordering::SeqCst, Ordering::SeqCst, counted);
        if root.has_adopted() {
            self.councils.changed.notify_waiters();
        }
    }

    /// Ends the pauses of the trees here if a node has begun to drain, since a paused child cannot move.
    /// `known` has the nodes that were draining at the previous call.
    pub(super) fn end_pauses_for_drains(&self, known: &mut BTreeSet<NodeId>) {
        if self.started.is_empty() {
            return;
        }
        let members = self.peers.members().into_iter();
        let draining = members.filter(|member| member.draining).map(|member| member.node).collect();
        if std::mem::replace(known, draining).is_superset(known) {
            return;
        }
        for tree in self.started.all() {
            self.peers.system.runtime().spawn_boxed(async move {
                tree.end_pause().await;
            });
        }
    }

    /// Returns the node that runs the root of the tree with this name, or is about to start it.
    // Boxed, so that it is compiled only in this crate.
    #[inline(never)]
    pub(crate) fn find_tree<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Option<NodeId>> {
        Box::pin(async move {
            let asked = self.peers.everybody().await.into_iter().map(|node| async move {
                let (service, name) = (self.peers.module(node)?, name.to_owned());
                let asked = service.call(|root| TreeMsg::Find { name, root });
                asked.timeout(FOUND_WITHIN).await.ok().flatten()
            });
            let found = join_all(asked).await.into_iter().flatten();
            found.chain(self.tree_or_claim_here(name)).max().map(|(_, node)| node)
        })
    }

    /// Returns the term and the node of the tree's root, as far as this node knows them.
    pub(crate) fn tree_here(&self, name: &str) -> Option<(u64, NodeId)> {
        self.councils.root_of(name, |council| self.goes_on(council))
    }
}

impl Placer {
    /// Starts a tree that outlives this node.
    async fn found(self: &Arc<Self>, spec: SupervisorSpec) -> Result<Tree, SuperviseError> {
        let trees = &self.trees;
        let name = spec
            .name()
            .ok_or_else(|| SuperviseError::Bound("it needs a name: add `.named(..)`".into()))?;
        let name = name.to_owned();
        let stored = StoredSpec::of(trees, &spec).map_err(SuperviseError::Bound)?;
        trees.peers.joined().await;
        let id = CouncilId { name: name.clone(), started: trees.peers.engine.next_id() };
        let is_declared = !spec.is_fixed() && Tree::check_spec(&spec).is_ok();
        let exists = async |node| {
            let again = trees.start_again(&name, &stored).await;
            if is_declared && is_in_actor() {
                trees.compare_to(node, &name, &stored).await;
            } else if is_declared {
                trees.declare_to(node, &name, stored.clone()).await;
            }
            again?.ok_or_else(|| SuperviseError::Exists { name: name.clone(), node })
        };
        let claimed = match trees.claim(&id).await {
            Err(node) if !trees.peers.membership.is_gone(node) => return exists(node).await,
            // A tree whose root is gone may need most nodes in order to continue, as a new one does.
            claimed => claimed,
        };
        if let Err(Minority { seen, known }) = trees.peers.most_are_there().await {
            let others = "the others may already have this tree: try again when most nodes answer, or run \
                          `mobula retire` for those that are gone for good";
            let why = format!("its node reaches {seen} of {known} nodes, and {others}");
            return Err(SuperviseError::Bound(why));
        }
        let root = TreeRoot::new(stored.clone(), &stored, 1);
        let found_council = || {
            let founded = trees.found_council(&id, 1);
            trees.councils.set_root(&id, root.clone());
            founded
        };
        let founded = match claimed.and_then(|claimed| claimed.redeem(found_council)) {
            Ok(founded) => founded,
            Err(node) => return exists(node).await,
        };
        if !founded {
            let why = "its node is in too many councils: start the tree on another node";
            return Err(SuperviseError::Bound(why.into()));
        }
        let mut founding = Founding { trees, id: &id, has_started: false };
        if is_declared {
            trees.declarations.declare(&name, stored.clone(), Some(id.started));
        }
        if spec.is_fixed() {
            root.following.lock().settle();
        }
        trees.record_founding(&id);
        self.announce(&id, &stored).await;
        let orphans = trees.find_orphans_of(&name, &stored).await;
        let former = previous_children(&orphans);
        let inherited = trees.inherit_orphans(&name, &orphans, &former).await;
        let tree = self.raise(&id, &root, &stored, spec, former).await;
        trees.routing.children.drop_inherited(inherited);
        if tree.is_ok() {
            founding.has_started = true;
            trees.end_others(orphans);
        }
        tree
    }

    /// Waits until the council holds the spec, if there are enough nodes for a council (RE-1).
    async fn announce(&self, id: &CouncilId, stored: &StoredSpec) {
        let trees = &self.trees;
        trees.have_kept(id, SPEC.into(), stored.encode(), Box::new(|| {}));
        let others = trees.peers.everybody().await;
        let settled = async {
            let mut looks = tokio::time::interval(LOOK_AGAIN);
            loop {
                looks.tick().await;
                trees.look_for_members();
                let (members, settled) = trees.councils.strength(id);
                let all = members >= COUNCIL_MEMBERS_MAX || trees.knows_records_of(&others);
                if settled && all {
                    return;
                }
            }
        };
        let settled = tokio::time::timeout(COUNCIL_TIMEOUT, settled).await.is_ok();
        let (members, _) = trees.councils.strength(id);
        if !settled || members < COUNCIL_MEMBERS_MIN {
            let (tree, text) = (&id.name, "at least three nodes must host all its kinds");
            tracing::warn!(
                target: "mobula::node", tree, members, settled,
                "no other node can take this tree over yet: {text}"
            );
        }
    }

    /// Starts the root on this node.
    pub(super) async fn raise(
        self: &Arc<Self>,
        id: &CouncilId,
        root: &Arc<TreeRoot>,
        stored: &StoredSpec,
        spec: SupervisorSpec,
        former: Vec<PreviousChild>,
    ) -> Result<Tree, SuperviseError> {
        let trees = &self.trees;
        let spawner = RootSpawner::new(NodeSpawner(self.clone()), id.clone(), root.clone(), stored);
        let spec = if stored.has_pauses() { spec.with_pauses() } else { spec };
        let origins = former.iter().map(|child| child.actor.origin);
        let origins = origins.chain([origin_of(trees.peers.id)]).collect();
        trees.publish_root(id, origins, &trees.peers.members());
        let running = former.iter().filter(|child| child.run.is_some()).count();
        root.unadopted.store(running, Ordering::SeqCst);
        trees.councils.changed.notify_waiters();
        let tree = tokio::select! {
            biased;
            tree = resume(&trees.peers.system, Arc::new(spawner), spec, former) => tree,
            // A child may be waiting for room, which would keep this node from stopping.
            _ = root.stepped_down.wait() => Err(SuperviseError::Spawn(SpawnError::Stopping)),
        };
        // The spec may no longer have all of them.
        trees.count_adopted(root, running);
        let tree = tree?;
        // This is the only place that sets it.
        let _ = root.tree.set(tree.clone());
        if root.has_stepped_down() {
            root.step_down();
        }
        tree.replicate_with(Replicas { trees: Arc::downgrade(trees), id: id.clone() });
        let (ended, weak) = (tree.clone(), Arc::downgrade(trees));
        let (id, root) = (id.clone(), root.clone());
        trees.peers.system.runtime().spawn_boxed(async move {
            ended.wait_past_pauses().await;
            if let Some(trees) = weak.upgrade().filter(|_| !root.has_stepped_down()) {
                let term = trees.councils.read(&id, |council| council.root().0);
                let council = term.map(|term| (root.spec.lock().clone(), term));
                trees.retain_ended(id.name.clone(), &ended, council);
                trees.declarations.withdraw(&id);
                // A tree that ends by itself or is stopped ends for the whole cluster.
                trees.step_council(&id, Input::Close);
            }
        });
        Ok(tree)
    }
}

/// Frees the name of a tree whose start has failed, or was given up while a child waited for room.
struct Founding<'a> {
    trees: &'a Trees,
    id: &'a CouncilId,
    has_started: bool,
}

impl Drop for Founding<'_> {
    fn drop(&mut self) {
        if !self.has_started {
            self.trees.declarations.withdraw(self.id);
            self.trees.step_council(self.id, Input::Close);
        }
    }
}

/// Gives a [`Tree`] access to its council.
struct Replicas {
    trees: Weak<Trees>,
    id: CouncilId,
}

impl Replication for Replicas {
    fn replicas(&self) -> usize {
        self.trees.upgrade().map_or(1, |trees| trees.councils.replicas(&self.id))
    }

    fn flush(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if let Some(trees) = self.trees.upgrade() {
                trees.councils.flush(&self.id).await;
            }
        })
    }
}
