//! Takes dead members out of the count of the majority, so that machines can be replaced for ever.
//!
//! A retired member stays dead for gossip. Each node has its own set of them, and asks its neighbours about the dead
//! members that it still counts. `docs/internals/succession.md` explains why this is safe.
//!
//! Invariants:
//! - **RD-1** Unless an operator orders it, a member is retired only by a node that saw it die, and only if most of
//!   the members that were counted then, and still are, consider it dead.
//! - **RD-2** A visitor is retired when it dies, so that a node that has never met it does not count it either.
//! - **RD-3** A retired member that was only cut off ends when the sides meet, whichever side is larger by then.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use mobula_actors::id::{NodeId, PeerKey};
use mobula_actors::{CallError, Why};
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
        peers.connect_to_residents().await;
        let mut nodes = peers.connected_residents();
        nodes.extend(Some(peers.id).filter(|own| !peers.membership.is_visitor(*own)));
        let order = |node: NodeId| {
            let module = peers.module(node)?;
            Some(async move {
                module.call(|reply| MemberMsg::Retire { name: name.into(), reply }).await
            })
        };
        let answers = join_all(nodes.into_iter().filter_map(order)).await;
        if answers.is_empty() {
            return Err(CallError::Rejected(Why::Unreachable).into());
        }
        let (mut retired, mut failure) = (BTreeSet::new(), None);
        for answer in answers {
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
    /// It is retired after this time, which may be zero.
    Retired(Duration),
}

/// What a node remembers in order to retire members.
#[derive(Default)]
pub(super) struct Retirements {
    /// When each key became a member. It has none for a member that was dead when this node first heard of it.
    arrivals: HashMap<PeerKey, Instant>,
    /// When each retirement takes effect. They are ordered by boot number, so that the oldest members are forgotten
    /// first, as in gossip.
    retired: BTreeMap<(u64, PeerKey), Instant>,
    /// Selects the neighbours that are asked next.
    turn: usize,
}

impl Retirements {
    /// Whether the retirement of this member has taken effect.
    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.time_left(node) == Some(Duration::ZERO)
    }

    /// A member that restarts with its key keeps the time of its first arrival.
    pub(super) fn note_arrival(&mut self, key: PeerKey) {
        self.arrivals.entry(key).or_insert_with(Instant::now);
    }

    pub(super) fn note_departure(&mut self, key: PeerKey) {
        self.arrivals.remove(&key);
    }

    /// Retires a member after `delay`, unless an earlier time is known.
    pub(super) fn insert(&mut self, node: NodeId, delay: Duration) {
        let Some(time) = Instant::now().checked_add(delay) else { return };
        let known = self.retired.entry((node.boot, node.key)).or_insert(time);
        *known = time.min(*known);
        if self.retired.len() > RETIRED_MAX {
            self.retired.pop_first();
        }
    }

    fn time_left(&self, node: NodeId) -> Option<Duration> {
        let time = self.retired.get(&(node.boot, node.key))?;
        Some(time.saturating_duration_since(Instant::now()))
    }
}

impl Peers {
    /// Puts deaths to the vote, and learns of the retirements that others know, until the node stops.
    pub(crate) async fn keep_retiring(self: Arc<Self>) {
        while !self.membership.is_fenced() {
            self.each_second.notified().await;
            self.tell_gossip_of_retirements();
            if self.membership.majority().dead.is_empty() {
                continue;
            }
            self.learn_of_retirements().await;
            let age = |node: &NodeId| (node.boot, node.key);
            let older = self.other_residents().iter().filter(|it| age(it) < age(&self.id)).count();
            self.hold_vote(STAGGER * older as u32).await;
        }
    }

    /// Retires dead members ahead of their time, since the majority is about to lose this node, and passes on all
    /// retirements that this node knows.
    pub(crate) async fn retire_before_leaving(&self) {
        if self.membership.is_fenced() || self.membership.is_visitor(self.id) {
            return;
        }
        self.hold_vote(Duration::ZERO).await;
        let mut dead = Vec::from_iter(self.membership.members().iter().map(|member| member.node));
        dead.retain(|node| matches!(self.fate_of(*node), Fate::Retired(_)));
        if !dead.is_empty() {
            dead.iter().for_each(|node| self.note_retired(*node, Duration::ZERO));
            self.exchange_fates(&self.connected_residents(), &dead).await;
        }
    }

    /// Asks a few neighbours which of the dead members are retired.
    pub(super) async fn learn_of_retirements(&self) {
        let (dead, mut informants) = (self.membership.majority().dead, self.connected_residents());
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
        self.exchange_fates(&informants, &dead).await;
    }

    /// Takes note of what another node knows of a member, and returns what this node knows then.
    pub(super) fn learn_fate(&self, node: NodeId, theirs: Fate) -> Fate {
        if let Fate::Retired(delay) = theirs {
            self.note_retired(node, delay);
        }
        self.fate_of(node)
    }

    /// Retires the dead members that have this name at once, and returns them.
    pub(super) fn retire_named(&self, name: &String) -> Vec<NodeId> {
        let mut dead = self.membership.majority().dead;
        dead.retain(|node| {
            [self.membership.name_of(*node), node.key.to_string(), node.to_string()].contains(name)
        });
        for node in &dead {
            tracing::info!(target: "mobula::node", %node, name, "an operator has retired a dead member");
            self.note_retired(*node, Duration::ZERO);
        }
        dead
    }

