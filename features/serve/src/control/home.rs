//! What a controller owns on its node: the name of the service, the tree of the replicas, and their group.

use std::sync::Arc;

use mobula_actors::id::NodeId;
use mobula_actors::{Actor, ActorRef, Group, OnPartition, Protocol, SpawnBoxed};
use mobula_node::{ClaimError, Node, Registration, Singleton, Standing, WeakNode, extension};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::control::reports::{Receiver, ReportMsg, qualified};
use crate::control::tree::ReplicaTree;
use crate::error::ServiceError;
use crate::serving::Serving;

pub(crate) struct Home<M> {
    /// The name that the user has given the service.
    pub(crate) service: String,
    pub(crate) node: WeakNode,
    /// `None` without a cluster.
    pub(crate) here: Option<NodeId>,
    pub(crate) tree: Arc<ReplicaTree>,
    pub(crate) group: Group<M>,
    pub(crate) name: Registration,
    receiver: ActorRef<ReportMsg>,
}

impl<M: Protocol> Home<M> {
    /// Claims the name of a service in the cluster, and only then starts its `tree`.
    pub(crate) async fn claim(
        node: &Node,
        service: &str,
        on_partition: OnPartition,
        reports: mpsc::Sender<ReportMsg>,
        tree: impl Future<Output = Result<ReplicaTree, ServiceError>>,
    ) -> Result<Self, ServiceError> {
        let group = node.group(&qualified(service))?;
        // With this spec, only a node that is stopping refuses.
        let receiver = extension::engine(node).spawn(Receiver::spec(reports)).await;
        let receiver = receiver.map_err(|_| ServiceError::Stopped)?;
        let singleton = Singleton::new(group.name()).on_partition(on_partition);
        let claimed = async {
            let name = singleton.try_claim(node, &receiver).await.map_err(|error| match error {
                ClaimError::Name(error) => ServiceError::Name(error),
                ClaimError::Minority { .. } => ServiceError::Minority,
                _ => ServiceError::Stopped,
            })?;
            Ok::<_, ServiceError>((name, Arc::new(tree.await?)))
        };
        let (name, tree) = claimed.await.inspect_err(|_| receiver.stop())?;
        let service = service.to_owned();
        Ok(Self { service, node: node.downgrade(), here: node.id(), tree, group, name, receiver })
    }

    /// Sets whether a drain of this node waits for the controller.
    pub(crate) fn set_delays_drain(&self, delays: bool) {
        if let Some(serving) = self.node.upgrade().and_then(|node| node.extension::<Serving>()) {
            serving.set_delays_drain(self.receiver.id(), delays);
        }
    }

    /// Stops the replicas, and then frees the name.
    pub(crate) async fn close(&self) {
        self.tree.stop().await;
        self.name.give_up();
        self.receiver.stop();
    }

    /// Stops the tree after another node has got the name, and leaves the replicas to that node.
    pub(crate) fn resign(&self) {
        self.name.give_up();
        self.tree.set_has_successor(true);
        let (tree, receiver) = (self.tree.clone(), self.receiver.clone());
        Handle::current().spawn_boxed(async move {
            tree.stop().await;
            receiver.stop();
        });
    }
}

/// Whether this node is being drained, or has stopped.
pub(crate) fn is_leaving(node: &WeakNode) -> bool {
    node.upgrade().is_none_or(|node| node.members().first().is_none_or(|own| own.draining))
}

/// Whether another node has left or died.
pub(crate) fn is_gone(node: &Node, other: NodeId) -> bool {
    !node.members().iter().any(|it| it.node == other && it.standing != Standing::Gone)
}
