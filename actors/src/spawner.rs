//! The interface between a supervisor and its node: starting children on any node and observing
//! them.
//!
//! A [`Seed`] is a factory for one child, with its types erased. It can start the child repeatedly
//! on this node, or be encoded for another. A [`Spawner`] selects the node.

mod seed;

use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::carrier::{Address, BoxFuture, Carrier, ExportedActor};
use crate::cell::{Control, Supervision};
use crate::demand::{DeviceShare, Share};
use crate::engine::Engine;
use crate::error::{SpawnError, Why};
use crate::exit::Exit;
use crate::id::{ActorId, Epoch, NodeId};
use crate::monitor::Monitor;
use crate::runtime::launch::await_start;
use crate::runtime::scheduler::yield_turn;
use crate::settings::{OnRestart, Restart, Settings};
use crate::wire::Outgoing;

#[doc(hidden)]
pub use crate::runtime::scheduler::TaskHandle;
#[doc(hidden)]
pub use seed::Analyses;
pub use seed::{Hosted, IntoSeed};

/// A notice about a child for its supervisor.
#[non_exhaustive]
pub enum Notice {
    /// A run has ended, and everything it owned was dropped.
    Ended {
        /// The child.
        actor: ActorId,
        /// The run.
        epoch: Epoch,
        /// How the run ended.
        exit: Exit,
    },
    /// A run has taken a checkpoint.
    Checkpoint {
        /// The child.
        actor: ActorId,
        /// The run.
        epoch: Epoch,
        /// The sequence number, which increases within the run.
        sequence: u64,
        /// The state.
        state: Bytes,
        /// Must be called once the state is stored.
        stored: Box<dyn FnOnce() + Send>,
    },
    /// The waiting messages were dropped before a run starts, as [`OnRestart::Drop`] says.
    Dropped {
        /// The child.
        actor: ActorId,
        /// The next run.
        epoch: Epoch,
        /// The number of casts and calls.
        messages: u64,
    },
    /// The start of a run is delayed.
    Waits {
        /// The child.
        actor: ActorId,
        /// The next run.
        epoch: Epoch,
        /// The reason for the delay.
        why: String,
    },
}

impl fmt::Debug for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ended { actor, epoch, exit } => write!(f, "Ended({actor} {epoch}: {exit})"),
            Self::Checkpoint { actor, epoch, sequence, .. } => {
                write!(f, "Checkpoint({actor} {epoch} #{sequence})")
            }
            Self::Dropped { actor, epoch, messages } => {
                write!(f, "Dropped({actor} {epoch}: {messages})")
            }
            Self::Waits { actor, epoch, why } => write!(f, "Waits({actor} {epoch}: {why})"),
        }
    }
}

/// Observes a child. Called in the task of the child, so it must not block.
pub trait Watch: Send + Sync + 'static {
    /// Handles a notice.
    fn notice(&self, notice: Notice);

    /// Returns a check that runs before each turn of the child, and kills the run if it fails.
    #[doc(hidden)]
    fn lease(&self) -> Option<LeaseCheck> {
        None
    }

    /// Returns the size of the largest checkpoint that it can keep.
    #[doc(hidden)]
    fn checkpoint_bytes_max(&self) -> usize {
        crate::limits::CHECKPOINT_BYTES_MAX
    }

    /// Returns what subscribes to topics in place of the child, such as its key.
    #[doc(hidden)]
    fn subscriber(&self) -> Option<Box<dyn std::any::Any + Send>> {
        None
    }

    /// Whether a run that has asked to end with `exit` while it started has failed to start.
    #[doc(hidden)]
    fn fails_start(&self, _exit: &Exit) -> bool {
        false
    }

    /// Whether [`Context::stop`](crate::Context::stop) deletes the state of the child.
    #[doc(hidden)]
    fn deletes_at_stop(&self) -> bool {
        false
    }

    /// Called in place of the checkpoint of a message that has deleted the state.
    #[doc(hidden)]
    fn delete(&self, _stored: Box<dyn FnOnce() + Send>) {}

    /// Called in place of a checkpoint, if the child saves no state. With `stored`, answers wait for whatever else
    /// is kept of it.
    #[doc(hidden)]
    fn has_no_state(&self, _stored: Option<Box<dyn FnOnce() + Send>>) {}

    /// Whether nothing has to be kept of the child for as long as it has its first state.
    #[doc(hidden)]
    fn is_blank(&self) -> bool {
        false
    }

    /// Called when the child cannot handle the reminder that it has just got.
    #[doc(hidden)]
    fn reminder_is_put_off(&self) {}

    /// Returns the watch itself, if it offers more to its child.
    #[doc(hidden)]
    fn as_any(&self) -> Option<&dyn Any> {
        None
    }
}

