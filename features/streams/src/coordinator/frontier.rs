//! Decides which records enter a round, and how far event time advances. It has no clock and no I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use mobula_connectors::Rest;

use crate::batch::PartitionId;
use crate::format::{Chunk, Newest};
use crate::graph::Timing;
use crate::limits::{IDLE_AFTER_DEFAULT, LIVE_AGE_MAX, RECOVERY_MAX, ROUND_RECORDS};
use crate::site::letters::Offer;
use crate::status::PartitionStatus;
use crate::time::{Millis, NEVER, millis};

pub(super) struct Frontier {
    tracks: BTreeMap<PartitionId, Track>,
    newest: Newest,
    /// The number of records in all offers.
    offered: u64,
}

/// A partition, as the definition has it.
pub(super) struct Partition {
    pub(super) id: PartitionId,
    pub(super) name: String,
    pub(super) timing: Timing,
    /// How long it must have been empty before time goes beyond the newest event.
    pub(super) pause: Millis,
}

struct Track {
    name: String,
    timing: Timing,
    pause: Millis,
    reached: Millis,
    offers: VecDeque<(Chunk, Millis)>,
    /// The first and the latest time at which the reader has found nothing more.
    empty: Option<(Millis, Millis)>,
    /// Since when it has had neither records nor the assurance that there are none.
    interrupted: Option<Millis>,
    /// Until then, its producers may still be sending what they have kept during an interruption.
    recovering_until: Millis,
    /// When it was last known to have records or none.
    known_at: Millis,
    is_finished: bool,
    lag: u64,
}

impl Frontier {
    pub(super) fn new(
        partitions: impl Iterator<Item = Partition>,
        newest: Newest,
        now: Millis,
    ) -> Self {
        let tracks = partitions.map(|Partition { id, name, timing, pause }| {
            (
                id,
                Track {
                    name,
                    timing,
                    pause,
                    interrupted: None,
                    recovering_until: NEVER,
                    known_at: now,
                    reached: NEVER,
                    offers: VecDeque::new(),
                    empty: None,
                    is_finished: false,
                    lag: 0,
                },
            )
        });
        Self { tracks: tracks.collect(), newest, offered: 0 }
    }

    /// Notes that the readers begin to read ahead.
    pub(super) fn expect_offers(&mut self, now: Millis) {
        self.tracks.values_mut().for_each(|track| track.known_at = now);
    }

    pub(super) fn offer(&mut self, offer: &Offer, now: Millis) {
        let Some(track) = self.tracks.get_mut(&offer.partition) else { return };
        track.reach(offer.reached, &mut self.newest, now);
        // The offer may have been under way for long, and its reader's clock may be ahead.
        let seen = offer.seen_at.min(now);
        if offer.chunk.is_none() && offer.rest == Rest::More {
            track.interrupted.get_or_insert(seen);
        } else {
            track.known_at = now;
            if let Some(since) = track.interrupted.take() {
                let until = seen + (seen - since).min(millis(RECOVERY_MAX));
                track.recovering_until = track.recovering_until.max(until);
            }
        }
        let since = track.empty.filter(|_| offer.chunk.is_none()).map_or(seen, |(since, _)| since);
        track.empty = (offer.rest == Rest::CaughtUp).then_some((since, seen));
        (track.is_finished, track.lag) = (offer.rest == Rest::Finished, offer.lag);
        track.offers.extend(offer.chunk);
        self.offered += offer.chunk.map_or(0, |(chunk, _)| chunk.records.into());
    }

    pub(super) fn has_offers(&self) -> bool {
        self.offered > 0
    }

    pub(super) fn fills_a_round(&self) -> bool {
        self.offered >= ROUND_RECORDS
    }

