//! Sends a request to a replica, and to another one if that is safe.

use std::fmt;
use std::hash::Hash;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures::{Stream, StreamExt};
use mobula_actors::{Call, DEADLINE_MAX, Lost, Reply, ReplyStream, StreamSender, Why};
use mobula_http::HttpError;
use tokio::runtime::Handle;

use crate::balance::pool::{Outcome, Permit, Ticket};
use crate::balance::{Balancer, CANARY, STABLE, hash};
use crate::deadline;
use crate::error::RequestError;
use crate::limits::ATTEMPTS_MAX;

/// How one request is routed. As an axum extractor, it is read from the headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct RequestOptions {
    pub(crate) timeout: Option<Duration>,
    is_idempotent: bool,
    pub(crate) affinity: Option<u64>,
    canary_key: Option<u64>,
}

impl RequestOptions {
    /// Shortens the [timeout of the service](crate::ServiceBuilder::timeout) for this request.
    #[doc(alias = "within")]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(self.timeout.map_or(timeout, |other| other.min(timeout))), ..self }
    }

    #[doc(hidden)]
    pub fn within(self, timeout: Duration) -> Self {
        self.timeout(timeout)
    }

    /// Allows one more attempt after a replica failed while it had the request.
    pub fn idempotent(self) -> Self {
        Self { is_idempotent: true, ..self }
    }

    /// Prefers the same replica for all requests with this key, such as the name of a model.
    pub fn affinity(self, key: impl Hash) -> Self {
        Self { affinity: Some(hash(key)), ..self }
    }

    /// Sends all requests with this key, such as a user id, to the canary, or none of them.
    pub fn canary_key(self, key: impl Hash) -> Self {
        Self { canary_key: Some(hash(key)), ..self }
    }
}

/// The items that a replica streams. Dropping it cancels the request.
#[must_use = "dropping it cancels the request"]
pub struct ServiceStream<M: Send + 'static, T> {
    first: Option<T>,
    rest: ReplyStream<T>,
    permit: Option<Permit<M>>,
}

