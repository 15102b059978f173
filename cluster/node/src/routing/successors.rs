//! Tracks the successors of dead homes.
//!
//! When a supervision tree is started again, it adopts actors that an earlier incarnation of a node
//! created. Their ids and addresses name that incarnation. A node that looks for such actors, or is asked
//! to start them, must find the node that has taken its place.
//!
//! Invariants:
//! - **HE-1** An incarnation has successors only after it is gone or has released a tree.
//! - **HE-2** A node learns of a successor before that successor asks it to start or end an actor that
//!   the dead incarnation created.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use mobula_actors::carrier::Address;
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{ExponentialBackoff, SpawnBoxed};
use parking_lot::{Mutex, MutexGuard};

use crate::members::peers::origin_of;
use crate::routing::Routing;
use crate::routing::protocol::RoutingMsg;

/// Dead incarnations whose successors a node remembers.
const SUCCESSIONS_MAX: usize = 1_024;
/// How long messages wait for a successor of a dead home, unless its tree is known to continue.
pub const SUCCESSION_TIMEOUT: Duration = Duration::from_secs(3);
/// The first pause before an announcement is repeated; it doubles each time.
const ANNOUNCE_AGAIN_MIN: Duration = Duration::from_millis(100);
/// The longest pause between two announcements.
const ANNOUNCE_AGAIN_MAX: Duration = Duration::from_secs(5);
/// How long an announcement may take, including the wait for the receiver to confirm the death.
const TOLD_WITHIN: Duration = Duration::from_secs(4);

#[derive(Default)]
pub(crate) struct Successors {
    successions: Mutex<BTreeMap<u64, Succession>>,
    /// When a successor has recently died, by the same keys. The next successor may be about to announce itself.
    vacancies: Mutex<HashMap<u64, Instant>>,
}

/// The successors of a dead incarnation, stored by the origin of the actors that it created.
struct Succession {
    of: NodeId,
    /// At most one for each of its trees.
    successors: BTreeSet<NodeId>,
    /// The nodes that have confirmed this node as a successor.
    told: BTreeSet<NodeId>,
}

impl Successors {
    /// Records that `successor` has taken over a tree of `of`, which is gone or leaving (HE-1). Returns false if too
    /// many incarnations are remembered already.
    pub(crate) fn enter(&self, of: NodeId, successor: NodeId) -> bool {
        let origin = origin_of(of);
        let mut successions = self.successions();
        if successions.len() >= SUCCESSIONS_MAX && !successions.contains_key(&origin) {
            return false;
        }
        let succession = successions.entry(origin);
        let new = || Succession { of, successors: BTreeSet::new(), told: BTreeSet::new() };
        succession.or_insert_with(new).successors.insert(successor);
        true
    }

    pub(crate) fn is_successor(&self, node: NodeId, actor: ActorId) -> bool {
        self.successions()
            .get(&actor.origin)
            .is_some_and(|succession| succession.successors.contains(&node))
    }

    /// The dead incarnation that created an actor, if it has successors.
    pub(crate) fn maker(&self, actor: ActorId) -> Option<NodeId> {
        self.successions().get(&actor.origin).map(|succession| succession.of)
    }

    fn all(&self, actor: ActorId) -> Vec<NodeId> {
        let successions = self.successions();
        successions
            .get(&actor.origin)
            .into_iter()
            .flat_map(|succession| succession.successors.clone())
            .collect()
    }

    /// The incarnations that `me` succeeds and of which `node` has not been notified.
    fn not_notified(&self, me: NodeId, node: NodeId) -> Vec<NodeId> {
        let successions = self.successions();
        let mine = successions.values().filter(|succession| succession.successors.contains(&me));
        mine.filter(|succession| !succession.told.contains(&node))
            .map(|succession| succession.of)
            .collect()
    }

    fn told(&self, of: NodeId, node: NodeId) {
        if let Some(succession) = self.successions().get_mut(&origin_of(of)) {
            succession.told.insert(node);
        }
    }

    pub(crate) fn node_is_gone(&self, node: NodeId) {
        let mut vacancies = self.vacancies.lock();
        vacancies.retain(|_, since| since.elapsed() < SUCCESSION_TIMEOUT);
        self.successions().retain(|origin, succession| {
            succession.told.remove(&node);
            if succession.successors.remove(&node) {
                vacancies.insert(*origin, Instant::now());
            }
            !succession.successors.is_empty()
        });
    }

    /// Whether the creator of an actor has a successor, or has just lost one.
    fn is_expected(&self, actor: ActorId) -> bool {
        let vacancies = self.vacancies.lock();
        let is_recent = |since: &Instant| since.elapsed() < SUCCESSION_TIMEOUT;
        self.maker(actor).is_some() || vacancies.get(&actor.origin).is_some_and(is_recent)
    }

    fn successions(&self) -> MutexGuard<'_, BTreeMap<u64, Succession>> {
        self.successions.lock()
    }
}

