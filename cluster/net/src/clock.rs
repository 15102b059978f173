//! The one timer of a connection: a deadline while it joins or leaves, a heartbeat between.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::{Instant, Sleep, sleep};

use super::limits::SLOW_HEARTBEAT;

/// What the timer reports.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Beat {
    None,
    /// The deadline passed.
    Deadline,
    /// Time for a ping with this number.
    Ping(u64),
    /// Nothing arrived for the heartbeat timeout.
    Silent,
}

/// Silence is counted in beats, so the data path only sets a flag and reads no clock.
#[derive(Debug)]
pub(super) struct Clock {
    timer: Pin<Box<Sleep>>,
    mode: Mode,
    heard: bool,
    /// Calls were sent or received since the last beat.
    used: bool,
    is_slow: bool,
    silent: Duration,
    pings: u64,
    pinged: Option<Instant>,
}

#[derive(Debug)]
enum Mode {
    Deadline,
    Beating { every: Duration, timeout: Duration },
    Leaving,
}

impl Clock {
    /// Starts with a deadline.
    pub(super) fn new(deadline: Duration) -> Self {
        Self {
            timer: Box::pin(sleep(deadline)),
            mode: Mode::Deadline,
            heard: true,
            used: false,
            is_slow: false,
            silent: Duration::ZERO,
            pings: 0,
            pinged: None,
        }
    }

    /// Moves the first deadline, if it is less than `after` away.
    pub(super) fn extend(&mut self, after: Duration) {
        let later = Instant::now().checked_add(after).filter(|it| *it > self.timer.deadline());
        if let (Mode::Deadline, Some(later)) = (&self.mode, later) {
            self.timer.as_mut().reset(later);
        }
    }

    /// From now on a heartbeat.
    pub(super) fn beat(&mut self, every: Duration, timeout: Duration) {
        self.mode = Mode::Beating { every, timeout };
        self.timer.as_mut().set(sleep(every));
    }

    /// From now on a last deadline. Only the first call counts.
    pub(super) fn deadline(&mut self, after: Duration) {
        if !matches!(self.mode, Mode::Leaving) {
            self.mode = Mode::Leaving;
            self.timer.as_mut().set(sleep(after));
        }
    }

    /// Something came from the peer.
    pub(super) fn heard(&mut self) {
        self.heard = true;
    }

    /// Calls were sent or received, so the heartbeat is needed at its normal rate.
    pub(super) fn used(&mut self, cx: &mut Context<'_>) {
        self.used = true;
        if std::mem::take(&mut self.is_slow)
            && let Mode::Beating { every, .. } = self.mode
        {
            self.heard = false;
            self.restart(every, cx);
        }
    }

    pub(super) fn is_slow(&self) -> bool {
        self.is_slow
    }

    /// The round trip, if this answers the last ping.
    pub(super) fn pong(&mut self, number: u64) -> Option<Duration> {
        let pinged = if number == self.pings { self.pinged.take() } else { None };
        pinged.map(|pinged| pinged.elapsed())
    }

    pub(super) fn poll(&mut self, may_slow_down: bool, cx: &mut Context<'_>) -> Beat {
        if self.is_slow && !may_slow_down {
            self.used(cx);
        }
        if self.timer.as_mut().poll(cx).is_pending() {
            return Beat::None;
        }
        let Mode::Beating { every, timeout } = self.mode else { return Beat::Deadline };
        self.silent = if self.heard { Duration::ZERO } else { self.silent.saturating_add(every) };
        self.is_slow = may_slow_down && self.heard && !self.used;
        (self.heard, self.used) = (false, false);
        if self.is_slow {
            self.restart(SLOW_HEARTBEAT, cx);
            return Beat::None;
        }
        if self.silent >= timeout {
            return Beat::Silent;
        }
        self.restart(every, cx);
        self.pings = self.pings.wrapping_add(1);
        self.pinged = Some(Instant::now());
        Beat::Ping(self.pings)
    }

    fn restart(&mut self, after: Duration, cx: &mut Context<'_>) {
        self.timer.as_mut().set(sleep(after));
        // The new timer must be polled once to be armed.
        if let Poll::Ready(()) = self.timer.as_mut().poll(cx) {
            cx.waker().wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The next event of a clock that may slow down, and the seconds until then.
    async fn next(clock: &mut Clock) -> (Beat, u64) {
        let began = Instant::now();
        let beat = poll_fn(|cx| match clock.poll(true, cx) {
            Beat::None => Poll::Pending,
            beat => Poll::Ready(beat),
        });
        (beat.await, began.elapsed().as_secs())
    }

    // N-8
    #[tokio::test(start_paused = true)]
    async fn a_slow_heartbeat_returns_to_its_rate_when_the_link_is_used() {
        let mut clock = Clock::new(SECOND);
        clock.beat(SECOND, 2 * SECOND);
        assert_eq!(next(&mut clock).await, (Beat::Ping(1), 1 + SLOW_HEARTBEAT.as_secs()));
        clock.heard();
        assert!(tokio::time::timeout(60 * SECOND, next(&mut clock)).await.is_err());
        clock.used(&mut Context::from_waker(std::task::Waker::noop()));
        assert_eq!(next(&mut clock).await, (Beat::Ping(2), 1));
        assert_eq!(next(&mut clock).await, (Beat::Silent, 1));
    }
}
