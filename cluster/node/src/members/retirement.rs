//! Takes dead members out of the count of the majority, so that machines can be replaced for ever.
//!
//! A retired member stays dead for gossip. Each node has its own set of them, and asks its neighbours about the dead
//! members that it still counts. `docs/internals/succession.md` explains why this is safe.
//!
//! Invariants:
//! - **RD-1** Unless an operator orders it, a member is retired only by a node that saw it die, and only if most of
//!   the members that were counted then, and still are, consider it dead.
//! - **RD-2** A visitor is retired when it dies, so that a node that has never met it does not count it either.
//! - **RD-3** No other member is retired while a node of the previous release is connected.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use mobula_actors::CallError;
use mobula_actors::id::{NodeId, PeerKey};
use mobula_decisions::gossip::State;
use mobula_decisions::machine::SharedSort;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::time::timeout;

use crate::Node;
use crate::members::peers::Peers;
use crate::members::protocol::MemberMsg;
use crate::members::quorum::ANSWER_WITHIN;

/// How long a dead member counts against the majority, unless the node was given another time.
pub const RETIRE_AFTER_DEFAULT: Duration = Duration::from_secs(20);
/// Each node waits this much longer than the next older one, so that usually only one asks for votes.
const STAGGER: Duration = Duration::from_secs(2);
/// The number of deaths that are put to the vote at a time.
const VOTES_MAX: usize = 64;
/// The number of neighbours that are asked for news at a time.
const INFORMANTS_MAX: usize = 3;
/// The number of retired members that are remembered, which is more than gossip remembers of the dead.
const RETIRED_MAX: usize = 16_384;

/// Why [`Node::retire`] has retired nobody.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RetireError {
    /// No node counts a dead member of this name.
    #[error(
        "no dead member {0:?} counts against the majority: `mobula status` lists those that do"
    )]
    NotDead(String),
    /// A node of the previous release is connected, which would go on counting the member.
    #[error("a node of the previous release is connected: replace or stop it first")]
    PreviousRelease,
    /// No node has accepted the request.
    #[error("no node has accepted the request: {0}")]
    Call(#[from] CallError),
}

impl Node {
    /// Retires a dead member at once, so that it no longer counts against the [majority](Self::majority). This is
    /// the way out when most nodes are gone for good. It needs the right `end`.
    ///
    /// `name` is the member's name, id or first digits of its key, as `mobula status` prints them. All dead members
    /// of this name are retired and returned. **Make sure that they have stopped:** if they are only cut off, both
    /// sides may now have a majority.
    ///
    /// # Errors
    /// Returns [`RetireError`] if no node has confirmed a retirement.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn run(node: mobula_node::Node) -> Result<(), mobula_node::RetireError> {
    /// let retired = node.retire("shop-2").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn retire(&self, name: &str) -> Result<Vec<NodeId>, RetireError> {
        let not_dead = || RetireError::NotDead(name.to_owned());
        let peers = &self.cluster().ok_or_else(not_dead)?.peers;
        if peers.meets_previous_release().await {
            return Err(RetireError::PreviousRelease);
        }
        let (mut retired, mut failure) = (BTreeSet::new(), None);
        for answer in peers.order_retirement(&[name.to_owned()]).await {
            match answer {
                Ok(nodes) => retired.extend(nodes),
                Err(error) => failure = Some(error.into()),
            }
        }
        if retired.is_empty() {
            return Err(failure.unwrap_or_else(not_dead));
        }
        Ok(Vec::from_iter(retired))
    }
}

/// What a node knows of a member that another one considers dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Fate {
    /// It is alive or unknown.
    Open,
    Dead,
    Retired,
}

/// What a node remembers in order to retire members.
#[derive(Default)]
pub(super) struct Retirements {
    /// When each key became a member. It has none for a member that was dead when this node first heard of it.
    arrivals: HashMap<PeerKey, Instant>,
    /// By boot number, so that the oldest are forgotten first, as in gossip.
    retired: BTreeSet<(u64, PeerKey)>,
    /// Selects the neighbours that are asked next.
    turn: usize,
}