impl<M: Send + 'static> Balancer<M> {
    /// `input` is called for each attempt, since a refused message does not come back.
    pub(crate) async fn call<In, T: Send + 'static>(
        &self,
        options: RequestOptions,
        input: impl FnMut() -> Option<In>,
        message: impl Fn(In, Reply<T>) -> M,
    ) -> Result<T, RequestError> {
        self.call_pool(options, input, message).await.map(|(answer, _)| answer)
    }

    /// Like [`call`](Self::call), for an answer that `output` may turn into an error response.
    pub(crate) async fn try_call<In, T: Send + 'static, Out>(
        &self,
        options: RequestOptions,
        input: impl FnMut() -> Option<In>,
        message: impl Fn(In, Reply<T>) -> M,
        output: impl FnOnce(T) -> Result<Out, HttpError>,
    ) -> Result<Out, HttpError> {
        let (answer, pool) = self.call_pool(options, input, message).await?;
        output(answer).inspect_err(|error| self.pools[pool].note_answer(error))
    }

    /// Returns the answer, and the position of the pool that has given it.
    async fn call_pool<In, T: Send + 'static>(
        &self,
        options: RequestOptions,
        mut input: impl FnMut() -> Option<In>,
        message: impl Fn(In, Reply<T>) -> M,
    ) -> Result<(T, usize), RequestError> {
        let mut attempts = Attempts::new(self, options);
        loop {
            let permit = attempts.acquire().await?;
            let input = input().ok_or(RequestError::Unknown(Lost::Dropped))?;
            let call = permit.actor().call(|reply| message(input, reply)).timeout(attempts.rest());
            let pool =
                if Arc::ptr_eq(permit.pool(), &self.pools[STABLE]) { STABLE } else { CANARY };
            match OpenCall(Some((call, permit))).await {
                Ok(answer) => return Ok((answer, pool)),
                Err(error) => attempts.retry_after(error)?,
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
            let rest = rest.item_timeout(attempts.rest());
            let mut stream = ServiceStream { first: None, rest, permit: Some(permit) };
            match stream.next().await.transpose() {
                Ok(first) => {
                    let rest = stream.rest.item_timeout(attempts.timeout);
                    return Ok(ServiceStream { first, rest, permit: stream.permit });
                }
                Err(error) => attempts.retry_after(error)?,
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
    may_repeat: bool,
    failed: usize,
}

impl<'a, M: Send + 'static> Attempts<'a, M> {
    fn new(balancer: &'a Balancer<M>, options: RequestOptions) -> Self {
        let (policy, arrived) = (balancer.policy(), Instant::now());
        let limits = [options.timeout, deadline::inherited(), Some(policy.timeout)];
        let timeout = limits.into_iter().flatten().fold(DEADLINE_MAX, Duration::min);
        let wants_canary = policy.canary_share.is_some_and(|share| {
            let of_key = |key: u64| (key >> 32) as f64 / (1_u64 << 32) as f64;
            options.canary_key.map_or_else(fastrand::f64, of_key) < share
        });
        let (deadline, affinity) = (arrived + timeout, options.affinity);
        let ticket = Ticket { arrived, deadline, affinity, is_retry: false };
        let may_repeat = options.is_idempotent;
        Self { balancer, ticket, timeout, wants_canary, may_repeat, failed: 0 }
    }

    async fn acquire(&self) -> Result<Permit<M>, RequestError> {
        if self.timeout.is_zero() {
            return Err(RequestError::Rejected(Why::Expired));
        }
        let pools = &self.balancer.pools;
        if self.wants_canary && pools[CANARY].status().replicas > 0 {
            match pools[CANARY].acquire(self.ticket).await {
                // The canary was promoted or discarded in the meantime.
                Err(RequestError::Rejected(_)) => {}
                acquired => return acquired,
            }
        }
        pools[STABLE].acquire(self.ticket).await
    }

    fn rest(&self) -> Duration {
        self.ticket.deadline.saturating_duration_since(Instant::now())
    }

    /// Returns the error unless there is to be another attempt.
    fn retry_after(&mut self, error: RequestError) -> Result<(), RequestError> {
        let is_lost = matches!(error, RequestError::Unknown(Lost::Dropped | Lost::Disconnected));
        let is_safe = is_unavailable(&error) || (is_lost && std::mem::take(&mut self.may_repeat));
        self.failed += 1;
        self.ticket.is_retry = true;
        if is_safe && self.failed < ATTEMPTS_MAX && !self.rest().is_zero() {
            Ok(())
        } else {
            Err(error)
        }
    }
}

/// Whether the request has not run, and another replica may well take it.
fn is_unavailable(error: &RequestError) -> bool {
    let RequestError::Rejected(why) = error else { return false };
    !matches!(why, Why::TooLarge { .. } | Why::Incompatible(_) | Why::Denied(_) | Why::Expired)
}

fn outcome(error: Option<&RequestError>) -> Outcome {
    match error {
        None => Outcome::Answered,
        Some(error) if is_unavailable(error) => Outcome::Unavailable,
        Some(_) => Outcome::Failed,
    }
}

/// A call that a replica has. If it is dropped, the call is cancelled, but the replica counts as
/// busy until it drops the reply. Otherwise requests would pile up behind a handler that carries on.
struct OpenCall<M: Send + 'static, T: Send + 'static>(Option<(Call<M, T>, Permit<M>)>);

impl<M: Send + 'static, T: Send + 'static> Future for OpenCall<M, T> {
    type Output = Result<T, RequestError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some((call, _)) = &mut self.0 else { return Poll::Pending };
        let result = ready!(Pin::new(call).poll(cx)).map_err(RequestError::from);
        if let Some((_, permit)) = self.0.take() {
            permit.finish(outcome(result.as_ref().err()));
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

impl<M: Send + 'static, T> ServiceStream<M, T> {
    /// Notes an error among the items.
    #[cfg(feature = "cli")]
    pub(crate) fn note_answer(&self, error: &HttpError) {
        self.permit.iter().for_each(|permit| permit.pool().note_answer(error));
    }

    /// Ends a stream that has delivered enough, which counts as answered and not as cancelled.
    pub(crate) fn finish(self) {
        drop(self.rest);
        if let Some(permit) = self.permit {
            permit.finish(Outcome::Answered);
        }
    }
}

impl<M: Send + 'static, T> Unpin for ServiceStream<M, T> {}

impl<M: Send + 'static, T: Send + 'static> Stream for ServiceStream<M, T> {
    type Item = Result<T, RequestError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(first)));
        }
        let error = match ready!(self.rest.poll_next_unpin(cx)) {
            Some(Ok(item)) => return Poll::Ready(Some(Ok(item))),
            Some(Err(error)) => Some(RequestError::from(error)),
            None => None,
        };
        if let Some(permit) = self.permit.take() {
            permit.finish(outcome(error.as_ref()));
        }
        Poll::Ready(error.map(Err))
    }
}

impl<M: Send + 'static, T> fmt::Debug for ServiceStream<M, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ServiceStream").field(&self.rest).finish()
    }
}
