//! Decides when a node has joined its cluster. Until then it founds no tree and serves no key, since nodes that it
//! has not met may have them.
//!
//! Invariant **JN-1**: a node has joined when the first of these holds:
//! - It has no seeds, or it is its own first seed and has waited [`FIRST_SEED_DELAY`] for the others.
//! - A member that has joined answers it.
//! - It and every member that it knows have met one of their seeds, so that none of them waits for anybody else.
//! - Its join timeout has passed, which it logs as a warning.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use mobula_actors::id::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::members::dials::REDIAL_INTERVAL;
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

impl Peers {
    /// Marks this node as joined as soon as JN-1 permits that.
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
