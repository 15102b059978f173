//! Moves the actors that a node hosts for others to other nodes before it leaves.
//!
//! Actors that a supervisor elsewhere would start again continue on other nodes while this node is
//! still alive. Each of them ends after its current message and its pipes, and hands its state to its home, and
//! its waiting messages follow it (`forwarding`). The remaining actors end with the node, and their
//! homes deal with that.
//!
//! Invariants:
//! - **DR-1** An actor is asked to leave only if other nodes have capacity for it in addition to
//!   the actors that are already moving, of which there are at most [`MOVING_MAX`]. Actors without
//!   such capacity stay.
//! - **DR-2** The end of a moving actor is reported to its home once the home holds its last state.
//! - **DR-3** A drain does not wait for the next run of an actor once all nodes that host its kind are leaving too.
//! - **DR-4** A drain waits for a child whose tree is being taken over, as long as messages to it would, and for an
//!   actor that has a reservation here, since its messages may be on their way.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mobula_actors::carrier::BoxFuture;
use mobula_actors::demand::{Demand, PlaceStrategy};
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::limits::SHUTDOWN_DEFAULT;
use mobula_actors::{Control, Departure, Exit, SpawnBoxed};
use tokio::time::Instant;

use crate::Node;
use crate::hosting::{HostedRun, Hosting};
use crate::members::member::Member;
use mobula_decisions::placement::{BUNDLE_KIND, Request, Where, placeable};

/// The number of actors of a drained node that may move at the same time.
pub const MOVING_MAX: usize = 64;
/// How long a child that is to take a new spec waits for its pipes.
pub const NEW_SPEC_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a drain checks its progress without a notification.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// Returns the part of a drain's time in which actors wait for their pipes. The rest is for moving them.
#[must_use]
pub fn time_for_pipes(timeout: Duration) -> Duration {
    timeout - (timeout / 5).min(Duration::from_secs(2))
}

/// The result of draining a node: what became of the actors that it hosted for others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Drained {
    /// The number of actors that have left.
    pub moved: usize,
    /// The number of actors that remain, because no supervisor would start them again, no node had
    /// the capacity, their checkpoint failed, or the time was up.
    pub left: usize,
}

/// The actors that have been asked to leave, and are still here.
type Going = BTreeMap<ActorId, Arc<dyn Control>>;

/// An actor that would be started again elsewhere.
struct Movable {
    actor: ActorId,
    control: Arc<dyn Control>,
    /// The capacity that it needs on another node; `None` if it is already on its way.
    request: Option<Request<NodeId>>,
}

impl Node {
    /// Moves actors away before the node leaves. No more actors are placed on it, and the ones that
    /// it hosts for supervisors on other nodes continue elsewhere, provided that they may run
    /// anywhere and are not temporary. Returns when no more actors can move, or after `timeout`.
    /// Call [`stop`](Self::stop) afterwards.
    ///
    /// An actor that moves handles its current message, waits for its pipes, is asked for its
    /// [state](mobula_actors::Actor::saved_state), and ends with [`Exit::Drained`], which
    /// does not count as a restart. Its next run starts from that state and finds the waiting
    /// messages in its mailbox, in their order. In the meantime, calls and sends wait within their
    /// deadlines, and a `cast` is refused with [`Why::Moving`](mobula_actors::Why::Moving).
    /// Messages can be lost only if a node or a connection fails in the meantime; their calls then
    /// return an error.
    ///
    /// An actor whose checkpoint fails stays. Shortly before `timeout`, actors stop waiting for their
    /// pipes. Both are logged, and so are actors that are still busy when the time is up.
    ///
    /// Actors that belong to this node's own trees, or were started by it, stay until the node
    /// stops. Children of trees on the cluster are the exception and move as well.
    ///
    /// # Cancel safety
    /// If the future is dropped, the node still accepts no more actors, and actors that were asked
    /// to move still do so.
    pub async fn drain(&self, timeout: Duration) -> Drained {
        self.drain_actors_and_extensions(timeout).await
    }

    /// Boxed, so that it is compiled only in this crate.
    #[inline(never)]
    fn drain_actors_and_extensions(&self, timeout: Duration) -> BoxFuture<'_, Drained> {
        Box::pin(async move {
            match self.cluster() {
                Some(cluster) => {
                    let began = Instant::now();
                    let (drained, ()) = tokio::join!(
                        cluster.hosting.drain(timeout),
                        cluster.extensions.drain(timeout)
                    );
                    // Subscriptions that nobody has fetched are reported when they end.
                    let left = timeout.saturating_sub(began.elapsed());
                    let _ = tokio::time::timeout(left, cluster.topics.handed_over()).await;
                    // Extensions may have ended actors after those that can move had left.
                    Drained { left: cluster.hosting.hosted_for_others(), ..drained }
                }
                None => Drained::default(),
            }
        })
    }
}

