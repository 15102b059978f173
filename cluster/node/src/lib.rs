//! A node: the engine that runs its actors and, if the node is part of a cluster, everything that
//! connects it to the other nodes.
//!
//! ```text
//! Node ── Engine (the user's actors)        system Engine (supervisors, the node's own actors)
//!   └─ Cluster ── peers: the other nodes, and the connections with them
//!        ├─ access      which requests of another node are permitted
//!        ├─ members     which nodes there are; drives the gossip protocol
//!        ├─ routing     how messages and answers find their actors: routes, credit, calls, frames
//!        ├─ monitors    monitors of actors on other nodes
//!        ├─ placing     starts actors where they fit, singly, as a gang or in a reservation
//!        ├─ hosting     actors that placement put on this node, and the capacity that they take
//!        ├─ trees       supervision trees that outlive their node
//!        ├─ roles       small records of the features that outlive their node
//!        ├─ names       names that are valid in the whole cluster
//!        ├─ groups      groups with members on many nodes
//!        ├─ topics      messages for any number of subscribers, and who is present
//!        ├─ objects     which nodes hold which objects, and transfers between them
//!        ├─ observe     answers to status queries, and the peers that send them
//!        └─ extension   the parts that features and applications add to the node
//! ```
//!
//! Network, membership and supervision run on a small runtime of their own. A handler that never
//! yields therefore cannot cause the other nodes to declare this node dead.

#[cfg(feature = "net")]
mod access;
mod around;
#[cfg(feature = "net")]
mod builder;
#[cfg(feature = "net")]
pub mod check;
#[cfg(feature = "net")]
mod cluster;
#[cfg(feature = "net")]
mod config;
#[cfg(feature = "net")]
mod error;
#[cfg(feature = "net")]
pub mod extension;
#[cfg(feature = "fuzz")]
#[doc(hidden)]
pub mod fuzz;
mod groups;
#[cfg(all(test, feature = "net"))]
mod hostile;
#[cfg(feature = "net")]
mod hosting;
#[cfg(feature = "net")]
#[doc(hidden)]
pub mod keys;
#[cfg(feature = "net")]
mod lifecycle;
#[cfg(feature = "net")]
pub mod limits;
mod local_trees;
#[cfg(feature = "net")]
mod member;
#[cfg(feature = "net")]
mod members;
#[cfg(feature = "net")]
mod monitors;
mod names;
#[cfg(feature = "net")]
mod objects;
#[cfg(feature = "net")]
mod observe;
#[cfg(feature = "net")]
mod observer;
#[cfg(feature = "net")]
mod placing;
#[cfg(feature = "net")]
mod programs;
#[cfg(feature = "net")]
mod protocol;
#[cfg(feature = "net")]
mod rejoin;
#[cfg(feature = "net")]
#[doc(hidden)]
pub mod roles;
#[cfg(feature = "net")]
mod routing;
#[cfg(feature = "net")]
mod running;
mod stopping;
mod supervised;
#[cfg(feature = "net")]
pub mod testing;
#[cfg(feature = "net")]
pub mod topics;
#[cfg(feature = "net")]
mod trees;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::{ActorId, NodeId, PeerKey};
use mobula_actors::spawner::Spawner;
use mobula_actors::{Actor, ActorRef, Actors, Engine, Inspection, SpawnError, Spec, Stuck};
use mobula_supervision::{SuperviseError, SupervisorSpec, Tree, supervise};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};

use mobula_resources::store::{Put, Store};

