//! The side of the node that starts a task: it waits for the arguments, finds a lease, retries,
//! and keeps the result.

pub(crate) mod attempt;
mod call;
pub(crate) mod caller;
pub(crate) mod cell;
pub(crate) mod directory;
pub(crate) mod handle;
#[cfg(test)]
mod impostors;
pub(crate) mod names;
pub(crate) mod offer;
mod parts;
pub(crate) mod placing;
mod recipes;
mod scheduler;
pub(crate) mod task;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{ActorRef, Fault, SpawnBoxed};
use mobula_node::{Node, WeakNode};
use mobula_resources::store::{Store, secret};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use self::directory::Directory;
use self::handle::Tokens;
use self::names::Names;
use self::placing::Placer;
use self::recipes::Recipes;
use self::scheduler::Scheduler;
use crate::error::TaskError;
use crate::failures::Failure;
use crate::host::Host;
use crate::limits::{RECIPE_BYTES_MAX, UNFINISHED_MAX};
use crate::protocol::{Handlers, Request, TaskMsg};
use crate::stats::StatsTable;

/// Finds the task service of a node.
pub(crate) type FindService = fn(&Node, NodeId) -> Option<ActorRef<TaskMsg>>;

/// The state that the tasks of one node share.
pub(crate) struct Owner {
    pub(crate) node: WeakNode,
    pub(crate) store: Store,
    pub(crate) stats: StatsTable,
    pub(crate) tokens: Arc<Tokens>,
    /// What serves the requests of Python programs to other features.
    pub(crate) handlers: Handlers,
    /// Has a receiver for each Python process of this node, and tells them when to end.
    pub(crate) workers: watch::Sender<bool>,
    /// Tells the Python processes that have asked when the drain of this node ends at the latest. The drain
    /// waits for its receivers.
    pub(crate) drain_deadline: watch::Sender<Option<Instant>>,
    pub(crate) directory: Directory,
    names: Names,
    pub(crate) placer: Placer,
    scheduler: Arc<Scheduler>,
    recipes: Recipes,
    unfinished: Arc<Semaphore>,
    is_stopped: AtomicBool,
    next_id: AtomicU64,
    find_service: FindService,
    runtime: Handle,
}

impl Owner {
    pub(crate) fn new(
        node: &Node,
        host: &Arc<Host>,
        handlers: Handlers,
        find: FindService,
    ) -> Result<Self, Fault> {
        let here = node.id().ok_or_else(|| Fault::new("the node is not part of a cluster"))?;
        let placer = Placer { node: node.downgrade(), here, host: Arc::downgrade(host) };
        Ok(Self {
            node: node.downgrade(),
            store: node.store().clone(),
            stats: StatsTable::default(),
            tokens: Arc::default(),
            handlers,
            workers: watch::Sender::default(),
            drain_deadline: watch::Sender::default(),
            directory: Directory::default(),
            names: Names::default(),
            scheduler: Scheduler::new(placer.clone()),
            placer,
            recipes: Recipes::new(RECIPE_BYTES_MAX),
            unfinished: Arc::new(Semaphore::new(UNFINISHED_MAX)),
            is_stopped: AtomicBool::new(false),
            // The upper half of the range is left for counting.
            next_id: AtomicU64::new(u128::from_le_bytes(secret()?) as u64 >> 1),
            find_service: find,
            runtime: Handle::current(),
        })
    }

    /// Fails the tasks that wait for room, and all later ones.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        self.scheduler.stop();
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::SeqCst)
    }

    pub(crate) fn here(&self) -> NodeId {
        self.placer.here
    }

    pub(crate) fn awaits_report(&self, lease: ActorId) -> bool {
        self.scheduler.has_tasks_on(lease)
    }

    /// Lists a task that no node takes among the failures of this node, since no other node knows of it.
    pub(crate) fn record_refusal(&self, error: &TaskError) {
        if let (TaskError::Rejected { task, why }, Some(host)) = (error, self.placer.host.upgrade())
        {
            let (task, error) = (task.clone(), why.clone());
            host.failures.record(Failure { task, error, ..Failure::default() });
        }
    }

    fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn service_on(&self, node: NodeId) -> Option<ActorRef<TaskMsg>> {
        (self.find_service)(&self.node.upgrade()?, node)
    }

    fn tell(&self, node: NodeId, request: Request) {
        if let Some(service) = self.service_on(node) {
            // A node that stays unreachable is declared dead, which ends its work, too.
            self.runtime.spawn_boxed(async move { drop(service.send(TaskMsg(request)).await) });
        }
    }
}
