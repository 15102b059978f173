//! Starts the children of a tree on the cluster, and keeps their records in the council up to date.
//!
//! Invariant **RW-1**: a child that is added at run time is recorded from its successful start until it has
//! stopped for good, so the next root neither loses it nor starts it a second time.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use mobula_actors::carrier::{BoxFuture, Carrier};
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::spawner::{Child, Notice, Order, Request, Spawner, Started, TreePath, Watch};
use mobula_actors::{Control, Exit, Fault, SpawnError};
use mobula_decisions::council::{Council, Input};
use mobula_decisions::placement::filter;
use mobula_supervision::ChildParts;

use crate::placing::NodeSpawner;
use crate::trees::Trees;
use crate::trees::councils::{COUNCIL_BYTES_MAX, CouncilId};
use crate::trees::records::{encoded, state_of};
use crate::trees::root::TreeRoot;
use crate::trees::stored_spec::{StoredChild, StoredSpec};

/// The number of stored children of a tree on the cluster, beyond which added children end with its root.
pub const STORED_CHILDREN_MAX: usize = 10_000;

#[derive(Clone)]
pub(super) struct RootSpawner {
    spawner: NodeSpawner,
    id: CouncilId,
    root: Arc<TreeRoot>,
    /// Whether the tree pauses when it gives up, instead of ending.
    has_pauses: bool,
    has_warned: Arc<AtomicBool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// This root has yet to start the child.
    Inherited,
    /// That start has just failed. The child stops because of that, and the next attempt needs the records.
    Failed,
    /// The records are removed when the child stops.
    Owned,
}

impl RootSpawner {
    pub(super) fn new(
        spawner: NodeSpawner,
        id: CouncilId,
        root: Arc<TreeRoot>,
        stored: &StoredSpec,
    ) -> Self {
        let children = stored.ids().into_iter().map(|child| (child, Stage::Inherited));
        *root.children.lock() = children.collect();
        Self { spawner, id, root, has_pauses: stored.has_pauses(), has_warned: Arc::default() }
    }

    fn trees(&self) -> &Arc<Trees> {
        &self.spawner.0.trees
    }

    async fn start_and_record(&self, mut request: Request) -> Result<Started, SpawnError> {
        let child = request.order.path.as_ref().map_or_default(|path| path.child.clone());
        let stage = self.root.children.lock().get(&child).copied();
        let is_recorded = stage.is_some();
        let added = if is_recorded { None } else { self.add(&child, &request) };
        if !is_recorded && added.is_none() {
            return self.spawner.start(request).await;
        }
        self.trees().record_identity(&self.id, &child, request.order.id);
        self.restore_retained(&child, &mut request);
        self.take_agreed_demand(&child, &mut request);
        request.order.watch = request.order.watch.take().map(|watch| self.recorder(&child, watch));
        let started =
            if stage.is_some_and(|stage| stage != Stage::Owned) && request.order.epoch > Epoch(1) {
                self.take_over(&child, request).await.inspect_err(|_| {
                    self.root.children.lock().insert(child.clone(), Stage::Failed);
                })?
            } else {
                self.spawner.start(request).await?
            };
        self.root.children.lock().insert(child.clone(), Stage::Owned);
        if let Some(added) = added {
            let kind = added.kind.clone();
            self.trees().record_added(&self.id, added);
            self.trees().release_retained(&self.id, &child, &kind);
        }
        Ok(started)
    }

    /// Gives a child that returns to the tree the checkpoint with which it has left (RZ-1).
    fn restore_retained(&self, child: &str, Request { seed, order, .. }: &mut Request) {
        if order.epoch > Epoch(1) || order.checkpoint.is_some() {
            return;
        }
        let Some(retained) = self.trees().retained(&self.id, child, seed.kind()) else { return };
        // An earlier root may have started the child already, and died before it had stored the spec.
        let state = self.trees().councils.fact(&self.id, &state_of(child)).unwrap_or(retained);
        tracing::info!(target: "mobula::node", tree = self.id.name, child, "a child starts from its retained state");
        self.trees().step_council(&self.id, Input::Write(state_of(child), state.clone()));
        order.checkpoint = Some(state.clone());
        // The supervisor needs it too, in case the run fails before its first checkpoint.
        if let Some(watch) = &order.watch {
            let (actor, epoch, stored) = (order.id, order.epoch, Box::new(|| {}));
            watch.notice(Notice::Checkpoint { actor, epoch, sequence: 0, state, stored });
        }
    }

