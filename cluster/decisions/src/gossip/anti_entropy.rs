//! Anti-entropy: nodes compare their tables of members, to repair missed updates and to inform new
//! nodes.
//!
//! One side sends a checksum for each bucket of members. The other answers with its updates for the
//! buckets that differ, as many as fit into one frame, and receives what it lacks in those. As long
//! as there is more, the first side asks again. Equal tables cost only the checksums. What is
//! learnt in this way is not broadcast, since the others compare too. A node that may itself be in
//! error does not take part (see `declared_dead`).

use super::member::State;
use super::message::{Body, FRAME_BYTES_MAX, Frame, Status, UPDATES_MAX, Update};
use super::profile::ProfileId;
use super::swim::Swim;
use super::table::BUCKETS;
use super::{Output, Peer};
use crate::machine::Time;

/// An answer takes no further bucket beyond so many bytes or updates: half of what a frame holds.
const ANSWER_BYTES_MAX: usize = FRAME_BYTES_MAX / 2;
const ANSWER_UPDATES_MAX: usize = UPDATES_MAX / 2;
/// In a large cluster, a node compares in one of this many periods, except after a change.
const QUIET_PERIODS: u32 = 10;
/// The same while the table keeps changing: many buckets differ then, and all would be sent.
const CHANGING_PERIODS: u32 = 60;
/// The number of periods in a row in which it compares after a change.
const REPAIR_PERIODS: u32 = 3;

/// Decides in which periods a node of a large cluster compares its table. While updates are being
/// broadcast, tables differ anyway; the moment to look for missed ones is right afterwards.
#[derive(Debug, Default)]
pub(super) struct ComparisonPace {
    checksum: u32,
    repairs_left: u32,
    skipped: u32,
}

impl ComparisonPace {
    fn is_due(&mut self, sums: &[u32], is_broadcasting: bool, is_wave: bool) -> bool {
        let checksum = sums.iter().fold(0, |all, sum| all ^ sum);
        let has_changed = std::mem::replace(&mut self.checksum, checksum) != checksum;
        if has_changed {
            self.repairs_left = REPAIR_PERIODS;
        }
        self.skipped += 1;
        let is_due = if has_changed || is_wave {
            self.skipped >= CHANGING_PERIODS
        } else {
            self.skipped >= QUIET_PERIODS || (self.repairs_left > 0 && !is_broadcasting)
        };
        if is_due {
            (self.skipped, self.repairs_left) = (0, self.repairs_left.saturating_sub(1));
        }
        is_due
    }
}

impl<P: Peer> Swim<P> {
    /// Compares with one heard neighbour of each side.
    pub(super) fn start_comparison(&mut self, now: Time, out: &mut Vec<Output<P>>) {
        if self.is_smaller_side(now) {
            return;
        }
        let (is_broadcasting, is_wave) = (!self.broadcasts.is_empty(), self.wave.is_active(now));
        let is_paced = self.is_large() && self.complete;
        if is_paced && !self.pace.is_due(self.table.sums(), is_broadcasting, is_wave) {
            return;
        }
        let near = self.sample_near(1);
        let far = self.sample_far(1);
        for to in near.into_iter().chain(far) {
            self.send_sums(to, out);
        }
    }

    pub(super) fn send_sums(&self, to: P, out: &mut Vec<Output<P>>) {
        let body = Body::<P>::Sums(self.table.sums().to_vec());
        out.push(Output::Send { to, bytes: Frame { updates: Vec::new(), body }.encode() });
    }

    /// Answers sums with the updates in the buckets that differ.
    pub(super) fn answer_sums(&self, now: Time, to: P, theirs: &[u32], out: &mut Vec<Output<P>>) {
        if self.is_smaller_side(now) || self.withholds_view_from(to) {
            return;
        }
        let mut updates = Vec::new();
        let (mut buckets, mut bytes, mut more) = (0u64, 0, false);
        let differ = (0..BUCKETS).filter(|&at| theirs.get(at) != self.table.sums().get(at));
        for bucket in differ {
            let keys = self.table.bucket(bucket).iter();
            let about: Vec<_> = keys.flat_map(|key| self.updates_about(*key)).collect();
            bytes += about.iter().map(Update::size).sum::<usize>();
            more = !updates.is_empty()
                && (bytes > ANSWER_BYTES_MAX || updates.len() > ANSWER_UPDATES_MAX);
            if more {
                break;
            }
            buckets |= 1 << bucket;
            updates.extend(about);
        }
        let body = Body::Compared { buckets, more, answer: buckets != 0 };
        out.push(Output::Send { to, bytes: Frame { updates, body }.encode() });
    }

    /// The updates of this node that are newer than `theirs`, in those buckets. Must be called
    /// before `theirs` are applied.
    pub(super) fn updates_missing_in(&self, theirs: &[Update<P>], buckets: u64) -> Vec<Update<P>> {
        let mut ranks: Vec<_> =
            theirs.iter().filter_map(|c| Some((c.key, c.boot, rank(c)?))).collect();
        ranks.sort_unstable_by_key(|(key, ..)| *key);
        let mut better = Vec::new();
        let mut bytes = 0;
        for bucket in (0..BUCKETS).filter(|bucket| buckets & (1 << bucket) != 0) {
            for &key in self.table.bucket(bucket) {
                let Some(member) = self.table.get(key) else { continue };
                let known = ranks.binary_search_by_key(&key, |(key, ..)| *key);
                let known = known.ok().and_then(|at| ranks.get(at));
                let address = self.table.address(member);
                let mine = (member.boot(), standing(member.state, address, member.profile));
                if known.is_some_and(|&(_, boot, rank)| mine <= (boot, rank)) {
                    continue;
                }
                let about = self.updates_about(key);
                bytes += about.iter().map(Update::size).sum::<usize>();
                if bytes > ANSWER_BYTES_MAX || better.len() > ANSWER_UPDATES_MAX {
                    return better;
                }
                better.extend(about);
            }
        }
        better
    }

    /// Continues a comparison after the updates of an answer were applied.
    pub(super) fn compared(
        &mut self,
        now: Time,
        from: P,
        better: Vec<Update<P>>,
        more: bool,
        out: &mut Vec<Output<P>>,
    ) {
        if !better.is_empty() && !self.is_smaller_side(now) && !self.withholds_view_from(from) {
            let body = Body::Compared { buckets: 0, more: false, answer: false };
            out.push(Output::Send { to: from, bytes: Frame { updates: better, body }.encode() });
        }
        if more {
            self.send_sums(from, out);
        } else if !self.complete {
            self.complete = true;
            self.dial_neighbours(now, out);
        }
    }
}

/// The rank of a status: a higher one replaces a lower one.
fn standing(state: State, address: &str, profile: ProfileId) -> (u8, ProfileId) {
    match state {
        State::Left => (3, ProfileId::default()),
        State::Dead => (2, ProfileId::default()),
        _ => (u8::from(!address.is_empty()), profile),
    }
}

fn rank<P>(update: &Update<P>) -> Option<(u8, ProfileId)> {
    match &update.status {
        Status::Alive { address, profile, .. } => Some(standing(State::Alive, address, *profile)),
        Status::Dead => Some(standing(State::Dead, "", ProfileId::default())),
        Status::Left => Some(standing(State::Left, "", ProfileId::default())),
        Status::Suspect { .. } => None,
    }
}
