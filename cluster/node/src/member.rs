//! The node as a member of its cluster: its identity and addresses, and its view of the other nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mobula_actors::CallError;
use mobula_actors::id::{NodeId, PeerKey};

use crate::Node;
use crate::builder::NodeBuilder;
use crate::cluster::Cluster;
use crate::members::member::Member;
use crate::members::protocol::MemberMsg;
use mobula_decisions::placement::Offer;
use mobula_net::{Counts, Net};

impl Node {
    /// Returns a builder for a node that joins a cluster.
    pub fn builder() -> NodeBuilder {
        NodeBuilder::default()
    }

    /// The id of this incarnation of the node; `None` for a node without a cluster.
    #[must_use]
    pub fn id(&self) -> Option<NodeId> {
        self.cluster().map(|cluster| cluster.peers.id)
    }

    /// The addresses at which other nodes can join this node, as `/ip4/…/tcp/…/p2p/…`: the announced
    /// addresses first, then the addresses at which it listens.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.cluster().and_then(|cluster| cluster.peers.net(Net::addresses)).unwrap_or_default()
    }

    /// Counters of admissions and connections since the node started.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.cluster().and_then(|cluster| cluster.peers.net(Net::counts)).unwrap_or_default()
    }

    /// The nodes to which this node has a connection at present.
    #[must_use]
    pub fn connections(&self) -> Vec<NodeId> {
        self.cluster().map_or_default(|cluster| cluster.peers.linked())
    }

    /// The number of messages from other nodes that were refused because sender and receiver have
    /// incompatible versions of a protocol.
    #[must_use]
    pub fn incompatible(&self) -> u64 {
        self.cluster().map_or(0, |cluster| cluster.routing.shapes.refused_count())
    }

    /// The members that are refused for a while because they violated the protocol repeatedly.
    #[must_use]
    pub fn quarantined(&self) -> Vec<PeerKey> {
        self.cluster().and_then(|cluster| cluster.peers.net(Net::quarantined)).unwrap_or_default()
    }

    /// The nodes in the view of this node, itself first. Empty for a node without a cluster.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.cluster().map_or_default(|cluster| cluster.peers.members())
    }

    /// Returns the total and the free capacity of each living node, as this node knows them.
    #[must_use]
    pub fn capacities(&self) -> Vec<Offer<NodeId>> {
        let Some(cluster) = self.cluster() else { return Vec::new() };
        cluster.peers.membership.with_candidates(cluster.hosting.figures(), |_, view| {
            let offers = view.iter().cloned();
            offers.map(|it| Offer { node: it.node, total: it.total, free: it.free }).collect()
        })
    }

    /// Returns the [name](Member::name) of a node in the view of this node, even if it is gone, or else
    /// the first digits of its key.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> String {
        let Some(cluster) = self.cluster() else { return node.key.to_string() };
        cluster.peers.membership.name_of(node)
    }

    /// Requests the view of another node: its members, itself first.
    ///
    /// # Errors
    /// Returns the errors of any call; see [`CallError`].
    pub async fn members_of(&self, node: NodeId) -> Result<Vec<Member>, CallError> {
        let service = self.cluster().and_then(|cluster| cluster.peers.module(node));
        let no_cluster = CallError::Rejected(mobula_actors::Why::NoRoute);
        let service = service.ok_or(no_cluster)?;
        service.call(|reply| MemberMsg::List { reply }).await
    }

    /// Waits until `enough` returns true for the known members. Returns false if that does not happen
    /// within `timeout`.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn until(&self, timeout: Duration, enough: impl Fn(&[Member]) -> bool) -> bool {
        let Some(cluster) = self.cluster() else { return enough(&[]) };
        let seen = cluster.peers.until(|| enough(&cluster.peers.membership.members()));
        tokio::time::timeout(timeout, seen).await.is_ok()
    }

    /// Waits until the other nodes declare this incarnation of the node dead. By then, the actors that it
    /// hosted have ended and it no longer takes part in the cluster. To rejoin as a new incarnation, build
    /// the node again with the same key. For a node without a cluster, the future never completes.
    ///
    /// A program that has once waited here handles the verdict itself: its node does not
    /// [rejoin](crate::OnFenced::Rejoin). [`is_fenced`](Self::is_fenced) has no such effect.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn fenced(&self) {
        self.0.lifecycle.rejoin.is_left_to_program.store(true, Ordering::SeqCst);
        crate::extension::fenced(self).await;
    }

    pub(crate) fn cluster(&self) -> Option<&Arc<Cluster>> {
        self.0.cluster.as_ref().map(|clustered| &clustered.cluster)
    }
}