    /// Lets a Python actor start with its next demand if the nodes that could hold the present one have left. It would
    /// otherwise never run again, and only a child that runs takes a new spec.
    fn take_agreed_demand(&self, child: &str, request: &mut Request) {
        let agreed = self.root.following.lock().agreed.clone().filter(|spec| spec.is_internal());
        let Some(next) = agreed.as_ref().and_then(|spec| spec.child(child)) else { return };
        let (trees, wanted) = (self.trees(), self.spawner.0.wanted(request));
        let here = trees.hosting.figures();
        if trees.peers.membership.with_candidates(here, |_, view| filter(&wanted, view).is_err()) {
            let Order { device, share, .. } = Order::new(&next.settings);
            (request.order.device, request.order.share) = (device, share);
            request.settings.demand = next.settings.demand.clone();
        }
    }

    /// Starts a child of the previous root. If that fails, the supervisor sees a run that has ended and
    /// restarts it; an error would make it release all children and their references (RE-4).
    async fn take_over(&self, child: &str, request: Request) -> Result<Started, SpawnError> {
        let exit = match self.spawner.start(request.clone()).await {
            Err(SpawnError::Start(exit)) if exit.is_infrastructure() => exit,
            // A node that ends kills the runs that are starting on it.
            Err(
                error @ (SpawnError::NoCapacity(_)
                | SpawnError::Node(_)
                | SpawnError::Stopping
                | SpawnError::Start(Exit::Killed)),
            ) => Exit::NoCapacity(error.to_string()),
            Err(error) if !self.root.declares(child) => {
                tracing::warn!(
                    target: "mobula::node", tree = self.id.name, child, %error,
                    "an added child did not start after a take-over: restart or remove it"
                );
                return Err(SpawnError::Start(Exit::Ignored));
            }
            // These restarts would end the tree, so its take-over is repeated instead.
            Err(error) if !self.has_pauses => return Err(error),
            result @ (Ok(_) | Err(SpawnError::Start(Exit::Ignored))) => return result,
            Err(SpawnError::Start(exit)) => exit,
            Err(error) => Exit::InitFailed(Fault::new(error.to_string())),
        };
        if let Some(watch) = &request.order.watch {
            watch.notice(Notice::Ended {
                actor: request.order.id,
                epoch: request.order.epoch,
                exit,
            });
        }
        let carrier: Arc<dyn Carrier> = self.trees().routing.clone();
        Ok(self.spawner.0.started(&carrier, &request, self.trees().peers.id))
    }

    /// Begins the records of a child that is added at run time, and returns its spec if it can be stored.
    fn add(&self, child: &str, request: &Request) -> Option<StoredChild> {
        let stored =
            self.storable(child, request).inspect_err(|why| self.warn_once(child, why)).ok()?;
        self.root.children.lock().insert(child.to_owned(), Stage::Owned);
        if let Some(state) = request.order.checkpoint.clone() {
            self.trees().have_kept(&self.id, state_of(child), state, Box::new(|| {}));
        } else if self.root.declares(child) {
            // A new child must not inherit the state of a deleted one with the same id.
            self.trees().erase_child(&self.id, child);
        }
        Some(stored)
    }

    fn storable(&self, child: &str, request: &Request) -> Result<StoredChild, String> {
        if child.is_empty() || child.contains('/') {
            return Err("it belongs to a nested supervisor: start that as a separate tree".into());
        }
        if self.root.children.lock().len() >= STORED_CHILDREN_MAX {
            return Err(format!("a tree stores {STORED_CHILDREN_MAX} children: use several trees"));
        }
        let parts = ChildParts {
            id: child.into(),
            seed: request.seed.clone(),
            settings: request.settings.clone(),
        };
        let stored = StoredChild::of(self.trees(), parts)?;
        let used = self.trees().councils.read(&self.id, Council::bytes).unwrap_or(0);
        if used + encoded(&stored).len() > COUNCIL_BYTES_MAX {
            return Err(format!("a tree stores {COUNCIL_BYTES_MAX} bytes: use several trees"));
        }
        self.trees().require_kind(&self.id, &self.root, &stored.kind)?;
        Ok(stored)
    }

