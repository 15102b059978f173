//! Tells a program when other nodes join, become unreachable, answer again, or are gone.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};

use mobula_actors::id::NodeId;

use crate::Node;
use crate::members::member::{Standing, standing};
use crate::members::peers::Peers;

/// A change in what a node knows about another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberChange {
    /// It is a member. Its labels and kinds can arrive later.
    Joined(NodeId),
    /// It does not answer, but may still run. Its actors are not restarted, and no monitor fires.
    Unreachable(NodeId),
    /// It was unreachable, and answers again.
    Reachable(NodeId),
    /// It has left or was declared dead. If it returns, it joins with another id.
    Gone(NodeId),
}

/// The changes among the members of a cluster; see [`Node::member_changes`].
#[derive(Debug, Default)]
pub struct MemberChanges {
    peers: Weak<Peers>,
    /// The last change of each member that is not gone.
    last: HashMap<NodeId, MemberChange>,
    unread: VecDeque<MemberChange>,
}

impl Node {
    /// Follows the other members, beginning with [`MemberChange::Joined`] for each present one.
    ///
    /// A slow reader skips states that have already passed, but always arrives at the current one.
    /// The result does not keep the node alive.
    ///
    /// # Examples
    /// ```
    /// # use mobula_node::{MemberChange, Node};
    /// # async fn watch(node: Node) {
    /// let mut changes = node.member_changes();
    /// while let Some(change) = changes.next().await {
    ///     if let MemberChange::Unreachable(other) = change {
    ///         eprintln!("{} does not answer", node.name_of(other));
    ///     }
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn member_changes(&self) -> MemberChanges {
        let peers = self.cluster().map(|cluster| Arc::downgrade(&cluster.peers));
        MemberChanges { peers: peers.unwrap_or_default(), ..MemberChanges::default() }
    }
}

impl MemberChanges {
    /// Waits for the next change. Returns `None` if this node has ended, was declared dead, or has
    /// no cluster.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<MemberChange> {
        while self.unread.is_empty() {
            let peers = self.peers.upgrade()?;
            let changed = peers.changed.notified();
            if peers.engine.is_stopping() || peers.membership.is_fenced() {
                return None;
            }
            self.compare(&living(&peers));
            if self.unread.is_empty() {
                changed.await;
            }
        }
        self.unread.pop_front()
    }

    fn compare(&mut self, living: &HashMap<NodeId, Standing>) {
        let gone = self.last.extract_if(|node, _| !living.contains_key(node));
        self.unread.extend(gone.map(|(node, _)| MemberChange::Gone(node)));
        for (&node, standing) in living {
            let last = self.last.entry(node).or_insert_with(|| {
                self.unread.push_back(MemberChange::Joined(node));
                MemberChange::Joined(node)
            });
            let was_unreachable = matches!(last, MemberChange::Unreachable(_));
            *last = match standing {
                Standing::Unreachable if !was_unreachable => MemberChange::Unreachable(node),
                Standing::Alive if was_unreachable => MemberChange::Reachable(node),
                _ => continue,
            };
            self.unread.push_back(*last);
        }
    }
}

fn living(peers: &Peers) -> HashMap<NodeId, Standing> {
    let driven = peers.membership.driven();
    let living = driven.gossip.members().filter(|it| !it.state.is_gone());
    living.map(|it| (NodeId { key: it.key, boot: it.boot }, standing(it.state))).collect()
}
