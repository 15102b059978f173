//! The handle to a service.

mod builder;

use std::fmt;
use std::ops::RangeBounds;
use std::sync::Arc;

use mobula_actors::{Actor, ActorRef, Protocol, Reply, SpawnBoxed, Spec, StreamSender};
use mobula_node::{Node, WeakNode};
use tokio::runtime::Handle;

pub use self::builder::ServiceBuilder;
pub(crate) use self::builder::check_range;
use crate::balance::options::RequestOptions;
use crate::balance::status::ServiceStatus;
use crate::balance::stream::ServiceStream;
use crate::balance::{Balancer, Policy, STABLE};
use crate::control::follower::follow;
use crate::control::orders::{Change, Control};
use crate::control::version::Version;
use crate::error::{RequestError, ServiceError};
use crate::limits::{QUEUE_DEFAULT, SCALING_INTERVAL};
use crate::serving::Serving;

/// Replicas of an actor behind one queue. See the [crate] for an example.
///
/// Clones refer to the same service. It runs until it is [stopped](Self::stop) or the node that
/// started it ends, unless it is [on the cluster](ServiceBuilder::on_cluster). Updates and other
/// changes are made one at a time, and one that has begun continues if its future is dropped.
pub struct Service<M> {
    pub(crate) balancer: Arc<Balancer<M>>,
    pub(crate) node: WeakNode,
    /// What applies to all requests through this handle.
    pub(crate) options: RequestOptions,
    /// `None` for a service that was found by its name, or made of an actor.
    control: Option<Control>,
}

impl<M: Protocol> Service<M> {
    /// Describes a service with a name that is unique in the cluster. The spec says what each
    /// replica needs and where it may run; its restart settings are not used.
    #[expect(clippy::new_ret_no_self, reason = "a service exists only once it has started")]
    pub fn new<A: Actor<Msg = M, Args: Clone>>(
        name: impl Into<String>,
        spec: Spec<A>,
    ) -> ServiceBuilder<M> {
        ServiceBuilder::new(name.into(), Version::of(spec))
    }

    /// Finds a service that any node has started. Requests go from here straight to the replicas,
    /// and count towards scaling. Keep the handle: each one has its own queue.
    ///
    /// # Errors
    /// Returns [`ServiceError::Name`] if there is no such service or it takes other messages.
    pub async fn find(node: &Node, name: &str) -> Result<Self, ServiceError> {
        Ok(Self::of(node, follow(node, name).await?, None))
    }

    /// Makes a handle for an actor that runs already, so that routes can lead to it. The name is only that of its
    /// metrics and its line in the dashboard.
    ///
    /// Requests wait in the actor's mailbox, with the default timeout of a service. Nothing replaces, scales or
    /// stops the actor, and changes such as [`update`](Self::update) return [`ServiceError::NotOwner`].
    ///
    /// # Panics
    /// Panics outside a tokio runtime.
    ///
    /// # Examples
    /// ```
    /// # use mobula_actors::{ActorRef, Reply, protocol};
    /// # use mobula_serve::{Http, Service};
    /// # #[derive(serde::Serialize, serde::Deserialize)]
    /// # enum CounterMsg { Add(i64, Reply<i64>) }
    /// # protocol!(CounterMsg = "example.counter/1");
    /// # fn routes(node: &mobula_node::Node, counter: ActorRef<CounterMsg>) -> Http {
    /// Http::new().post("/add", &Service::of_actor(node, "counter", &counter), CounterMsg::Add)
    /// # }
    /// ```
    #[must_use]
    pub fn of_actor(node: &Node, name: &str, actor: &ActorRef<M>) -> Self {
        let balancer =
            Balancer::new(node, name, Policy { concurrency: QUEUE_DEFAULT, ..Policy::default() });
        balancer.pools[STABLE].set_replicas(vec![(actor.clone(), 0)]);
        let pool = Arc::downgrade(&balancer.pools[STABLE]);
        // Each interval reports the metrics, and tries again an actor that has refused a request.
        Handle::current().spawn_boxed(async move {
            while pool.upgrade().map(|pool| pool.measure()).is_some() {
                tokio::time::sleep(SCALING_INTERVAL).await;
            }
        });
        Self::of(node, balancer, None)
    }

    /// Returns a handle to the same service, whose requests and routes have these options.
    #[must_use]
    pub fn with_options(&self, options: RequestOptions) -> Self {
        Self { options: options.or(self.options), ..self.clone() }
    }

    /// Returns a handle whose requests may run a second time, if a replica fails while it has them.
    /// With `post("/score", &scorer.idempotent(), …)`, this declares a route harmless to repeat.
    #[must_use]
    pub fn idempotent(&self) -> Self {
        self.with_options(RequestOptions::default().idempotent())
    }

