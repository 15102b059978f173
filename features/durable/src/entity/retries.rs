//! Decides when a stored message that has failed is tried again. It has no clock and does no I/O.

use std::time::Duration;

use crate::limits::{DELIVERY_ATTEMPTS, DELIVERY_PAUSE_MAX};
use crate::time::{Millis, backoff, duration, millis};

/// The message that holds up the later messages of an entity, if any.
#[derive(Default)]
pub(super) struct Retries(Option<Failing>);

struct Failing {
    message: i64,
    since: Millis,
    attempts: u32,
    next_at: Millis,
}

impl Retries {
    /// Returns the time of the next attempt of a message that has failed.
    pub(super) fn next_at(&self, message: i64) -> Option<Millis> {
        self.0.as_ref().filter(|failing| failing.message == message).map(|failing| failing.next_at)
    }

    /// Counts a failure. Returns the time of the next attempt, or `None` if there is to be none.
    pub(super) fn failed(
        &mut self,
        message: i64,
        now: Millis,
        timeout: Duration,
    ) -> Option<Millis> {
        let earlier = self.0.take().filter(|failing| failing.message == message);
        let (since, retries) =
            earlier.map_or((now, 0), |failing| (failing.since, failing.attempts));
        let attempts = retries + 1;
        if attempts >= DELIVERY_ATTEMPTS && duration(now.saturating_sub(since)) >= timeout {
            return None;
        }
        let next_at = now.saturating_add(millis(backoff(retries).min(DELIVERY_PAUSE_MAX)));
        self.0 = Some(Failing { message, since, attempts, next_at });
        Some(next_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::RETRY_FOR_DEFAULT;

    fn attempts(timeout: Duration) -> Vec<Millis> {
        let mut retries = Retries::default();
        std::iter::successors(Some(0), |now| retries.failed(7, *now, timeout)).collect()
    }

    #[test]
    fn pauses_grow_until_the_timeout() {
        assert_eq!(attempts(Duration::ZERO), [0, 200, 600]);
        let times = attempts(RETRY_FOR_DEFAULT);
        assert_eq!(
            (&times[3..8], times.last()),
            (&[1_400, 3_000, 6_200, 11_200, 16_200][..], Some(&91_200))
        );
    }
}
