//! Sends a request to a replica, and to another one if that is safe.
//!
//! - **BD-1** A request that may have run is not sent again, unless it is idempotent, and then only
//!   once. A request that no replica has taken is sent again, within `ATTEMPTS_MAX` and its deadline.
//! - **BD-2** A replica counts as busy with a cancelled call until it drops the reply.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures::StreamExt;
use mobula_actors::id::ActorId;
use mobula_actors::{Call, DEADLINE_MAX, Lost, Reply, StreamSender, Why};
use mobula_http::HttpError;
use tokio::runtime::Handle;

use crate::balance::options::RequestOptions;
use crate::balance::pool::{Outcome, Permit, Ticket};
use crate::balance::stream::ServiceStream;
use crate::balance::{Balancer, CANARY, Policy, STABLE};
use crate::deadline;
use crate::error::RequestError;
use crate::limits::{AFFINITY_WAIT, ATTEMPTS_MAX};

impl<M: Send + 'static> Balancer<M> {
    /// Returns the time that a request with these options has from now on.
    pub(crate) fn timeout_of(&self, options: RequestOptions) -> Duration {
        timeout_of(options, &self.policy())
    }

    /// `input` is called for each attempt, since a refused message does not come back.
    pub(crate) async fn call<In, T: Send + 'static>(
        &self,
        options: RequestOptions,
        input: impl FnMut() -> Option<In>,
        message: impl Fn(In, Reply<T>) -> M,
    ) -> Result<T, RequestError> {
        self.call_pool(options, input, message).await.map(|(answer, ..)| answer)
    }

    /// Like [`call`](Self::call), for an answer that `output` may turn into an error response.
    pub(crate) async fn try_call<In, T: Send + 'static, Out>(
        &self,
        options: RequestOptions,
        input: impl FnMut() -> Option<In>,
        message: impl Fn(In, Reply<T>) -> M,
        output: impl FnOnce(T) -> Result<Out, HttpError>,
    ) -> Result<Out, HttpError> {
        let (answer, pool, replica) = self.call_pool(options, input, message).await?;
        output(answer).inspect_err(|error| self.pools[pool].note_answer(replica, error.status()))
    }

    /// Returns the answer, and the position of the pool and the replica that have given it.
    async fn call_pool<In, T: Send + 'static>(
        &self,
        options: RequestOptions,
        mut input: impl FnMut() -> Option<In>,
        message: impl Fn(In, Reply<T>) -> M,
    ) -> Result<(T, usize, ActorId), RequestError> {
        let mut attempts = Attempts::new(self, options);
        loop {
            let permit = attempts.acquire().await?;
            let input = input().ok_or(RequestError::Unknown(Lost::Dropped))?;
            let call =
                permit.actor().call(|reply| message(input, reply)).timeout(attempts.time_left());
            let pool =
                if Arc::ptr_eq(permit.pool(), &self.pools[STABLE]) { STABLE } else { CANARY };
            let replica = permit.actor().id();
            match OpenCall(Some((call, permit))).await {
                Ok(answer) => return Ok((answer, pool, replica)),
                Err(error) => attempts.allow_retry(error)?,
            }
        }
    }

    /// Waits for the first item: until then, the request can go to another replica.
    pub(crate) async fn stream<In, T: Send + 'static>(
        &self,
        options: RequestOptions,
        mut input: impl FnMut() -> Option<In>,
        message: impl Fn(In, StreamSender<T>) -> M,
    ) -> Result<ServiceStream<M, T>, RequestError> {
        let mut attempts = Attempts::new(self, options);
        loop {
            let permit = attempts.acquire().await?;
            let input = input().ok_or(RequestError::Unknown(Lost::Dropped))?;
            let rest = permit.actor().stream(|sender| message(input, sender));
            let rest = rest.item_timeout(attempts.time_left());
            let mut stream = ServiceStream { first: None, rest, permit: Some(permit) };
            match stream.next().await.transpose() {
                Ok(first) => {
                    // Only the first item has to meet the deadline. Each later item has the whole timeout.
                    let rest = stream.rest.item_timeout(attempts.timeout);
                    return Ok(ServiceStream { first, rest, permit: stream.permit });
                }
                Err(error) => attempts.allow_retry(error)?,
            }
        }
    }
}

