//! The versions and replicas of a service, as its controller publishes them for the dashboard.

use std::time::SystemTime;

use mobula_actors::id::{ActorId, NodeId};

/// Empty on a node whose handle was found by name, or that only stands by.
#[derive(Clone, Default)]
pub(crate) struct Listing {
    pub(crate) versions: Vec<ListedVersion>,
    pub(crate) replicas: Vec<ListedReplica>,
    /// The least and the most replicas.
    #[cfg_attr(not(feature = "cli"), expect(dead_code, reason = "only a command shows it"))]
    pub(crate) range: (usize, usize),
    /// When and why a replica has last crashed or failed to start.
    pub(crate) last_failure: Option<(SystemTime, String)>,
}

#[derive(Clone, Copy)]
pub(crate) struct ListedVersion {
    /// Counts the deployments of the service, from 1.
    pub(crate) number: u64,
    /// Whether it stands for what each node has declared, so that its number says nothing about a replica.
    pub(crate) is_declared: bool,
    pub(crate) deployed: SystemTime,
    /// The pool whose current version it is; `None` if it is being replaced.
    pub(crate) pool: Option<usize>,
}

#[derive(Clone)]
pub(crate) struct ListedReplica {
    pub(crate) name: String,
    pub(crate) version: u64,
    pub(crate) state: &'static str,
    /// `None` while it starts.
    pub(crate) actor: Option<ActorId>,
    pub(crate) node: Option<NodeId>,
    /// Its open requests from all nodes.
    pub(crate) open: usize,
}
