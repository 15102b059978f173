//! Events of other nodes: a connection starts or ends, or a node is declared dead.
//!
//! Each module that keeps state for other nodes implements [`PeerEvents`]. `Cluster::listeners` lists the modules
//! in the order in which they are notified.
//!
//! Invariants:
//! - **PV-1** By the time watchers are notified that a node is dead, no message is sent to it any more and
//!   no call waits for it.

use mobula_actors::id::NodeId;

use crate::members::peers::Peers;

/// The reactions of a module to connections and deaths of other nodes. The methods must not block.
pub(crate) trait PeerEvents: Send + Sync {
    /// Gossip reports that `peer` is alive. There may be no connection to it yet.
    fn joined(&self, _peer: NodeId) {}

    /// `peer` has published a new record: its kinds, labels and free capacity.
    fn changed(&self, _peer: NodeId) {}

    /// A member has turned out to be a visitor.
    fn residents_changed(&self) {}

    /// The cluster has become a full mesh, or has ceased to be one.
    fn mesh_changed(&self) {}

    /// A connection to `peer` is established. It may replace an earlier one.
    fn connected(&self, _peer: NodeId) {}

    /// The connection to `peer` has ended. The peer may still be alive.
    fn disconnected(&self, _peer: NodeId) {}

    /// Whether the connection to `peer` must stay open although it is idle.
    fn needs_link(&self, _peer: NodeId) -> bool {
        false
    }

    /// The idle connection to `peer` was closed, and no message was lost with it.
    fn retired(&self, peer: NodeId) {
        self.disconnected(peer);
    }

    /// This incarnation of `peer` has been declared dead, or has left.
    fn died(&self, _peer: NodeId) {}

    /// The other nodes have declared this node dead. Everything that they restart elsewhere must end here.
    fn fenced(&self) {}
}

impl Peers {
    pub(crate) fn peer_died(&self, peer: NodeId) {
        self.remove_link(peer);
        self.net(|net| {
            if net.link(&peer.key).is_some_and(|link| link.node() == peer) {
                net.close(&peer.key, false);
            }
        });
        self.listeners().for_each(|listener| listener.died(peer));
    }

    /// Waits until this node has been declared dead, and the modules have been notified.
    pub(crate) async fn fenced(&self) {
        self.until(|| self.membership.is_fenced()).await;
    }

    /// Notifies the modules in reverse order, so that the one that was built last ends first.
    pub(crate) fn fence(&self) {
        self.listeners().rev().for_each(|listener| listener.fenced());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mobula_actors::carrier::{Address, Monitor};
    use mobula_actors::id::{ActorId, Epoch};
    use mobula_actors::spawner::{Notice, Watch};
    use mobula_actors::{Exit, Restart};
    use tokio::sync::oneshot;
    use tokio::time::timeout;

    use crate::cluster::Cluster;
    use crate::hostile::{PATIENCE, Scene};
    use crate::members::peers::origin_of;
    use crate::routing::routes::Route;

    struct Supervisor;

    impl Watch for Supervisor {
        fn notice(&self, _: Notice) {}
    }

    /// What a monitor observes of the actor's node when it fires.
    fn seen_at_death(
        cluster: &Arc<Cluster>,
        at: Address,
    ) -> (Monitor, oneshot::Receiver<(Exit, bool, bool)>) {
        let (seen, sees) = oneshot::channel();
        let cluster = Arc::downgrade(cluster);
        let monitor = Monitor::new(move |down| {
            let cluster = cluster.upgrade().unwrap();
            let is_linked = cluster.peers.link(at.node).is_some();
            let leads_there = matches!(cluster.routing.find(&at), Ok((node, _)) if node == at.node);
            let _ = seen.send((down.exit, is_linked, leads_there));
        });
        (monitor, sees)
    }

    /// PV-1, for an actor whose home is another node, and for a child of this node.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_dead_node_is_unreachable_before_watchers_are_notified() {
        let scene = Scene::new().await;
        let (cluster, me, there) =
            (scene.cluster.clone(), scene.cluster.peers.id, scene.scribe.node());
        let epoch = Epoch(1);
        let theirs = ActorId { origin: origin_of(there), number: 5 };
        let theirs = Address { actor: theirs, epoch, node: there, home: there };
        cluster.routing.routes().learn(theirs.actor, Route::At(there, epoch));
        let ours = Address { actor: cluster.peers.engine.next_id(), epoch, node: there, home: me };
        let supervisor: Arc<dyn Watch> = Arc::new(Supervisor);
        let ordered = cluster.routing.children.ordered(
            ours.actor,
            epoch,
            Restart::Permanent,
            Some(supervisor),
            None,
        );
        ordered.unwrap();
        assert!(cluster.routing.children.started(ours.actor, epoch, there));
        let fired = [theirs, ours].map(|at| {
            let (monitor, fired) = seen_at_death(&cluster, at);
            cluster.monitors.watch(at, monitor);
            fired
        });
        scene.scribe.stop().await;
        for fired in fired {
            let seen = timeout(PATIENCE, fired).await.unwrap().unwrap();
            assert_eq!(seen, (Exit::NodeDead(there), false, false));
        }
    }
}
