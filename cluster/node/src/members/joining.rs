//! Decides when a node has joined its cluster. Until then it founds no tree and serves no key, since nodes that it
//! has not met may have them.
//!
//! Invariant **JN-1**: a node has joined when the first of these holds:
//! - It has no seeds, or it is its own first seed and has waited [`FIRST_SEED_DELAY`] for the others.
//! - A member that has joined answers it.
//! - It and every member that it knows have met one of their seeds, so that none of them waits for anybody else.
//! - Its join timeout has passed, which it logs as a warning.
//!
//! Invariant **JN-2**: work with `OnPartition::Wait` does not rely on the times in JN-1. It begins when the node has met
//! a resident that has joined, or most of its seeds, counting itself.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use mobula_actors::id::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::members::dials::REDIAL_INTERVAL;
use crate::members::membership::Membership;
use crate::members::peers::Peers;
use crate::members::protocol::MemberMsg;

/// How long a node waits for its seeds before it goes on alone, unless it was given another time.
pub const JOIN_TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
/// How long the first seed looks for the other seeds before it begins the cluster.
pub const FIRST_SEED_DELAY: Duration = Duration::from_secs(3);

/// How far a node is with joining.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JoinState {
    /// It has met none of its seeds.
    Waiting,
    /// It has met this seed, which has not joined either.
    MetSeed(NodeId),
    Joined,
}

impl Membership {
    /// Whether this node has found its cluster, or may begin one (JN-1).
    pub(crate) fn has_joined(&self) -> bool {
        self.has_joined.load(Ordering::SeqCst)
    }

    /// Whether this node was told to join others, and has not met them. Only a seed with a key is known to have left.
    pub(crate) fn awaits_seeds(&self) -> bool {
        let driven = self.driven();
        let is_alone = driven.gossip.members().all(|member| member.state.is_gone());
        (is_alone && !driven.seeds.unnamed.is_empty())
            || driven.seeds.keyed.iter().any(|(key, _)| driven.gossip.member(*key).is_none())
    }

    /// Returns a living member that is one of the seeds.
    fn met_seed(&self) -> Option<NodeId> {
        let driven = self.driven();
        let mut living = driven.gossip.members().filter(|member| !member.state.is_gone());
        let seed = living.find(|member| driven.seeds.contains(member.key, member.address))?;
        Some(NodeId { key: seed.key, boot: seed.boot })
    }
}

impl Peers {
    /// Marks this node as joined as soon as JN-1 permits that, and then notes when JN-2 holds.
    pub(crate) async fn join_cluster(self: Arc<Self>, join_timeout: Duration) {
        if self.membership.has_joined() {
            return;
        }
        let seeds = self.membership.driven().seeds.to_string();
        tokio::select! {
            () = self.find_cluster() => {}
            () = self.begin_if_first_seed(&seeds, join_timeout) => {}
            () = sleep(join_timeout) => tracing::warn!(
                target: "mobula::node", me = %self.id, seeds,
                "this node has not joined a cluster in {join_timeout:?} and goes on alone, so it may start \
                 trees and keys that exist elsewhere: check that its seeds are running and reachable and \
                 that it is a member, or raise MOBULA_JOIN_TIMEOUT; it keeps trying them"
            ),
        }
        self.membership.has_joined.store(true, Ordering::SeqCst);
        self.changed.notify_waiters();
        // The members that prove this may have left when somebody asks.
        while !self.has_met_cluster().await {
            sleep(REDIAL_INTERVAL).await;
        }
    }

    /// Whether this node can be sure that it has not begun a second cluster (JN-2).
    pub(super) async fn has_met_cluster(&self) -> bool {
        let has_met = &self.membership.has_met_cluster;
        if !has_met.load(Ordering::SeqCst)
            && (self.has_met_most_seeds() || self.meets_joined_resident().await)
        {
            has_met.store(true, Ordering::SeqCst);
        }
        has_met.load(Ordering::SeqCst)
    }

    /// Waits until this node has joined or is stopping.
    pub(crate) async fn joined(&self) {
        self.until(|| self.membership.has_joined() || self.engine.is_stopping()).await;
    }

    /// Gives a node that has just started the time to join. This is for work that is also right on a node alone.
    pub(crate) async fn wait_briefly_to_join(&self) {
        let _ = timeout(FIRST_SEED_DELAY, self.joined()).await;
    }

    pub(super) fn join_state(&self) -> JoinState {
        if self.membership.has_joined() {
            return JoinState::Joined;
        }
        self.membership.met_seed().map_or(JoinState::Waiting, JoinState::MetSeed)
    }

    async fn find_cluster(&self) {
        loop {
            let changed = self.changed.notified();
            if self.is_in_cluster().await {
                return;
            }
            // The state of another node changes without notice.
            let _ = timeout(REDIAL_INTERVAL, changed).await;
        }
    }

    /// Asks the living members how far they are.
    async fn is_in_cluster(&self) -> bool {
        let living = self.membership.living();
        let mut states =
            FuturesUnordered::from_iter(living.iter().map(|it| self.join_state_of(*it)));
        let mut is_complete = true;
        while let Some(state) = states.next().await {
            match state {
                JoinState::Joined => return true,
                JoinState::MetSeed(seed) => is_complete &= living.contains(&seed),
                JoinState::Waiting => is_complete = false,
            }
        }
        is_complete
    }

    async fn meets_joined_resident(&self) -> bool {
        // A member whose record has not arrived may be a visitor that has joined this node alone.
        let mut residents = self.membership.living();
        residents.retain(|node| *node != self.id && self.membership.is_known_resident(*node));
        let states =
            FuturesUnordered::from_iter(residents.iter().map(|it| self.join_state_of(*it)));
        states.any(|state| ready(state == JoinState::Joined)).await
    }

    async fn join_state_of(&self, node: NodeId) -> JoinState {
        if node == self.id {
            return self.join_state();
        }
        let module = self.link(node).and_then(|_| self.module(node));
        let Some(module) = module else { return JoinState::Waiting };
        module.call(MemberMsg::JoinState).await.unwrap_or(JoinState::Waiting)
    }

    /// Returns only on the first seed. Any other node says what it waits for.
    async fn begin_if_first_seed(&self, seeds: &str, join_timeout: Duration) {
        sleep(FIRST_SEED_DELAY).await;
        if !self.is_first_seed() {
            tracing::warn!(
                target: "mobula::node", me = %self.id, seeds,
                "this node waits up to {join_timeout:?} for its seeds, and until then starts no tree on the \
                 cluster and serves no key; the log level debug shows why each attempt fails"
            );
        }
        // The host name of a new node may not be known yet.
        while !self.is_first_seed() {
            sleep(REDIAL_INTERVAL).await;
        }
        tracing::info!(target: "mobula::node", "this node is its own first seed, and begins the cluster");
    }
}
