//! Calls that are repeated while nodes fail.

use std::time::Duration;

use mobula_actors::limits::DEADLINE_MAX;
use mobula_actors::{ActorRef, CallError, Lost, Reply, Why};
use tokio::time::Instant;

/// The pause before a repeat.
const PAUSE: Duration = Duration::from_millis(200);

/// When a failed call is made again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// Whatever may have become of it.
    Always,
    /// Only if it has certainly not been handled.
    IfRejected,
}

/// Repeats a call while its actor moves or its node is replaced.
///
/// # Errors
/// Returns the last error, or an earlier one that says that the call may have been handled.
pub async fn call_within<M: Send + 'static, T: Send + 'static>(
    actor: &ActorRef<M>,
    timeout: Duration,
    repeat: Repeat,
    request: impl Fn(Reply<T>) -> M,
) -> Result<T, CallError> {
    let (deadline, mut unknown) = (Instant::now() + timeout.min(DEADLINE_MAX), None);
    loop {
        let error = match actor.call(&request).timeout(deadline - Instant::now()).await {
            Err(error @ CallError::Unknown(_)) if repeat == Repeat::IfRejected => {
                return Err(error);
            }
            Err(error) => error,
            Ok(answer) => return Ok(answer),
        };
        let is_final = match &error {
            // Its reason says more than the timeout of a last, short attempt would.
            CallError::Rejected(why) if why.is_denied_for_now() => {
                Instant::now() + 2 * PAUSE >= deadline
            }
            CallError::Rejected(Why::Incompatible(_) | Why::TooLarge { .. } | Why::Denied(_))
            | CallError::Unknown(Lost::Undecodable(_)) => true,
            _ => false,
        };
        if is_final || Instant::now() + PAUSE >= deadline {
            // A refusal says nothing about an earlier attempt.
            return Err(unknown.unwrap_or(error));
        }
        if matches!(error, CallError::Unknown(_)) {
            unknown = Some(error);
        }
        tokio::time::sleep(PAUSE).await;
    }
}