/// Returns whether a lease is still valid. Internal: no promise of stability.
#[doc(hidden)]
pub type LeaseCheck = Box<dyn Fn() -> bool + Send>;

/// Moves messages that were waiting for an actor on another node into its mailbox on this node.
pub type Arrivals = Arc<dyn Fn(&dyn ExportedActor) + Send + Sync>;

/// The position of a child in a named tree, by which a later incarnation of the tree finds it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TreePath {
    /// The name of the tree.
    pub tree: String,
    /// The path of the child from the root.
    pub child: String,
}

/// What the name of the tree of a service begins with. Internal: no promise of stability.
#[doc(hidden)]
pub const SERVICE_TREE_PREFIX: &str = "service:";

/// How to start one run of a child.
#[derive(Clone)]
pub struct Order {
    /// The id of the child, the same for all its runs.
    pub id: ActorId,
    /// The number of the run.
    pub epoch: Epoch,
    /// The latest checkpoint.
    pub checkpoint: Option<Bytes>,
    /// The share of a device, if the child demands one.
    pub device: Option<DeviceShare>,
    /// The share of CPU and memory.
    pub share: Share,
    /// The capacity of the mailbox.
    pub mailbox_messages: usize,
    /// When the child is restarted.
    pub restart: Restart,
    /// What happens to waiting messages during a restart.
    pub on_restart: OnRestart,
    /// Gets the notices about the child.
    pub watch: Option<Arc<dyn Watch>>,
    /// The parent, if it is on the same node.
    pub parent: Option<ActorId>,
    /// Called once with a new cell, before others can reach the actor. Not called for an actor that
    /// cannot leave its node.
    pub arrivals: Option<Arrivals>,
    /// The position in the tree, if the tree has a name.
    pub path: Option<TreePath>,
    /// The node on which the run is still active. It is adopted instead of started.
    pub adopted_from: Option<NodeId>,
    /// Whether nobody counts on the state of the child, so that its answers wait for no checkpoint.
    pub is_disposable: bool,
}

impl Order {
    /// Creates the order for the first run of an actor with these settings; the id must still be
    /// set.
    #[must_use]
    pub fn new(settings: &Settings) -> Self {
        Self {
            id: ActorId { origin: 0, number: 0 },
            epoch: Epoch(1),
            checkpoint: None,
            device: DeviceShare::unplaced(&settings.demand),
            share: Share::from(&settings.demand),
            mailbox_messages: settings.mailbox_messages,
            restart: settings.restart,
            on_restart: settings.on_restart,
            watch: None,
            parent: None,
            arrivals: None,
            path: None,
            adopted_from: None,
            is_disposable: settings.restart == Restart::Temporary,
        }
    }

    pub(crate) fn supervision(&self) -> Option<Supervision> {
        let watch = self.watch.clone()?;
        // The replicas of a service come and go, and have to answer while their supervisor is away.
        let is_replica =
            self.path.as_ref().is_some_and(|path| path.tree.starts_with(SERVICE_TREE_PREFIX));
        let restores = !self.is_disposable && !is_replica;
        Some(Supervision { watch, restart: self.restart, restores })
    }
}

