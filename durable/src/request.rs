//! Calls that are safe to repeat.

use mobula_actors::{ActorRef, CallError, Lost, Reply, Why};
use tokio::time::Instant;

use crate::limits::{BACKOFF_MIN, REQUEST_TIMEOUT};

/// Repeats an idempotent call while its actor moves or its node is replaced.
pub(crate) async fn call<M: Send + 'static, T: Send + 'static>(
    actor: &ActorRef<M>,
    request: impl Fn(Reply<T>) -> M,
) -> Result<T, CallError> {
    let (deadline, mut unknown) = (Instant::now() + REQUEST_TIMEOUT, None);
    loop {
        let error = match actor.call(&request).timeout(deadline - Instant::now()).await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let is_final = matches!(
            error,
            CallError::Rejected(Why::Incompatible(_) | Why::TooLarge { .. } | Why::Denied(_))
                | CallError::Unknown(Lost::Undecodable(_))
        );
        if is_final || Instant::now() + BACKOFF_MIN >= deadline {
            // A refusal says nothing about an earlier attempt.
            return Err(unknown.unwrap_or(error));
        }
        if matches!(error, CallError::Unknown(_)) {
            unknown = Some(error);
        }
        tokio::time::sleep(BACKOFF_MIN).await;
    }
}