    /// Takes the chunks for a round, always from the partition that is furthest behind. The others wait in
    /// their source rather than in memory.
    pub(super) fn admit(&mut self, now: Millis) -> Vec<Chunk> {
        let turn = |id: PartitionId, track: &Track, newest| {
            let is_awaited = !track.has_ended() && !track.is_idle(newest, now);
            is_awaited.then(|| {
                Reverse((track.timing.watermark(track.reached), track.offers.is_empty(), id))
            })
        };
        let mut turns: BinaryHeap<_> =
            self.tracks.iter().filter_map(|(id, it)| turn(*id, it, self.newest)).collect();
        let (mut chunks, mut records) = (Vec::new(), 0);
        while records < ROUND_RECORDS
            && let Some(Reverse((.., id))) = turns.pop()
            && let Some(track) = self.tracks.get_mut(&id)
            && let Some((chunk, reached)) = track.offers.pop_front()
        {
            track.reach(reached, &mut self.newest, now);
            track.known_at = now;
            records += u64::from(chunk.records);
            chunks.push(chunk);
            turns.extend(turn(id, track, self.newest));
        }
        self.offered -= records;
        chunks
    }

    /// Returns the lowest watermark of a partition, with its name, or `None` if all have ended.
    pub(super) fn lowest(&self, now: Millis) -> Option<(Millis, &str)> {
        let open = self.tracks.values().filter(|track| !track.has_ended());
        open.map(|track| (track.watermark(self.newest, now), &*track.name)).min()
    }

    /// Returns the name and the lag of a partition of which nothing has been known for this long.
    pub(super) fn silent_for(&self, span: Millis, now: Millis) -> Option<(&str, u64)> {
        let mut awaited = self.tracks.values().filter(|it| !it.is_finished && it.offers.is_empty());
        awaited.find(|track| now - track.known_at >= span).map(|track| (&*track.name, track.lag))
    }

    pub(super) fn newest(&self) -> Newest {
        self.newest
    }

    pub(super) fn status(&self, now: Millis) -> Vec<PartitionStatus> {
        let status = |track: &Track| PartitionStatus {
            name: track.name.clone(),
            lag: track
                .offers
                .iter()
                .fold(track.lag, |lag, (chunk, _)| lag + u64::from(chunk.records)),
            newest: (track.reached > NEVER).then_some(track.reached),
            is_idle: track.has_ended() || track.is_idle(self.newest, now),
        };
        self.tracks.values().map(status).collect()
    }
}

impl Track {
    fn reach(&mut self, time: Millis, newest: &mut Newest, now: Millis) {
        self.reached = self.reached.max(time);
        if time > newest.time {
            *newest = Newest { time, at: now };
        }
    }

    fn has_ended(&self) -> bool {
        self.is_finished && self.offers.is_empty()
    }

    fn is_idle(&self, newest: Newest, now: Millis) -> bool {
        // While old data is being loaded, an empty partition may just be the last one to get its share.
        let is_live = now - newest.time < millis(LIVE_AGE_MAX);
        let default = if is_live { 0 } else { millis(IDLE_AFTER_DEFAULT) };
        let idle_timeout = self.timing.idle_after.unwrap_or(default);
        self.offers.is_empty()
            && self.empty.is_some_and(|(since, latest)| {
                latest - since >= idle_timeout && latest >= self.recovering_until
            })
    }

