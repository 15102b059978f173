//! The autoscaler: `planner` decides, `driver` feeds it, and `service` reports the load of each node.

mod driver;
pub(crate) mod kubernetes;
mod packing;
mod planner;
mod provider;
pub mod providers;
mod roster;
mod service;
mod snapshot;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::OnPartition;
use mobula_decisions::placement::Capacity;
use mobula_node::{Node, NodeBuilder, NodeConfig, Singleton};

use crate::launch::subprocess::strings;
use driver::Config;
use planner::Policy;
pub use provider::{Instance, NodeGroup, Provider};

/// How long a new node may take to join, unless it loads services first.
pub(crate) const START_TIMEOUT_DEFAULT: Duration = Duration::from_mins(10);

/// Adds nodes while actors wait for capacity, and removes the added nodes when they are idle.
///
/// # Examples
/// ```no_run
/// use mobula_node::Node;
/// use mobula_operate::providers::LocalProcesses;
/// use mobula_operate::{Autoscaler, OperateBuilder};
///
/// let builder = Node::builder().autoscale(Autoscaler::new(LocalProcesses::new()).max_nodes(4));
/// ```
#[must_use = "pass it to `NodeBuilder::autoscale`"]
pub struct Autoscaler(Config);

impl Autoscaler {
    /// Creates an autoscaler that gets its nodes from `provider`.
    pub fn new(provider: impl Provider) -> Self {
        let mut policy = Policy::default();
        let bound = |name| Some(NodeConfig::count(name).ok()?? as usize);
        policy.nodes_min = bound("MOBULA_NODES_MIN").unwrap_or(policy.nodes_min);
        policy.nodes_max = bound("MOBULA_NODES_MAX").unwrap_or(policy.nodes_max);
        let singleton = Singleton::new(driver::NAME).on_oldest(service::LABEL);
        Self(Config {
            provider: Arc::new(provider),
            policy,
            singleton,
            offer: None,
            stated: (None, None),
        })
    }

    /// Keeps at least this many nodes of the provider. The default is 0, or under
    /// `mobula manifest --max-nodes` its `-n`. With [groups](Provider::groups), this and
    /// [`max_nodes`](Self::max_nodes) and [`new_node`](Self::new_node) apply to the first.
    pub fn min_nodes(mut self, nodes: usize) -> Self {
        (self.0.policy.nodes_min, self.0.stated.0) = (nodes, Some(nodes));
        self
    }

    /// Never has more than this many nodes of the provider. The default is 8, or under
    /// `mobula manifest` its `--max-nodes`.
    pub fn max_nodes(mut self, nodes: usize) -> Self {
        (self.0.policy.nodes_max, self.0.stated.1) = (nodes, Some(nodes));
        self
    }

    /// Removes a node after it has been idle for this long. The default is 5 minutes.
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.0.policy.idle_timeout = timeout;
        self
    }

    /// Stops counting on a node that has not been a member for this long, and removes it if it has
    /// never joined. The default is 10 minutes.
    pub fn start_timeout(mut self, timeout: Duration) -> Self {
        self.0.policy.start_timeout = timeout;
        self
    }

    /// States the capacity and the labels of a new node. By default it is taken to be like the node
    /// on which the autoscaler is active.
    pub fn new_node(mut self, capacity: Capacity, labels: &[&str]) -> Self {
        self.0.offer = Some((capacity, strings(labels.iter().copied())));
        self
    }

    /// Sets whether a node in the minority may become the active one; see [`Singleton::on_partition`].
    /// By default it may, so that a cluster which has lost most of its nodes can replace them.
    pub fn on_partition(mut self, on_partition: OnPartition) -> Self {
        self.0.singleton = self.0.singleton.on_partition(on_partition);
        self
    }

    pub(crate) fn add_to(self, builder: NodeBuilder) -> NodeBuilder {
        let groups = self.0.provider.groups();
        let builder = groups
            .iter()
            .fold(builder, |builder, it| builder.may_grow_by(&it.capacity, &it.labels));
        let start = move |node| driver::spawn(node, self.0.clone());
        builder.label(service::LABEL).with(service::Scaling::new(Box::new(start)))
    }
}

/// Lets the autoscaler of the cluster see what a visitor waits for.
#[cfg(feature = "cli")]
pub(crate) fn report_demand(visitor: NodeBuilder) -> NodeBuilder {
    visitor.with(service::Scaling::new(Box::new(|_| Box::pin(async { Ok(()) }))))
}

impl fmt::Debug for Autoscaler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Autoscaler").field(&self.0.policy).finish()
    }
}

/// Whether a node takes part in autoscaling.
pub(crate) fn scales(node: &Node) -> bool {
    node.extension::<service::Scaling>().is_some()
}
