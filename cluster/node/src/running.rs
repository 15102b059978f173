//! The cluster side of a running node: its background tasks, and how it leaves.

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::{Actor, ActorRef, Engine, SpawnBoxed, SpawnError, Spec};
use mobula_decisions::gossip::Input;
use mobula_net::{Limits, Net};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use crate::cluster::Cluster;
use crate::placing::request::{reference, request};
use crate::placing::{NodeSpawner, Placer};
use crate::{Inner, Node, System};

/// Starts the background tasks, and returns the node.
pub(crate) fn assemble(
    cluster: Arc<Cluster>,
    net: Net,
    engine: Engine,
    system: Engine,
    runtime: System,
    limits: &Limits,
    join_timeout: Duration,
) -> Node {
    if let Some(address) = net.addresses().first() {
        cluster.peers.membership.listens_at(address.clone());
        cluster.hosting.listens_at(address.clone());
    }
    cluster.peers.set_net(Some(net));
    let (routing, hosting) = (cluster.routing.clone(), cluster.hosting.clone());
    let (trees, pending) = (cluster.trees.clone(), cluster.pending.clone());
    let placer = Placer::new(routing, hosting.clone(), trees, pending);
    cluster.trees.start_with(Arc::downgrade(&placer));
    let handle = system.runtime();
    let tasks = [
        handle.spawn_boxed(cluster.peers.clone().keep_time()),
        handle.spawn_boxed(cluster.peers.clone().keep_connected()),
        handle.spawn_boxed(cluster.peers.clone().close_idle_links(limits.idle_timeout)),
        handle.spawn_boxed(cluster.peers.clone().find_seeds()),
        handle.spawn_boxed(cluster.peers.clone().find_on_lan()),
        handle.spawn_boxed(cluster.peers.clone().join_cluster(join_timeout)),
        handle.spawn_boxed(cluster.peers.clone().keep_retiring()),
        handle.spawn_boxed(cluster.hosting.clone().keep_books()),
        handle.spawn_boxed(cluster.names.clone().keep_names()),
        handle.spawn_boxed(cluster.groups.clone().keep_groups()),
        handle.spawn_boxed(cluster.groups.clone().find_partners()),
        handle.spawn_boxed(cluster.objects.clone().keep_leases()),
        handle.spawn_boxed(cluster.objects.clone().keep_door()),
        handle.spawn_boxed(cluster.revocations.clone().spread_revocations()),
        handle.spawn_boxed(cluster.trees.clone().keep_councils()),
        handle.spawn_boxed(cluster.extensions.clone().keep_metrics()),
    ];
    let tasks = tasks.iter().map(|task| task.abort_handle()).collect();
    let node = Node(Arc::new(Inner {
        spawner: Arc::new(NodeSpawner(placer.clone())),
        store: cluster.objects.store.clone(),
        engine,
        system,
        trees: cluster.trees.started.clone(),
        topics: cluster.topics.clone(),
        cluster: Some(Clustered { cluster, placer, tasks }),
        runtime: Mutex::new(runtime),
        lifecycle: Default::default(),
    }))
    .attach();
    // From now on other nodes start actors here, which may ask for their node.
    hosting.publish();
    end_with_runtime(&node);
    node
}

/// Ends the node with the runtime of its actors. Its network would otherwise keep it a member.
fn end_with_runtime(node: &Node) {
    let (mut watcher, sentinel) = oneshot::channel::<()>();
    // Nothing is sent: each task only notices that the other one was dropped.
    node.0.engine.runtime().spawn_boxed(async move { _ = sentinel.await });
    let weak = node.downgrade();
    node.0.system.runtime().spawn_boxed(async move {
        watcher.closed().await;
        let Some(Node(node)) = weak.upgrade() else { return };
        let Some(clustered) = &node.cluster else { return };
        if !node.engine.is_stopping() {
            tracing::info!(target: "mobula::node", "the node ends with the runtime of its actors");
        }
        clustered.fall_silent();
        node.engine.stop();
        drop(clustered.cluster.peers.set_net(None));
        clustered.end();
        node.end();
    });
}

/// The cluster side of a node.
pub(crate) struct Clustered {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) placer: Arc<Placer>,
    tasks: Vec<AbortHandle>,
}

impl Clustered {
    pub(crate) async fn spawn<A: Actor, R>(
        &self,
        spec: Spec<A, R>,
    ) -> Result<ActorRef<A::Msg>, SpawnError> {
        let request = request(&self.cluster.peers, spec);
        reference::<A>(self.placer.clone().place(request).await?)
    }

    /// Called when the node is dropped: the hosted actors end with it, and their homes must not
    /// take that for an ordinary end.
    pub(crate) fn fall_silent(&self) {
        self.cluster.hosting.leave();
        self.cluster.trees.step_down_all();
    }

    pub(crate) async fn leave(&self) {
        self.cluster.routing.flush_outbox().await;
        self.cluster.peers.retire_before_leaving().await;
        self.cluster.peers.gossip(Input::Leave);
        if let Some(net) = self.cluster.peers.set_net(None) {
            // `stop` needs a runtime with timers.
            let stopped = self.cluster.peers.system.runtime().spawn(net.stop()).await;
            if let Err(failed) = stopped {
                tracing::warn!(target: "mobula::node", %failed, "the network was not shut down in order");
            }
        }
        self.end();
    }

    fn end(&self) {
        self.tasks.iter().for_each(AbortHandle::abort);
        self.cluster.peers.changed.notify_waiters();
    }
}

impl Drop for Clustered {
    fn drop(&mut self) {
        self.end();
    }
}