    fn warn_once(&self, child: &str, why: &str) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                target: "mobula::node", tree = self.id.name, child,
                "an added child will not outlive the root of its tree (reported once): {why}"
            );
        }
    }

    fn recorder(&self, child: &str, watch: Arc<dyn Watch>) -> Arc<dyn Watch> {
        let trees = Arc::downgrade(self.trees());
        let (id, writer) = (self.id.clone(), AtomicU64::new(Epoch(1).0));
        Arc::new(CheckpointRecorder { trees, id, child: child.into(), writer, watch })
    }
}

impl Spawner for RootSpawner {
    fn next_id(&self) -> ActorId {
        self.spawner.next_id()
    }

    fn start(&self, request: Request) -> BoxFuture<'static, Result<Started, SpawnError>> {
        let this = self.clone();
        Box::pin(async move {
            let _keeps_the_root_here = this.root.starts.read().await;
            if this.root.has_stepped_down() {
                return Err(SpawnError::Stopping);
            }
            let Order { id: actor, epoch, ref watch, adopted_from, .. } = request.order;
            let watch = watch.clone();
            let Started { child, reference } = this.start_and_record(request).await?;
            if adopted_from.is_some() {
                this.trees().count_adopted(&this.root, 1);
            }
            let child = Arc::new(RootChild { child, root: this.root.clone(), actor, epoch, watch });
            Ok(Started { child, reference })
        })
    }

    fn child_stopped(&self, path: &TreePath) {
        let mut children = self.root.children.lock();
        let Some(stage) = children.get_mut(&path.child) else { return };
        if *stage == Stage::Failed {
            *stage = Stage::Inherited;
        } else if !self.root.has_stepped_down() {
            children.remove(&path.child);
            drop(children);
            // The next root starts all children of the original spec, from their checkpoints.
            if !self.root.declares(&path.child) {
                self.trees().erase_child(&self.id, &path.child);
            }
        }
    }
}

/// Forwards the notices of a child to its supervisor, and stores its checkpoints in the council as
/// well (RE-1).
struct CheckpointRecorder {
    trees: Weak<Trees>,
    id: CouncilId,
    child: String,
    /// The latest epoch that was recorded as the writer. The first run needs no record, since it replaces none.
    writer: AtomicU64,
    watch: Arc<dyn Watch>,
}

impl Watch for CheckpointRecorder {
    fn notice(&self, notice: Notice) {
        let Notice::Checkpoint { actor, epoch, sequence, state, stored } = notice else {
            return self.watch.notice(notice);
        };
        if self.writer.fetch_max(epoch.0, Ordering::Relaxed) < epoch.0
            && let Some(trees) = self.trees.upgrade()
        {
            trees.record_writer(&self.id, &self.child, actor, epoch);
        }
        let (trees, id, key) = (self.trees.clone(), self.id.clone(), state_of(&self.child));
        let kept = state.clone();
        let stored = Box::new(move || {
            if let Some(trees) = trees.upgrade() {
                trees.have_kept(&id, key, kept, stored);
            }
        });
        self.watch.notice(Notice::Checkpoint { actor, epoch, sequence, state, stored });
    }
}

/// A child that its root may release.
struct RootChild {
    child: Arc<dyn Child>,
    root: Arc<TreeRoot>,
    actor: ActorId,
    epoch: Epoch,
    watch: Option<Arc<dyn Watch>>,
}

impl RootChild {
    /// Ends the child. If it belongs to the next root, its supervisor is only told so, and does not wait for it.
    fn end(&self, end: impl FnOnce(&dyn Child)) {
        if !self.root.has_stepped_down() {
            return end(&*self.child);
        }
        if let Some(watch) = &self.watch {
            watch.notice(Notice::Ended {
                actor: self.actor,
                epoch: self.epoch,
                exit: Exit::Shutdown,
            });
        }
    }
}

impl Child for RootChild {
    fn node(&self) -> Option<NodeId> {
        self.child.node()
    }

    fn stop(&self, exit: Exit) {
        self.end(|child| child.stop(exit));
    }

    fn drain(&self) {
        self.end(|child| child.drain());
    }

    fn kill(&self) {
        self.end(|child| child.kill());
    }

    fn retire(&self) {
        if !self.root.has_stepped_down() {
            self.child.retire();
        }
    }

    fn forget(&self) {
        if !self.root.has_stepped_down() {
            self.child.forget();
        }
    }

    fn control(&self) -> Option<Arc<dyn Control>> {
        self.child.control()
    }
}