    /// Calls a replica. `request` makes the message, once for each attempt.
    ///
    /// # Errors
    /// Returns [`RequestError`], which says whether the request may have run.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the request, or abandons its reply if a replica has it.
    pub async fn call<T: Send + 'static>(
        &self,
        request: impl Fn(Reply<T>) -> M,
    ) -> Result<T, RequestError> {
        self.call_with(RequestOptions::default(), request).await
    }

    /// Like [`call`](Self::call), with options.
    ///
    /// # Errors
    /// As for [`call`](Self::call).
    pub async fn call_with<T: Send + 'static>(
        &self,
        options: RequestOptions,
        request: impl Fn(Reply<T>) -> M,
    ) -> Result<T, RequestError> {
        self.balancer
            .call(options.or(self.options), || Some(()), move |(), reply| request(reply))
            .await
    }

    /// Requests a stream, and waits for its first item. The timeout applies to each item.
    ///
    /// # Errors
    /// As for [`call`](Self::call).
    pub async fn stream<T: Send + 'static>(
        &self,
        options: RequestOptions,
        request: impl Fn(StreamSender<T>) -> M,
    ) -> Result<ServiceStream<M, T>, RequestError> {
        self.balancer
            .stream(options.or(self.options), || Some(()), move |(), sender| request(sender))
            .await
    }

    /// Replaces the replicas one by one, and returns when the last old one has ended. Without room for
    /// one extra replica, each old replica ends before its replacement starts.
    ///
    /// # Errors
    /// Returns [`ServiceError::Start`] after three failed starts. The old version stays, and
    /// replaces any new replicas in the same way.
    pub async fn update<A: Actor<Msg = M, Args: Clone>>(
        &self,
        spec: Spec<A>,
    ) -> Result<(), ServiceError> {
        self.change(Change::Update(Version::of(spec))).await
    }

    /// Starts a second version, or replaces it. Once it is ready, it gets `share` of the requests
    /// (0 to 1), and scales with them.
    ///
    /// # Errors
    /// Returns [`ServiceError::Start`] or [`ServiceError::Setting`].
    pub async fn canary<A: Actor<Msg = M, Args: Clone>>(
        &self,
        spec: Spec<A>,
        share: f64,
    ) -> Result<(), ServiceError> {
        self.change(Change::Canary(Version::of(spec), checked_share(share)?)).await
    }

    /// Changes the share of the canary. When it grows, the keys that were there stay.
    ///
    /// # Errors
    /// Returns [`ServiceError::NoCanary`] or [`ServiceError::Setting`].
    pub async fn set_canary_share(&self, share: f64) -> Result<(), ServiceError> {
        self.change(Change::CanaryShare(checked_share(share)?)).await
    }

    /// [Updates](Self::update) the service to the version of the canary, then discards the canary.
    ///
    /// # Errors
    /// Returns [`ServiceError::NoCanary`] or [`ServiceError::Start`].
    pub async fn promote(&self) -> Result<(), ServiceError> {
        self.change(Change::Promote).await
    }

    /// Stops the canary, if there is one, after its open requests.
    ///
    /// # Errors
    /// Returns [`ServiceError::NotOwner`] or [`ServiceError::Stopped`], as any change can.
    pub async fn discard(&self) -> Result<(), ServiceError> {
        self.change(Change::Discard).await
    }

    /// Changes the [range of the number of replicas](ServiceBuilder::replicas), and waits until a higher
    /// minimum has been reached. Replicas beyond the maximum finish their requests, and then stop.
    ///
    /// # Errors
    /// Returns [`ServiceError::Setting`] or [`ServiceError::Start`]. The range then stays as it was.
    ///
    /// # Examples
    /// ```
    /// # use mobula_serve::{Service, ServiceError};
    /// # async fn grow(words: Service<impl mobula_actors::Protocol>) -> Result<(), ServiceError> {
    /// words.scale(4..=16).await
    /// # }
    /// ```
    pub async fn scale(&self, replicas: impl RangeBounds<usize>) -> Result<(), ServiceError> {
        let (min, max) = builder::ends_of(&replicas);
        self.change(Change::Scale(min, max)).await
    }

    /// Rejects waiting and new requests, lets open ones finish, and stops the replicas.
    ///
    /// # Errors
    /// As for [`discard`](Self::discard).
    pub async fn stop(&self) -> Result<(), ServiceError> {
        self.change(Change::Stop).await
    }

    /// Returns the name of the service.
    pub fn name(&self) -> &str {
        &self.balancer.name
    }

    /// Whether the service has a replica, or is asleep and starts one on demand.
    pub fn is_ready(&self) -> bool {
        self.balancer.is_ready()
    }

    /// Returns the numbers of replicas and requests.
    pub fn status(&self) -> ServiceStatus {
        self.balancer.status()
    }

    fn of(node: &Node, balancer: Arc<Balancer<M>>, control: Option<Control>) -> Self {
        Serving::add(node, &balancer);
        Self { balancer, node: node.downgrade(), options: RequestOptions::default(), control }
    }

    pub(crate) async fn change(&self, change: Change) -> Result<(), ServiceError> {
        self.control.as_ref().ok_or(ServiceError::NotOwner)?.change(change).await
    }
}

impl<M> Clone for Service<M> {
    fn clone(&self) -> Self {
        Self {
            balancer: self.balancer.clone(),
            node: self.node.clone(),
            options: self.options,
            control: self.control.clone(),
        }
    }
}

impl<M> fmt::Debug for Service<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Service").field(&self.balancer.name).finish()
    }
}

pub(crate) fn checked_share(share: f64) -> Result<f64, ServiceError> {
    if (0.0..=1.0).contains(&share) {
        return Ok(share);
    }
    Err(ServiceError::Setting(format!("the share of a canary must be from 0 to 1, not {share}")))
}
