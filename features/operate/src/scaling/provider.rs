//! The interface between the autoscaler and whatever runs its nodes.

use std::ops::RangeInclusive;

use futures::future::BoxFuture;
use mobula_decisions::placement::Capacity;
use serde::{Deserialize, Serialize};

use crate::error::{OperateError, Result};

/// Starts and ends nodes for an [`Autoscaler`](crate::Autoscaler).
///
/// A new node must run the same program, join the cluster, and have the name of its instance in
/// `MOBULA_NAME`. A call that takes more than two minutes is dropped and counts as failed.
pub trait Provider: Send + Sync + 'static {
    /// Returns all instances that are starting or running.
    ///
    /// # Errors
    /// Must fail rather than return a partial list. The autoscaler then changes nothing.
    fn list(&self) -> impl Future<Output = Result<Vec<Instance>, OperateError>> + Send;

    /// Requests one node and returns its name, without waiting for it to start.
    ///
    /// # Errors
    /// After an error the autoscaler backs off, and lists the instances before it tries again.
    fn add(&self) -> impl Future<Output = Result<String, OperateError>> + Send;

    /// Ends a node that was drained or has never joined. It may be called again for the same node.
    ///
    /// # Errors
    /// After an error the autoscaler backs off and tries again.
    fn remove(&self, name: &str) -> impl Future<Output = Result<(), OperateError>> + Send;

    /// Returns its sizes of nodes, if it has several. By default there are none, and all nodes are alike.
    ///
    /// It is asked before the node starts and after each [`list`](Self::list). Work waits only for the groups
    /// that some living node has got as its first answer.
    fn groups(&self) -> Vec<NodeGroup> {
        Vec::new()
    }

    /// Like [`add`](Self::add), for one of its [`groups`](Self::groups).
    ///
    /// # Errors
    /// As for `add`. The default fails, so a provider with groups must replace it.
    fn add_to(&self, group: &str) -> impl Future<Output = Result<String, OperateError>> + Send {
        let error = format!("the provider has the group {group}, so it must implement `add_to`");
        std::future::ready(Err(OperateError::new(error)))
    }
}

/// Nodes of one size, such as those with a GPU. Work that only they could hold waits for such a node.
///
/// # Examples
/// ```
/// use mobula_decisions::placement::{Capacity, Device};
/// use mobula_operate::NodeGroup;
///
/// let devices = vec![Device::whole(24 << 30)];
/// let capacity = Capacity { cpu_milli: 8_000, memory_bytes: 32 << 30, devices, ..Capacity::default() };
/// let group = NodeGroup::new("gpu", 0..=4, capacity, &["group=gpu"]);
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeGroup {
    /// The name by which its [instances](Instance::in_group) refer to it.
    pub name: String,
    /// The least and the largest number of its nodes.
    #[serde(skip, default = "no_nodes")]
    pub nodes: RangeInclusive<usize>,
    /// What a node offers. The memory of its devices is corrected once one has joined.
    pub capacity: Capacity,
    /// The labels of a node, apart from its name and Mobula's own.
    pub labels: Vec<String>,
}

impl NodeGroup {
    /// Describes a group.
    pub fn new(
        name: impl Into<String>,
        nodes: RangeInclusive<usize>,
        capacity: Capacity,
        labels: &[&str],
    ) -> Self {
        let labels = labels.iter().map(|label| (*label).to_owned()).collect();
        Self { name: name.into(), nodes, capacity, labels }
    }
}

fn no_nodes() -> RangeInclusive<usize> {
    0..=0
}

/// A node as its [`Provider`] knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Instance {
    /// The name of the node.
    pub name: String,
    /// Whether the provider can remove it now. A StatefulSet can only remove its last pod.
    pub removable: bool,
    /// The name of its [group](Provider::groups), if the provider has any.
    pub group: String,
    /// Whether it is known to have no machine yet, as under a quota, so that it cannot have work.
    pub is_held_back: bool,
}

impl Instance {
    /// Creates a removable instance.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), removable: true, group: String::new(), is_held_back: false }
    }

    /// Makes it a node of this group.
    #[must_use]
    pub fn in_group(self, group: impl Into<String>) -> Self {
        Self { group: group.into(), ..self }
    }
}

/// A provider with its type erased.
pub(super) trait DynProvider: Send + Sync {
    fn list(&self) -> BoxFuture<'_, Result<Vec<Instance>>>;
    fn groups(&self) -> Vec<NodeGroup>;
    /// The group has no name if the provider has none.
    fn add<'a>(&'a self, group: &'a str) -> BoxFuture<'a, Result<String>>;
    fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>>;
}

impl<P: Provider> DynProvider for P {
    fn list(&self) -> BoxFuture<'_, Result<Vec<Instance>>> {
        Box::pin(Provider::list(self))
    }

    fn groups(&self) -> Vec<NodeGroup> {
        Provider::groups(self)
    }

    fn add<'a>(&'a self, group: &'a str) -> BoxFuture<'a, Result<String>> {
        if group.is_empty() { Box::pin(Provider::add(self)) } else { Box::pin(self.add_to(group)) }
    }

    fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(Provider::remove(self, name))
    }
}
