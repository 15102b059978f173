//! What happens when other members declare this node dead.
//!
//! A single member may be in error, for example because it joined on the smaller side of a
//! partition. So a node accepts that it was declared dead only if a majority of its connected peers
//! say so, or if two peers of a larger side keep saying so, or one if this node is alone; in a large
//! cluster, three reports are enough. If a peer repeats it after the others had time to confirm, that
//! peer is declared dead instead, because its decision cannot be withdrawn.
//!
//! Visitors have no vote in this, unless they are all that the node is connected to.
//!
//! Until this is settled, errors of the smaller side of a partition must not spread (see `hearsay`).
//! So a node that a larger side has declared dead does not send its table. This applies for a limited
//! time, so that a lying peer cannot suppress real deaths for long.

use std::time::Duration;

use super::hearsay::IN_DOUBT_FOR;
use super::member::State;
use super::message::{Body, Frame, Status, Update};
use super::side::RETIREMENT_WEIGHT;
use super::swim::Swim;
use super::{Event, Output, Peer};
use crate::machine::Time;

/// In a large cluster this many reports are sufficient, whatever the other peers report.
const ACCUSERS_MAX: usize = 3;
/// How long a report counts.
const REPORT_TTL: Duration = Duration::from_millis(10_000);
/// Time for other peers to confirm a report. If the node is really dead to them, they do so within
/// a second or two.
const CONFIRMED_WITHIN: Duration = Duration::from_millis(3_000);
/// Which side is larger counts after this time, in which both have counted their members.
const SETTLED_AFTER: Duration = Duration::from_millis(1_500);

/// The report of a peer that has declared this node dead.
#[derive(Clone, Copy, Debug)]
pub(super) struct DeathReport {
    boot: u64,
    /// The times of its first and its last report.
    since: Time,
    said: Time,
    /// Whether its side is larger than that of this node, and since when that has not changed.
    is_larger: bool,
    compared: Time,
    /// Whether its side has retired this node.
    has_retired: bool,
    /// Whether it has reported a side of no members, as visitors do.
    is_weightless: bool,
}

impl DeathReport {
    fn is_settled(&self) -> bool {
        self.said.since(self.compared) >= SETTLED_AFTER
    }
}

impl<P: Peer> Swim<P> {
    /// Whether an update says that this boot of this node has ended.
    fn is_end_of_mine(&self, update: &Update<P>) -> bool {
        let ends = match update.status {
            Status::Dead | Status::Left => update.boot >= self.boot,
            Status::Alive { .. } | Status::Suspect { .. } => update.boot > self.boot,
        };
        update.key == self.me && ends
    }

    /// Handles an update from a living peer.
    pub(super) fn receive_update(
        &mut self,
        now: Time,
        from: P,
        update: Update<P>,
        out: &mut Vec<Output<P>>,
    ) {
        if self.is_end_of_mine(&update) {
            return self.declared_dead(now, from, (update.boot, None), out);
        }
        if self.doubts(now, from, &update) {
            return self.verify(now, update.key, out);
        }
        let doubts_me = update.key == self.me && matches!(update.status, Status::Suspect { .. });
        self.apply(now, update, out);
        if doubts_me {
            // This peer may not have received the refutation.
            let updates = self.updates_about(self.me);
            out.push(Output::Send {
                to: from,
                bytes: Frame { updates, body: Body::Updates }.encode(),
            });
        }
    }

    /// Handles the report of a peer that has declared this node dead (G-5). If both nodes have
    /// declared each other dead, as after a partition, the side with fewer living members accepts
    /// it; if both have the same number, the one with the larger key.
    pub(super) fn declared_dead(
        &mut self,
        now: Time,
        from: P,
        (boot, alive): (u64, Option<u32>),
        out: &mut Vec<Output<P>>,
    ) {
        if boot < self.boot {
            return;
        }
        let Some(report) = self.note_report(now, from, alive) else { return };
        self.ping_side(now, out);
        if report.since == now && !self.is_large() {
            self.dial_dead_members(now, out);
        }
        if self.is_over(now) {
            out.push(Output::Event(Event::SelfDeclaredDead { boot }));
        } else if self.considers_dead(from) {
            if !report.is_larger && report.is_settled() && !self.is_large() {
                // The peer has not given in, so members must have missed or doubted its death.
                self.unsent.extend(self.updates_about(from));
            }
        } else if now.since(report.since) >= CONFIRMED_WITHIN {
            self.death_reports.remove(&from);
            self.end_life(from, report.boot, State::Dead, out);
        } else {
            self.fence(now, from, out);
        }
    }

    /// Looks for the rest of the other side, which the regular dials would find only one by one.
    fn dial_dead_members(&mut self, now: Time, out: &mut Vec<Output<P>>) {
        let dead = self.table.iter().filter(|(_, member)| member.state == State::Dead);
        let apart = dead.map(|(key, _)| key).filter(|key| !self.is_connected(*key)).collect();
        for key in self.sample(apart, self.config.fanout) {
            self.dial(now, key, out);
        }
    }

