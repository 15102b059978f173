//! The election of a new root after the old one has died.

use std::collections::BTreeSet;
use std::fmt::Debug;

use super::{ASK_AGAIN, Charter, Council, Message, Output, Role, Stamp, TURN};
use crate::machine::{SharedMap, Time};

impl<N: Copy + Ord + Debug> Council<N> {
    /// Stands if the root is dead and it is this member's turn.
    pub(super) fn stand_if_due(&mut self, now: Time, out: &mut Vec<Output<N>>) {
        let waits = matches!(self.role, Role::Member) && self.gone.contains(&self.root.1);
        if !waits || self.is_out() {
            return;
        }
        let vacant = *self.vacant.get_or_insert(now);
        let before = self.charter.members().take_while(|member| *member != self.me);
        let before = before.filter(|member| !self.gone.contains(member)).count();
        let turn = vacant.after(TURN * u32::try_from(before).unwrap_or(u32::MAX));
        if turn <= now {
            self.start_election(now, false, out);
        } else {
            self.wake(turn);
        }
    }

    /// Starts an election for the next term. A root (`rules`) does so after another candidate
    /// failed to replace it.
    pub(super) fn start_election(&mut self, now: Time, rules: bool, out: &mut Vec<Output<N>>) {
        let term = self.heard.max(self.promised.0) + 1;
        self.heard = term;
        self.promised = (term, self.me);
        self.role = Role::Candidate { granted: BTreeSet::from([self.me]), rules };
        self.ask(now, out);
        self.win(now, out);
    }

    fn ask(&mut self, now: Time, out: &mut Vec<Output<N>>) {
        let Role::Candidate { granted, .. } = &self.role else { return };
        let (term, stamp, root) = (self.promised.0, self.charter.stamp, self.root);
        let others: BTreeSet<N> = self.charter.members().collect();
        for node in others.difference(granted).filter(|node| !self.gone.contains(node)) {
            out.push(Output::Send(*node, Message::Ask { term, stamp, root }));
        }
        let jitter = ASK_AGAIN.mul_f64(self.rng.unit());
        self.wake(now.after(ASK_AGAIN + jitter));
    }

    pub(super) fn ask_again(&mut self, now: Time, out: &mut Vec<Output<N>>) {
        match self.role {
            Role::Candidate { rules, .. } if self.heard > self.promised.0 => {
                self.start_election(now, rules, out);
            }
            Role::Candidate { .. } => self.ask(now, out),
            _ => {}
        }
    }

    /// Another member wants to be root.
    pub(super) fn asked(
        &mut self,
        now: Time,
        from: N,
        term: u64,
        stamp: Stamp,
        out: &mut Vec<Output<N>>,
    ) {
        self.heard = self.heard.max(term);
        let newer = self.charter.stamp > stamp;
        if newer && self.is_out() && !self.charter.closed {
            // It has left, and forgotten what it would have to hand over.
            return;
        }
        let free = term > self.promised.0 || (term, from) == self.promised;
        let vacant = from == self.root.1 || self.gone.contains(&self.root.1);
        if !free || !vacant || self.rules() || self.charter.closed {
            return self.refuse(from, out);
        }
        self.promised = (term, from);
        self.role = Role::Member;
        self.vacant = Some(now.after(TURN));
        let newer = newer.then(|| self.charter.clone());
        out.push(Output::Send(from, Message::Granted { term, newer }));
    }

    pub(super) fn granted(
        &mut self,
        now: Time,
        from: N,
        term: u64,
        newer: Option<Charter<N>>,
        out: &mut Vec<Output<N>>,
    ) {
        let Role::Candidate { granted, rules } = &mut self.role else { return };
        if term != self.promised.0 {
            return;
        }
        granted.insert(from);
        if let Some(newer) = newer.filter(|newer| newer.stamp > self.charter.stamp) {
            // There was another root meanwhile, which died too.
            if std::mem::take(rules) {
                out.push(Output::Deposed(newer.stamp.term));
            }
            self.charter = newer;
            self.ask(now, out);
        }
        self.win(now, out);
    }

    pub(super) fn refused(
        &mut self,
        now: Time,
        promised: u64,
        root: (u64, N),
        closed: bool,
        out: &mut Vec<Output<N>>,
    ) {
        // If that vote has gone to another candidate, neither may ever get a majority in this term.
        let is_split = matches!(self.role, Role::Candidate { .. }) && promised == self.promised.0;
        self.heard = self.heard.max(promised.saturating_add(is_split.into()));
        if closed && !self.rules() {
            self.charter.closed = true;
            return self.leave();
        }
        if root.0 > self.root.0 {
            return self.follow(root, out);
        }
        if matches!(self.role, Role::Root { .. }) && promised > self.promised.0 {
            self.start_election(now, true, out);
        }
    }

    /// There is a newer root.
    pub(super) fn follow(&mut self, root: (u64, N), out: &mut Vec<Output<N>>) {
        if self.rules() {
            out.push(Output::Deposed(root.0));
        }
        self.root = root;
        self.vacant = None;
        self.heard = self.heard.max(root.0);
        self.role = Role::Member;
    }

    /// Becomes root if enough have voted for it.
    pub(super) fn win(&mut self, now: Time, out: &mut Vec<Output<N>>) {
        let Role::Candidate { granted, rules } = &self.role else { return };
        if !self.charter.elect(|node| granted.contains(node)) {
            return;
        }
        let (rules, term) = (*rules, self.promised.0);
        let version = self.charter.stamp.version + 1;
        self.root = (term, self.me);
        self.charter.stamp = Stamp { term, version };
        self.role = Role::Root { holders: SharedMap::new(), held: 0, reformed: version };
        if !rules {
            out.push(Output::Elected(term));
        }
        self.spread(now, out);
        self.count(now, out);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::council::Input;
    use crate::machine::Machine;

    /// Gives a member an input, and delivers all that follows from it between the members that are `connected`.
    fn step(
        all: &mut [Council<usize>],
        now: Time,
        first: (usize, Input<usize>),
        connected: &[usize],
    ) {
        let mut inputs = vec![first];
        while let Some((member, input)) = inputs.pop() {
            let mut out = Vec::new();
            all[member].handle(now, input, &mut out);
            for output in out {
                if let Output::Send(to, message) = output
                    && connected.contains(&to)
                {
                    inputs.push((to, Input::Said(member, message)));
                }
            }
        }
    }

    /// CO-4.
    #[test]
    fn two_members_that_have_each_voted_for_themselves_elect_one_of_them() {
        let mut all = [Council::found(0, 0), Council::join(1, 1), Council::join(2, 2)];
        let mut now = Time(1);
        step(&mut all, now, (0, Input::Eligible(vec![1, 2])), &[0, 1, 2]);
        for member in [1, 2] {
            step(&mut all, now, (member, Input::Gone(0)), &[]);
        }
        for round in 0..200 {
            now = now.after(Duration::from_millis(50));
            let connected: &[usize] = if round < 100 { &[] } else { &[1, 2] };
            for member in [1, 2] {
                step(&mut all, now, (member, Input::Tick), connected);
            }
        }
        assert_eq!(all[1..].iter().filter(|member| member.term().is_some()).count(), 1);
    }
}
