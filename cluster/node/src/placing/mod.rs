//! Starts actors where their specs permit: the node's implementation of `Spawner`.
//!
//! A placement has three steps: select a node by the known figures, ask it to reserve capacity, and
//! have it start the actor. The decision lies with the selected node; this side only makes a good
//! guess.
//!
//! Invariants:
//! - **L-1** A failed start leaves nothing behind: the reservation is used or expires, and an actor
//!   that started too late is asked to end.
//! - **L-2** A child whose run ended for a reason of its own is started again on its cell, where
//!   its mailbox waits, if its node still has the capacity. Otherwise the waiting messages are
//!   forwarded (FW-1).
//! - **L-3** A child that is to [wait](OnPartition::Wait) is not started on another node before a
//!   majority of the nodes that this node knows have answered.
//! - **L-4** Children that lost their node are started again at a limited pace, on this node
//!   and on the nodes that receive them, so that other requests are served in the meantime.
//! - **L-5** A child that was asked to move, or whose bundle is being placed again, waits for room
//!   without a time limit, so it uses none of the restarts of its supervisor.
//! - **L-6** If a restart fails in the actor's own code, its messages keep waiting on that node. The next
//!   attempt prefers another node, which may have another version of the program.

pub(crate) mod actor_group;
pub(crate) mod claims;
pub(crate) mod failed_drivers;
pub(crate) mod gang;
pub(crate) mod growth;
pub(crate) mod mailbox;
pub(crate) mod ownership;
pub(crate) mod pending_start;
pub(crate) mod placed_child;
pub(crate) mod queue;
mod recovery;
pub(crate) mod request;
pub(crate) mod reservation;
pub(crate) mod search;
mod start;
pub(crate) mod supervised_gang;

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mobula_actors::carrier::{Address, BoxFuture, Carrier};
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::spawner::{Notice, Request, Site, Spawner, Started};
use mobula_actors::{Exit, OnPartition, SpawnError};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::hosting::Hosting;
use crate::hosting::reservation::owner_of_key;
use crate::members::peer_events::PeerEvents;
use crate::members::peers::Peers;
use crate::members::peers::origin_of;
use crate::members::quorum::Minority;
use crate::placing::claims::Claims;
use crate::placing::pending_start::PendingStart;
use crate::placing::placed_child::PlacedChild;
use crate::placing::queue::WaitingDemand;
use crate::placing::recovery::Recoveries;
use crate::routing::Routing;
use crate::trees::Trees;
use mobula_decisions::machine::Rng;
use mobula_decisions::placement::{Debits, Verdict};

/// How long a node may take to answer a reservation request.
pub const RESERVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that the answer to a start may take in transit, in addition to the start itself.
const ANSWER_SLACK: Duration = Duration::from_secs(2);
/// How often a child that waits for a majority checks for one.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// How long the selected node may delay an actor that lost its node (L-4): many homes may have
/// selected the same node.
const TURN_SLACK: Duration = Duration::from_secs(60);

/// Starts the children of this node's supervisors, here and elsewhere.
pub(crate) struct Placer {
    me: Weak<Self>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) routing: Arc<Routing>,
    pub(crate) hosting: Arc<Hosting>,
    pub(crate) trees: Arc<Trees>,
    pub(crate) pending: Arc<WaitingDemand>,
    claims: Claims,
    recoveries: Recoveries,
    /// It has a receiver for each mailbox that is on its way to the next run.
    travelling: watch::Sender<()>,
    choice: Mutex<Choice>,
}

/// The state that all placements of a node share.
pub(crate) struct Choice {
    pub(crate) debits: Debits<NodeId>,
    pub(crate) rng: Rng,
    reservations: u64,
}

