//! Replication of the charter from the root to the other members.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use super::{COUNCIL_MEMBERS_MAX, Charter, Council, Message, Output, Role, SEND_AGAIN, Stamp};
use crate::machine::Time;

/// What the root has recorded about another member.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Follower {
    /// It has everything up to this version.
    version: u64,
    /// When it was sent more.
    sent: Option<Time>,
}

impl<N: Copy + Ord + Debug> Council<N> {
    /// Removes facts in one write, if this member is the root.
    pub fn remove(&mut self, now: Time, keys: &[String], out: &mut Vec<Output<N>>) {
        let version = self.charter.stamp.version + 1;
        let remove = |charter: &mut Charter<N>| {
            let removed = keys.iter().filter_map(|key| charter.facts.remove(key));
            charter.removed.extend(removed.map(|key| (key, version)));
        };
        self.write(now, remove, out);
    }

    /// Like [`Input::Eligible`](super::Input::Eligible), but also replaces the members that are not eligible.
    pub fn restrict(&mut self, now: Time, eligible: Vec<N>, out: &mut Vec<Output<N>>) {
        self.dismissed = self.charter.members().filter(|node| !eligible.contains(node)).collect();
        self.eligible = eligible;
        self.reform(now, out);
    }

    /// The root changes the charter. Others do nothing.
    pub(super) fn write(
        &mut self,
        now: Time,
        change: impl FnOnce(&mut Charter<N>),
        out: &mut Vec<Output<N>>,
    ) {
        // Members discard a closed charter, so they could never confirm a later write.
        if self.rules() && !self.charter.closed {
            change(&mut self.charter);
            self.charter.stamp.version += 1;
            self.spread(now, out);
            self.count(now, out);
        }
    }

    /// Sends each member what it lacks, one write after the other.
    pub(super) fn spread(&mut self, now: Time, out: &mut Vec<Output<N>>) {
        let Role::Root { holders, reformed, .. } = &mut self.role else { return };
        let newest = self.charter.stamp.version;
        let members: BTreeSet<N> = self.charter.members().collect();
        // Former members must be informed.
        holders.retain(|node, holder| members.contains(node) || holder.version < *reformed);
        for node in members.iter().filter(|node| **node != self.me) {
            holders.get_or_insert_with(*node, Default::default);
        }
        let mut waits = false;
        for (node, holder) in holders.iter_mut().filter(|(node, _)| !self.gone.contains(node)) {
            if holder.version >= newest {
                continue;
            }
            waits = true;
            if holder.sent.is_some_and(|sent| sent.after(SEND_AGAIN) > now) {
                continue;
            }
            holder.sent = Some(now);
            let since = holder.version;
            let charter = self.charter.since(since);
            out.push(Output::Send(*node, Message::Keep { charter, since }));
        }
        let living = holders.iter().filter(|(node, _)| !self.gone.contains(node));
        let oldest = living.map(|(_, holder)| holder.version).min().unwrap_or(newest);
        self.charter.removed.retain(|_, version| *version > oldest);
        if waits {
            self.wake(now.after(SEND_AGAIN));
        }
    }

    /// The root has written.
    pub(super) fn keep(
        &mut self,
        from: N,
        charter: Charter<N>,
        since: u64,
        out: &mut Vec<Output<N>>,
    ) {
        let stamp = charter.stamp;
        self.heard = self.heard.max(stamp.term);
        if stamp.term > self.root.0 {
            self.follow((stamp.term, from), out);
        }
        let older = stamp.term < self.promised.0;
        if older || (stamp.term == self.promised.0 && from != self.promised.1) {
            return self.refuse(from, out);
        }
        self.promised = (stamp.term, from);
        let mine = self.charter.stamp;
        let follows = mine.term == stamp.term && mine.version >= since && !self.is_out();
        if stamp > mine && (since == 0 || follows) {
            let mut facts = std::mem::take(&mut self.charter.facts);
            if since == 0 {
                facts.clear();
            }
            for key in charter.removed.keys() {
                facts.remove(key);
            }
            facts.extend(charter.facts);
            self.charter = Charter { facts, removed: BTreeMap::new(), ..charter };
            if self.charter.closed || !self.charter.members().any(|member| member == self.me) {
                self.leave();
            }
        }
        let mine = self.charter.stamp;
        let version = if mine.term == stamp.term { mine.version } else { 0 };
        out.push(Output::Send(from, Message::Kept(Stamp { term: stamp.term, version })));
    }