pub use around::NoNode;
#[cfg(feature = "net")]
pub use builder::NodeBuilder;
#[cfg(feature = "net")]
pub use config::NodeConfig;
#[cfg(feature = "net")]
pub use error::NodeError;
#[cfg(feature = "net")]
pub use extension::{Extension, ExtensionStatus, WeakNode};
#[cfg(feature = "net")]
pub use hosting::drain::Drained;
#[cfg(feature = "net")]
#[doc(hidden)]
pub use hosting::state::ActorState;
#[cfg(feature = "net")]
#[doc(hidden)]
pub use lifecycle::Obstacle;
#[cfg(feature = "net")]
pub use lifecycle::{Entrance, NotReady, ShutdownError};
#[cfg(feature = "net")]
pub use members::changes::{MemberChange, MemberChanges};
#[cfg(feature = "net")]
pub use members::member::{Member, Standing};
#[cfg(feature = "net")]
pub use members::{quorum::Majority, retirement::RetireError};
#[cfg(feature = "net")]
pub use names::singleton::{ClaimError, Singleton};
pub use names::{NameEnd, Registration};
#[cfg(feature = "net")]
pub use observe::status::{NodeStatus, StoreStatus};
#[cfg(feature = "net")]
pub use observe::table::{StatusTable, StatusValue};
#[cfg(feature = "net")]
pub use observer::{Observer, ObserverError, Pending, Status, Stores, Trees};
#[cfg(feature = "net")]
pub use placing::actor_group::{ActorGroup, ActorGroupSpec};
#[cfg(feature = "net")]
pub use placing::queue::Unplaced;
#[cfg(feature = "net")]
pub use placing::reservation::{Reservation, ReservationSpec, ReservationStatus};
#[cfg(feature = "net")]
pub use placing::supervised_gang::{Gang, GangArgs, GangMsg};
#[cfg(feature = "net")]
pub use rejoin::OnFenced;
pub use supervised::Supervised;
#[cfg(feature = "net")]
pub use trees::handle::{ClusterTree, ClusterTreeError};
#[cfg(feature = "net")]
pub use trees::lines::TreeLine;
#[cfg(feature = "net")]
pub use trees::requests::TreeStatus;
#[cfg(feature = "net")]
pub use trees::retained::RetainedState;

/// A running node. Cloning is cheap; all clones refer to the same node.
///
/// A node must be created inside a tokio runtime, on which its actors run. Dropping the last clone,
/// or that runtime, ends the node without notice; [`Node::stop`] shuts it down gracefully.
#[derive(Clone)]
pub struct Node(Arc<Inner>);

struct Inner {
    engine: Engine,
    system: Engine,
    spawner: Arc<dyn Spawner>,
    trees: Arc<local_trees::LocalTrees>,
    store: Store,
    #[cfg(feature = "net")]
    cluster: Option<running::Clustered>,
    #[cfg(feature = "net")]
    topics: Arc<topics::Topics>,
    runtime: Mutex<System>,
    #[cfg(feature = "net")]
    lifecycle: lifecycle::Lifecycle,
}

/// The runtime for tasks that must continue while actors keep their own runtime busy. Dropping it
/// never blocks, even when a start fails halfway, because blocking is not allowed inside another
/// runtime.
#[derive(Debug)]
struct System(Option<Runtime>);

impl Node {
    /// Creates a node on its own, with actors, names and supervision but without a network.
    ///
    /// If tokio's clock is paused, supervisors run on the caller's runtime, so that their back-off and
    /// timeouts follow the virtual time of a test.
    ///
    /// # Panics
    /// Panics outside a tokio runtime, like `tokio::spawn`.
    #[must_use]
    pub fn local() -> Self {
        let engine = Engine::new(1, Handle::current());
        // If the system provides no thread for a separate runtime, supervisors share the user's.
        let runtime = if clock_is_virtual() { None } else { System::start().ok() };
        let runtime = runtime.unwrap_or(System(None));
        let system =
            runtime.handle().map_or_else(|| engine.clone(), |handle| engine.beside(handle));
        // There are no other nodes, so the id does not have to be unique.
        let nobody = NodeId { key: PeerKey([0; 32]), boot: 0 };
        let store = Store::in_memory(nobody, system.runtime().clone());
        store.serve(&engine);
        Self(Arc::new(Inner {
            spawner: Arc::new(engine.clone()),
            #[cfg(feature = "net")]
            topics: topics::Topics::local(engine.clone(), system.clone()),
            store,
            engine,
            system,
            trees: Arc::default(),
            #[cfg(feature = "net")]
            cluster: None,
            runtime: Mutex::new(runtime),
            #[cfg(feature = "net")]
            lifecycle: lifecycle::Lifecycle::default(),
        }))
        .attach()
    }

