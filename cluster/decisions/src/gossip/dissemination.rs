//! Decides which neighbours receive which updates, and when (see `broadcasts`).

use super::broadcasts::{LARGE_UPDATE_BYTES_MAX, Side, UPDATE_BYTES_MAX};
use super::message::{Body, Frame, Update};
use super::swim::Swim;
use super::{Output, Peer};
use crate::machine::Time;

/// How often an update is sent within a small section: two rounds with the default fanout.
const SECTION_SENDS: u32 = 6;

impl<P: Peer> Swim<P> {
    /// Broadcasts an update. New and dead members are announced everywhere, other updates only to
    /// the neighbours of the member (GS-3).
    pub(super) fn spread(&mut self, update: Update<P>, everywhere: bool) {
        // Only joins may wait for the next probe (see `wave`).
        if !update.is_join() && std::mem::take(&mut self.is_gossip_postponed) {
            self.gossip_at = Time(0);
        }
        let speaker = !self.neighbours.far().is_empty();
        let key = update.key;
        let near = everywhere || key == self.me || self.neighbours.contains(key);
        let by_speakers = self.neighbours.is_far(key) || self.neighbours.speakers().contains(&key);
        let far = speaker && (everywhere || by_speakers);
        match (near, far) {
            (true, true) => self.broadcasts.add(update, &[Side::Near, Side::Far]),
            (true, false) => self.broadcasts.add(update, &[Side::Near]),
            (false, true) => self.broadcasts.add(update, &[Side::Far]),
            (false, false) => self.broadcasts.add(update, &[]),
        }
    }

    /// The updates to pass on that are for `to`.
    pub(super) fn updates_for(&mut self, to: P) -> Vec<Update<P>> {
        if self.withholds_view_from(to) {
            return Vec::new();
        }
        let side = if self.neighbours.is_far(to) { Side::Far } else { Side::Near };
        let told_max = match side {
            Side::Near if self.is_large() => SECTION_SENDS,
            _ => 4 * ((self.group_size(to) + 1) as f64).log10().ceil() as u32,
        };
        let bytes_max = if self.is_large() { LARGE_UPDATE_BYTES_MAX } else { UPDATE_BYTES_MAX };
        self.broadcasts.take(side, told_max, bytes_max)
    }

    /// Sends `body`, with updates to pass on, over the open connection.
    pub(super) fn send(&mut self, to: P, body: Body<P>, out: &mut Vec<Output<P>>) {
        let updates = self.updates_for(to);
        out.push(Output::Send { to, bytes: Frame { updates, body }.encode() });
    }

    /// Sends one round of updates, and schedules the next.
    pub(super) fn gossip(&mut self, now: Time, out: &mut Vec<Output<P>>) {
        // News needs many hops in a large cluster, so the first round after a quiet time is immediate.
        if self.is_large() && self.broadcasts.is_empty() {
            return;
        }
        self.is_gossip_postponed = self.wave.is_active(now) && self.broadcasts.has_only_joins();
        if self.is_gossip_postponed {
            self.gossip_at = self.probes.at;
            return self.gossip_to(Side::Far, 1, out);
        }
        self.gossip_at = now.after(self.config.gossip_period);
        self.gossip_to(Side::Near, self.config.fanout, out);
        self.gossip_to(Side::Far, self.config.fanout, out);
    }

    fn gossip_to(&mut self, side: Side, fanout: usize, out: &mut Vec<Output<P>>) {
        if !self.broadcasts.has_updates_for(side) {
            return;
        }
        let all = if side == Side::Near { self.neighbours.near() } else { self.neighbours.far() };
        if all.is_empty() {
            return self.broadcasts.skip(side);
        }
        let connected = all.iter().copied().filter(|key| self.is_connected(*key)).collect();
        for to in self.sample(connected, fanout) {
            if self.broadcasts.has_updates_for(side) {
                self.send(to, Body::Updates, out);
            }
        }
    }
}
