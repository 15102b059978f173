//! The callers, which are the same for all sides.

use std::time::{Duration, Instant};

use rivals_harness::{Outcome, Sample, Unit, median};
use tokio::task::JoinSet;

pub(crate) const EVENT_BYTES: usize = 200;
pub(crate) const WORKFLOWS: i64 = 64;
pub(crate) const STEPS: u32 = 20;
const DURATION: Duration = Duration::from_secs(2);
/// A sync takes about three times as long until SQLite's log has grown to its 4,096 pages. Without these
/// requests, more of those syncs would be in the median of whichever side is slower.
const WARM_UP_REQUESTS: i64 = 4_096;

#[derive(Clone, Copy)]
pub(crate) enum Load {
    Single,
    Busy,
    Workflows,
}

impl Load {
    /// Repeats `request` with the number of a caller and its own count.
    pub(crate) async fn measure<F>(
        self,
        request: impl Fn(i64, i64) -> F + Clone + Send + 'static,
    ) -> Outcome<Sample>
    where
        F: Future<Output = Outcome<()>> + Send,
    {
        let callers = match self {
            Self::Single => 1,
            Self::Busy => 256,
            Self::Workflows => WORKFLOWS,
        };
        let warm_up = if callers == 1 { WARM_UP_REQUESTS } else { 0 };
        for count in 0..warm_up {
            request(0, count).await?;
        }
        let (began, mut tasks) = (Instant::now(), JoinSet::new());
        for (caller, request) in (0..callers).zip(std::iter::repeat(request)) {
            tasks.spawn(async move {
                let mut micros = Vec::new();
                while began.elapsed() < DURATION {
                    let sent = Instant::now();
                    request(caller, warm_up + micros.len() as i64).await?;
                    micros.push(sent.elapsed().as_secs_f64() * 1e6);
                }
                Ok(micros)
            });
        }
        let mut micros = tasks.join_all().await.into_iter().collect::<Outcome<Vec<_>>>()?.concat();
        let rate = micros.len() as f64 / began.elapsed().as_secs_f64();
        Ok(match self {
            Self::Single => Sample::new(median(&mut micros), Unit::Microseconds),
            Self::Busy => Sample::new(rate, Unit::CommitsPerSecond),
            Self::Workflows => Sample::new(rate * f64::from(STEPS), Unit::StepsPerSecond),
        })
    }
}