impl fmt::Debug for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Order").field("id", &self.id).field("epoch", &self.epoch).finish()
    }
}

/// A child that is starting on this node.
#[derive(Debug)]
pub struct Planted {
    /// The child.
    pub control: Arc<dyn Control>,
    /// Completes when `start` has returned; dropped if the engine is stopping.
    pub started: oneshot::Receiver<Result<(), Exit>>,
}

impl fmt::Debug for dyn Control {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({})", self.kind(), self.id())
    }
}

/// The location of a started child.
pub struct Site<'a> {
    /// The cell, if the child is on this node.
    pub control: Option<&'a Arc<dyn Control>>,
    /// The address of the child, if this node is part of a cluster.
    pub cluster: Option<(Arc<dyn Carrier>, Address)>,
}

impl fmt::Debug for Site<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Site").field("control", &self.control).finish_non_exhaustive()
    }
}

/// A factory for one child, with its types erased.
pub trait Seed: Send + Sync + 'static {
    /// Returns the name of the kind.
    fn kind(&self) -> &'static str;

    /// Starts the first run of a new cell on `engine`.
    ///
    /// # Errors
    /// Returns [`SpawnError::Stopping`], or an error if the arguments have been used.
    fn plant(&self, engine: &Engine, order: Order) -> Result<Planted, SpawnError>;

    /// Starts another run on the cell of a child whose last run has ended. The mailbox is kept.
    ///
    /// # Errors
    /// Returns an error if the arguments have been used, or if the epoch is not larger than the
    /// last one.
    fn replant(&self, control: &Arc<dyn Control>, order: Order) -> Result<Planted, SpawnError>;

    /// Returns an `ActorRef` to the child, for a downcast by code that knows the message type.
    /// `None` if the child is on another node and its messages cannot be sent there.
    fn refer(&self, engine: &Engine, site: &Site<'_>) -> Option<Box<dyn Any + Send + Sync>>;

    /// Encodes the arguments for another node; `None` if the child can only run on this one.
    fn encode(&self, carrier: &Arc<dyn Carrier>) -> Option<Result<Outgoing, Why>>;
}

/// A request to start a child on a node that its spec allows.
#[derive(Clone)]
pub struct Request {
    /// The factory for the child.
    pub seed: Arc<dyn Seed>,
    /// The settings of the child.
    pub settings: Settings,
    /// The run to start.
    pub order: Order,
    /// The previous run, if it ended by itself. The child is then restarted on the same cell, which
    /// still has the mailbox.
    pub previous: Option<Arc<dyn Child>>,
    /// Nodes to use only if no other is available.
    pub avoid: Vec<NodeId>,
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Request({} {:?})", self.seed.kind(), self.order)
    }
}

/// The handle of a started child, on any node.
pub trait Child: Send + Sync + 'static {
    /// Returns the node of the child; `None` if it is this one.
    fn node(&self) -> Option<NodeId>;
    /// Asks the child to end.
    fn stop(&self, exit: Exit);
    /// Asks the child to accept no more messages, to handle the waiting ones, and to end. By default it
    /// is only stopped.
    fn drain(&self) {
        self.stop(Exit::Shutdown);
    }
    /// Kills the child.
    fn kill(&self);
    /// Releases the cell: a next run would start on a new one.
    fn retire(&self);
    /// Releases the child on all nodes. Called after [`Child::retire`].
    fn forget(&self) {}
    /// Returns the cell, if the child is on this node.
    fn control(&self) -> Option<Arc<dyn Control>>;
}

/// A child that has started.
pub struct Started {
    /// The handle of the child.
    pub child: Arc<dyn Child>,
    /// The `ActorRef` to the child, as created by [`Seed::refer`].
    pub reference: Option<Box<dyn Any + Send + Sync>>,
}

impl fmt::Debug for Started {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Started").field("node", &self.child.node()).finish_non_exhaustive()
    }
}

