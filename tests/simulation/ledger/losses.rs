//! Decides whether the loss of an answered entry was reported.
//!
//! An error counts only if it names the tree or the kind, describes the sort of loss that has happened, and was logged
//! at the time of that loss. So a report that an account starts empty does not excuse one that lacks its last entries.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::logs::Line;
use super::{Booking, Call, Entry, Place, TREE};

/// How long after the first call to an empty account its node may report the loss.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(10);

const KEYS_START_EMPTY: &str = "start with empty state";
const KEY_IS_DUPLICATE: &str = "the last checkpoint of a key is lost";
pub(crate) const KEYS_WERE_APART: &str = "have served keys apart from each other";
const TREE_IS_LOST: &str = "lost its state";
const TREE_IS_DUPLICATE: &str = "an older tree of this name";
const NODE_IS_FENCED: &str = "other nodes declared this node dead";

/// All that a run has recorded.
pub(super) struct History<'a> {
    pub(super) calls: &'a [Call],
    pub(super) bookings: &'a BTreeMap<Entry, Booking>,
    pub(super) logs: &'a [Line],
    pub(super) keys_wait: bool,
}

impl History<'_> {
    /// Whether an account that has the entries `kept` may lack the entry `lost`.
    pub(super) fn explains_loss(&self, lost: Entry, kept: &[Entry]) -> bool {
        let booking = self.bookings[&lost];
        if booking.origin != kept[0] {
            let mut origins = [booking.origin, kept[0]];
            origins.sort_by_key(|entry| self.bookings[entry].time);
            if self.explains_empty_start(origins[0], origins[1]) || !self.has_witness(lost, kept) {
                return true;
            }
        }
        // A side that steps down loses the last entries that it has booked, and no others.
        let is_later_here = |it: &Entry| *it > lost && self.bookings[it].machine == booking.machine;
        let is_among_last = !kept.iter().any(is_later_here);
        match self.call(lost).place {
            Place::Key(_) => !self.keys_wait && self.was_on_losing_side(lost, is_among_last),
            Place::Child(_) => {
                // A root that is cut off can go on after the other side has replaced it and reported that.
                let split = self.last_time_in_one_piece(booking.time).filter(|_| is_among_last);
                self.tree_reports(TREE_IS_LOST).any(|it| it.time >= split.unwrap_or(booking.time))
            }
        }
    }

    /// Whether it was reported that the entry `later` has met an empty account, although `earlier` was booked.
    fn explains_empty_start(&self, earlier: Entry, later: Entry) -> bool {
        let (since, start) = (self.bookings[&earlier].time, self.bookings[&later]);
        let is_in_time = |line: &Line| {
            let is_related = line.time >= since || line.machine == Some(start.machine);
            is_related && line.time <= start.time + REPORT_DELAY_MAX
        };
        match self.call(later).place {
            Place::Key(key) => {
                // Without `Wait`, a host that has begun alone finds out when it meets the others.
                let names_key = |line: &Line| line.text.contains(&format!("key=\"{key}\""));
                let mut conflicts = self.reports(KEY_IS_DUPLICATE).filter(|it| names_key(it));
                self.key_reports(KEYS_START_EMPTY).any(is_in_time)
                    || self.key_reports(KEYS_WERE_APART).any(|it| it.time >= start.time)
                    || (!self.keys_wait && conflicts.any(|it| it.time >= start.time))
            }
            Place::Child(_) => {
                self.tree_reports(TREE_IS_LOST).any(is_in_time)
                    || self.tree_reports(TREE_IS_DUPLICATE).any(|it| it.time >= start.time)
            }
        }
    }

    /// Whether a node that has seen the lost entry has also seen a later one. If all have ended or were fenced before that,
    /// none could report the loss.
    fn has_witness(&self, lost: Entry, kept: &[Entry]) -> bool {
        let later = kept.iter().filter(|entry| **entry > lost);
        let mut witnesses = later.flat_map(|entry| &self.call(*entry).witnesses);
        witnesses.any(|node| self.call(lost).witnesses.contains(node))
    }

    /// Returns when the last entry up to this time was booked while no node took another one for dead.
    fn last_time_in_one_piece(&self, until: Instant) -> Option<Instant> {
        let whole = self.bookings.iter().filter(|(entry, _)| !self.call(**entry).was_split);
        whole.map(|(_, booking)| booking.time).filter(|time| *time <= until).max()
    }

    /// Without `Wait`, both sides of a partition serve all keys, and the side that is fenced loses its changes. One that
    /// is killed first has reported that it is cut off. A side with both copies of a key needs no verdict to go on.
    fn was_on_losing_side(&self, lost: Entry, is_among_last: bool) -> bool {
        let Booking { time, machine, .. } = self.bookings[&lost];
        let is_own = |line: &Line| line.machine == Some(machine);
        let fences = Vec::from_iter(self.reports(NODE_IS_FENCED).filter(|it| it.time >= time));
        if self.call(lost).was_split {
            !fences.is_empty() || self.key_reports(KEYS_START_EMPTY).any(is_own)
        } else {
            is_among_last && fences.len() >= 2 && fences.into_iter().any(is_own)
        }
    }

    fn key_reports(&self, words: &'static str) -> impl Iterator<Item = &Line> {
        self.reports(words).filter(|it| it.text.contains("kind=\"test.account\""))
    }

    fn tree_reports(&self, words: &'static str) -> impl Iterator<Item = &Line> {
        self.reports(words).filter(|it| it.text.contains(&format!("tree={TREE:?}")))
    }

    fn reports(&self, words: &'static str) -> impl Iterator<Item = &Line> {
        self.logs.iter().filter(move |line| line.text.contains(words))
    }

    fn call(&self, entry: Entry) -> &Call {
        &self.calls[entry as usize]
    }
}
