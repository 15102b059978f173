//! Lets a topic wait for what the exchange of members does in the background.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::future::join_all;
use mobula_actors::id::NodeId;
use tokio::time::timeout;

use crate::groups::exchange::Groups;

/// How long a node waits for the members of another.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

impl Groups {
    /// Returns the other nodes that may use a group. The first call waits until this node has met its seeds.
    pub(crate) async fn users(&self, group: &str) -> BTreeSet<NodeId> {
        let membership = &self.peers.membership;
        let meet = async || (self.peers.everybody().await, Instant::now());
        let (first, since) = self.first_members.get_or_init(meet).await;
        let mut users = if membership.is_large() {
            self.register_now(group).await;
            self.partners.lock().iter().copied().collect()
        } else {
            // Gossip may not have announced all of the first nodes yet.
            let first = first.iter().copied().filter(|_| since.elapsed() < CATCH_UP_TIMEOUT);
            BTreeSet::from_iter(membership.living().into_iter().chain(first))
        };
        users.retain(|node| *node != self.peers.id && !membership.is_gone(*node));
        users
    }

    /// Waits until the members of all users of a group are known. Returns the nodes that have not answered.
    pub(crate) async fn hear_users(&self, group: &str) -> Vec<NodeId> {
        let unheard = self.users(group).await.into_iter().filter(|node| !self.has_heard(*node));
        let silent = async |node| {
            (!self.catch_up(node).await && !self.peers.membership.is_gone(node)).then_some(node)
        };
        join_all(unheard.map(silent)).await.into_iter().flatten().collect()
    }

    /// Waits until this node has the members that `node` has now. Returns `false` if that takes too long.
    pub(crate) async fn catch_up(&self, node: NodeId) -> bool {
        timeout(CATCH_UP_TIMEOUT, self.hear_again(node)).await.is_ok_and(|heard| heard.is_ok())
    }
}
