//! Limits how fast a home restarts the children that have lost their node (L-4).

use std::pin::Pin;
use std::time::Duration;

use mobula_decisions::machine::Time;
use mobula_decisions::placement::Pace;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// Starts in progress after the first burst. Calls share the network's thread with them, and would
/// wait behind all that pile up when a node cannot keep the pace.
const SLOTS: usize = 4;
/// After this time a start gives up its slot, so about 500 begin per second however long each takes.
const SLOT_TIMEOUT: Duration = Duration::from_millis(7);

pub(super) struct Recoveries {
    pace: Mutex<Pace>,
    slots: Semaphore,
}

impl Recoveries {
    pub(super) fn new() -> Self {
        Self { pace: Mutex::default(), slots: Semaphore::new(SLOTS) }
    }

    /// Runs `start` when its turn has come.
    pub(super) async fn in_turn<F: Future>(&self, now: Time, mut start: Pin<&mut F>) -> F::Output {
        let turn = self.pace.lock().turn(now);
        if turn.is_zero() {
            return start.await;
        }
        sleep(turn).await;
        // The semaphore is never closed.
        let slot = self.slots.acquire().await;
        if let Ok(started) = timeout(SLOT_TIMEOUT, &mut start).await {
            return started;
        }
        drop(slot);
        start.await
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::future::join_all;
    use mobula_decisions::placement::RECOVERIES_BURST;
    use tokio::time::Instant;

    use super::*;

    /// Returns when the last of a burst and 1,000 more starts begins, in milliseconds.
    async fn last_begins_ms(each_takes: Duration) -> u128 {
        let (recoveries, began) = (Recoveries::new(), Instant::now());
        let start = || async {
            let waited = began.elapsed().as_millis();
            sleep(each_takes).await;
            waited
        };
        let paced = |_| async { recoveries.in_turn(Time(0), pin!(start())).await };
        join_all((0..RECOVERIES_BURST + 1_000).map(paced)).await.into_iter().max().unwrap()
    }

    /// L-4.
    #[tokio::test(start_paused = true)]
    async fn slow_starts_lower_the_pace_and_do_not_stop_it() {
        let quick = last_begins_ms(Duration::ZERO).await;
        let slow = last_begins_ms(Duration::from_secs(3_600)).await;
        assert!((160..170).contains(&quick) && (1_700..=2_000).contains(&slow), "{quick}, {slow}");
    }
}