    /// Stores the report of a connected peer whose side has `alive` members, if it has said so.
    fn note_report(&mut self, now: Time, from: P, alive: Option<u32>) -> Option<DeathReport> {
        let boot = self.connections.get(&from)?.boot;
        let first = DeathReport {
            boot,
            since: now,
            said: now,
            is_larger: false,
            compared: now,
            has_retired: false,
            is_weightless: false,
        };
        if !self.is_accused_by(now, from) {
            self.death_reports.insert(from, first);
        }
        let theirs = alive.unwrap_or(0);
        let is_larger = (theirs, self.me) > (self.side_against(now, from), from);
        let report = self.death_reports.get_mut(&from)?;
        if report.is_larger != is_larger {
            (report.is_larger, report.compared) = (is_larger, now);
        }
        report.said = now;
        report.has_retired = theirs >= RETIREMENT_WEIGHT;
        report.is_weightless |= alive == Some(0);
        Some(*report)
    }

    /// A visitor that has joined the other side sends this node no record, so only its report shows what it is.
    fn seems_resident(&self, peer: P) -> bool {
        !self.is_visitor(peer) && self.death_reports.get(&peer).is_none_or(|it| !it.is_weightless)
    }

    /// The connected residents. Without any, the visitors that this node has met tell it that it was paused.
    fn voting_connections(&self) -> Vec<P> {
        let connected = self.connections.keys().copied();
        let residents = Vec::from_iter(connected.clone().filter(|peer| self.seems_resident(*peer)));
        if residents.is_empty() {
            return connected.filter(|peer| self.is_visitor(*peer)).collect();
        }
        residents
    }

    /// Whether this connected peer has recently reported the death of this node.
    pub(super) fn is_accused_by(&self, now: Time, peer: P) -> bool {
        self.death_reports.get(&peer).is_some_and(|report| {
            let is_connected = self.connections.get(&peer).is_some_and(|c| c.boot == report.boot);
            is_connected && now.since(report.said) < REPORT_TTL
        })
    }

    /// Whether this peer has kept reporting the death of this node for longer than a dispute usually takes.
    pub(super) fn has_long_dispute(&self, now: Time, peer: P) -> bool {
        let is_old = |report: &DeathReport| now.since(report.since) >= IN_DOUBT_FOR;
        self.is_accused_by(now, peer) && self.death_reports.get(&peer).is_some_and(is_old)
    }

    /// Repeats the notification to all connected peers that are considered dead: the first one may
    /// have come too early or too late to count.
    pub(super) fn repeat_fences(&mut self, now: Time, out: &mut Vec<Output<P>>) {
        let connected = self.connections.keys().copied();
        let dead: Vec<P> = connected.filter(|peer| self.considers_dead(*peer)).collect();
        dead.into_iter().for_each(|peer| self.fence(now, peer, out));
    }

    /// Whether there are enough current reports.
    fn is_over(&mut self, now: Time) -> bool {
        self.death_reports.retain(|peer, _| self.connections.contains_key(peer));
        let connections = self.voting_connections();
        let has_vote = |peer: P| connections.contains(&peer) && !self.considers_dead(peer);
        // Reports of a smaller side that is dead to this node do not count.
        let reports = self.death_reports.iter().filter(|(peer, report)| {
            self.is_accused_by(now, **peer) && (report.is_larger || has_vote(**peer))
        });
        let majority = connections.len() / 2 + 1;
        if self.is_large() {
            return reports.count() >= ACCUSERS_MAX.min(majority);
        }
        // The two counts are not added. In a tie, that would end members of both sides.
        let votes = reports.clone().filter(|(peer, _)| has_vote(**peer)).count();
        let larger = reports.filter(|(_, report)| report.is_larger);
        if votes.max(larger.clone().count()) >= majority {
            return true;
        }
        // Restarted nodes connect to both sides, so the reports may never become a majority.
        let larger = larger.filter(|(_, report)| report.is_settled());
        // A node that is alone waits for no second report: a newcomer may be the only one to which it looks smaller.
        // Neither does a minority that was retired, since the majority may have shrunk to one node.
        let is_retired = larger.clone().any(|(_, it)| it.has_retired) && self.lacks_majority();
        let needed = if self.count_side(now) <= 1 || is_retired { 1 } else { 2 };
        larger.count() >= needed
    }

    /// Handles the notice of a member that a later node with the same key has taken the place of this
    /// one. Like a death, it counts if a majority of the living members say so, or three of them.
    pub(super) fn replaced(&mut self, now: Time, by: P, boot: u64, out: &mut Vec<Output<P>>) {
        if boot <= self.boot {
            return;
        }
        self.replaced_by.retain(|_, said| now.since(*said) < REPORT_TTL);
        self.replaced_by.insert(by, now);
        let others = self.living_count().saturating_sub(1);
        if self.replaced_by.len() >= ACCUSERS_MAX.min(others / 2 + 1) {
            out.push(Output::Event(Event::SelfDeclaredDead { boot }));
        }
    }

    /// Whether a peer of a larger side has recently declared this node dead, and is itself
    /// considered dead here.
    pub(super) fn is_smaller_side(&self, now: Time) -> bool {
        let is_new = |it: &DeathReport| it.is_larger && now.since(it.compared) < IN_DOUBT_FOR;
        self.death_reports.iter().any(|(peer, report)| is_new(report) && self.considers_dead(*peer))
    }

    pub(super) fn considers_dead(&self, peer: P) -> bool {
        let (Some(connection), Some(member)) = (self.connections.get(&peer), self.table.get(peer))
        else {
            return false;
        };
        member.boot() > connection.boot || member.state == State::Dead
    }
}
