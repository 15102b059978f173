//! Keeps a node that has just met the cluster from starting keys without their state.
//!
//! A node that is alone owns all shards. When it meets others, their messages can arrive before gossip
//! has named the other hosts, so it first waits for the hosts that peers and senders know.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::join_all;
use mobula_actors::id::NodeId;
use mobula_actors::{CallError, Kind, Why};
use mobula_node::{Member, Node, Standing};

use crate::limits::VIEW_INTERVAL;
use crate::sharding::{self, Shard};
use crate::shards::Shards;

/// The number of peers that are asked.
const PEERS_MAX: usize = 3;

impl<A: Kind> Shards<A> {
    /// Whether a key without a checkpoint here has none on any other host either.
    pub(crate) fn is_complete(&self, shard: Shard) -> bool {
        // This also applies to a shard that the view has just assigned to another node.
        self.misses_no_host()
            && self.knows_where_keys_are()
            && !self.majority.is_lost()
            && self.has_consulted_all(shard, &self.directory.view())
    }

    /// Whether the view, if it is read afterwards, has all hosts that peers and senders have named.
    pub(crate) fn misses_no_host(&self) -> bool {
        let Some(node) = self.directory.node() else { return false };
        (self.introduced.load(Ordering::SeqCst) || peers(&node).is_empty())
            && self.activations.mentions.are_known(|host| self.knows(&node, host))
    }

    /// Waits until this node has peers and knows all hosts that they know.
    pub(crate) async fn get_introduced(self: Arc<Self>) {
        loop {
            self.directory
                .until(|_| self.directory.node().is_some_and(|it| !peers(&it).is_empty()))
                .await;
            let Some(node) = self.directory.node() else { return };
            if self.knows_all_hosts(node).await {
                return self.introduced.store(true, Ordering::SeqCst);
            }
            tokio::time::sleep(2 * VIEW_INTERVAL).await;
        }
    }

    /// Whether a host is in the view, or is known to have ended.
    fn knows(&self, node: &Node, host: NodeId) -> bool {
        let has_ended = |member: &Member| {
            member.node.key == host.key
                && (member.node.boot > host.boot
                    || (member.node == host && member.standing == Standing::Gone))
        };
        self.directory.view().hosts.contains(&host) || node.members().iter().any(has_ended)
    }

    async fn knows_all_hosts(&self, node: Node) -> bool {
        let lists = join_all(peers(&node).into_iter().map(|peer| node.members_of(peer))).await;
        let is_missing = |member: &Member| {
            // The labels of a suspected member are not known.
            let may_host = member.standing != Standing::Alive
                || sharding::may_host(&node, member, self.activations.label());
            may_host && member.standing != Standing::Gone && !self.knows(&node, member.node)
        };
        !lists.is_empty()
            && lists.iter().all(|list| match list {
                Ok(members) => !members.iter().any(is_missing),
                // Without the right to ask, gossip has to do.
                Err(error) => matches!(error, CallError::Rejected(Why::Denied(_))),
            })
    }
}

/// Returns the oldest other nodes, which know the cluster best.
fn peers(node: &Node) -> Vec<NodeId> {
    let others =
        node.members().into_iter().skip(1).filter(|member| member.standing != Standing::Gone);
    let mut peers: Vec<_> = others.map(|member| member.node).collect();
    peers.sort_by_key(|peer| peer.boot);
    peers.truncate(PEERS_MAX);
    peers
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mobula_actors::{Actor, Context, Fault, kind, protocol};
    use mobula_net::{ClusterKey, Identity};

    use super::*;
    use crate::replica::Ownership;
    use crate::sharding::{Activations, Directory};

    #[derive(serde::Serialize, serde::Deserialize)]
    struct Idle;
    protocol!(Idle = "test.idle/1");
    kind!(Idle = "test.idle");

    impl Actor for Idle {
        type Args = String;
        type Msg = Self;

        async fn start(_: String, _: &mut Context<Self>) -> Result<Self, Fault> {
            Ok(Self)
        }

        async fn handle(&mut self, _: Self, _: &mut Context<Self>) -> Result<(), Fault> {
            Ok(())
        }
    }

    async fn host(cluster: &ClusterKey, seeds: Vec<String>) -> Node {
        let key = Identity::generate();
        let builder =
            Node::builder().members(cluster.admit(key.peer_key(), Duration::from_hours(1)));
        builder.key(key).listen("127.0.0.1:0").label("idle").join(seeds).start().await.unwrap()
    }

    #[tokio::test]
    async fn no_shard_that_was_claimed_alone_is_complete_once_another_host_is_known() {
        let cluster = ClusterKey::generate();
        let node = host(&cluster, Vec::new()).await;
        let _other = host(&cluster, node.addresses()).await;
        let met = |members: &[Member]| members.get(1).is_some_and(|other| !other.labels.is_empty());
        assert!(node.until(Duration::from_secs(60), met).await);
        let shards = Shards::<Idle> {
            me: node.id().unwrap(),
            replicas: Arc::new(crate::shards::Replicas::new(None)),
            directory: Directory::of(&node, "idle"),
            activations: Activations::new("idle".into()),
            denial: std::sync::Once::new(),
            introduced: true.into(),
            hurries: false.into(),
            majority: crate::majority::Majority::default(),
            switch: crate::journal::Switch::default(),
            service: |_, _| None,
        };
        for shard in 0..=Shard::MAX {
            let claimed_alone = Ownership { consulted: vec![shards.me], ..Ownership::default() };
            shards.replicas.get(shard).ownership = Some(claimed_alone);
            assert!(!shards.is_complete(shard), "shard {shard}");
        }
    }
}