/// The attempts of one request.
struct Attempts<'a, M> {
    balancer: &'a Balancer<M>,
    ticket: Ticket,
    timeout: Duration,
    wants_canary: bool,
    /// Whether it may be sent again although it may have run. This is true at most once.
    may_repeat: bool,
    failed: usize,
}

impl<'a, M: Send + 'static> Attempts<'a, M> {
    fn new(balancer: &'a Balancer<M>, options: RequestOptions) -> Self {
        let policy = balancer.policy();
        let arrived = Instant::now();
        let timeout = timeout_of(options, &policy);
        let wants_canary = policy.canary_share.is_some_and(|share| {
            // The upper half of the key becomes a fraction below 1, so a key stays with its version.
            let of_key = |key: u64| (key >> 32) as f64 / (1_u64 << 32) as f64;
            options.canary_key.map_or_else(fastrand::f64, of_key) < share
        });
        let ticket = Ticket {
            arrived,
            deadline: arrived + timeout,
            affinity: options.affinity,
            affinity_wait: options.affinity_wait.unwrap_or(AFFINITY_WAIT),
            weight: options.weight,
            is_retry: false,
        };
        let may_repeat = options.is_idempotent;
        Self { balancer, ticket, timeout, wants_canary, may_repeat, failed: 0 }
    }

    async fn acquire(&self) -> Result<Permit<M>, RequestError> {
        if self.timeout.is_zero() {
            return Err(RequestError::Rejected(Why::Expired));
        }
        let pools = &self.balancer.pools;
        // A request does not wait for a canary that has no replica yet.
        if self.wants_canary && pools[CANARY].status().replicas > 0 {
            match pools[CANARY].acquire(self.ticket).await {
                // The canary was promoted or discarded in the meantime, or has lost its replicas.
                Err(RequestError::Rejected(_)) => {}
                acquired => return acquired,
            }
        }
        pools[STABLE].acquire(self.ticket).await
    }

    fn time_left(&self) -> Duration {
        self.ticket.deadline.saturating_duration_since(Instant::now())
    }

    /// Returns the error unless there is to be another attempt (BD-1).
    fn allow_retry(&mut self, error: RequestError) -> Result<(), RequestError> {
        let is_lost = matches!(error, RequestError::Unknown(Lost::Dropped | Lost::Disconnected));
        let is_safe = error.is_unavailable() || (is_lost && std::mem::take(&mut self.may_repeat));
        self.failed += 1;
        self.ticket.is_retry = true;
        if is_safe && self.failed < ATTEMPTS_MAX && !self.time_left().is_zero() {
            Ok(())
        } else {
            Err(error)
        }
    }
}

fn timeout_of(options: RequestOptions, policy: &Policy) -> Duration {
    let limits = [options.timeout, deadline::inherited(), Some(policy.timeout)];
    limits.into_iter().flatten().fold(DEADLINE_MAX, Duration::min)
}

/// A call that a replica has. If it is dropped, the call is cancelled, but the replica counts as
/// busy until it drops the reply. Otherwise requests would pile up behind a handler that carries on
/// (BD-2).
struct OpenCall<M: Send + 'static, T: Send + 'static>(Option<(Call<M, T>, Permit<M>)>);

impl<M: Send + 'static, T: Send + 'static> Future for OpenCall<M, T> {
    type Output = Result<T, RequestError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        // The content is taken only when the call ends, after which nobody polls it.
        let Some((call, _)) = &mut self.0 else { return Poll::Pending };
        let result = ready!(Pin::new(call).poll(cx)).map_err(RequestError::from);
        if let Some((_, permit)) = self.0.take() {
            permit.finish(Outcome::of(result.as_ref().err()));
        }
        Poll::Ready(result)
    }
}

impl<M: Send + 'static, T: Send + 'static> Drop for OpenCall<M, T> {
    fn drop(&mut self) {
        if let Some((mut call, permit)) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            call.cancel();
            runtime.spawn(async move {
                drop(call.await);
                permit.finish(Outcome::Cancelled);
            });
        }
    }
}
