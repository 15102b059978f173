//! Runs tasks for their owners.
//!
//! A lease is an actor that placement starts with the demand of one task, so rights, capacity and
//! labels apply as for any actor. It passes its tasks to an executor, which may outlive it: a task
//! that waits for others ends its lease and keeps running. A task with a device or a counter keeps its
//! lease, and lends out only its cores.

pub(crate) mod lease;
pub(crate) mod native;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::carrier::BoxFuture;
use mobula_actors::demand::DeviceShare;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::{Actor, ActorRef, Context, Exit, Fault};
use mobula_node::{NoNode, Node, WeakNode, extension};
use mobula_resources::store::{Secret, Store};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::background::Background;
use crate::error::TaskError;
use crate::failures::{Failure, Failures};
use crate::protocol::{
    Assignment, AttemptId, CancelMode, Finished, JobMsg, LeaseMsg, Report, exit_of,
};
use crate::timeline::Timeline;
use crate::value::Value;

/// An unused lease ends after this time, in case its owner's request to stop was lost.
pub(crate) const ABANDONED_AFTER: Duration = Duration::from_secs(30);

/// Runs the tasks of one lease.
pub(crate) type Executor = Box<dyn Fn(Grant) -> BoxFuture<'static, ()> + Send + Sync>;

/// The kinds of tasks that a node hosts, and their running executors.
pub(crate) struct Host {
    kinds: HashMap<&'static str, Executor>,
    running: Mutex<HashMap<Secret, Running>>,
    pub(crate) failures: Arc<Failures>,
    pub(crate) timeline: Arc<Timeline>,
}

struct Running {
    owner: NodeId,
    role: Role,
    lease: ActorRef<LeaseMsg>,
    orders: mpsc::UnboundedSender<Order>,
    executor: Background,
}

/// What an owner asks for with a lease.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Terms {
    pub(crate) owner: NodeId,
    pub(crate) secret: Secret,
    pub(crate) role: Role,
    pub(crate) job: Option<ActorRef<JobMsg>>,
    /// Whether a waiting task ends the lease. Otherwise it lends out its cores.
    pub(crate) yields: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Role {
    /// Independent tasks, one at a time.
    #[default]
    Tasks,
    /// The calls of an actor, one at a time.
    Actor,
    /// The calls of an actor, several at a time.
    ConcurrentActor,
}

#[derive(Debug)]
pub(crate) enum Order {
    Run(Assignment),
    Cancel(AttemptId, CancelMode),
    /// The lease has ended or its node is being drained, so no further tasks are accepted.
    Close,
    /// The actor moves: it finishes the calls that it has begun, and stores its state.
    Leave,
    /// The lease is pre-empted: its tasks are ended and given back, even one that has begun.
    Interrupt,
}

/// The executor's side of a lease. Dropping it ends the lease.
pub(crate) struct Grant {
    pub(crate) terms: Terms,
    pub(crate) orders: mpsc::UnboundedReceiver<Order>,
    pub(crate) node: WeakNode,
    pub(crate) here: NodeId,
    pub(crate) store: Store,
    pub(crate) cpu_milli: u32,
    /// Zero means no limit.
    pub(crate) memory_bytes: u64,
    pub(crate) devices: Vec<DeviceShare>,
    pub(crate) failures: Arc<Failures>,
    pub(crate) timeline: Arc<Timeline>,
    end: Box<dyn Fn(Exit) + Send + Sync>,
    /// What holds the room in the node's ledger.
    run: (ActorId, Epoch),
    is_lending: bool,
}

impl Host {
    pub(crate) fn new(kinds: HashMap<&'static str, Executor>) -> Self {
        Self {
            kinds,
            running: Mutex::default(),
            failures: Arc::default(),
            timeline: Arc::default(),
        }
    }

    /// Starts the executor of a lease or of a Python actor, and returns the way to it. The executor
    /// calls `end` when it no longer needs its room.
    pub(crate) fn start<A: Actor<Msg = LeaseMsg>>(
        &self,
        ctx: &Context<A>,
        terms: Terms,
        end: Box<dyn Fn(Exit) + Send + Sync>,
        executor: impl FnOnce(Grant) -> BoxFuture<'static, ()>,
    ) -> Result<mpsc::UnboundedSender<Order>, Fault> {
        let node = Node::of(ctx)?;
        let Terms { owner, secret, role, .. } = terms;
        let (orders, receiver) = mpsc::unbounded_channel();
        let executor = Background::spawn(executor(Grant {
            terms,
            orders: receiver,
            node: node.downgrade(),
            here: node.id().ok_or(NoNode)?,
            store: node.store().clone(),
            cpu_milli: ctx.share().cpu_milli,
            memory_bytes: ctx.share().memory_bytes,
            devices: ctx.devices(),
            failures: self.failures.clone(),
            timeline: self.timeline.clone(),
            end,
            run: (ctx.id(), ctx.epoch()),
            is_lending: false,
        }));
        let new = Running { owner, role, lease: ctx.me(), orders: orders.clone(), executor };
        let mut running = self.running.lock();
        running.retain(|_, running| !running.executor.is_finished());
        running.insert(secret, new);
        Ok(orders)
    }

