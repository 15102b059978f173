//! The settings of a service, and its start.

use std::fmt;
use std::ops::{Bound, RangeBounds};
use std::time::Duration;

use mobula_actors::{OnPartition, Protocol, Reply};
use mobula_node::Node;

use super::Service;
use crate::balance::health::HealthCheck;
use crate::balance::{Balancer, Policy};
use crate::control::scaler::Scaling;
use crate::control::version::Version;
use crate::control::{controller, standby};
use crate::error::ServiceError;
use crate::limits::{CONCURRENCY_MAX, HEALTH_GRACE, REPLICAS_MAX, SCALE_DOWN_DEFAULT};

/// The settings of a service, made by [`Service::new`].
#[must_use = "nothing runs until it is started"]
pub struct ServiceBuilder<M> {
    name: String,
    version: Version,
    scaling: Scaling,
    policy: Policy,
    on_partition: OnPartition,
    health_check: Option<HealthCheck<M>>,
    health_timeout: Option<Duration>,
}

impl<M: Protocol> ServiceBuilder<M> {
    /// Sets the range of the number of replicas (default `1..=1`, at most 1,024). With a minimum of
    /// 0, an idle service sleeps, and the next request waits for a replica to start.
    pub fn replicas(mut self, range: impl RangeBounds<usize>) -> Self {
        (self.scaling.min, self.scaling.max) = ends_of(&range);
        self.policy.may_sleep = self.scaling.min == 0;
        self
    }

    /// Sets how many requests a replica works on at a time (default 1). Raise it for an actor that
    /// batches with `Context::fill`, or that answers from tasks.
    pub fn concurrency(mut self, requests: usize) -> Self {
        self.policy.concurrency = requests;
        self
    }

    /// Sets how many requests may wait for a replica, on each node (default 4,096).
    pub fn queue(mut self, requests: usize) -> Self {
        self.policy.queue_max = requests;
        self
    }

