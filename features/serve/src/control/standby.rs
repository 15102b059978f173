//! Lets a service outlive the node of its controller.
//!
//! Of the nodes that start the service, the one that gets its name runs the controller. The others
//! follow it, and store its spec and its record. When the name becomes free, one of them claims it, and its
//! tree adopts the replicas that still run.
//!
//! Invariant **SGW-1**: a node without a record, which would end those replicas, first gives way to the standbys that
//! have one. It decides that while it holds the name, since only then does it know that there is no controller.

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::{NameError, OnPartition, Protocol, SpawnBoxed};
use mobula_node::{Node, WeakNode, extension};
use tokio::runtime::Handle;

use crate::balance::Balancer;
use crate::control::controller::Controller;
use crate::control::follower::{Contact, Follower};
use crate::control::home::is_leaving;
use crate::control::orders::{Control, Orders};
use crate::control::record::Record;
use crate::control::scaler::Scaling;
use crate::control::tree::ReplicaTree;
use crate::control::version::{StoredSpec, Version};
use crate::error::ServiceError;
use crate::limits::SCALING_INTERVAL;

/// The pause after an attempt to take over has failed, unless another node was faster.
const CLAIM_PAUSE: Duration = Duration::from_secs(2);
/// How long the node of the last controller may take to leave after it has given up the name.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);

/// Starts the service, or joins it as a standby if another node has started it.
pub(crate) async fn start_or_join<M: Protocol>(
    node: &Node,
    balancer: Arc<Balancer<M>>,
    scaling: Scaling,
    on_partition: OnPartition,
    version: Version,
) -> Result<Control, ServiceError> {
    let follower = Follower::new(node, &balancer, Some(version.store(node)?))?;
    let mut standby =
        Standby { node: node.downgrade(), balancer, scaling, on_partition, follower, tree: None };
    let (control, orders) = Control::new();
    match standby.claim(node).await {
        Ok(controller) => {
            Handle::current().spawn_boxed(standby.run(Some(controller), orders));
            control.launch(version).await
        }
        Err(taken @ ServiceError::Name(NameError::Taken(_))) => {
            // If the controller has just failed, the standby takes over.
            let joined = standby.follower.join(&standby.balancer).await;
            if let Err(denied @ ServiceError::Setting(_)) = joined {
                return Err(denied);
            }
            if !standby.balancer.policy().is_on_cluster || standby.follower.spec.is_none() {
                return Err(taken);
            }
            Handle::current().spawn_boxed(standby.run(None, orders));
            Ok(control)
        }
        Err(error) => Err(error),
    }
}

struct Standby<M> {
    node: WeakNode,
    balancer: Arc<Balancer<M>>,
    scaling: Scaling,
    on_partition: OnPartition,
    follower: Follower<M>,
    /// The last tree of the service on this node, which may still be stopping.
    tree: Option<Arc<ReplicaTree>>,
}

impl<M: Protocol> Standby<M> {
    /// Alternates between controlling and following, until the service or the node stops.
    async fn run(mut self, mut controller: Option<Controller<M>>, mut orders: Orders) {
        loop {
            if let Some(controller) = controller {
                self.tree = Some(controller.home.tree.clone());
                let Some(spec) = controller.run(&mut orders).await else { return };
                self.follower.resume(spec);
            }
            controller = tokio::select! {
                controller = self.wait_for_take_over() => controller,
                () = refuse(&mut orders) => None,
            };
            if controller.is_none() {
                return self.balancer.close();
            }
        }
    }

    /// Returns `None` if the service or the node has stopped instead.
    async fn wait_for_take_over(&mut self) -> Option<Controller<M>> {
        loop {
            tokio::time::sleep(SCALING_INTERVAL).await;
            self.node.upgrade()?;
            match self.follower.exchange(&self.balancer).await {
                Contact::Stopped if self.balancer.in_use().values().all(|&open| open == 0) => {
                    return None;
                }
                Contact::NoController if !is_leaving(&self.node) => {
                    if let Some(controller) = Box::pin(self.try_take_over()).await {
                        return Some(controller);
                    }
                }
                Contact::Denied(why) => {
                    let service = &self.balancer.name;
                    tracing::warn!(target: "mobula::serve", service, why, "cannot stand by");
                    tokio::time::sleep(CLAIM_PAUSE).await;
                }
                _ => {}
            }
        }
    }

    async fn try_take_over(&self) -> Option<Controller<M>> {
        let node = self.node.upgrade()?;
        let record = self.follower.record.as_ref();
        match self.claim(&node).await {
            Ok(mut controller) => {
                controller.take_over(&node, record, &self.follower.others);
                Some(controller)
            }
            Err(ServiceError::Name(NameError::Taken(_))) => None,
            Err(error) => {
                let service = &self.balancer.name;
                tracing::warn!(target: "mobula::serve", service, %error, "cannot take over");
                tokio::time::sleep(CLAIM_PAUSE).await;
                None
            }
        }
    }

    /// SGW-1.
    async fn claim(&self, node: &Node) -> Result<Controller<M>, ServiceError> {
        let spec = self.follower.spec.as_ref().ok_or(ServiceError::NotOwner)?;
        match Box::pin(self.try_claim(node, spec.clone(), self.follower.record.is_none())).await {
            Err(ServiceError::NotOwner) => {
                self.follower.give_way().await?;
                Box::pin(self.try_claim(node, spec.clone(), false)).await
            }
            claimed => claimed,
        }
    }

    /// If it `spares_orphans` and finds any, it releases the name again and fails with `NotOwner`.
    async fn try_claim(
        &self,
        node: &Node,
        spec: StoredSpec,
        spares_orphans: bool,
    ) -> Result<Controller<M>, ServiceError> {
        let record = self.follower.record.as_ref();
        let (min, max) = record.map_or((self.scaling.min, self.scaling.max), |record| record.range);
        let (scaling, version) = (Scaling { min, max, ..self.scaling }, spec.version());
        let tree = async {
            if let Some(tree) = &self.tree {
                tree.stop().await;
            }
            if spares_orphans && ReplicaTree::has_orphans(node, &self.balancer.name).await {
                return Err(ServiceError::NotOwner);
            }
            if let Some(record) = record {
                // If it stays, its replicas are used until they have been replaced.
                let _ =
                    tokio::time::timeout(LEAVE_TIMEOUT, extension::gone(node, record.root)).await;
            }
            let replicas = record.map_or_default(Record::children);
            ReplicaTree::on_cluster(node, &self.balancer.name, &version, replicas).await
        };
        Controller::new(node, self.balancer.clone(), scaling, self.on_partition, Some(spec), tree)
            .await
    }
}

/// Never returns: a standby continues after its handles have been dropped.
async fn refuse(orders: &mut Orders) {
    while let Some((_, confirmation)) = orders.recv().await {
        confirmation.send(Err(ServiceError::NotOwner));
    }
    std::future::pending().await
}
