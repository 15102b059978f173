//! Counts the members on this node's side of a partition, in a full mesh. `reach` estimates the same
//! for a large cluster.
//!
//! The table overstates a side: a node that is cut off probes slowly, and takes long to find all that
//! are missing. So it pings every member when a verdict is near, and counts the members that answer. A
//! verdict of a minority keeps that count, because the sides mix when the partition heals. If that does not
//! settle a dispute in time, the present count decides.

use std::collections::BTreeSet;

use super::connection::Connection;
use super::hearsay::IN_DOUBT_FOR;
use super::member::State;
use super::message::{Body, plain};
use super::swim::Swim;
use super::{Output, Peer};
use crate::machine::{SharedMap, Time};

/// What a side adds to its size against a member that it has retired. No cluster is this large.
pub(super) const RETIREMENT_WEIGHT: u32 = 1 << 30;

#[derive(Debug)]
pub(super) struct SideCount<P> {
    /// The earliest time of the next pings.
    ping_at: Time,
    /// The smallest count during the latest suspicions, or `u32::MAX` if none was a minority.
    smallest: Option<u32>,
    kept_until: Time,
    /// That count for each dead member, at the time of its death.
    pub(super) verdicts: SharedMap<P, u32>,
    /// The dead members whose death a majority has confirmed.
    pub(super) retired: BTreeSet<P>,
    /// The members that give no side any weight, possibly with this node.
    pub(super) visitors: BTreeSet<P>,
}

impl<P> SideCount<P> {
    pub(super) fn new() -> Self {
        Self {
            ping_at: Time(0),
            smallest: None,
            kept_until: Time(0),
            verdicts: SharedMap::new(),
            retired: BTreeSet::new(),
            visitors: BTreeSet::new(),
        }
    }

    /// Forgets a member that has restarted, or has been dropped from the table.
    pub(super) fn forget(&mut self, key: P)
    where
        P: Peer,
    {
        self.verdicts.remove(&key);
        self.retired.remove(&key);
        self.visitors.remove(&key);
    }
}

impl<P: Peer> Swim<P> {
    /// The weight of this node's side in a dispute with `peer`. A side that has retired the peer may have served as the
    /// majority, so it must remain even if it has shrunk since.
    pub(super) fn side_against(&self, now: Time, peer: P) -> u32 {
        let weight = if self.side.retired.contains(&peer) { RETIREMENT_WEIGHT } else { 0 };
        self.size_against(now, peer).saturating_add(weight)
    }

    fn size_against(&self, now: Time, peer: P) -> u32 {
        if self.is_large() || self.reach.is_some() {
            return self.estimated_side();
        }
        // A new node may have taken the verdict from either side, and loses little by a restart.
        let is_hearsay = self.is_newcomer(now) && self.considers_dead(peer);
        let at_verdict = self.side.verdicts.get(&peer).copied().or_else(|| is_hearsay.then_some(1));
        // A node that was alone at its verdict ties with a lone peer, whose one report cannot end it.
        // So a long dispute uses the present count.
        let at_verdict = at_verdict.filter(|_| !self.has_long_dispute(now, peer));
        self.count_side(now).min(at_verdict.unwrap_or(u32::MAX))
    }

    /// Whether at least half of the residents that are not retired are dead.
    pub(super) fn lacks_majority(&self) -> bool {
        let dead = self.table.iter().filter(|(_, member)| member.state == State::Dead);
        let counts = |key: P| !self.is_visitor(key) && !self.side.retired.contains(&key);
        dead.filter(|(key, _)| counts(*key)).count() >= self.resident_count()
    }

    pub(super) fn is_visitor(&self, key: P) -> bool {
        self.side.visitors.contains(&key)
    }

    pub(super) fn resident_count(&self) -> usize {
        let lives = |key: &&P| self.table.get(**key).is_some_and(|it| !it.state.is_gone());
        self.living_count() - self.side.visitors.iter().filter(lives).count()
    }

    pub(super) fn watch_side(&mut self, now: Time, out: &mut Vec<Output<P>>) {
        if !self.is_large() && self.suspicions.values().any(|each| each.is_old(now)) {
            self.ping_side(now, out);
            let count = self.count_side(now);
            let limit = if 2 * (count as usize) < self.resident_count() { count } else { u32::MAX };
            self.side.smallest = Some(self.side.smallest.map_or(limit, |it| it.min(limit)));
            self.side.kept_until = now.after(IN_DOUBT_FOR);
        } else if now >= self.side.kept_until {
            self.side.smallest = None;
        }
    }

    pub(super) fn note_verdict(&mut self, key: P) {
        if let Some(size) = self.side.smallest {
            self.side.verdicts.insert(key, size);
        }
    }

    /// Pings the peers that have not just been heard, at most once in the time of a suspicion.
    pub(super) fn ping_side(&mut self, now: Time, out: &mut Vec<Output<P>>) {
        if self.is_large() || now < self.side.ping_at {
            return;
        }
        self.side.ping_at = now.after(self.config.probe_period * self.config.suspicion_multiplier);
        for (key, connection) in self.connections.iter_mut() {
            if now.since(connection.heard) >= self.config.probe_timeout {
                connection.answer_due.get_or_insert_with(|| now.after(self.config.probe_timeout));
                // No probe has this nonce; any frame counts as an answer.
                out.push(plain(*key, Body::Ping { nonce: 0 }));
            }
        }
    }

    /// This node and the living members that answer it and have not declared it dead, without visitors.
    pub(super) fn count_side(&self, now: Time) -> u32 {
        let is_on_side = |(key, connection): &(&P, &Connection)| {
            connection.answer_due.is_none_or(|due| now < due)
                && self.table.get(**key).is_some_and(|member| member.lives(connection.boot))
                && !self.is_accused_by(now, **key)
                && !self.is_visitor(**key)
        };
        u32::from(!self.is_visitor(self.me))
            + self.connections.iter().filter(is_on_side).count() as u32
    }
}