    /// An idle partition advances only as far as its reader has confirmed that it is empty (SR-3).
    fn watermark(&self, newest: Newest, now: Millis) -> Millis {
        let confirmed = self.empty.filter(|_| newest.time > NEVER && self.is_idle(newest, now));
        let assumed = confirmed.map_or(NEVER, |(since, latest)| {
            let time = (newest.time + latest - newest.at).min(latest);
            // During a pause between batches, the events that wait are released, but no later timer fires.
            if latest - since < self.pause {
                time.min(newest.time + self.timing.disorder + 1)
            } else {
                time
            }
        });
        self.timing.watermark(self.reached.max(assumed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Millis = 1_000_000;

    fn two_partitions() -> Frontier {
        let timing =
            Timing { disorder: 99, idle_after: None, is_timed: true, span: NEVER..Millis::MAX };
        let partition = |number| Partition {
            id: PartitionId { source: 0, number },
            name: format!("p{number}"),
            timing: timing.clone(),
            pause: 0,
        };
        Frontier::new((0..2).map(partition), Newest { time: NEVER, at: 0 }, NOW)
    }

    fn offer(number: u16, newest: Option<Millis>, rest: Rest) -> Offer {
        let partition = PartitionId { source: 0, number };
        let chunk =
            newest.map(|time| (Chunk { partition, records: 1, clock: NOW, checksum: 0 }, time));
        Offer {
            partition,
            reached: NEVER,
            chunk,
            rest,
            lag: 0,
            seen_at: Millis::MAX,
            has_moved: false,
        }
    }

    #[test]
    fn a_partition_that_is_ahead_waits_in_its_source() {
        let mut frontier = two_partitions();
        for (number, time) in [(0, 5_000), (0, 6_000), (1, 1_000), (1, 2_000)] {
            frontier.offer(&offer(number, Some(time), Rest::More), NOW);
        }
        let admitted: Vec<_> = frontier.admit(NOW).iter().map(|it| it.partition.number).collect();
        assert_eq!(admitted, [0, 1, 1]);
        assert_eq!(frontier.lowest(NOW), Some((1_900, "p1")));
    }

    #[test]
    fn an_empty_partition_holds_up_old_data_for_ten_seconds_and_live_data_not_at_all() {
        for (time, wait) in [(5_000, 10_000), (NOW - 5, 0)] {
            let mut frontier = two_partitions();
            frontier.offer(&offer(0, Some(time), Rest::More), NOW);
            frontier.offer(&offer(1, None, Rest::CaughtUp), NOW);
            frontier.admit(NOW);
            assert_eq!(frontier.lowest(NOW).unwrap().0 < 0, wait > 0);
            frontier.offer(&offer(1, None, Rest::CaughtUp), NOW + wait);
            assert_eq!(frontier.lowest(NOW + wait), Some((time - 100, "p0")));
        }
    }

    #[test]
    fn producers_get_time_to_reconnect_after_an_outage() {
        let mut frontier = two_partitions();
        frontier.offer(&offer(0, Some(NOW), Rest::More), NOW);
        frontier.admit(NOW);
        let mut both = |rest, time| {
            [0, 1].into_iter().for_each(|number| frontier.offer(&offer(number, None, rest), time));
            (frontier.lowest(time).unwrap().0 > NOW, frontier.silent_for(10_000, time).is_some())
        };
        assert_eq!(both(Rest::More, NOW), (false, false));
        assert_eq!(both(Rest::More, NOW + 30_000), (false, true));
        assert_eq!(both(Rest::CaughtUp, NOW + 30_000), (false, false));
        assert_eq!(both(Rest::CaughtUp, NOW + 39_000), (false, false));
        assert_eq!(both(Rest::CaughtUp, NOW + 40_000), (true, false));
    }

    #[test]
    fn a_pause_between_batches_releases_events_but_fires_no_timers() {
        let mut frontier = two_partitions();
        frontier.tracks.values_mut().for_each(|track| track.pause = 60_000);
        frontier.offer(&offer(0, Some(NOW), Rest::CaughtUp), NOW);
        frontier.offer(&offer(1, None, Rest::CaughtUp), NOW);
        frontier.admit(NOW);
        for (after, watermark) in [(59_000, NOW), (60_000, NOW + 59_900)] {
            [0, 1]
                .into_iter()
                .for_each(|it| frontier.offer(&offer(it, None, Rest::CaughtUp), NOW + after));
            assert_eq!(frontier.lowest(NOW + after).unwrap().0, watermark);
        }
    }

    /// SR-3.
    #[test]
    fn time_follows_the_clock_only_while_all_readers_confirm_that_nothing_comes() {
        let mut frontier = two_partitions();
        frontier.offer(&offer(0, Some(NOW - 3_000), Rest::CaughtUp), NOW);
        frontier.admit(NOW);
        let delayed = Offer { seen_at: NOW + 500, ..offer(0, None, Rest::CaughtUp) };
        frontier.offer(&delayed, NOW + 9_000);
        frontier.offer(&offer(1, None, Rest::CaughtUp), NOW + 9_000);
        assert_eq!(frontier.lowest(NOW + 9_000), Some((NOW - 2_600, "p0")));
        frontier.offer(&offer(0, None, Rest::More), NOW + 9_000);
        assert_eq!(frontier.lowest(NOW + 9_000), Some((NOW - 3_100, "p0")));
    }
}