impl Retirements {
    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.retired.contains(&(node.boot, node.key))
    }

    /// A member that restarts with its key keeps the time of its first arrival.
    pub(super) fn note_arrival(&mut self, key: PeerKey) {
        self.arrivals.entry(key).or_insert_with(Instant::now);
    }

    pub(super) fn note_departure(&mut self, key: PeerKey) {
        self.arrivals.remove(&key);
    }

    pub(super) fn insert(&mut self, node: NodeId) {
        self.note_departure(node.key);
        self.retired.insert((node.boot, node.key));
        if self.retired.len() > RETIRED_MAX {
            self.retired.pop_first();
        }
    }
}

impl Peers {
    /// Retires dead members, and learns of those that others have retired, until the node stops.
    pub(crate) async fn keep_retiring(self: Arc<Self>) {
        while !self.membership.is_fenced() {
            self.each_second.notified().await;
            if self.membership.majority().dead.is_empty() {
                continue;
            }
            self.learn_of_retirements().await;
            let age = |node: &NodeId| (node.boot, node.key);
            let older = self.other_residents().iter().filter(|it| age(it) < age(&self.id)).count();
            let wait = self.membership.retire_after.saturating_add(STAGGER * older as u32);
            self.retire_by_vote(wait).await;
        }
    }

    /// Retires dead members ahead of their time, because the vote of this node may be needed and is about to go.
    pub(crate) async fn retire_before_leaving(&self) {
        if self.membership.is_fenced() || self.membership.retire_after == Duration::MAX {
            return;
        }
        let retired = self.retire_by_vote(Duration::ZERO).await;
        if !retired.is_empty() {
            // A node that misses this learns it from the others.
            self.order_retirement(&Vec::from_iter(retired.iter().map(NodeId::to_string))).await;
        }
    }

    /// Asks a few neighbours which of the dead members are retired.
    pub(super) async fn learn_of_retirements(&self) {
        let dead = self.membership.majority().dead;
        let mut informants = self.other_residents();
        informants.retain(|node| self.link(*node).is_some_and(|it| !it.is_of_previous_release()));
        if dead.is_empty() || informants.is_empty() {
            return;
        }
        let turn = {
            let retirements = &mut self.membership.driven().retirements;
            retirements.turn = (retirements.turn + INFORMANTS_MAX) % informants.len();
            retirements.turn
        };
        informants.rotate_left(turn);
        informants.truncate(INFORMANTS_MAX);
        for fates in join_all(informants.iter().map(|node| self.ask_fates(*node, &dead))).await {
            let retired = dead.iter().zip(fates).filter(|(_, fate)| *fate == Fate::Retired);
            retired.for_each(|(node, _)| self.note_retired(*node));
        }
    }

    pub(super) fn fate_of(&self, node: NodeId) -> Fate {
        if self.membership.driven().retirements.contains(node) {
            Fate::Retired
        } else if self.membership.is_gone(node) {
            Fate::Dead
        } else {
            Fate::Open
        }
    }

    /// Retires the dead members that have one of these names, and returns them.
    pub(super) fn retire_named(&self, names: &[String]) -> Vec<NodeId> {
        let mut dead = self.membership.majority().dead;
        dead.retain(|node| {
            let own = [self.membership.name_of(*node), node.key.to_string(), node.to_string()];
            own.iter().any(|name| names.contains(name))
        });
        dead.iter().for_each(|node| self.note_retired(*node));
        dead
    }

