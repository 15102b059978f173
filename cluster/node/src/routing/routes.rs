//! Caches the locations of actors on other nodes.
//!
//! An address names the node where an actor was; a route names the node where it is now. Routes come from
//! an actor's home, and are dropped when a node dies or reports that it does not have the actor. The cache
//! is limited in size, and no node has a table of all actors.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mobula_actors::carrier::Address;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::{CallError, Control, Reply, SpawnBoxed};

use crate::members::peers::Table;
use crate::members::peers::origin_of;
use crate::routing::Routing;
use crate::routing::children::Located;
use crate::routing::protocol::RoutingMsg;
use crate::routing::roots::TreeKey;

/// Routes in the cache. The oldest ones are dropped first.
pub const ROUTES_MAX: usize = 65_536;

/// How long an actor counts as ended before its home is asked again.
const ENDED_FOR: Duration = Duration::from_secs(1);

const VERIFY_TIMEOUT: Duration = Duration::from_secs(1);

/// The cached location of an actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The actor runs on this node.
    At(NodeId, Epoch),
    /// The home reported at this time that the actor had ended. A stopped actor can be started again, so
    /// this is valid only for [`ENDED_FOR`].
    Ended(Instant),
    /// The last location was wrong, so the home must be asked.
    Unknown,
}

#[derive(Default)]
pub(crate) struct Routes {
    by_actor: Table<ActorId, Route>,
    /// The actors in the order of their first entry.
    order: VecDeque<ActorId>,
}

impl Routes {
    pub(crate) fn get(&self, actor: ActorId) -> Option<Route> {
        match self.by_actor.get(&actor).copied() {
            Some(Route::Ended(since)) if since.elapsed() >= ENDED_FOR => Some(Route::Unknown),
            route => route,
        }
    }

    /// Stores a route, unless it leads to a run that is older than the stored one.
    pub(crate) fn learn(&mut self, actor: ActorId, route: Route) {
        if let (Some(Route::At(_, known)), Route::At(_, new)) = (self.get(actor), route)
            && new < known
        {
            return;
        }
        if self.by_actor.insert(actor, route).is_none() {
            self.order.push_back(actor);
        }
        if self.by_actor.len() > ROUTES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.by_actor.remove(&oldest);
        }
    }

    /// Drops the routes to a dead node.
    pub(crate) fn node_is_gone(&mut self, node: NodeId) {
        for route in self.by_actor.values_mut() {
            if matches!(*route, Route::At(at, _) if at == node) {
                *route = Route::Unknown;
            }
        }
    }

    /// Handles a report from `node` that it does not have `actor`.
    pub(crate) fn not_there(&mut self, actor: ActorId, node: NodeId) {
        match self.get(actor) {
            Some(Route::At(at, _)) if at != node => {}
            Some(Route::Ended(_)) => {}
            _ => self.learn(actor, Route::Unknown),
        }
    }
}

impl Routing {
    /// Handles a report that an actor on `by` continues on another node, which its home can name.
    pub(crate) fn moved(&self, by: NodeId, actor: ActorId) {
        self.locating.lock().entry(actor).and_modify(|has_moved| *has_moved = true);
        self.routes().not_there(actor, by);
        self.peers.changed.notify_waiters();
    }

    /// Asks the home of an actor, or the successors of that home, for its location, and stores the answer.
    pub(crate) fn locate(&self, to: Address) {
        if self.is_only_home(to.home) || to.actor.number == 0 || !self.locating(to.actor) {
            return;
        }
        let Some(routing) = self.arc() else { return };
        let homes = self.homes(&to);
        self.peers.system.runtime().spawn_boxed(async move {
            let route = routing.ask_where(to.actor, &homes).await;
            let mut locating = routing.locating.lock();
            // An answer from before a move would lead to a node that has passed the mailbox on.
            let is_outdated = locating.remove(&to.actor) == Some(true);
            if let Some(route) = route.filter(|_| !is_outdated) {
                routing.routes().learn(to.actor, route);
            }
            drop(locating);
            // Without an answer, waiting sends try again after a pause.
            if route.is_some() {
                routing.peers.changed.notify_waiters();
            }
        });
    }

    /// Asks the home of an actor whether it is at this address. If it is not, as between two runs, messages
    /// wait for its location instead of being refused there.
    pub(crate) async fn verify(&self, address: Address) {
        let Address { actor, node, home, .. } = address;
        let Some(home) = self.peers.module(home).filter(|_| home != self.peers.id) else { return };
        let asked = home.call(|reply| RoutingMsg::Locate { actor, next: false, reply });
        let is_elsewhere = match asked.timeout(VERIFY_TIMEOUT).await {
            Ok(Located::At(found, _)) => found != node,
            // The home does not answer while a run is starting.
            Ok(Located::Between(_)) | Err(CallError::Unknown(_)) => true,
            Ok(Located::Ended) | Err(_) => false,
        };
        if is_elsewhere {
            self.routes().not_there(actor, node);
        }
    }

    /// [Verifies](Self::verify) an address in at most half of the time that is left, unless this node has sent to
    /// the actor there before, and is therefore told of its moves.
    pub(super) async fn verify_first_use(&self, to: Address, deadline: Instant) {
        let Ok((node, _)) = self.find(&to) else { return };
        let patience = deadline.saturating_duration_since(Instant::now()) / 2;
        let is_first = to.actor.number != 0 && !self.send_credit.has_window(node, to.actor);
        if is_first && !patience.is_zero() {
            // Without an answer, the address is the best guess.
            let _ = tokio::time::timeout(patience, self.verify(Address { node, ..to })).await;
        }
    }

