//! Calls that are repeated.

use std::time::Duration;

use mobula_actors::{CallError, Lost, Retry, Why};
use tokio::time::Instant;

const MOVING: CallError = CallError::Rejected(Why::Moving);
const STOPPED: CallError = CallError::Rejected(Why::Stopped);
const LOST: CallError = CallError::Unknown(Lost::Disconnected);

/// Runs calls that fail with `errors` and then succeed. Also returns the second of each attempt.
async fn run(retry: Retry, errors: &[CallError]) -> (Result<(), CallError>, Vec<u64>) {
    let began = Instant::now();
    let mut attempts = Vec::new();
    let call = || {
        let error = errors.get(attempts.len()).cloned();
        attempts.push(began.elapsed().as_secs());
        std::future::ready(error.map_or(Ok(()), Err))
    };
    let result = retry.backoff(Duration::from_secs(1), Duration::from_secs(3)).run(call).await;
    (result, attempts)
}

#[tokio::test(start_paused = true)]
async fn pauses_double_until_the_attempts_are_used_up() {
    assert_eq!(run(Retry::retries(4), &[MOVING; 4]).await, (Ok(()), vec![0, 1, 3, 6, 9]));
    assert_eq!(run(Retry::retries(1), &[MOVING; 4]).await, (Err(MOVING), vec![0, 1]));
    assert_eq!(run(Retry::retries(0), &[MOVING]).await, (Err(MOVING), vec![0]));
}

#[tokio::test(start_paused = true)]
async fn a_call_that_may_have_run_is_repeated_only_if_it_is_idempotent() {
    assert_eq!(run(Retry::retries(4), &[LOST]).await, (Err(LOST), vec![0]));
    assert_eq!(run(Retry::retries(4).idempotent(), &[LOST]).await, (Ok(()), vec![0, 1]));
}

/// E-2.
#[tokio::test(start_paused = true)]
async fn a_permanent_refusal_does_not_hide_an_attempt_that_may_have_run() {
    let retry = Retry::retries(4).idempotent();
    assert_eq!(run(retry, &[STOPPED]).await, (Err(STOPPED), vec![0]));
    assert_eq!(run(retry, &[LOST, STOPPED]).await, (Err(LOST), vec![0, 1]));
}