    /// Retires, one at a time and in the order of their deaths, the members that this node saw die at least `wait`
    /// ago, if they get enough votes (RD-1). Returns them.
    async fn retire_by_vote(&self, wait: Duration) -> Vec<NodeId> {
        let mut deaths = self.witnessed_deaths();
        deaths.retain(|(time, _)| time.elapsed() >= wait);
        deaths.truncate(VOTES_MAX);
        let others = self.other_residents();
        let living = BTreeSet::from_iter(others.iter().map(|node| node.key));
        let is_promising = deaths.iter().any(|(time, _)| self.are_most(&living, *time));
        if !is_promising
            || self.membership.is_visitor(self.id)
            || self.meets_previous_release().await
        {
            return Vec::new();
        }
        let dead = Vec::from_iter(deaths.iter().map(|(_, node)| *node));
        let answers = join_all(others.iter().map(|node| self.ask_fates(*node, &dead))).await;
        let mut retired = Vec::new();
        for (index, (time, node)) in deaths.into_iter().enumerate() {
            let confirms = |fates: &[Fate]| fates.get(index).is_some_and(|it| *it != Fate::Open);
            let voters = others.iter().zip(&answers).filter(|(_, fates)| confirms(fates));
            if self.are_most(&voters.map(|(voter, _)| voter.key).collect(), time) {
                self.note_retired(node);
                retired.push(node);
            }
        }
        retired
    }

    /// The dead members that this node counts and has seen die, the earliest first.
    fn witnessed_deaths(&self) -> Vec<(Instant, NodeId)> {
        let (dead, driven) = (self.membership.majority().dead, self.membership.driven());
        let with_time = |node: NodeId| Some((driven.gone.get(&node)?.1, node));
        let mut deaths = Vec::from_iter(dead.into_iter().filter_map(with_time));
        deaths.shared_sort();
        deaths
    }

    /// Whether this node and `voters` are most of the counted members that had arrived by the time of a death.
    fn are_most(&self, voters: &BTreeSet<PeerKey>, death: Instant) -> bool {
        let driven = self.membership.driven();
        let had_arrived = |key| driven.retirements.arrivals.get(key).is_none_or(|at| *at <= death);
        let counted = Vec::from_iter(driven.counted().map(|(node, _)| node.key));
        let electorate = counted.iter().filter(|key| had_arrived(*key));
        let votes = 1 + electorate.clone().filter(|key| voters.contains(*key)).count();
        2 * votes > 1 + electorate.count()
    }

    /// A node that does not answer confirms nothing.
    async fn ask_fates(&self, node: NodeId, dead: &[NodeId]) -> Vec<Fate> {
        let Some(module) = self.module(node) else { return Vec::new() };
        let asked = module.call(|reply| MemberMsg::Fates { dead: dead.to_vec(), reply });
        asked.timeout(ANSWER_WITHIN).await.unwrap_or_default()
    }

    async fn order_retirement(&self, names: &[String]) -> Vec<Result<Vec<NodeId>, CallError>> {
        let modules = self.membership.residents().into_iter().filter_map(|node| self.module(node));
        let order = async |module: mobula_actors::ActorRef<MemberMsg>| {
            let ordered = module.call(|reply| MemberMsg::Retire { names: names.to_vec(), reply });
            ordered.timeout(ANSWER_WITHIN).await
        };
        join_all(modules.map(order)).await
    }

    /// Connects to all residents, since only a connection tells the release (RD-3).
    async fn meets_previous_release(&self) -> bool {
        let mut missing = self.other_residents();
        missing.retain(|node| !self.ensure_link(*node));
        let are_linked = || missing.iter().all(|node| self.link(*node).is_some());
        // A node that cannot be reached has no vote either.
        let _ = timeout(ANSWER_WITHIN, self.until(are_linked)).await;
        let mut links = self.linked().into_iter().filter_map(|node| self.link(node));
        links.any(|link| link.is_of_previous_release())
    }

    fn note_retired(&self, node: NodeId) {
        let mut driven = self.membership.driven();
        // It may have returned, or have been retired, while this node waited for answers.
        let member = driven.gossip.member(node.key);
        let is_dead = member.is_some_and(|it| it.boot == node.boot && it.state == State::Dead);
        if !is_dead || driven.retirements.contains(node) {
            return;
        }
        driven.retirements.insert(node);
        let is_witness = driven.gone.contains_key(&node);
        drop(driven);
        if is_witness {
            let name = self.membership.name_of(node);
            tracing::info!(target: "mobula::node", %node, name, "a dead member is retired, and no longer counts against the majority");
        }
        self.changed.notify_waiters();
    }
}