impl Hosting {
    pub(crate) async fn drain(&self, timeout: Duration) -> Drained {
        self.draining.store(true, Ordering::SeqCst);
        self.publish();
        let (mut going, mut moved, began) = (Going::new(), 0, Instant::now());
        *self.drain_deadline.lock() = began.checked_add(timeout);
        let all_gone = async {
            loop {
                let changed = self.peers.changed.notified();
                moved += self.remove_moved(&mut going);
                let stranded = self.stranded();
                going.retain(|actor, _| !stranded.contains(actor));
                let moving = Vec::from_iter(going.values().filter(|it| !it.stays()).cloned());
                if began.elapsed() >= time_for_pipes(timeout) {
                    moving.iter().for_each(|control| control.depart(Departure::MoveNow));
                }
                // More actors are selected once half of the moving ones have left.
                if moving.len() <= MOVING_MAX / 2 {
                    // An actor can get a home, or lose it, while the others are being asked.
                    let has_expected = self.expects_movable();
                    let is_any_moving = self.ask_to_leave(&mut going, &stranded);
                    if !(has_expected || is_any_moving || self.expects_movable()) {
                        return;
                    }
                }
                // The loop checks again after a change and after a timeout alike.
                let _ = tokio::time::timeout(LOOK_AGAIN, changed).await;
            }
        };
        // Actors that are still here after the timeout are counted below.
        let _ = tokio::time::timeout(timeout, all_gone).await;
        moved += self.remove_moved(&mut going);
        for (actor, control) in going.iter().filter(|(_, control)| !control.stays()) {
            tracing::warn!(
                target: "mobula::node", %actor, kind = control.kind(), waiting = control.backlog(),
                "the time of a drain is up before an actor has moved: give the drain more time, unless no node with room is staying"
            );
        }
        Drained { moved, left: self.hosted_for_others() }
    }