    pub(super) fn kept(&mut self, now: Time, from: N, stamp: Stamp, out: &mut Vec<Output<N>>) {
        let Role::Root { holders, .. } = &mut self.role else { return };
        let Some(holder) = holders.get_mut(&from).filter(|_| stamp.term == self.root.0) else {
            return;
        };
        holder.version = stamp.version;
        holder.sent = None;
        self.count(now, out);
        self.spread(now, out);
    }

    /// Looks how much is held by now, and what may follow from that.
    pub(super) fn count(&mut self, now: Time, out: &mut Vec<Output<N>>) {
        let Role::Root { holders, held, .. } = &mut self.role else { return };
        let newest = self.charter.stamp.version;
        let has = |node: &N, version: u64| {
            *node == self.me || holders.get(node).is_some_and(|holder| holder.version >= version)
        };
        let versions = holders.values().map(|holder| holder.version).chain([newest]);
        let more = versions
            .filter(|&version| version > *held && self.charter.hold(|node| has(node, version)));
        let Some(most) = more.max() else { return };
        *held = most;
        out.push(Output::Held(most));
        if self.charter.closed && most == newest {
            out.push(Output::Closed);
        }
        self.reform(now, out);
    }

    /// Replaces the council if members have died or others can join, one change after the other.
    pub(super) fn reform(&mut self, now: Time, out: &mut Vec<Output<N>>) {
        let Role::Root { held, reformed, .. } = self.role else { return };
        if held < reformed || self.charter.closed {
            return;
        }
        if self.charter.councils.len() > 1 {
            // Both hold it: from here on the new one is enough.
            self.charter.councils.remove(0);
        } else {
            let lives = |node: &&N| self.is_other_that_stays(node);
            let mut next = if self.leaving.contains(&self.me) { Vec::new() } else { vec![self.me] };
            let members = self.charter.councils.iter().flatten();
            let staying = members.filter(|node| !self.dismissed.contains(node));
            for node in staying.chain(&self.eligible).filter(lives) {
                if next.len() < COUNCIL_MEMBERS_MAX && !next.contains(node) {
                    next.push(*node);
                }
            }
            if next.is_empty() {
                next.push(self.me);
            }
            let present: BTreeSet<N> = self.charter.members().collect();
            if next.iter().copied().collect::<BTreeSet<N>>() == present {
                return;
            }
            self.charter.councils.push(next);
        }
        self.write_new_council(now, out);
    }

    /// Spreads a change of the members. No further one begins until this one is committed.
    pub(super) fn write_new_council(&mut self, now: Time, out: &mut Vec<Output<N>>) {
        if let Role::Root { reformed, .. } = &mut self.role {
            *reformed = self.charter.stamp.version + 1;
        }
        self.write(now, |_| {}, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::council::Input;
    use crate::machine::Machine;

    /// Delivers the outputs of the root, member 0, and all that follows, except to the member `cut`.
    fn deliver(all: &mut [Council<usize>], now: Time, out: Vec<Output<usize>>, cut: Option<usize>) {
        let mut open: Vec<_> = out.into_iter().map(|output| (0, output)).collect();
        while let Some((from, output)) = open.pop() {
            let Output::Send(to, message) = output else { continue };
            if Some(to) != cut {
                let mut out = Vec::new();
                all[to].handle(now, Input::Said(from, message), &mut out);
                open.extend(out.into_iter().map(|output| (to, output)));
            }
        }
    }

    #[test]
    fn a_removal_reaches_a_member_that_missed_it_and_then_leaves_no_trace() {
        let mut all = [Council::found(0, 0), Council::join(1, 1), Council::join(2, 2)];
        let (now, mut out) = (Time(1), Vec::new());
        all[0].handle(now, Input::Eligible(vec![1, 2]), &mut out);
        all[0].handle(now, Input::Write("key".into(), "value".into()), &mut out);
        deliver(&mut all, now, std::mem::take(&mut out), None);
        all[0].remove(now, &["key".into()], &mut out);
        deliver(&mut all, now, std::mem::take(&mut out), Some(2));
        assert_eq!(all.each_ref().map(|member| member.fact("key").is_some()), [false, false, true]);

        let later = now.after(SEND_AGAIN);
        all[0].handle(later, Input::Tick, &mut out);
        deliver(&mut all, later, out, None);
        assert_eq!(all[2].fact("key"), None);
        assert!(all.iter().all(|member| member.charter.removed.is_empty()));
    }

    #[test]
    fn nothing_is_written_after_the_tree_has_ended() {
        let (mut root, mut out) = (Council::found(0, 0), Vec::new());
        root.handle(Time(1), Input::Close, &mut out);
        let closed = root.stamp();
        root.handle(Time(1), Input::Close, &mut out);
        root.handle(Time(1), Input::Write("key".into(), "value".into()), &mut out);
        assert_eq!(root.stamp(), closed);
    }
}
