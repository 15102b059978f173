//! Waits for conditions that nothing announces. Each has a deadline, and names the line of the test.

use std::fmt::Display;
use std::panic::Location;
use std::time::{Duration, Instant};

/// Only what hangs should take that long.
const PATIENCE: Duration = Duration::from_secs(120);
/// The same for a wait that keeps a core busy.
const SPIN_PATIENCE: Duration = Duration::from_secs(20);
/// The least pause between two checks. A slower check is followed by a pause of its own length.
const PAUSE_MIN: Duration = Duration::from_millis(5);

/// Waits until `holds` returns true.
///
/// # Panics
/// Panics after two minutes, with `what` as the message.
#[track_caller]
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) -> impl Future<Output = ()> {
    eventually_within(PATIENCE, move || holds().ok_or(what))
}

/// Repeats `check` until it succeeds, and returns its value.
///
/// # Panics
/// Panics after `patience`, with the last error of the check.
#[track_caller]
pub fn eventually_within<T, E: Display>(
    patience: Duration,
    mut check: impl FnMut() -> Result<T, E>,
) -> impl Future<Output = T> {
    let place = Location::caller();
    async move {
        let deadline = tokio::time::Instant::now() + patience;
        loop {
            let began = Instant::now();
            match check() {
                Ok(value) => return value,
                Err(error) => assert!(
                    tokio::time::Instant::now() < deadline,
                    "{place} has waited for {patience:?}: {error}"
                ),
            }
            tokio::time::sleep(began.elapsed().max(PAUSE_MIN)).await;
        }
    }
}

/// Repeats `read` until its result contains `text`, and returns that result. It blocks the thread.
///
/// # Panics
/// Panics after two minutes, with the last result.
#[track_caller]
pub fn eventually_contains(text: &str, mut read: impl FnMut() -> String) -> String {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let (began, result) = (Instant::now(), read());
        if result.contains(text) {
            return result;
        }
        assert!(Instant::now() < deadline, "{text:?} is missing from:\n{result}");
        std::thread::sleep(began.elapsed().max(PAUSE_MIN));
    }
}

/// Lets other tasks run until `holds` returns true. It never sleeps, so a paused clock stands still.
///
/// # Panics
/// Panics after 20 s of real time.
#[track_caller]
pub fn spin_until<F: Future<Output = bool>>(
    mut holds: impl FnMut() -> F,
) -> impl Future<Output = ()> {
    let place = Location::caller();
    async move {
        let began = Instant::now();
        while !holds().await {
            assert!(began.elapsed() < SPIN_PATIENCE, "{place} has waited for {SPIN_PATIENCE:?}");
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap()
            .block_on(future)
    }

    #[test]
    fn the_value_of_the_first_successful_check_is_returned() {
        let mut checks = 0..;
        let check = || checks.next().filter(|number| *number > 2).ok_or("too few");
        assert_eq!(block_on(eventually_within(PATIENCE, check)), 3);
    }

    #[test]
    #[should_panic(expected = "has waited for 20ms: still empty")]
    fn a_condition_that_never_holds_fails_with_its_last_error() {
        block_on(eventually_within(Duration::from_millis(20), || Err::<(), _>("still empty")));
    }
}