impl Placer {
    pub(crate) fn new(
        routing: Arc<Routing>,
        hosting: Arc<Hosting>,
        trees: Arc<Trees>,
        pending: Arc<WaitingDemand>,
    ) -> Arc<Self> {
        let peers = routing.peers.clone();
        let seed = origin_of(peers.id) ^ 0x9E37;
        let reservations = peers.id.boot << RESERVATION_BITS;
        let choice = Choice { debits: Debits::default(), rng: Rng::new(seed), reservations };
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            peers,
            routing,
            hosting,
            trees,
            pending,
            claims: Claims::default(),
            recoveries: Recoveries::new(),
            travelling: watch::Sender::new(()),
            choice: Mutex::new(choice),
        })
    }

    /// Starts a run where its spec permits.
    // Boxed, so that it is compiled only in this crate.
    #[inline(never)]
    pub(crate) fn place(
        self: Arc<Self>,
        mut request: Request,
    ) -> BoxFuture<'static, Result<Started, SpawnError>> {
        Box::pin(async move {
            self.own(&request).await?;
            let carrier: Arc<dyn Carrier> = self.routing.clone();
            if request.seed.encode(&carrier).is_none() {
                return self.start_local(&carrier, &mut request).await;
            }
            self.require_authority(&mut request.settings);
            let (actor, epoch) = (request.order.id, request.order.epoch);
            let mut pending_start = PendingStart::ordered(&self.routing, &request.order)?;
            if let Some(node) = request.order.adopted_from {
                return self.adopt(node, &request, pending_start);
            }
            request.avoid.extend(self.routing.children.failed_at(actor));
            let node = match self.start_somewhere(&request, &mut pending_start).await {
                Ok(node) => node,
                Err(error) => return Err(failed(error, &request, &mut pending_start)),
            };
            self.settled(actor, epoch, node)?;
            pending_start.finished();
            self.peers.changed.notify_waiters();
            Ok(self.started(&carrier, &request, node))
        })
    }

    /// Starts a run on the node of the previous one if that is possible, and otherwise on another.
    async fn start_somewhere(
        &self,
        request: &Request,
        pending_start: &mut PendingStart,
    ) -> Result<NodeId, SpawnError> {
        if let Some(started) = self.again(request, pending_start).await {
            return started;
        }
        if self.waits(request) {
            self.majority(request).await;
        }
        let start = pin!(self.start_anew(request, pending_start));
        if request.order.epoch == Epoch(1) {
            start.await
        } else {
            self.recoveries.in_turn(self.peers.membership.now(), start).await
        }
    }

    /// Records where a run has started.
    pub(crate) fn settled(
        &self,
        actor: ActorId,
        epoch: Epoch,
        node: NodeId,
    ) -> Result<(), SpawnError> {
        if !self.routing.children.started(actor, epoch, node) {
            return Err(SpawnError::Start(Exit::Killed));
        }
        if self.peers.membership.is_gone(node) {
            // The node died after its answer, and the notification of its death did not find this
            // run.
            self.routing.children.died(node);
        }
        Ok(())
    }

    /// Whether this run follows one that may still be active on the other side of a partition, and
    /// the spec forbids two runs at the same time (L-3).
    fn waits(&self, request: &Request) -> bool {
        request.settings.on_partition == OnPartition::Wait && request.order.epoch > Epoch(1)
    }

    /// Waits until a majority of the known nodes answer, and notifies the supervisor of the wait
    /// (L-3).
    async fn majority(&self, request: &Request) {
        let mut told = false;
        loop {
            let changed = self.peers.changed.notified();
            let Err(Minority { seen, known }) = self.peers.most_are_there().await else { return };
            if let Some(watch) = request.order.watch.as_ref().filter(|_| !told) {
                let why = format!("{seen} of {known} nodes answer, which is not a majority");
                let (actor, epoch) = (request.order.id, request.order.epoch);
                watch.notice(Notice::Waits { actor, epoch, why });
                told = true;
            }
            // Nodes may answer again before this node is notified of a change.
            let _ = tokio::time::timeout(ASK_AGAIN, changed).await;
        }
    }

    /// Finds a node for a run, and starts it there.
    async fn start_anew(
        &self,
        request: &Request,
        pending_start: &mut PendingStart,
    ) -> Result<NodeId, SpawnError> {
        match request.settings.demand.reservation() {
            Some(within) => Box::pin(self.find_bundle(within, request, pending_start)).await,
            None => self.find_node(request, pending_start).await,
        }
    }

    pub(crate) fn started(
        &self,
        carrier: &Arc<dyn Carrier>,
        request: &Request,
        node: NodeId,
    ) -> Started {
        let (actor, epoch) = (request.order.id, request.order.epoch);
        let address = Address { actor, epoch, node, home: self.peers.id };
        let site = Site { control: None, cluster: Some((carrier.clone(), address)) };
        let reference = request.seed.refer(&carrier.engine(), &site);
        let child = PlacedChild { routing: self.routing.clone(), actor, epoch, node };
        Started { child: Arc::new(child), reference }
    }

    /// Starts the next run on the node of the previous one (L-2). Returns `None` if that is not
    /// possible.
    async fn again(
        &self,
        request: &Request,
        pending_start: &mut PendingStart,
    ) -> Option<Result<NodeId, SpawnError>> {
        if self.routing.children.failed_at(request.order.id).is_some() {
            return None;
        }
        let node = request.previous.as_ref()?.node().unwrap_or(self.peers.id);
        let reservation = self.choice().next_reservation(self.peers.id);
        match self.reserve(node, reservation, request).await {
            Ok(Ok(Verdict::Granted { .. })) => {
                pending_start.asks(node);
                Some(self.start_at(node, reservation, request).await.map(|()| node))
            }
            _ => None,
        }
    }

    pub(crate) fn choice(&self) -> MutexGuard<'_, Choice> {
        self.choice.lock()
    }
}

/// Keeps the messages of a child whose restart has failed (L-6), and returns the error for its supervisor.
fn failed(error: SpawnError, request: &Request, pending_start: &mut PendingStart) -> SpawnError {
    let is_restart = request.order.watch.is_some() && request.order.epoch > Epoch(1);
    let SpawnError::Start(exit @ (Exit::InitFailed(_) | Exit::Panicked(_))) = &error else {
        return error;
    };
    if !is_restart {
        return error;
    }
    pending_start.keep_cell();
    match exit {
        // The child has done nothing wrong: what it lacks is a node with a suitable program (S-9).
        Exit::InitFailed(fault) if fault.is_unreadable_checkpoint() => SpawnError::NoCapacity(
            format!("it waits for a node whose program can read its state, because {fault}"),
        ),
        _ => error,
    }
}

impl Choice {
    /// Returns a number that is unique in the cluster, also across the incarnations of a node. It
    /// consists of the owner and a counter that started at the boot of the node.
    pub(crate) fn next_reservation(&mut self, me: NodeId) -> u128 {
        self.reservations = self.reservations.wrapping_add(1);
        u128::from(owner_of_key(me.key)) << 64 | u128::from(self.reservations)
    }
}

/// The number of bits that count the reservations within one millisecond of a node's uptime.
const RESERVATION_BITS: u32 = 20;

/// The spawner for the supervisors of this node.
#[derive(Clone)]
pub(crate) struct NodeSpawner(pub(crate) Arc<Placer>);

impl Spawner for NodeSpawner {
    fn next_id(&self) -> ActorId {
        self.0.peers.engine.next_id()
    }

    fn start(&self, request: Request) -> BoxFuture<'static, Result<Started, SpawnError>> {
        self.0.clone().place(request)
    }
}

impl std::fmt::Debug for Placer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Placer({})", self.peers.id)
    }
}
