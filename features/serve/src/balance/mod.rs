//! How the requests of one node reach replicas.
//!
//! Requests wait in a [`pool`] rather than in mailboxes. There they can be withdrawn when their
//! client leaves, and a new replica can take them at once. [`replicas`] chooses among the replicas with
//! room, and [`dispatch`] sends and retries.

pub(crate) mod dispatch;
pub(crate) mod health;
pub(crate) mod listing;
pub(crate) mod options;
pub(crate) mod pool;
pub(crate) mod releases;
pub(crate) mod replicas;
pub(crate) mod route_traffic;
pub(crate) mod status;
pub(crate) mod stream;
pub(crate) mod traffic;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::id::ActorId;
use mobula_node::Node;
use mobula_node::extension::{self, Exemption};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};

use self::health::HealthCheck;
use self::listing::Listing;
use self::pool::Pool;
use self::route_traffic::Routes;
use self::status::ServiceStatus;
use crate::limits::{QUEUE_DEFAULT, TIMEOUT_DEFAULT};

/// The positions of the two versions in arrays.
pub(crate) const STABLE: usize = 0;
pub(crate) const CANARY: usize = 1;

/// The settings that all nodes with a handle to a service share.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Policy {
    pub(crate) concurrency: usize,
    pub(crate) queue_max: usize,
    pub(crate) timeout: Duration,
    pub(crate) may_sleep: bool,
    pub(crate) is_on_cluster: bool,
    /// `None` without a canary.
    pub(crate) canary_share: Option<f64>,
    /// Whether this node has declared the service. It then keeps its own limits, and starts the service as soon as there
    /// is room for one replica.
    #[serde(skip)]
    pub(crate) is_declared: bool,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            concurrency: 1,
            queue_max: QUEUE_DEFAULT,
            timeout: TIMEOUT_DEFAULT,
            may_sleep: false,
            is_on_cluster: false,
            canary_share: None,
            is_declared: false,
        }
    }
}

impl Policy {
    /// Takes over the policy of the controller.
    pub(crate) fn follow(&mut self, controller: Self) {
        let Self { may_sleep, is_on_cluster, canary_share, .. } = controller;
        let limits =
            if self.is_declared { *self } else { Self { is_declared: false, ..controller } };
        *self = Self { may_sleep, is_on_cluster, canary_share, ..limits };
    }
}

/// The entry to a service on one node.
pub(crate) struct Balancer<M> {
    /// Identifies its reports to the controller.
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) pools: [Arc<Pool<M>>; 2],
    pub(crate) listing: Mutex<Listing>,
    pub(crate) routes: Routes,
    policy: RwLock<Policy>,
}

/// Requests are not ordered, so they and their answers can have any size wherever the replica runs.
impl<M: Send + 'static> Exemption for Balancer<M> {
    fn covers(&self, actor: ActorId) -> bool {
        self.pools.iter().any(|pool| pool.knows(actor))
    }
}

impl<M: Send + 'static> Balancer<M> {
    pub(crate) fn new(node: &Node, name: &str, policy: Policy) -> Arc<Self> {
        let pools =
            [Pool::new(name, "stable"), Pool::new(name, "canary").with_fallback()].map(Arc::new);
        let balancer = Self {
            id: fastrand::u64(..),
            name: name.to_owned(),
            pools,
            listing: Mutex::default(),
            routes: Routes::default(),
            policy: RwLock::new(policy),
        };
        balancer.change_policy(|_| {});
        let balancer = Arc::new(balancer);
        extension::exempt_from_size_limit(node, Arc::<Self>::downgrade(&balancer));
        balancer
    }

    pub(crate) fn policy(&self) -> Policy {
        *self.policy.read()
    }

    pub(crate) fn change_policy(&self, change: impl FnOnce(&mut Policy)) {
        let mut policy = self.policy.write();
        change(&mut policy);
        self.pools[STABLE].open(policy.concurrency, policy.queue_max);
        match policy.canary_share {
            Some(_) => self.pools[CANARY].open(policy.concurrency, policy.queue_max),
            None => self.pools[CANARY].close(),
        }
    }

    /// Sets the check that a replica must answer after it has missed a deadline or refused a request.
    pub(crate) fn set_health_check(&self, check: &HealthCheck<M>) {
        for pool in &self.pools {
            pool.health_check.get_or_init(|| check.clone());
        }
    }

    /// Whether requests of this node wait for a replica.
    pub(crate) fn has_waiting(&self) -> bool {
        self.pools.iter().any(|pool| pool.status().waiting > 0)
    }

    pub(crate) fn close(&self) {
        self.pools.iter().for_each(|pool| pool.close());
    }

    /// Returns the replicas of both versions that may be in use, each with its open requests.
    pub(crate) fn in_use(&self) -> BTreeMap<ActorId, usize> {
        self.pools.iter().flat_map(|pool| pool.in_use()).collect()
    }

    pub(crate) fn is_ready(&self) -> bool {
        let stable = &self.pools[STABLE];
        stable.is_open() && (stable.status().replicas > 0 || self.policy().may_sleep)
    }

    pub(crate) fn status(&self) -> ServiceStatus {
        let canary = self.policy().canary_share.map(|_| self.pools[CANARY].status());
        ServiceStatus { stable: self.pools[STABLE].status(), canary }
    }
}

/// A hash that is the same on all nodes that run one program.
pub(crate) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
