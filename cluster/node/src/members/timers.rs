//! Runs the timers of gossip, and the periodic checks of other modules with them.
//!
//! Waking up is most of the cost of an idle node, so those checks have no timers of their own.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mobula_decisions::gossip::Input;
use mobula_decisions::machine::Machine;

use crate::members::peers::Peers;

/// The shortest and the longest time between two notifications of [`Peers::each_second`].
const SECOND_MIN: Duration = Duration::from_millis(900);
const SECOND_MAX: Duration = Duration::from_millis(1_100);

impl Peers {
    /// Steps the machine whenever a timeout is due, until the node stops.
    pub(crate) async fn keep_time(self: Arc<Self>) {
        let mut last_second = Instant::now();
        loop {
            let next = self.membership.driven().gossip.poll_timeout();
            let next = next.map(|time| self.membership.born + Duration::from_micros(time.0));
            let due = next.into_iter().fold(last_second + SECOND_MAX, Instant::min);
            tokio::select! {
                () = tokio::time::sleep_until(due.into()) => self.gossip(Input::Tick),
                () = self.membership.rescheduled.notified() => continue,
            }
            if due >= last_second + SECOND_MIN {
                last_second = Instant::now();
                self.each_second.notify_waiters();
            }
        }
    }
}