    /// Asks all residents about the deaths that this node saw at least `wait` ago, and judges them one at a time
    /// (RD-1). The vote does not wait for the time of the retirement, since voters may die meanwhile.
    async fn hold_vote(&self, wait: Duration) {
        let (mut deaths, retire_after) = (self.open_deaths(), self.membership.retire_after);
        deaths.retain(|(time, _)| time.elapsed() >= wait);
        deaths.truncate(VOTES_MAX);
        let others = self.other_residents();
        let is_promising = deaths.iter().any(|(time, _)| self.are_most(&others, *time));
        let may_vote = retire_after < Duration::MAX && !self.membership.is_visitor(self.id);
        if !is_promising || !may_vote {
            return;
        }
        self.connect_to_residents().await;
        let voters = self.connected_residents();
        let dead = Vec::from_iter(deaths.iter().map(|(_, node)| *node));
        let answers = self.exchange_fates(&voters, &dead).await;
        for (index, (time, node)) in deaths.into_iter().enumerate() {
            let confirms = |fates: &[Fate]| fates.get(index).is_some_and(|it| *it != Fate::Open);
            let votes = voters.iter().zip(&answers).filter(|(_, fates)| confirms(fates));
            if self.are_most(&Vec::from_iter(votes.map(|(voter, _)| *voter)), time) {
                let name = self.membership.name_of(node);
                tracing::info!(target: "mobula::node", %node, name, "most members have confirmed a death, so the member is retired {retire_after:?} after it");
                self.note_retired(node, retire_after.saturating_sub(time.elapsed()));
            }
        }
    }

    /// The deaths that this node has seen and that are not confirmed yet, the earliest first.
    fn open_deaths(&self) -> Vec<(Instant, NodeId)> {
        let mut dead = self.membership.majority().dead;
        dead.retain(|node| self.fate_of(*node) == Fate::Dead);
        let gone = &self.membership.driven().gone;
        let mut deaths = Vec::from_iter(dead.iter().filter_map(|it| Some((gone.get(it)?.1, *it))));
        deaths.shared_sort();
        deaths
    }

    /// Whether this node and `voters` are most of the electorate of a death.
    fn are_most(&self, voters: &[NodeId], death: Instant) -> bool {
        let (voters, driven) = (BTreeSet::from_iter(voters), self.membership.driven());
        let mut electorate = Vec::from_iter(driven.counted().map(|(node, _)| node));
        electorate.retain(|node| {
            let arrival = driven.retirements.arrivals.get(&node.key);
            arrival.is_none_or(|time| *time <= death)
                && driven.retirements.time_left(*node).is_none()
        });
        let votes = electorate.iter().filter(|node| voters.contains(node)).count();
        2 * (1 + votes) > 1 + electorate.len()
    }

    /// Tells other nodes what this node knows of the `dead`, and returns what each of them knows. That is nothing
    /// for a node that does not answer.
    async fn exchange_fates(&self, nodes: &[NodeId], dead: &[NodeId]) -> Vec<Vec<Fate>> {
        let own = Vec::from_iter(dead.iter().map(|node| (*node, self.fate_of(*node))));
        let ask = async |node: NodeId| {
            let module = self.module(node)?;
            let asked = module.call(|reply| MemberMsg::Fates { fates: own.clone(), reply });
            asked.timeout(ANSWER_WITHIN).await.ok()
        };
        let answers = join_all(nodes.iter().copied().map(ask)).await;
        let answers = Vec::from_iter(answers.into_iter().map(Option::unwrap_or_default));
        for (node, fate) in answers.iter().flat_map(|fates| dead.iter().zip(fates)) {
            self.learn_fate(*node, *fate);
        }
        answers
    }

    fn fate_of(&self, node: NodeId) -> Fate {
        let time_left = self.membership.driven().retirements.time_left(node);
        match time_left {
            Some(time_left) => Fate::Retired(time_left),
            None if self.membership.is_gone(node) => Fate::Dead,
            None => Fate::Open,
        }
    }

    fn note_retired(&self, node: NodeId, delay: Duration) {
        let mut driven = self.membership.driven();
        driven.retirements.insert(node, delay);
        // The key may have returned meanwhile.
        if driven.gossip.member(node.key).is_none_or(|member| member.state.is_gone()) {
            driven.retirements.note_departure(node.key);
        }
        drop(driven);
        self.tell_gossip_of_retirements();
    }

    /// RD-3. Visitors are left out, since a minority retires them too.
    fn tell_gossip_of_retirements(&self) {
        let mut driven = self.membership.driven();
        let members = driven.gossip.members().map(|it| NodeId { key: it.key, boot: it.boot });
        let is_retired =
            |node: &NodeId| driven.retirements.contains(*node) && !driven.visitors.contains(node);
        for node in Vec::from_iter(members.filter(is_retired)) {
            driven.gossip.retire(node.key);
        }
    }

    async fn connect_to_residents(&self) {
        let mut missing = self.other_residents();
        missing.retain(|node| !self.ensure_link(*node));
        let are_linked = || missing.iter().all(|node| self.link(*node).is_some());
        // A node that cannot be reached has no vote either.
        let _ = timeout(ANSWER_WITHIN, self.until(are_linked)).await;
    }

    /// The other residents to which there is a connection.
    fn connected_residents(&self) -> Vec<NodeId> {
        let mut residents = self.other_residents();
        residents.retain(|node| self.link(*node).is_some());
        residents
    }
}
