//! The supervision tree of the replicas of one service.
//!
//! For a service on the cluster it is a tree on the cluster, whose root is the holder of the service's name
//! and not the choice of a council. So it needs only two nodes, and its root is always at the controller.
//!
//! Invariant **KP-1**: while a standby can take over, a replica ends only if the controller dismisses it or
//! its own node ends. The next root adopts the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::spawner::{
    Child, Notice, Order, Request, SERVICE_TREE_PREFIX, Spawner, Started,
};
use mobula_actors::{Control, Exit, SpawnError};
use mobula_node::extension::StoredRoot;
use mobula_node::{Node, STOP_TIMEOUT};
use mobula_supervision::{Strategy, SuperviseError, Supervisor, Tree};
use parking_lot::Mutex;

use crate::control::version::Version;
use crate::error::ServiceError;

pub(crate) struct ReplicaTree {
    pub(crate) supervisor: Tree,
    /// `None` for a tree that ends with this node, and after the end.
    root: Mutex<Option<StoredRoot>>,
    custody: Arc<Custody>,
}

impl ReplicaTree {
    /// Starts a tree that ends with this node.
    pub(crate) async fn local(node: &Node, service: &str) -> Result<Self, ServiceError> {
        let spec = Supervisor::spec(Strategy::OneForOne).named(name_of(service));
        let supervisor = node.supervise(spec).await.map_err(refusal)?;
        Ok(Self { supervisor, root: Mutex::default(), custody: Arc::default() })
    }

    /// Starts a tree that outlives this node. It adopts those `replicas` of a dead root that still run on the
    /// given nodes, and ends all others. `version` has their kind.
    pub(crate) async fn on_cluster(
        node: &Node,
        service: &str,
        version: &Version,
        replicas: BTreeMap<String, NodeId>,
    ) -> Result<Self, ServiceError> {
        let (name, ids) = (name_of(service), Vec::from_iter(replicas.keys().cloned()));
        let mut spec = Supervisor::spec(Strategy::OneForOne).named(&name);
        for id in &ids {
            spec = spec.child(id, version.spec::<()>(node).map_err(ServiceError::Setting)?);
        }
        let root = StoredRoot::new(node, &name).ok_or_else(|| {
            ServiceError::Setting(format!("this node still has a tree named {name}; try again"))
        })?;
        let custody = Arc::<Custody>::default();
        let spawner = Adopter {
            spawner: root.spawner(),
            expected: replicas.into(),
            custody: custody.clone(),
        };
        let resumed = root.resume(spec, Arc::new(spawner), Vec::new(), BTreeSet::new()).await;
        let supervisor = resumed.inspect_err(|_| root.release()).map_err(refusal)?;
        for id in &ids {
            // This removes only the entries of the replicas that were not found.
            let _ = supervisor.delete(id).await;
        }
        Ok(Self { supervisor, root: Mutex::new(Some(root)), custody })
    }

    /// Whether replicas of the service continue without a root.
    pub(crate) async fn has_orphans(node: &Node, service: &str) -> bool {
        let Some(root) = StoredRoot::new(node, &name_of(service)) else { return false };
        // Looking needs no claim on the name.
        root.release();
        root.has_orphans().await
    }

    /// Sets whether the replicas continue when this node ends (KP-1).
    pub(crate) fn set_has_successor(&self, has_successor: bool) {
        self.custody.has_successor.store(has_successor, Ordering::SeqCst);
        self.root.lock().iter().for_each(|root| root.set_has_successor(has_successor));
    }

    /// Stops a replica. Returns `false` if it is no child of this tree.
    pub(crate) async fn dismiss(&self, id: &str) -> bool {
        self.custody.dismissed.lock().insert(id.to_owned());
        let is_child = self.supervisor.terminate(id).await.is_ok();
        self.custody.dismissed.lock().remove(id);
        is_child
    }

    /// Stops all replicas, and frees the name of the tree.
    pub(crate) async fn stop(&self) {
        self.set_has_successor(false);
        self.supervisor.stop(STOP_TIMEOUT).await;
        let mut root = self.root.lock();
        root.take().iter().for_each(StoredRoot::release);
    }
}

/// Decides which requests to end a replica are passed on.
#[derive(Default)]
struct Custody {
    has_successor: AtomicBool,
    dismissed: Mutex<BTreeSet<String>>,
}

/// The spawner of a tree on the cluster.
struct Adopter {
    spawner: Arc<dyn Spawner>,
    /// The replicas of the previous root that have not been looked for yet.
    expected: Mutex<BTreeMap<String, NodeId>>,
    custody: Arc<Custody>,
}

impl Spawner for Adopter {
    fn next_id(&self) -> ActorId {
        self.spawner.next_id()
    }

    fn start(&self, request: Request) -> BoxFuture<'static, Result<Started, SpawnError>> {
        let (order, custody) = (request.order.clone(), self.custody.clone());
        let id = order.path.as_ref().map_or_default(|path| path.child.clone());
        if self.expected.lock().remove(&id) != order.adopted_from {
            // The controller replaces a lost replica, so that the take-over need not wait for its start.
            return Box::pin(async { Err(SpawnError::Start(Exit::Ignored)) });
        }
        let started = self.spawner.start(request);
        Box::pin(async move {
            let Started { child, reference } = started.await?;
            let ward = Ward { child, id, order, custody, is_left: AtomicBool::new(false) };
            Ok(Started { child: Arc::new(ward), reference })
        })
    }
}

/// A replica that its supervisor can leave to the next root.
struct Ward {
    child: Arc<dyn Child>,
    id: String,
    order: Order,
    custody: Arc<Custody>,
    is_left: AtomicBool,
}

impl Ward {
    /// Ends the replica, or else only tells its supervisor that it has ended (KP-1).
    fn end(&self, end: impl FnOnce(&dyn Child)) {
        let Custody { has_successor, dismissed } = &*self.custody;
        let stays = has_successor.load(Ordering::SeqCst) && !dismissed.lock().contains(&self.id);
        if !(self.is_left.fetch_or(stays, Ordering::SeqCst) || stays) {
            return end(&*self.child);
        }
        let Order { id: actor, epoch, watch, .. } = &self.order;
        if let Some(watch) = watch {
            watch.notice(Notice::Ended { actor: *actor, epoch: *epoch, exit: Exit::Shutdown });
        }
    }
}

impl Child for Ward {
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
        if !self.is_left.load(Ordering::SeqCst) {
            self.child.retire();
        }
    }

    fn forget(&self) {
        if !self.is_left.load(Ordering::SeqCst) {
            self.child.forget();
        }
    }

    fn control(&self) -> Option<Arc<dyn Control>> {
        self.child.control()
    }
}

/// With a slash, commands would take the name of the service for the end of a path to its supervisor.
fn name_of(service: &str) -> String {
    format!("{SERVICE_TREE_PREFIX}{service}")
}

/// Returns the service whose tree has this name.
#[cfg(feature = "cli")]
pub(crate) fn service_of(tree: &str) -> Option<&str> {
    tree.strip_prefix(SERVICE_TREE_PREFIX)
}

fn refusal(error: SuperviseError) -> ServiceError {
    match error {
        SuperviseError::Name(error) => ServiceError::Name(error),
        // With these specs, only a node that is stopping has another reason.
        _ => ServiceError::Stopped,
    }
}
