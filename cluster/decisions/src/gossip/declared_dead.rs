//! What happens when other members declare this node dead.
//!
//! A single member may be in error, for example because it joined on the smaller side of a
//! partition. So a node accepts that it was declared dead only if a majority of its connected peers
//! say so, or three of them. If only one peer says so, and repeats it after the others had time to
//! confirm, that peer is declared dead instead, because its decision cannot be withdrawn.
//!
//! Until this is settled, errors of the smaller side of a partition must not spread. So a node that
//! a larger side has declared dead does not send its table, and a new node ignores the deaths in a
//! table that contradicts its own connections. Both apply for a limited time, so that a lying peer
//! cannot suppress real deaths for long.

use std::time::Duration;

use super::member::State;
use super::message::{Body, Frame, Status, Update};
use super::swim::Swim;
use super::{Event, Output, Peer};
use crate::machine::Time;

/// This many reports are sufficient, whatever the other peers report.
const ACCUSERS_MAX: usize = 3;
/// How long a report counts.
const REPORT_TTL: Duration = Duration::from_millis(10_000);
/// Time for other peers to confirm a report. If the node is really dead to them, they do so within
/// a second or two.
const CONFIRMED_WITHIN: Duration = Duration::from_millis(3_000);
/// How long a node counts as new, and how long a reported node does not send its table.
const IN_DOUBT_FOR: Duration = Duration::from_millis(10_000);

/// The report of a peer that has declared this node dead.
#[derive(Clone, Copy, Debug)]
pub(super) struct DeathReport {
    boot: u64,
    /// The times of its first and its last report.
    since: Time,
    said: Time,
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
            return self.declared_dead(now, from, (update.boot, 0), out);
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

    /// Whether a death in a peer's table contradicts an open connection of this node: then the
    /// table is in error, or the death will be reported directly.
    pub(super) fn contradicts_contact(&self, update: &Update<P>) -> bool {
        let connected = |boot| self.connections.get(&update.key).is_some_and(|c| c.boot == boot);
        update.status == Status::Dead && self.is_responsive(update.key) && connected(update.boot)
    }

    /// Handles the report of a peer that has declared this node dead (G-5). If both nodes have
    /// declared each other dead, as after a partition, the side with fewer living members accepts
    /// it; if both have the same number, the one with the larger key.
    pub(super) fn declared_dead(
        &mut self,
        now: Time,
        from: P,
        (boot, alive): (u64, u32),
        out: &mut Vec<Output<P>>,
    ) {
        if boot < self.boot {
            return;
        }
        let Some(report) = self.connections.get(&from).map(|connection| connection.boot) else {
            return;
        };
        let ours = self.side_size();
        let mutual = self.considers_dead(from);
        if mutual && (ours > alive || (ours == alive && self.me < from)) {
            // Reports of the smaller side do not count.
            self.death_reports.remove(&from);
            return;
        }
        let known = self.death_reports.get(&from);
        let known =
            known.filter(|known| known.boot == report && now.since(known.said) < REPORT_TTL);
        let since = known.map_or(now, |known| known.since);
        self.death_reports.insert(from, DeathReport { boot: report, since, said: now });
        if self.is_over(now) {
            return out.push(Output::Event(Event::SelfDeclaredDead { boot }));
        }
        if mutual {
            return;
        }
        if now.since(since) >= CONFIRMED_WITHIN {
            self.death_reports.remove(&from);
            self.end_life(from, report, State::Dead, out);
        } else {
            self.fence(now, from, out);
        }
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
        let connections = &self.connections;
        self.death_reports.retain(|peer, _| connections.contains_key(peer));
        let death_reports = self.death_reports.values();
        let death_reports =
            death_reports.filter(|report| now.since(report.said) < REPORT_TTL).count();
        death_reports >= ACCUSERS_MAX.min(connections.len() / 2 + 1)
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
        let is_new = |report: &DeathReport| now.since(report.since) < IN_DOUBT_FOR;
        self.death_reports.iter().any(|(peer, report)| is_new(report) && self.considers_dead(*peer))
    }

    /// Whether this node is new and a table contradicts one of its connections.
    pub(super) fn distrusts(&self, now: Time, updates: &[Update<P>]) -> bool {
        let is_newcomer = now.since(self.born) < IN_DOUBT_FOR;
        is_newcomer && updates.iter().any(|update| self.contradicts_contact(update))
    }

    fn considers_dead(&self, peer: P) -> bool {
        let (Some(connection), Some(member)) = (self.connections.get(&peer), self.table.get(peer))
        else {
            return false;
        };
        member.boot() > connection.boot || member.state == State::Dead
    }
}