/// Starts children. Implemented by nodes, and by [`Engine`] for a node without a cluster.
pub trait Spawner: Send + Sync + 'static {
    /// Returns the id for a new child.
    fn next_id(&self) -> ActorId;

    /// Starts a run and waits until its `start` has returned. A failed start leaves nothing running
    /// and is not reported to the watch. The future shares a thread with the supervisor, and should not
    /// block.
    fn start(&self, request: Request) -> BoxFuture<'static, Result<Started, SpawnError>>;

    /// Called when a child of a named tree has stopped and is not restarted, while the tree continues.
    fn child_stopped(&self, _path: &TreePath) {}
}

impl Spawner for Engine {
    fn next_id(&self) -> ActorId {
        Self::next_id(self)
    }

    fn start(&self, request: Request) -> BoxFuture<'static, Result<Started, SpawnError>> {
        let engine = self.clone();
        Box::pin(async move {
            let control = start_here(&engine, &request).await?;
            let site = Site { control: Some(&control), cluster: None };
            let reference = request.seed.refer(&engine, &site);
            Ok(Started { child: Arc::new(Local(control)), reference })
        })
    }
}

/// Starts a run on this node, on the existing cell of the child if there is one.
///
/// # Errors
/// As for [`Spawner::start`].
///
/// # Cancel safety
/// If the future is dropped, the start is killed.
pub async fn start_here(
    engine: &Engine,
    request: &Request,
) -> Result<Arc<dyn Control>, SpawnError> {
    let cell = request.previous.as_ref().and_then(|child| child.control());
    let timeout = request.settings.start_timeout;
    if let Some(cell) = cell.as_ref().filter(|cell| cell.epoch() < request.order.epoch) {
        await_end(&**cell, timeout).await?;
    }
    let (planted, fresh) = match cell.filter(|cell| !cell.has_ended()) {
        Some(cell) => (request.seed.replant(&cell, request.order.clone())?, false),
        None => (request.seed.plant(engine, request.order.clone())?, true),
    };
    // A new cell that has received the messages of an earlier run keeps them for the next attempt.
    let fresh = fresh && request.order.arrivals.is_none();
    let unfinished = Unfinished { control: planted.control, fresh, kept: false };
    if !fresh {
        // Most restarts are complete after one turn of the child, and then need no timer.
        yield_turn().await;
    }
    await_start(planted.started, timeout).await?;
    Ok(unfinished.keep())
}

/// Waits until the cell has no run. A start that was given up has been killed, but may not have ended.
async fn await_end(cell: &dyn Control, timeout: Duration) -> Result<(), SpawnError> {
    let (sender, ended) = oneshot::channel();
    cell.monitor(Monitor::new(move |_| drop(sender.send(Ok(())))));
    await_start(ended, timeout).await
}

/// The handle of a child on this node.
#[derive(Debug)]
pub struct Local(pub Arc<dyn Control>);

impl Child for Local {
    fn node(&self) -> Option<NodeId> {
        None
    }

    fn stop(&self, exit: Exit) {
        self.0.stop(exit);
    }

    fn drain(&self) {
        self.0.depart(crate::Departure::DrainForGood);
    }

    fn kill(&self) {
        self.0.kill(Exit::Killed);
    }

    fn retire(&self) {
        self.0.retire();
    }

    fn control(&self) -> Option<Arc<dyn Control>> {
        Some(self.0.clone())
    }
}

/// A start in progress. If it is dropped, nothing keeps running: a new cell ends, and an existing
/// cell waits for its supervisor again.
struct Unfinished {
    control: Arc<dyn Control>,
    fresh: bool,
    kept: bool,
}

impl Unfinished {
    fn keep(mut self) -> Arc<dyn Control> {
        self.kept = true;
        self.control.clone()
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if self.kept {
            return;
        }
        if self.fresh {
            self.control.retire();
        }
        self.control.kill(Exit::Killed);
    }
}
