//! Event time, and pauses between attempts.

use std::future::pending;
use std::time::{Duration, SystemTime};

use mobula_actors::ExponentialBackoff;
use tokio::task::JoinSet;

use crate::limits::{BACKOFF_MAX, BACKOFF_MIN};

/// A time in milliseconds since 1970, or a length of event time in milliseconds.
pub type Millis = i64;

/// A second of event time.
pub const SECOND: Millis = 1_000;
/// A minute of event time.
pub const MINUTE: Millis = 60 * SECOND;
/// An hour of event time.
pub const HOUR: Millis = 60 * MINUTE;
/// A day of event time.
pub const DAY: Millis = 24 * HOUR;

/// The watermark before the first event. It is far enough from the end of the type for any arithmetic.
pub(crate) const NEVER: Millis = -(1 << 60);

pub(crate) fn now() -> Millis {
    millis(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
}

pub(crate) fn millis(duration: Duration) -> Millis {
    duration.as_millis().min(NEVER.unsigned_abs().into()) as Millis
}

/// Returns how long ago a time was.
pub(crate) fn age(time: Millis) -> Duration {
    Duration::from_millis(now().saturating_sub(time).max(0) as u64)
}

/// Returns the pause after a number of earlier failures in a row.
pub(crate) fn backoff(failures: u32) -> Duration {
    ExponentialBackoff::new(BACKOFF_MIN, BACKOFF_MAX).pause(failures)
}

/// Sleeps on the thread of a reader, a worker or a writer. Such a thread may still be at work when its runtime is
/// dropped, and a timer of its own would then panic. This waits until the actor is killed instead.
pub(crate) async fn pause(duration: Duration) {
    let mut timer = JoinSet::new();
    timer.spawn(tokio::time::sleep(duration));
    if !matches!(timer.join_next().await, Some(Ok(()))) {
        pending().await
    }
}

/// Gives work up after a [`pause`].
pub(crate) async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        result = work => Some(result),
        () = pause(limit) => None,
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_pause_outlasts_its_runtime_without_a_panic() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        assert_eq!(runtime.block_on(within(Duration::ZERO, pending::<()>())), None);
        let handle = runtime.handle().clone();
        drop(runtime);
        assert_eq!(handle.block_on(async { pause(Duration::ZERO).now_or_never() }), None);
    }
}
