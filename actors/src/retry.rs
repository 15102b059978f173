//! Repeating a call after a pause.

use std::time::Duration;

use crate::backoff::ExponentialBackoff;
use crate::error::{CallError, Lost, Why};

/// A policy for repeating a call that failed for a temporary reason.
///
/// By default a call is repeated only if it was certainly not handled, for example because its actor was
/// being moved. Permanent errors, such as a stopped actor or a missing right, are returned at once.
///
/// # Examples
/// ```
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let engine = Engine::new(1, tokio::runtime::Handle::current());
/// # let counter = engine.spawn(Counter::spec(7)).await?;
/// use mobula_actors::Retry;
///
/// let count = Retry::retries(4).idempotent().run(|| counter.call(CounterMsg::Get)).await?;
/// assert_eq!(count, 7);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct Retry {
    attempts: u32,
    pause_min: Duration,
    pause_max: Duration,
    is_idempotent: bool,
}

impl Retry {
    /// Allows this many further calls after the first one.
    pub const fn retries(retries: u32) -> Self {
        Self {
            attempts: retries.saturating_add(1),
            pause_min: Duration::from_millis(50),
            pause_max: Duration::from_secs(2),
            is_idempotent: false,
        }
    }

    /// Sets the first pause, which doubles after each attempt up to `max` (default: 50 ms to 2 s).
    pub const fn backoff(self, min: Duration, max: Duration) -> Self {
        Self { pause_min: min, pause_max: max, ..self }
    }

    /// Also repeats calls that may have been handled. Use this only if handling the message twice is harmless.
    pub const fn idempotent(self) -> Self {
        Self { is_idempotent: true, ..self }
    }

    /// Awaits `call()` until it succeeds or must not be repeated. Each attempt has its own deadline.
    ///
    /// # Errors
    /// Returns the last error. If any attempt may have been handled, the last such error is returned
    /// instead, so [`CallError::Rejected`] still means that the message was not handled.
    ///
    /// # Cancel safety
    /// Dropping the future drops the current call, and no further attempt is made.
    pub async fn run<T, C>(self, mut call: impl FnMut() -> C) -> Result<T, CallError>
    where
        C: IntoFuture<Output = Result<T, CallError>>,
    {
        let backoff = ExponentialBackoff::new(self.pause_min, self.pause_max);
        let mut pause = backoff.pause(0);
        let mut attempts_left = self.attempts;
        let mut unknown = None;
        loop {
            let error = match call().await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            if matches!(error, CallError::Unknown(_)) {
                unknown = Some(error.clone());
            }
            if attempts_left <= 1 || !self.repeats(&error) {
                return Err(unknown.unwrap_or(error));
            }
            attempts_left -= 1;
            tokio::time::sleep(pause).await;
            pause = backoff.pause_after(pause);
        }
    }

    fn repeats(&self, error: &CallError) -> bool {
        match error {
            CallError::Rejected(why) if why.is_denied_for_now() => true,
            CallError::Rejected(
                Why::Stopped | Why::TooLarge { .. } | Why::Incompatible(_) | Why::Denied(_),
            )
            | CallError::Unknown(Lost::Undecodable(_)) => false,
            CallError::Rejected(_) => true,
            CallError::Unknown(_) => self.is_idempotent,
        }
    }
}
