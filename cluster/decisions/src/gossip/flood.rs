//! Floods the news of deaths through a large cluster.
//!
//! Random gossip would deliver each death to each member eight times, just when the cluster is busy
//! with the failure. Instead, the *leader* of a section, its first responsive speaker, sends it once
//! to its members and to the leaders of the adjacent sections. In case a leader has failed too, all
//! members repeat the news in their next few probes.

use super::message::{Body, Frame, Update};
use super::swim::Swim;
use super::{Output, Peer};
use crate::machine::Time;

/// After a batch, further deaths are collected for this many gossip periods.
const FAR_PAUSE: u32 = 3;
const NEAR_PAUSE: u32 = 5;
/// The number of other frames on which a death is piggybacked.
const REPEATS: u8 = 3;
const DEATHS_PER_FRAME_MAX: usize = 256;

/// The deaths that this node has yet to pass on.
#[derive(Debug)]
pub(super) struct Flood<P> {
    near: Batch<P>,
    far: Batch<P>,
    /// Each with the number of repeats that are left.
    repeats: Vec<(Update<P>, u8)>,
}

#[derive(Debug)]
struct Batch<P> {
    deaths: Vec<Update<P>>,
    not_before: Time,
}

impl<P: Peer> Flood<P> {
    pub(super) fn new() -> Self {
        let batch = || Batch { deaths: Vec::new(), not_before: Time(0) };
        Self { near: batch(), far: batch(), repeats: Vec::new() }
    }

    pub(super) fn has_repeats(&self) -> bool {
        !self.repeats.is_empty()
    }

    /// Adds recent deaths to the updates of a frame.
    pub(super) fn piggyback(&mut self, updates: &mut Vec<Update<P>>) {
        for (death, left) in self.repeats.iter_mut().take(DEATHS_PER_FRAME_MAX) {
            updates.push(death.clone());
            *left -= 1;
        }
        self.repeats.retain(|(_, left)| *left > 0);
    }

    pub(super) fn next_timer(&self) -> Time {
        self.near.due().min(self.far.due())
    }
}

impl<P> Batch<P> {
    fn due(&self) -> Time {
        if self.deaths.is_empty() { Time(u64::MAX) } else { self.not_before }
    }

    fn take_if_due(&mut self, now: Time, next: Time) -> Option<Vec<Update<P>>> {
        (now >= self.due()).then(|| {
            self.not_before = next;
            std::mem::take(&mut self.deaths)
        })
    }
}

impl<P: Peer> Swim<P> {
    /// Queues a death. Beyond the limit, it is left to anti-entropy.
    pub(super) fn flood(&mut self, death: Update<P>) {
        if self.flood.repeats.len().max(self.flood.near.deaths.len()) >= self.config.members_max {
            return;
        }
        if self.is_leader() {
            self.flood.near.deaths.push(death.clone());
            self.flood.far.deaths.push(death.clone());
        }
        self.flood.repeats.push((death, REPEATS));
    }

    /// Drops the news from a comparison of tables. A leader passes the deaths among it to its section,
    /// since it will not take them for news when the flood arrives.
    pub(super) fn flood_compared_deaths(&mut self) {
        let news = std::mem::take(&mut self.unsent);
        if self.is_large() && self.complete && self.is_leader() {
            let room = self.config.members_max.saturating_sub(self.flood.near.deaths.len());
            self.flood.near.deaths.extend(news.into_iter().filter(Update::is_death).take(room));
        }
    }

    pub(super) fn run_flood(&mut self, now: Time, out: &mut Vec<Output<P>>) {
        let period = self.config.gossip_period;
        if let Some(deaths) = self.flood.far.take_if_due(now, now.after(period * FAR_PAUSE)) {
            let sections = self.neighbours.adjacent().iter();
            let leaders: Vec<P> =
                sections.filter_map(|speakers| self.leader_among(speakers)).collect();
            self.send_deaths(&deaths, &leaders, out);
        }
        if let Some(deaths) = self.flood.near.take_if_due(now, now.after(period * NEAR_PAUSE)) {
            self.send_deaths(&deaths, self.neighbours.near(), out);
        }
    }

    fn is_leader(&self) -> bool {
        self.leader_among(self.neighbours.speakers()) == Some(self.me)
    }

    fn leader_among(&self, speakers: &[P]) -> Option<P> {
        speakers.iter().copied().find(|key| *key == self.me || self.is_responsive(*key))
    }

    fn send_deaths(&self, deaths: &[Update<P>], members: &[P], out: &mut Vec<Output<P>>) {
        let may_know = |key: &&P| self.is_connected(**key) && !self.withholds_view_from(**key);
        for deaths in deaths.chunks(DEATHS_PER_FRAME_MAX) {
            let bytes = Frame { updates: deaths.to_vec(), body: Body::Updates }.encode();
            let send = |&to| Output::Send { to, bytes: bytes.clone() };
            out.extend(members.iter().filter(may_know).map(send));
        }
    }
}