    /// Answers a request for the location of an actor. It can concern an actor that never moves, if the
    /// sender had a reference to it before it learned of this node.
    pub(crate) fn answer_locate(&self, actor: ActorId, next: bool, reply: Reply<Located>) {
        let is_unplaced =
            actor.origin == origin_of(self.peers.id) && self.children.find(actor).is_none();
        let exported =
            self.peers.engine.exported(actor).or_else(|| self.peers.system.exported(actor));
        // The receivers of topics and of keys are listed under well-known ids instead of their own.
        let never_moves = |control: &Arc<dyn Control>| is_unplaced || control.id() != actor;
        let control = exported.map(|exported| exported.control()).filter(never_moves);
        match control.filter(|control| !control.has_ended()) {
            Some(control) => reply.send(Located::At(self.peers.id, control.epoch())),
            // A successor may have it.
            None if !self.is_only_home(self.peers.id) && self.children.find(actor).is_none() => {
                reply.send(Located::Between(Epoch(0)));
            }
            None => self.children.locate(actor, next, reply),
        }
    }

    /// Whether `home` is this node, and all actors that name it as their home are still its children.
    pub(super) fn is_only_home(&self, home: NodeId) -> bool {
        home == self.peers.id && !self.roots.has_released_any(home)
    }

    /// Gives up the children of a tree that this node passes on, and keeps only the routes to them.
    pub(crate) fn release_children(&self, tree: TreeKey) {
        for (actor, run) in self.children.release(tree) {
            let route = run.map_or(Route::Unknown, |(node, epoch)| Route::At(node, epoch));
            self.routes().learn(actor, route);
        }
    }

    /// An actor has ended only if all its possible homes say so, and no further one is about to appear.
    async fn ask_where(&self, actor: ActorId, homes: &[NodeId]) -> Option<Route> {
        let mut has_ended = !homes.is_empty() && !self.may_be_in_vacant_tree(actor);
        for home in homes {
            let home = self.peers.module(*home)?;
            match home.call(|reply| RoutingMsg::Locate { actor, next: true, reply }).await {
                Ok(Located::At(node, epoch)) => return Some(Route::At(node, epoch)),
                Ok(Located::Ended) => {}
                Ok(Located::Between(_)) => has_ended = false,
                Err(why) => {
                    tracing::debug!(target: "mobula::node", %actor, %why, "the home of an actor did not answer");
                    has_ended = false;
                }
            }
        }
        has_ended.then(|| Route::Ended(Instant::now()))
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::PeerKey;

    use super::*;
    use crate::hostile::Scene;
    use crate::protocol::module_id;

    const A: NodeId = NodeId { key: PeerKey([1; 32]), boot: 1 };
    const B: NodeId = NodeId { key: PeerKey([2; 32]), boot: 1 };

    fn actor(number: u64) -> ActorId {
        ActorId { origin: 1, number }
    }

    #[test]
    fn a_route_to_an_older_run_is_ignored() {
        let mut routes = Routes::default();
        routes.learn(actor(1), Route::At(B, Epoch(2)));
        routes.learn(actor(1), Route::At(A, Epoch(1)));
        assert_eq!(routes.get(actor(1)), Some(Route::At(B, Epoch(2))));
    }

    #[test]
    fn routes_to_a_dead_node_are_dropped() {
        let mut routes = Routes::default();
        routes.learn(actor(1), Route::At(A, Epoch(1)));
        routes.learn(actor(2), Route::At(B, Epoch(1)));
        routes.node_is_gone(A);
        assert_eq!(routes.get(actor(1)), Some(Route::Unknown));
        assert_eq!(routes.get(actor(2)), Some(Route::At(B, Epoch(1))));
    }

    #[test]
    fn only_the_node_of_a_route_can_revoke_it() {
        let mut routes = Routes::default();
        routes.learn(actor(1), Route::At(A, Epoch(1)));
        routes.not_there(actor(1), B);
        assert_eq!(routes.get(actor(1)), Some(Route::At(A, Epoch(1))));
        routes.not_there(actor(1), A);
        assert_eq!(routes.get(actor(1)), Some(Route::Unknown));
    }

    #[test]
    fn an_ended_actor_is_looked_up_again_after_a_while() {
        let mut routes = Routes::default();
        let now = Instant::now();
        routes.learn(actor(1), Route::Ended(now + ENDED_FOR));
        assert_eq!(routes.get(actor(1)), Some(Route::Ended(now + ENDED_FOR)));
        routes.learn(actor(1), Route::Ended(now.checked_sub(ENDED_FOR).unwrap()));
        assert_eq!(routes.get(actor(1)), Some(Route::Unknown));
        routes.learn(actor(1), Route::At(A, Epoch(2)));
        assert_eq!(routes.get(actor(1)), Some(Route::At(A, Epoch(2))));
    }

    #[test]
    fn the_table_is_bounded() {
        let mut routes = Routes::default();
        for number in 0..=ROUTES_MAX as u64 {
            routes.learn(actor(number), Route::At(A, Epoch(1)));
        }
        assert_eq!(routes.by_actor.len(), ROUTES_MAX);
        assert_eq!(routes.get(actor(0)), None);
    }

    /// A message can be sent before gossip has announced the node that it is for.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn asking_for_an_actor_that_never_moves_does_not_make_it_count_as_ended() {
        let scene = Scene::new().await;
        let (routing, me) = (&scene.cluster.routing, scene.cluster.peers.id);
        assert_eq!(routing.ask_where(scene.target_id, &[me]).await, Some(Route::At(me, Epoch(1))));

        let node = scene.scribe.node();
        let actor = module_id::<RoutingMsg>(node);
        routing.routes().not_there(actor, node);
        let module = Address { actor, epoch: Epoch(1), node, home: node };
        assert_eq!(routing.find(&module), Ok((node, Epoch(1))));
    }
}