    /// Starts a tree of supervised actors and returns once all its children are alive.
    ///
    /// Children on other nodes outlive the node of their tree by 30 s. If a tree with the same
    /// [name](SupervisorSpec::named) is started within that time on a node with the same key, it
    /// adopts the children that its spec contains: their state, their mailboxes and references to
    /// them remain valid. The other children end. Before it looks for such children, the new tree
    /// waits up to 3 s for the nodes that its own node is to join.
    ///
    /// # Errors
    /// Returns the error of the child that failed to start. The children before it have been
    /// stopped.
    pub async fn supervise(&self, spec: SupervisorSpec) -> Result<Tree, SuperviseError> {
        let tree = self.start_tree(spec).await?;
        self.0.trees.add(tree.clone(), &self.0.engine);
        Ok(tree)
    }

    /// Returns the tree with this [name](SupervisorSpec::named) if its root runs on this node, which
    /// may have taken it over from another one.
    pub async fn tree(&self, name: &str) -> Option<Tree> {
        Tree::named(&self.0.system, name).await.ok()
    }

    /// Boxed, so that supervisors are not compiled again in every crate that starts a tree.
    #[inline(never)]
    fn start_tree(&self, spec: SupervisorSpec) -> BoxFuture<'_, Result<Tree, SuperviseError>> {
        #[cfg(feature = "net")]
        if let Some(clustered) = &self.0.cluster {
            if let Err(rehearsed) = self.rehearse_tree(&spec) {
                return Box::pin(std::future::ready(Err(rehearsed)));
            }
            return Box::pin(clustered.placer.supervise(spec));
        }
        if spec.is_on_cluster() {
            tracing::warn!(
                target: "mobula::node",
                "no other node can take this tree over: its node is not part of a cluster"
            );
        }
        Box::pin(supervise(&self.0.system, self.0.spawner.clone(), spec))
    }

    /// Inspects an actor of this node, given its id or a reference to it, without involving the
    /// actor: its kind, its waiting messages, and what it has done. Returns `None` if the actor has
    /// ended for good or runs on another node.
    #[must_use]
    pub fn inspect(&self, actor: impl Into<ActorId>) -> Option<Inspection> {
        self.0.engine.inspect(actor)
    }

    /// Subscribes to the messages that this node accepts and that are never handled; see
    /// [`Engine::dead_letters`].
    #[must_use]
    pub fn dead_letters(&self) -> mobula_actors::DeadLetters {
        self.0.engine.dead_letters()
    }

    /// Inspects all actors of this node, including supervisors and the node's own actors; see
    /// [`Engine::actors`].
    #[must_use]
    pub fn actors(&self) -> Actors {
        self.0.engine.actors()
    }

    /// Calls `report` when an actor of this node occupies its thread for `limit` without yielding;
    /// see [`Engine::watch_handlers`]. Actors that were started before this call are not watched.
    ///
    /// # Errors
    /// Returns an error if the system cannot create the thread that watches them.
    pub fn watch_handlers(
        &self,
        limit: std::time::Duration,
        report: impl Fn(Stuck) + Send + 'static,
    ) -> std::io::Result<()> {
        self.0.engine.watch_handlers(limit, report)
    }

    /// Starts an actor where its spec permits and waits until it is alive.
    ///
    /// # Errors
    /// Returns a [`SpawnError`]; nothing is left behind.
    pub async fn spawn<A: Actor, R>(
        &self,
        spec: Spec<A, R>,
    ) -> Result<ActorRef<A::Msg>, SpawnError> {
        #[cfg(feature = "net")]
        if let Some(clustered) = &self.0.cluster {
            builder::rehearsal::end_before_actor();
            return clustered.spawn(spec).await;
        }
        self.0.engine.spawn(spec).await
    }

    /// Stores bytes that are too large for a message and returns a small reference to them, which
    /// can be sent to other nodes; see [`Store::put`].
    pub fn put(&self, bytes: impl Into<Bytes>) -> Put {
        self.0.store.put(bytes)
    }

    /// Returns the object store of this node.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.0.store
    }

    /// Shuts the node down gracefully. Within 5 s, actors that can continue elsewhere are moved there.
    #[cfg_attr(feature = "net", doc = "This part is also available as [`drain`](Self::drain).")]
    /// Then the trees end, in the reverse order of their start, followed by every other actor,
    /// which is asked to end but not waited for, and by the network.
    ///
    /// Trees [on the cluster](SupervisorSpec::on_cluster) do not end: another node continues them.
    pub async fn stop(&self) {
        self.stop_in_order(None).await;
    }
}

