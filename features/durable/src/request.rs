//! Calls that are repeated while nodes fail.

use mobula_actors::{ActorRef, CallError, Reply};
pub(crate) use mobula_keyed::answers::{Repeat, call_within};

use crate::limits::REQUEST_TIMEOUT;

/// Repeats an idempotent call while its actor moves or its node is replaced.
pub(crate) async fn call<M: Send + 'static, T: Send + 'static>(
    actor: &ActorRef<M>,
    request: impl Fn(Reply<T>) -> M,
) -> Result<T, CallError> {
    call_within(actor, REQUEST_TIMEOUT, Repeat::Always, request).await
}
