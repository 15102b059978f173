//! Counts the members, and checks whether this node can reach a majority of them.
//!
//! The view that a node has of the others is some seconds old. In a partition, a node declares the first of
//! them dead while the rest, on the same far side, still count as alive. An operation that must not run in
//! the minority therefore asks the other nodes first.
//!
//! - **QU-1** A positive answer means that a majority replied after this check began.

use std::time::Duration;

use futures::{StreamExt, stream::FuturesUnordered};
use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::NodeId;
use mobula_decisions::gossip::State;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::Node;
use crate::members::membership::{Driven, Membership};
use crate::members::peers::Peers;
use crate::members::protocol::MemberMsg;

/// How long the other nodes have to answer.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// How a node counts the members for its majority; see [`Node::majority`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Majority {
    /// The members that count, including the node itself. Visitors do not, and neither do members that have left
    /// in order or were retired.
    pub counted: usize,
    /// Those of them that are neither dead nor unreachable.
    pub reachable: usize,
    /// Those of them that were declared dead. They may be alive on the other side of a partition.
    pub dead: Vec<NodeId>,
}

impl Majority {
    /// Returns how many more members can be lost at once without losing the majority, or `None` if it is lost.
    #[must_use]
    pub fn spare(&self) -> Option<usize> {
        self.reachable.checked_sub(self.counted / 2 + 1)
    }
}

impl Node {
    /// Returns how this node counts the members. Without a majority, it founds no tree on the cluster, and work with
    /// [`OnPartition::Wait`](mobula_actors::OnPartition::Wait) waits. A node without a cluster counts only itself.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main]
    /// # async fn main() {
    /// assert_eq!(mobula_node::Node::local().majority().spare(), Some(0));
    /// # }
    /// ```
    #[must_use]
    pub fn majority(&self) -> Majority {
        let alone = || Majority { counted: 1, reachable: 1, dead: Vec::new() };
        self.cluster().map_or_else(alone, |cluster| cluster.peers.membership.majority())
    }
}

impl Membership {
    /// A visitor counts itself only if it knows nobody else who counts.
    pub(crate) fn majority(&self) -> Majority {
        let others = Vec::from_iter(self.driven().counted());
        let own = usize::from(others.is_empty() || !self.is_visitor(self.me));
        let reachable = others.iter().filter(|(_, state)| *state <= State::Suspect).count();
        let dead = others.iter().filter(|(_, state)| *state == State::Dead);
        Majority {
            counted: own + others.len(),
            reachable: own + reachable,
            dead: dead.map(|(node, _)| *node).collect(),
        }
    }

    /// Whether no other member counts.
    pub(crate) fn is_alone(&self) -> bool {
        self.driven().counted().next().is_none()
    }
}

impl Driven {
    /// The other members that count.
    pub(super) fn counted(&self) -> impl Iterator<Item = (NodeId, State)> {
        let all = self.gossip.members().map(|it| (NodeId { key: it.key, boot: it.boot }, it.state));
        all.filter(|(node, state)| {
            let is_retired = *state == State::Dead && self.retirements.contains(*node);
            *state != State::Left && !is_retired && !self.visitors.contains(node)
        })
    }
}

/// The start and the result of the last round of requests. A caller that arrives during a round waits for
/// the next one, and shares it with all others that arrived in the meantime.
#[derive(Default)]
pub(crate) struct Quorum(Mutex<Option<(Instant, Result<(), Minority>)>>);

/// The reachable nodes are not a majority of the known ones.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Minority {
    pub(crate) seen: usize,
    pub(crate) known: usize,
}

impl Peers {
    /// Returns an error unless a majority of the known nodes answers (QU-1).
    // Boxed, so that it is compiled only in this crate.
    #[inline(never)]
    pub(crate) fn most_are_there(&self) -> BoxFuture<'_, Result<(), Minority>> {
        Box::pin(async move {
            self.wait_briefly_to_join().await;
            let asked = Instant::now();
            let mut last = self.quorum.0.lock().await;
            if let Some((began, found)) = *last
                && began >= asked
            {
                return found;
            }
            let began = Instant::now();
            let found = self.ask_all().await;
            *last = Some((began, found));
            found
        })
    }

    /// Like [`most_are_there`](Self::most_are_there), for work with `OnPartition::Wait`. That is also refused on a node
    /// that has begun alone although it has seeds (JN-2).
    pub(crate) async fn has_sure_majority(&self) -> Result<(), Minority> {
        self.wait_briefly_to_join().await;
        if !self.has_met_cluster().await {
            let seen = self.membership.majority().reachable;
            return Err(Minority { seen, known: 2 * seen });
        }
        self.most_are_there().await
    }

    /// The other living members, without visitors.
    pub(super) fn other_residents(&self) -> Vec<NodeId> {
        let mut others = self.membership.living();
        others.retain(|node| *node != self.id && !self.membership.is_visitor(*node));
        others
    }

    async fn ask_all(&self) -> Result<(), Minority> {
        // A new node hears of the dead only with its first table of members.
        let has_compared = || self.membership.driven().gossip.has_compared();
        self.hears_soon(|| has_compared() || self.membership.is_alone()).await;
        if self.membership.majority().spare().is_none() {
            // A new node hears of the dead before it hears that they are retired.
            self.learn_of_retirements().await;
        }
        let Majority { reachable: seen, counted: known, .. } = self.membership.majority();
        // Behind the seeds of a node that has not joined, there may be any number of others.
        let mut known = if self.membership.has_joined() { known } else { known.max(2 * seen) };
        if 2 * seen <= known {
            return Err(Minority { seen, known });
        }
        let others = self.other_residents().into_iter();
        let mut answers: FuturesUnordered<_> = others
            .map(|node| async move { (node, self.answers_as_resident(node).await) })
            .collect();
        let mut seen = usize::from(answers.is_empty() || !self.membership.is_visitor(self.id));
        while 2 * seen <= known {
            match answers.next().await {
                Some((_, true)) => seen += 1,
                Some((node, false)) if self.membership.is_visitor(node) => {
                    // It was counted because its record had not arrived.
                    if self.membership.is_alone() {
                        break;
                    }
                    known = self.membership.majority().counted;
                }
                Some((_, false)) => {}
                None => return Err(Minority { seen, known }),
            }
        }
        Ok(())
    }

    /// Waits for the record of a new member instead of refusing it, since not every caller tries again.
    async fn answers_as_resident(&self, node: NodeId) -> bool {
        let is_resident = || self.membership.is_known_resident(node);
        let has_record = self.until(|| is_resident() || self.membership.is_visitor(node));
        self.is_there(node).await
            && timeout(ANSWER_WITHIN, has_record).await.is_ok()
            && is_resident()
    }

    async fn is_there(&self, node: NodeId) -> bool {
        let Some(service) = self.module(node) else { return false };
        service.call(|reply| MemberMsg::Ping { reply }).timeout(ANSWER_WITHIN).await.is_ok()
    }
}
