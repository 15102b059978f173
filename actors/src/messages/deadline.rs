//! The deadline of a wait.

use std::future::Future;
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::Sleep;

use crate::runtime::alarm::wakes_by;
use crate::runtime::clock::{LAG_MAX, Moment};

/// The default timeout of `send` and `call`.
pub const DEADLINE_DEFAULT: Duration = Duration::from_secs(5);
/// The maximum timeout of `send` and `call`, since deadlines are stored in 32 bits.
pub const DEADLINE_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Shorter waits use a timer, since alarms follow the coarse clock.
const ALARM_MIN: Duration = Duration::from_millis(100);

/// A deadline that costs almost nothing unless the wait is long.
pub(crate) struct Deadline {
    pub(crate) timeout: Duration,
    /// When the alarm of the waiting actor fires at the latest.
    at: Option<Moment>,
    /// Set by `begin`: the next check can skip the clock.
    is_fresh: bool,
    /// `at` is the middle of the wait, and not its end.
    is_halved: bool,
    /// Used instead of an alarm.
    timer: Option<Pin<Box<Sleep>>>,
}

impl Deadline {
    /// Creates a deadline `timeout` after the first poll.
    #[inline(always)]
    pub(crate) fn after(timeout: Duration) -> Self {
        Self { timeout, at: None, is_fresh: false, is_halved: false, timer: None }
    }

    /// Begins the wait and returns its end. [`Deadline::has_passed`] must follow in the same poll.
    #[inline]
    pub(crate) fn begin(&mut self) -> Moment {
        self.begin_with_stop_after(self.timeout)
    }

    /// Like [`begin`](Self::begin), but a long wait first passes at its middle, and has to be
    /// [resumed](Self::resume) there.
    #[inline]
    pub(crate) fn begin_in_halves(&mut self) -> Moment {
        self.is_halved = self.timeout >= ALARM_MIN;
        self.begin_with_stop_after(self.timeout / 2)
    }

    #[inline(always)]
    fn begin_with_stop_after(&mut self, first_stop: Duration) -> Moment {
        let start = Moment::now() + LAG_MAX;
        // Shorter waits end by their timer.
        if self.timeout >= ALARM_MIN {
            (self.at, self.is_fresh) = (Some(start + first_stop), true);
        }
        start + self.timeout
    }

    /// Begins the second half of the wait. Returns `false` if there is none.
    pub(crate) fn resume(&mut self) -> bool {
        if !std::mem::take(&mut self.is_halved) {
            return false;
        }
        self.at = self.at.map(|middle| middle + (self.timeout - self.timeout / 2));
        self.timer = None;
        true
    }

    /// Whether the deadline has passed; if not, the task is woken when it has.
    #[inline]
    pub(crate) fn has_passed(&mut self, cx: &mut Context<'_>) -> bool {
        if self.timer.is_none() && self.timeout >= ALARM_MIN {
            let at = match self.at {
                Some(at) => at,
                None => self.begin(),
            };
            if !std::mem::take(&mut self.is_fresh) && Moment::now() >= at {
                return true;
            }
            if wakes_by(cx.waker(), at) {
                return false;
            }
        }
        self.poll_timer(cx)
    }

    #[cold]
    fn poll_timer(&mut self, cx: &mut Context<'_>) -> bool {
        let timer = self.timer.get_or_insert_with(|| {
            let rest = self.at.map_or(self.timeout, |at| at.since(Moment::now()));
            Box::pin(tokio::time::sleep(rest))
        });
        timer.as_mut().poll(cx).is_ready()
    }
}