    /// Ends a run whose supervisor continues it with another spec. As in a drain, it waits for its pipes only so long.
    pub(crate) fn restart_hosted(self: &Arc<Self>, actor: ActorId, epoch: Epoch) {
        self.end_hosted(actor, Some(epoch), Exit::Drained, false);
        let hosting = Arc::downgrade(self);
        self.peers.system.runtime().spawn_boxed(async move {
            tokio::time::sleep(NEW_SPEC_TIMEOUT).await;
            let Some(hosting) = hosting.upgrade() else { return };
            let run = hosting
                .running()
                .get(&actor)
                .filter(|run| run.epoch == epoch && hosting.is_running(actor, run))
                .and_then(|run| run.control.clone());
            run.iter().filter(|run| !run.stays()).for_each(|run| run.depart(Departure::MoveNow));
        });
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::SeqCst)
    }

    /// Returns what is left of the time of the latest drain, unless it is up.
    pub(super) fn drain_time_left(&self) -> Option<Duration> {
        self.drain_deadline.lock().and_then(|end| end.checked_duration_since(Instant::now()))
    }

    pub(crate) fn running_with_label(&self, label: &str) -> usize {
        let (running, books) = (self.running(), self.books());
        let started = running.iter().filter(|(_, run)| run.control.is_some());
        let demands = started.filter_map(|(actor, run)| books.ledger.demand(*actor, run.epoch));
        demands.filter(|demand| demand.required_labels.iter().any(|it| it == label)).count()
    }

    fn hosted_for_others(&self) -> usize {
        self.running().values().filter(|hosted| hosted.home != self.peers.id).count()
    }

    /// Removes the actors that have left from `going` and returns their number.
    fn remove_moved(&self, going: &mut Going) -> usize {
        let (running, before) = (self.running(), going.len());
        going.retain(|actor, _| running.contains_key(actor));
        before - going.len()
    }

    /// Returns the actors that have handed their state to their homes, and have no node to go to (DR-3).
    fn stranded(&self) -> BTreeSet<ActorId> {
        let members = self.peers.members();
        let has_next_host = |kind: &str| {
            let hosts = |it: &Member| kind == BUNDLE_KIND || it.kinds.iter().any(|own| own == kind);
            members.iter().any(|member| member.stays() && hosts(member))
        };
        let running = self.running();
        let has_left = running
            .iter()
            .filter(|(_, run)| run.has_moved && !run.sending && !has_next_host(run.kind));
        has_left.map(|(actor, _)| *actor).collect()
    }

    /// Asks as many actors to leave as may move now (DR-1). Returns `false` if none is moving.
    fn ask_to_leave(&self, going: &mut Going, stranded: &BTreeSet<ActorId>) -> bool {
        let is_going =
            |movable: &Movable| movable.request.is_none() || going.contains_key(&movable.actor);
        let mut movable = self.movable();
        movable.retain(|it| !stranded.contains(&it.actor));
        movable.retain(|it| !(going.contains_key(&it.actor) && it.control.stays()));
        let (first, staying): (Vec<_>, Vec<_>) = movable.into_iter().partition(is_going);
        let (on_their_way, more) = (first.len(), MOVING_MAX.saturating_sub(first.len()));
        // The needs of actors that are already moving take precedence.
        let both = first.into_iter().chain(staying.into_iter().take(more));
        let (movable, requests): (Vec<_>, Vec<_>) =
            both.filter_map(|movable| Some((movable.control, movable.request?))).unzip();
        let figures = self.figures();
        let found =
            self.peers.membership.with_candidates(figures, |_, view| placeable(&requests, view));
        let found = found.into_iter().filter_map(|at| movable.get(at));
        let next =
            found.filter(|control| going.insert(control.id(), Arc::clone(control)).is_none());
        on_their_way + next.map(|control| control.stop(Exit::Drained)).count() > 0
    }

    /// Whether an actor cannot move yet, because it is arriving or its tree is being taken over (DR-4).
    fn expects_movable(&self) -> bool {
        let (_, reservations) = self.books().ledger.counts();
        let runs = Vec::from_iter(self.running().iter().filter(|(_, run)| run.moves).map(
            |(actor, run)| {
                let is_on_cluster = run.position.as_ref().is_some_and(|it| it.is_on_cluster());
                (run.control.is_none(), is_on_cluster.then_some((*actor, run.home)))
            },
        ));
        let is_orphan = |(actor, home)| self.routing.expects_successor(actor, home);
        let is_expected =
            |(is_starting, child): (bool, Option<_>)| is_starting || child.is_some_and(is_orphan);
        (reservations > 0 || runs.into_iter().any(is_expected)) && !self.peers.are_all_leaving()
    }

    /// Returns the actors here that their homes would start elsewhere.
    fn movable(&self) -> Vec<Movable> {
        let living: BTreeSet<NodeId> = self.peers.membership.living().into_iter().collect();
        let (running, books) = (self.running(), self.books());
        let moves = |run: &HostedRun| {
            let is_bundle = run.kind == BUNDLE_KIND && run.home != self.peers.id;
            (run.moves || is_bundle) && living.contains(&run.home)
        };
        let movable = running.iter().filter(|(_, run)| moves(run));
        let movable = movable.filter_map(|(actor, run)| {
            let (actor, control) = (*actor, run.control.clone()?);
            let mut demand = books.ledger.demand(actor, run.epoch).cloned();
            if demand.take_if(|demand| demand.reservation().is_some()).is_some() {
                // A member leaves when its bundle has left, and needs no room of its own.
                books.ledger.has_lost_bundle(actor, run.epoch).then_some(())?;
            }
            let lent_milli = books.ledger.lent_cpu_milli(actor, run.epoch);
            let request = demand.map(|demand| Request {
                kind: run.kind.to_owned(),
                demand: Demand { cpu_milli: demand.cpu_milli + lent_milli, ..demand },
                place: Where::Anywhere,
                strategy: PlaceStrategy::Spread,
                near: None,
                avoid: Vec::new(),
            });
            Some(Movable { actor, control, request })
        });
        movable.collect()
    }

    /// Waits until the last state of an actor has reached its home or has been given up (DR-2).
    pub(crate) async fn state_is_held(&self, actor: ActorId) {
        self.peers.until(|| !self.running().get(&actor).is_some_and(|hosted| hosted.sending)).await;
    }

    /// Ends the actors that this node hosts, because it is leaving. Their homes see that the node
    /// has left, and not an ordinary end, which would mean that the actors had finished their work.
    /// With `deadline`, they first handle their waiting messages.
    pub(crate) async fn dismiss_hosted(&self, deadline: Option<Instant>) {
        self.leave();
        let hosted: Vec<_> = {
            let running = self.running();
            running.values().filter_map(|hosted| hosted.control.clone()).collect()
        };
        if let Some(deadline) = deadline {
            hosted.iter().for_each(|control| control.depart(Departure::DrainForGood));
            // Those that have not ended by then are stopped.
            let _ = tokio::time::timeout_at(deadline, self.all_ended()).await;
        }
        hosted.iter().for_each(|control| control.stop(Exit::Shutdown));
        if tokio::time::timeout(SHUTDOWN_DEFAULT, self.all_ended()).await.is_err() {
            hosted.iter().for_each(|control| control.kill(Exit::Killed));
        }
    }

    async fn all_ended(&self) {
        let is_running = |(actor, run): (&ActorId, &_)| self.is_running(*actor, run);
        self.peers.until(|| !self.running().iter().any(is_running)).await;
    }
}