impl Routing {
    /// The nodes to ask where an actor is.
    pub(crate) fn homes(&self, to: &Address) -> Vec<NodeId> {
        if !self.may_have_successors(to.home) {
            return vec![to.home];
        }
        let mut homes = self.successors.all(to.actor);
        homes.retain(|successor| *successor != to.home);
        homes.push(to.home);
        homes.retain(|home| !self.peers.membership.is_gone(*home));
        homes
    }

    /// HE-1.
    pub(super) fn may_have_successors(&self, home: NodeId) -> bool {
        self.peers.membership.is_gone(home) || self.roots.has_released_any(home)
    }

    /// Whether the location of an actor can be learned: from its home, or from a successor of its home,
    /// which may not have announced itself yet.
    pub(crate) fn may_be_found(&self, to: &Address) -> bool {
        if !self.peers.membership.is_gone(to.home) {
            return true;
        }
        // The modules of a node have the number 0, and end with it.
        to.actor.number != 0 && self.expects_successor(to.actor, to.home)
    }

    /// Whether the `home` of an actor is dead, and a successor has announced itself or still may.
    pub(crate) fn expects_successor(&self, actor: ActorId, home: NodeId) -> bool {
        let membership = &self.peers.membership;
        membership.is_gone_since_less_than(home, SUCCESSION_TIMEOUT)
            || (membership.is_gone(home)
                && (self.successors.is_expected(actor) || self.may_be_in_continued_tree(actor)))
    }

    /// Notifies `node` of all incarnations that this node succeeds, and returns whether it has confirmed them
    /// (HE-2).
    pub(crate) async fn announce_successions(&self, node: NodeId) -> bool {
        for of in self.successors.not_notified(self.peers.id, node) {
            let Some(service) = self.peers.module(node) else { return false };
            let told = service
                .call(|known| RoutingMsg::Succeeded { of, known })
                .timeout(TOLD_WITHIN)
                .await;
            match told {
                Ok(()) => self.successors.told(of, node),
                Err(why) => {
                    tracing::debug!(
                        target: "mobula::node", %node, %of, %why,
                        "a node did not confirm its notice of a successor"
                    )
                }
            }
        }
        self.successors.not_notified(self.peers.id, node).is_empty()
    }

    /// Notifies all given nodes of the incarnations that this node succeeds, until they have confirmed it
    /// or are gone.
    pub(crate) fn announce_successions_to(&self, nodes: impl IntoIterator<Item = NodeId>) {
        let Some(routing) = self.arc() else { return };
        for node in nodes.into_iter().filter(|node| *node != self.peers.id) {
            if self.successors.not_notified(self.peers.id, node).is_empty() {
                continue;
            }
            let routing = routing.clone();
            self.peers
                .system
                .runtime()
                .spawn_boxed(async move { routing.announce_until_confirmed(node).await });
        }
    }

    async fn announce_until_confirmed(&self, node: NodeId) {
        let backoff = ExponentialBackoff::new(ANNOUNCE_AGAIN_MIN, ANNOUNCE_AGAIN_MAX);
        let mut pause = backoff.pause(0);
        loop {
            let is_done = self.announce_successions(node).await;
            if is_done || !self.peers.membership.is_living(node) {
                return;
            }
            tokio::time::sleep(pause).await;
            pause = backoff.pause_after(pause);
        }
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::PeerKey;

    use super::*;

    fn node(key: u8, boot: u64) -> NodeId {
        NodeId { key: PeerKey([key; 32]), boot }
    }

    #[test]
    fn messages_wait_for_the_next_successor_when_one_has_died() {
        let successors = Successors::default();
        let actor = ActorId { origin: origin_of(node(1, 1)), number: 1 };
        assert!(!successors.is_expected(actor));
        successors.enter(node(1, 1), node(2, 1));
        successors.node_is_gone(node(2, 1));
        assert!(successors.all(actor).is_empty() && successors.is_expected(actor));
    }

    /// HE-1.
    #[test]
    fn a_successor_is_known_until_it_is_dead_and_their_number_is_limited() {
        let successors = Successors::default();
        let actor = ActorId { origin: origin_of(node(1, 1)), number: 5 };
        assert!(
            successors.enter(node(1, 1), node(1, 2)) && successors.enter(node(1, 1), node(2, 1))
        );
        assert_eq!(successors.all(actor).len(), 2);
        assert_eq!(successors.maker(actor), Some(node(1, 1)));
        assert_eq!(successors.not_notified(node(1, 2), node(3, 1)), [node(1, 1)]);
        successors.told(node(1, 1), node(3, 1));
        assert!(successors.not_notified(node(1, 2), node(3, 1)).is_empty());
        successors.node_is_gone(node(1, 2));
        assert!(
            !successors.is_successor(node(1, 2), actor)
                && successors.is_successor(node(2, 1), actor)
        );
        for boot in 1..SUCCESSIONS_MAX as u64 {
            assert!(successors.enter(node(3, boot), node(4, 1)));
        }
        assert!(!successors.enter(node(3, 0), node(4, 1)));
        assert!(successors.enter(node(3, 1), node(5, 1)));
        successors.node_is_gone(node(4, 1));
        assert_eq!(successors.successions().len(), 2);
    }
}
