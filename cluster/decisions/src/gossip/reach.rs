//! Estimates how much of a large cluster this node can reach, before it declares a silent member dead.
//!
//! A section is too small to show on which side of a partition it is, and the verdicts of the
//! smaller side would end healthy nodes once the partition heals. So the node contacts random
//! members, and the fewer of them answer, the longer its verdicts wait.
//!
//! Invariant **GH-1**: the larger side of a partition declares the smaller one dead first, and
//! counts as larger when they meet again, unless their sizes are close.

use std::collections::BTreeSet;
use std::time::Duration;

use super::message::{Body, plain};
use super::swim::Swim;
use super::{Output, Peer};
use crate::machine::Time;

const SAMPLE_SIZE: usize = 24;
/// Later answers do not count: the partition may have healed in the meantime.
const ANSWER_WITHIN: Duration = Duration::from_secs(4);
/// From this share of answers on, verdicts do not wait.
const CLEAR_MAJORITY: f64 = 2.0 / 3.0;
/// How long verdicts wait if there is no answer at all.
const DELAY_MAX: Duration = Duration::from_secs(120);
/// How long the result is kept after the last suspicion, and how long if verdicts were made in spite of it.
const KEPT: Duration = Duration::from_secs(10);
const KEPT_IN_MINORITY: Duration = Duration::from_secs(600);
/// A partition that has healed fences its minority within this time.
const FENCED_WITHIN: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Reach<P> {
    started: Time,
    /// How long the clock has been halted since then.
    halted: Duration,
    kept_until: Time,
    /// The number of living residents at the start.
    living: usize,
    asked: usize,
    silent: BTreeSet<P>,
}

impl<P> Reach<P> {
    fn share(&self) -> f64 {
        1.0 - self.silent.len() as f64 / self.asked.max(1) as f64
    }

    fn is_minority(&self) -> bool {
        2 * self.silent.len() > self.asked
    }
}

impl<P: Peer> Swim<P> {
    pub(super) fn check_reach(&mut self, now: Time, out: &mut Vec<Output<P>>) {
        if self.suspicions.is_empty() {
            self.reach.take_if(|reach| now >= reach.kept_until);
            return;
        }
        let has_waited = now >= self.verdicts_from();
        if let Some(reach) = &mut self.reach {
            let kept = if has_waited && reach.is_minority() { KEPT_IN_MINORITY } else { KEPT };
            reach.kept_until = now.after(kept);
        } else if self.is_large() && self.expects_verdict(now) {
            // Not earlier: if the cause is overload, these connections would add to it.
            self.contact_random_members(now, out);
        }
    }

    /// Records that a member, or at least its host, has answered.
    pub(super) fn reached(&mut self, now: Time, key: P) {
        if let Some(reach) = &mut self.reach
            && now.since(reach.started) < ANSWER_WITHIN
        {
            reach.silent.remove(&key);
        }
    }

    /// Verdicts wait in real time, or an overloaded majority could decide after the minority (GH-1).
    pub(super) fn count_halt(&mut self, halt: Duration) {
        if let Some(reach) = &mut self.reach {
            reach.halted += halt;
        }
    }

    /// The earliest time at which a silent member may be declared dead.
    pub(super) fn verdicts_from(&self) -> Time {
        self.reach.as_ref().map_or(Time(0), |reach| {
            let missing = (1.0 - reach.share() / CLEAR_MAJORITY).max(0.0);
            reach.started.after(DELAY_MAX.mul_f64(missing).saturating_sub(reach.halted))
        })
    }

    /// The number of residents on this side of a partition. The table alone would overstate a minority,
    /// since only neighbours are declared dead.
    pub(super) fn estimated_side(&self) -> u32 {
        let minority = self.reach.as_ref().filter(|reach| reach.is_minority());
        let estimate =
            minority.map_or(u32::MAX, |reach| (reach.living as f64 * reach.share()) as u32);
        estimate.min(self.resident_count() as u32)
    }

    /// Whether this node keeps its view from `peer` for now. A new connection may mean that the
    /// partition has healed, and a restarted node would carry the minority's verdicts to the other side.
    pub(super) fn withholds_view_from(&self, peer: P) -> bool {
        self.reach.as_ref().is_some_and(Reach::is_minority)
            && self
                .connections
                .get(&peer)
                .is_some_and(|link| link.heard.since(link.opened) < FENCED_WITHIN)
    }

    fn contact_random_members(&mut self, now: Time, out: &mut Vec<Output<P>>) {
        let living = self.table.lives_in(&self.table.whole()).map(|(key, _)| key);
        let others = living.filter(|key| *key != self.me && !self.is_visitor(*key)).collect();
        let mut silent = BTreeSet::new();
        for key in self.sample(others, SAMPLE_SIZE) {
            if self.is_connected(key) {
                // No probe has this nonce; any frame counts as an answer.
                out.push(plain(key, Body::Ping { nonce: 0 }));
            } else if !self.dial(now, key, out) {
                continue;
            }
            silent.insert(key);
        }
        let (living, asked) = (self.resident_count(), silent.len());
        let (halted, kept_until) = (Duration::ZERO, now.after(KEPT));
        self.reach = Some(Reach { started: now, halted, kept_until, living, asked, silent });
    }
}