/// How long a tree may take to stop before its remaining actors are killed.
pub const STOP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(25);

/// The number of task polls after which the runtime of the network checks the sockets again. Its
/// tasks are short and most of them wait for a socket: a call must not wait for many turns of a
/// transfer.
const EVENT_INTERVAL: u32 = 4;

/// Whether tokio's clock has been paused. Tokio has no query for this, so the clock is compared with the real one.
fn clock_is_virtual() -> bool {
    let before = std::time::Instant::now();
    let now = tokio::time::Instant::now().into_std();
    !(before..=std::time::Instant::now()).contains(&now)
}

impl System {
    fn start() -> std::io::Result<Self> {
        let mut builder = Builder::new_multi_thread();
        builder
            .worker_threads(1)
            .event_interval(EVENT_INTERVAL)
            .thread_name("mobula-system")
            .enable_all()
            .build()
            .map(Some)
            .map(Self)
    }

    fn handle(&self) -> Option<Handle> {
        self.0.as_ref().map(|runtime| runtime.handle().clone())
    }
}

impl Drop for System {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl Inner {
    fn end(&self) {
        #[cfg(feature = "net")]
        self.topics.close();
        let mut runtime = self.runtime.lock();
        drop(std::mem::replace(&mut *runtime, System(None)));
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        #[cfg(feature = "net")]
        if let Some(clustered) = &self.cluster {
            clustered.fall_silent();
        }
        self.engine.stop();
        self.end();
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({:?})", self.0.engine)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mobula_actors::{Context, Fault, Reply};
    use mobula_supervision::{Strategy, Supervisor};

    use super::*;

    /// Answers a reply, and fails without one.
    struct Fragile;

    impl Actor for Fragile {
        type Args = ();
        type Msg = Option<Reply<()>>;

        async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
            Ok(Self)
        }

        async fn handle(&mut self, reply: Self::Msg, _: &mut Context<Self>) -> Result<(), Fault> {
            reply.map(|reply| reply.send(())).ok_or_else(|| Fault::new("as requested"))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_back_off_of_a_supervisor_follows_a_paused_clock() {
        let pause = Duration::from_secs(600);
        let node = Node::local();
        let child = Fragile::spec(()).backoff(pause, pause);
        let spec = Supervisor::spec(Strategy::OneForOne).child("fragile", child);
        let fragile =
            node.supervise(spec).await.unwrap().child::<Option<Reply<()>>>("fragile").unwrap();
        let began = tokio::time::Instant::now();
        fragile.cast(None).unwrap();
        assert_eq!(fragile.call(Some).timeout(pause * 6).await, Ok(()));
        assert!(began.elapsed() >= pause / 2);
    }

    #[tokio::test]
    async fn trees_that_have_ended_are_not_kept() {
        let node = Node::local();
        let start = async || node.supervise(Supervisor::spec(Strategy::OneForOne)).await.unwrap();
        let running = start().await;
        for _ in 0..100 {
            start().await.stop(STOP_TIMEOUT).await;
        }
        let trees = node.0.trees.take();
        assert!(trees.len() < 10 && trees[0].actor() == running.actor());
    }

    #[tokio::test]
    async fn supervisors_have_their_own_runtime_if_the_clock_is_real() {
        assert!(Node::local().0.runtime.lock().handle().is_some());
    }
}