    pub(crate) fn cancel(&self, lease: &Secret, attempt: AttemptId, mode: CancelMode) {
        if let Some(running) = self.running.lock().get(lease) {
            // An executor that has ended has nothing to cancel.
            let _ = running.orders.send(Order::Cancel(attempt, mode));
        }
    }

    /// Ends everything that runs for the selected owners.
    pub(crate) fn abort(&self, is_gone: impl Fn(NodeId) -> bool) {
        self.running.lock().retain(|_, running| !is_gone(running.owner));
    }

    /// Lets the running tasks finish, and declines further ones. Returns the leases that it closed,
    /// with their owners.
    pub(crate) async fn drain(&self) -> Vec<(NodeId, ActorId)> {
        let mut closed = Vec::new();
        // A lease that was reserved before the drain began may start during it.
        loop {
            let closing = self.close_task_leases();
            if closing.is_empty() {
                return closed;
            }
            closed.extend(join_all(closing).await);
        }
    }

    fn close_task_leases(&self) -> Vec<impl Future<Output = (NodeId, ActorId)> + use<>> {
        let running = self.running.lock();
        running
            .values()
            .filter(|running| running.role == Role::Tasks)
            .filter_map(Running::close)
            .collect()
    }
}

impl Running {
    /// Returns a future for the end of the executor and its lease, unless the executor has ended.
    fn close(&self) -> Option<impl Future<Output = (NodeId, ActorId)> + use<>> {
        self.orders.send(Order::Close).ok()?;
        let (owner, orders, lease) = (self.owner, self.orders.clone(), self.lease.clone());
        Some(async move {
            orders.closed().await;
            exit_of(&lease).await;
            (owner, lease.id())
        })
    }
}

impl Grant {
    pub(crate) fn node_name(&self) -> String {
        self.node.upgrade().map_or_else(|| self.here.to_string(), |node| node.name_of(self.here))
    }

    /// Ends the lease, and with it the reservation.
    pub(crate) fn end(&self, why: &str) {
        (self.end)(Exit::ShutdownWith(why.to_owned()));
    }

    /// Frees the cores of code that waits for other work, and all its room if the terms permit it.
    pub(crate) fn yield_room(&mut self) {
        if self.terms.yields {
            self.end("its task waits for others");
        } else if self.cpu_milli > 0
            && !std::mem::replace(&mut self.is_lending, true)
            && let Some(node) = self.node.upgrade()
        {
            extension::lend_cores(&node, self.run.0, self.run.1);
        }
    }

    /// Takes back the cores that are lent out, as soon as they are free.
    pub(crate) fn reclaim_cores(&mut self) {
        if std::mem::take(&mut self.is_lending)
            && let Some(node) = self.node.upgrade()
        {
            extension::reclaim_cores(&node, self.run.0, self.run.1);
        }
    }

    /// Answers an assignment with the result of its function.
    pub(crate) async fn report(&self, result: Result<Value, TaskError>, took: Duration) -> Report {
        if let Err(TaskError::Failed { task, why }) = &result {
            self.failures.record(Failure {
                task: task.clone(),
                error: why.clone(),
                ..Failure::default()
            });
        }
        let can_be_rebuilt = self.terms.owner != self.here && self.terms.role == Role::Tasks;
        let digest = match &result {
            Ok(value) if can_be_rebuilt && (value.object().is_some() || value.has_parts()) => {
                digest(value).await
            }
            _ => None,
        };
        Report::Finished(Finished { digest, ..Finished::new(result, took) })
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.end("its executor has ended");
        self.orders.close();
        while let Ok(order) = self.orders.try_recv() {
            order.decline();
        }
    }
}

impl Order {
    /// Sends this to an executor, or declines it if that has ended.
    pub(crate) fn pass_to(self, executor: &mpsc::UnboundedSender<Self>) {
        if let Err(unsent) = executor.send(self) {
            unsent.0.decline();
        }
    }

    /// Tells the owner of an assignment that it was not started.
    pub(crate) fn decline(self) {
        if let Self::Run(assignment) = self {
            assignment.reply.send(Report::Returned);
        }
    }
}

pub(crate) async fn digest(value: &Value) -> Option<[u8; 32]> {
    let bytes = value.read().await.ok()?;
    tokio::task::spawn_blocking(move || *blake3::hash(&bytes).as_bytes()).await.ok()
}