    /// Sets the longest time for a request, or for each item of a stream (default 60 s).
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.policy.timeout = timeout;
        self
    }

    /// Sets how long more replicas must be needed before they are started (default 0), for replicas
    /// that take long to load. The first replica of a sleeping service starts at once.
    pub fn scale_up_after(mut self, delay: Duration) -> Self {
        self.scaling.up_after = delay;
        self
    }

    /// Sends each replica this message every 2 s, and replaces one that answers with an error three times in a row,
    /// or not [in time](Self::health_timeout) because a handler hangs. If many answer with errors, half of the
    /// replicas stay until the others have been replaced. A replica that has missed the deadline of a request gets
    /// no others until it has answered the message.
    ///
    /// ```
    /// # use mobula_actors::{Reply, protocol};
    /// # use mobula_serve::ServiceBuilder;
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// enum ScorerMsg {
    ///     Score(String, Reply<f32>),
    ///     Health(Reply<Result<(), String>>),
    /// }
    /// # protocol!(ScorerMsg = "example.scorer/1");
    /// # fn checked(scorers: ServiceBuilder<ScorerMsg>) -> ServiceBuilder<ScorerMsg> {
    /// scorers.health_check(ScorerMsg::Health)
    /// # }
    /// ```
    pub fn health_check(
        mut self,
        message: impl Fn(Reply<Result<(), String>>) -> M + Send + Sync + 'static,
    ) -> Self {
        self.health_check = Some(HealthCheck::new(message));
        self
    }

    /// Sets how long a [health check](Self::health_check) may take (default: 5 s more than the
    /// [timeout](Self::timeout)). It waits behind the current handler, so it must outlast the longest.
    pub fn health_timeout(mut self, timeout: Duration) -> Self {
        self.health_timeout = Some(timeout);
        self
    }

    /// Sets how long a replica must be unnecessary before it is stopped (default 60 s).
    pub fn scale_down_after(mut self, delay: Duration) -> Self {
        self.scaling.down_after = delay;
        self
    }

    /// Lets the service outlive this node. Start it in the same way on several nodes: the first
    /// controls it, and the others are standbys, whose `start` does not wait for replicas. All
    /// handles take requests. If the controlling node dies or leaves, a standby takes over
    /// with the last completed update and the canary, and adopts the replicas on the other nodes.
    ///
    /// The spec must allow other nodes, as with `anywhere`, and this node must host its kind, which
    /// updates cannot change. On a node without a cluster, this setting has no effect.
    pub fn on_cluster(mut self) -> Self {
        self.policy.is_on_cluster = true;
        self
    }

    /// Sets whether this node may take control of a service [on the cluster](Self::on_cluster) while it
    /// is in the minority; see [`Singleton`](mobula_node::Singleton::on_partition). By default it may.
    pub fn on_partition(mut self, on_partition: OnPartition) -> Self {
        self.on_partition = on_partition;
        self
    }

    /// Starts the service, and waits for the minimum number of replicas, or at least one.
    ///
    /// # Errors
    /// Returns [`ServiceError`] if a setting is invalid, the name is taken or three starts fail.
    ///
    /// # Cancel safety
    /// If the future is dropped, the service may still start, and then ends with its node.
    pub async fn start(self, node: &Node) -> Result<Service<M>, ServiceError> {
        self.check()?;
        let _loading = node.not_ready();
        let balancer = Balancer::new(node, &self.name, self.policy);
        if let Some(mut check) = self.health_check {
            let default = self.policy.timeout.saturating_add(HEALTH_GRACE);
            check.timeout = Some(self.health_timeout.unwrap_or(default));
            balancer.set_health_check(&check);
        }
        let control = if self.policy.is_on_cluster && node.id().is_some() {
            let Self { scaling, on_partition, version, .. } = self;
            Box::pin(standby::start_or_join(node, balancer.clone(), scaling, on_partition, version))
                .await?
        } else {
            controller::start(node, balancer.clone(), self.scaling, self.version).await?
        };
        Ok(Service::of(node, balancer, Some(control)))
    }

    pub(crate) fn new(name: String, version: Version) -> Self {
        let scaling =
            Scaling { min: 1, max: 1, up_after: Duration::ZERO, down_after: SCALE_DOWN_DEFAULT };
        Self {
            name,
            version,
            scaling,
            policy: Policy::default(),
            on_partition: OnPartition::Restart,
            health_check: None,
            health_timeout: None,
        }
    }

    /// Makes it a service on the cluster that this node has [declared](Policy::is_declared).
    #[cfg(feature = "cli")]
    pub(crate) fn declared(mut self) -> Self {
        self.policy.is_declared = true;
        self.on_cluster()
    }

    fn check(&self) -> Result<(), ServiceError> {
        let refuse = |why: &str| Err(ServiceError::Setting(why.into()));
        check_range(self.scaling.min, self.scaling.max)?;
        if !(1..=CONCURRENCY_MAX).contains(&self.policy.concurrency) {
            return refuse(&format!("the concurrency must be from 1 to {CONCURRENCY_MAX}"));
        }
        if self.on_partition == OnPartition::Wait && !self.policy.is_on_cluster {
            return refuse("`on_partition` needs `on_cluster`");
        }
        if self.health_timeout.is_some() && self.health_check.is_none() {
            return refuse("`health_timeout` needs a `health_check`");
        }
        if self.policy.timeout.is_zero() || self.health_timeout == Some(Duration::ZERO) {
            return refuse("the timeout must be longer than zero");
        }
        Ok(())
    }
}

/// Returns the least and the most replicas of a range.
pub(super) fn ends_of(range: &impl RangeBounds<usize>) -> (usize, usize) {
    let min = match range.start_bound() {
        Bound::Included(&min) => min,
        Bound::Excluded(&below) => below.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let max = match range.end_bound() {
        Bound::Included(&max) => max,
        Bound::Excluded(&above) => above.saturating_sub(1),
        Bound::Unbounded => REPLICAS_MAX,
    };
    (min, max)
}

pub(crate) fn check_range(min: usize, max: usize) -> Result<(), ServiceError> {
    if min > max || !(1..=REPLICAS_MAX).contains(&max) {
        return Err(ServiceError::Setting(format!(
            "cannot run {min} to {max} replicas: the maximum must be from 1 to {REPLICAS_MAX}, \
             and not below the minimum"
        )));
    }
    Ok(())
}

impl<M> fmt::Debug for ServiceBuilder<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceBuilder").field("name", &self.name).finish_non_exhaustive()
    }
}
