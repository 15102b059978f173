//! Keeps large messages from filling the buffers between two nodes while calls overtake them.
//!
//! A call can overtake only what its node has not written yet, and the kernels take megabytes. So the sender
//! puts a `PING` behind its large frames, and pauses them while the answer is late. It goes by time and not
//! by bytes, so that a long path stays full.
//!
//! - **LP-1** Large frames pause only while a ping has been unanswered for longer than the path takes. The
//!   answer to any later ping ends the pause too, so a heartbeat makes up for an answer that was dropped.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::limits::{FRAME_HANDLING_TIME, PING_AFTER_BYTES, PINGS_MAX};

#[derive(Default)]
pub(super) struct Pacing {
    /// When each unanswered ping was sent. The last ping has the number `latest`.
    unanswered: VecDeque<Instant>,
    latest: u64,
    /// The bytes of large frames since the last ping.
    bytes: usize,
    /// The shortest recent round trip.
    round_trip: Option<Duration>,
}

impl Pacing {
    /// Whether large frames have to wait for an answer.
    pub(super) fn is_paused(&self, now: Instant) -> bool {
        let on_the_path = self.round_trip.unwrap_or_default().saturating_sub(FRAME_HANDLING_TIME);
        let is_late =
            |sent: &Instant| now.saturating_duration_since(*sent) >= on_the_path.saturating_mul(2);
        self.unanswered.front().is_some_and(is_late)
    }

    /// Records a large frame. Returns the number of a ping, if one has to follow it.
    pub(super) fn sent(&mut self, bytes: usize, now: Instant) -> Option<u64> {
        self.bytes = self.bytes.saturating_add(bytes);
        (self.bytes >= PING_AFTER_BYTES).then(|| self.ping(now))
    }

    /// Returns the number of a heartbeat. The round trip ages, because the path may have become longer.
    pub(super) fn heartbeat(&mut self, now: Instant) -> u64 {
        self.round_trip = self
            .round_trip
            .map(|time| time.saturating_add(time.checked_div(4).unwrap_or_default()));
        self.ping(now)
    }

    /// Records an answer, which counts for all earlier pings too. An unknown number has no effect.
    pub(super) fn answered(&mut self, number: u64, now: Instant) {
        let later = self.latest.checked_sub(number).and_then(|later| usize::try_from(later).ok());
        let answered = later.and_then(|later| self.unanswered.len().checked_sub(later));
        if let Some(sent) = self.unanswered.drain(..answered.unwrap_or(0)).next_back() {
            let took = now.saturating_duration_since(sent);
            self.round_trip = Some(self.round_trip.map_or(took, |shortest| shortest.min(took)));
        }
    }

    fn ping(&mut self, now: Instant) -> u64 {
        if self.unanswered.len() >= PINGS_MAX {
            self.unanswered.pop_front();
        }
        self.unanswered.push_back(now);
        (self.latest, self.bytes) = (self.latest.wrapping_add(1), 0);
        self.latest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_micros(50);

    /// Offers a frame at each step, to a path that passes one every `steps_per_frame` and then takes
    /// `delay` steps to answer. Returns the frames that were sent, and the longest queue in the second half.
    fn simulate(
        pacing: &mut Pacing,
        began: Instant,
        steps_per_frame: u32,
        delay: u32,
    ) -> (u32, u32) {
        let (mut answers, mut is_free_at) = (VecDeque::new(), 0);
        let (mut sent, mut longest_queue) = (0, 0);
        for step in 0..200_000 {
            let now = began + STEP * step;
            if step % 20_000 == 0 {
                answers.push_back((is_free_at.max(step) + delay, pacing.heartbeat(now)));
            }
            while let Some((_, number)) = answers.pop_front_if(|(due, _)| *due <= step) {
                pacing.answered(number, now);
            }
            // A socket takes only so much.
            if !pacing.is_paused(now) && answers.len() < 2_000 {
                is_free_at = is_free_at.max(step) + steps_per_frame;
                answers
                    .push_back((is_free_at + delay, pacing.sent(PING_AFTER_BYTES, now).unwrap()));
                sent += 1;
                if step > 100_000 {
                    longest_queue = longest_queue.max((is_free_at - step) / steps_per_frame);
                }
            }
        }
        (sent, longest_queue)
    }

    #[test]
    fn on_a_short_path_one_frame_waits_for_a_slow_reader() {
        let (sent, longest_queue) = simulate(&mut Pacing::default(), Instant::now(), 2, 0);
        assert_eq!((sent, longest_queue), (100_000, 1));
    }

    // LP-1
    #[test]
    fn a_long_path_stays_full() {
        let (sent, _) = simulate(&mut Pacing::default(), Instant::now(), 1, 1_000);
        assert!(sent > 195_000, "{sent}");
    }

    #[test]
    fn a_path_that_has_become_longer_is_filled_again() {
        let (mut pacing, began) = (Pacing::default(), Instant::now());
        let number = pacing.heartbeat(began);
        pacing.answered(number, began + STEP * 4);
        let rounds =
            [1, 2].map(|round| simulate(&mut pacing, began + STEP * 200_000 * round, 1, 40));
        assert!(rounds[0].0 < 100_000 && rounds[1].0 > 180_000, "{rounds:?}");
    }

    // LP-1
    #[test]
    fn a_heartbeat_ends_a_pause_and_an_unknown_answer_does_not() {
        let (mut pacing, now) = (Pacing::default(), Instant::now());
        assert_eq!(pacing.sent(PING_AFTER_BYTES - 1, now), None);
        let dropped = pacing.sent(1, now).unwrap();
        for unknown in [0, dropped + 1, u64::MAX] {
            pacing.answered(unknown, now);
            assert!(pacing.is_paused(now));
        }
        let heartbeat = pacing.heartbeat(now);
        pacing.answered(heartbeat, now);
        assert!(!pacing.is_paused(now));
    }
}
