//! Applies membership updates to the table of members.

use super::member::State;
use super::message::{Status, Update};
use super::profile::ProfileId;
use super::suspicion::Suspicion;
use super::swim::Swim;
use super::{Event, Output, Peer};
use crate::machine::Time;

/// A suspicion becomes `Unreachable`, and in the end `Dead`, only with so many accusers, or with
/// as many as there are members still heard, this node included.
const ACCUSERS_WANTED: usize = 2;

impl<P: Peer> Swim<P> {
    /// Applies an update.
    pub(super) fn apply(&mut self, now: Time, update: Update<P>, out: &mut Vec<Output<P>>) {
        let Update { key, boot, status } = update;
        if key == self.me {
            return self.apply_to_self(boot, status);
        }
        if self.table.get(key).is_some_and(|member| boot < member.boot()) {
            return;
        }
        match status {
            Status::Alive { incarnation, address, profile } => {
                self.alive(key, boot, incarnation, (address, profile), out);
            }
            Status::Suspect { incarnation, accuser } => {
                self.suspect(now, key, boot, incarnation, accuser, out);
            }
            Status::Dead => self.end_life(key, boot, State::Dead, out),
            Status::Left => self.end_life(key, boot, State::Left, out),
        }
    }

    /// Refutes suspicions against this node (G-2). Reports of its death are handled in
    /// `declared_dead`.
    fn apply_to_self(&mut self, boot: u64, status: Status<P>) {
        if boot != self.boot {
            return;
        }
        let own = self.table.get(self.me).map_or(0, |member| member.incarnation);
        match status {
            Status::Suspect { incarnation, .. } => {
                if incarnation >= own {
                    self.health.worse(1);
                    self.set_incarnation(self.me, incarnation.saturating_add(1));
                    for update in self.updates_about(self.me) {
                        self.spread(update, false);
                    }
                    // At once, because an overloaded node may miss the next round.
                    self.gossip_at = Time(0);
                }
            }
            Status::Alive { incarnation, .. } => {
                self.set_incarnation(self.me, own.max(incarnation));
            }
            Status::Dead | Status::Left => {}
        }
    }

    fn set_incarnation(&mut self, key: P, incarnation: u32) {
        self.table.change(key, |member| member.incarnation = incarnation);
    }

    fn alive(
        &mut self,
        key: P,
        boot: u64,
        incarnation: u32,
        (address, profile): (String, ProfileId),
        out: &mut Vec<Output<P>>,
    ) {
        match self.table.get(key) {
            Some(member) if member.boot() == boot => {
                let (end_life, known) = (member.state.is_gone(), member.incarnation);
                let known_profile = member.profile;
                if self.table.address(member).is_empty() {
                    self.table.set_address(key, &address);
                }
                if end_life {
                    return;
                }
                if incarnation > known {
                    self.set_incarnation(key, incarnation);
                    self.clear_suspicion(key, out);
                    let status = Status::Alive { incarnation, address, profile };
                    self.spread(Update { key, boot, status }, false);
                }
                // In a small cluster, the record of the member carries the same news.
                if profile > known_profile && self.set_profile(key, profile) && self.is_large() {
                    self.unsent.extend(self.updates_about(key));
                    out.push(Output::Event(Event::RecordChanged { key, boot }));
                }
            }
            known => {
                if known.is_none() && !self.make_room() {
                    return;
                }
                self.end_smaller(key, boot, out);
                self.table.put(key, boot, incarnation, State::Alive, &address);
                self.set_profile(key, profile);
                self.broadcasts.forget(key);
                out.push(Output::Event(Event::Alive { key, boot, address: address.clone() }));
                let status = Status::Alive { incarnation, address, profile };
                self.unsent.push(Update { key, boot, status });
            }
        }
    }

    /// A larger boot proves that the smaller one has ended (G-1).
    fn end_smaller(&mut self, key: P, boot: u64, out: &mut Vec<Output<P>>) {
        let Some(old) = self.table.get(key).filter(|old| old.boot() < boot) else { return };
        let (old_boot, lived) = (old.boot(), !old.state.is_gone());
        self.drop_questions(key);
        self.side.forget(key);
        if lived {
            out.push(Output::Event(Event::Dead { key, boot: old_boot }));
        }
    }

    fn drop_questions(&mut self, key: P) {
        self.suspicions.remove(&key);
        self.probes.open.remove(&key);
        self.dial_checks.remove(&key);
    }

    pub(super) fn suspect(
        &mut self,
        now: Time,
        key: P,
        boot: u64,
        incarnation: u32,
        accuser: P,
        out: &mut Vec<Output<P>>,
    ) {
        self.follow_table(now, out);
        if !self.neighbours.contains(key) {
            return;
        }
        let Some(member) = self.table.get(key).filter(|m| m.lives(boot)) else { return };
        let (known, state) = (member.incarnation, member.state);
        if incarnation < known {
            return;
        }
        if incarnation > known {
            self.set_incarnation(key, incarnation);
            self.suspicions.remove(&key);
        }
        if state == State::Alive {
            self.table.change(key, |member| member.state = State::Suspect);
            out.push(Output::Event(Event::Suspect { key, boot }));
            // Only a few members can confirm this suspicion, and each would probe it too rarely.
            if accuser != self.me && self.neighbours.is_far(key) {
                self.probe(now, key, false, out);
            }
        }
        let (members, config) = (self.group_size(key), &self.config);
        let suspicion =
            self.suspicions.get_or_insert_with(key, || Suspicion::new(now, members, config));
        if suspicion.accuse(accuser) {
            let status = Status::Suspect { incarnation, accuser };
            self.spread(Update { key, boot, status }, false);
        }
        self.notify_suspect(now, key, out);
        self.confirm_all_refused(out);
    }

    /// Marks a boot as ended (G-1). `Left` replaces `Dead`, so that all tables become equal.
    pub(super) fn end_life(&mut self, key: P, boot: u64, state: State, out: &mut Vec<Output<P>>) {
        if !self.table.contains(key) && !self.make_room() {
            return;
        }
        self.end_smaller(key, boot, out);
        let known = self.table.get(key).filter(|member| member.boot() == boot);
        if known.is_some_and(|member| member.state >= state) {
            return;
        }
        let lived = known.is_some_and(|member| !member.state.is_gone());
        if known.is_some() {
            self.note_verdict(key);
            self.table.change(key, |member| member.state = state);
        } else {
            self.table.put(key, boot, 0, state, "");
        }
        self.drop_questions(key);
        let (event, status) = match state {
            State::Left => (Event::Left { key, boot }, Status::Left),
            _ => (Event::Dead { key, boot }, Status::Dead),
        };
        if lived {
            out.push(Output::Event(event));
        }
        self.broadcasts.forget(key);
        self.unsent.push(Update { key, boot, status });
    }

    /// Broadcasts new and dead members to everyone. Without responsive neighbours they are dropped:
    /// this node is more likely in error, and tables are compared later anyway.
    pub(super) fn broadcast_unsent(&mut self, now: Time) {
        if self.unsent.is_empty() {
            return;
        }
        if !self.connections.keys().any(|peer| self.is_responsive(*peer)) {
            return self.unsent.clear();
        }
        for update in std::mem::take(&mut self.unsent) {
            if self.is_large() && update.is_join() {
                self.wave.count_join(now);
            }
            self.spread(update, true);
        }
    }

    /// Returns a member to `Alive` after a suspicion was refuted, or not confirmed.
    fn clear_suspicion(&mut self, key: P, out: &mut Vec<Output<P>>) {
        self.suspicions.remove(&key);
        let Some(member) = self.table.get(key) else { return };
        let boot = member.boot();
        if matches!(member.state, State::Suspect | State::Unreachable) {
            self.table.change(key, |member| member.state = State::Alive);
            out.push(Output::Event(Event::Reachable { key, boot }));
        }
    }

    /// How many accusers are needed at present to declare a member dead (G-3).
    fn accusers_wanted(&self) -> usize {
        let heard = |keys: &[P]| keys.iter().any(|key| self.is_responsive(*key));
        let any = heard(self.neighbours.near()) || heard(self.neighbours.far());
        ACCUSERS_WANTED.min(1 + usize::from(any))
    }

    /// Whether a silent member has used up half of its time to refute a confirmed suspicion.
    pub(super) fn expects_verdict(&self, now: Time) -> bool {
        let wanted = self.accusers_wanted();
        let is_serious = |each: &Suspicion<P>| each.accusers_count() >= wanted && each.is_old(now);
        self.suspicions.values().filter(|each| !each.was_refused).any(is_serious)
    }

    /// Moves every suspicion whose accusers or time suffice.
    pub(super) fn run_suspicions(&mut self, now: Time, out: &mut Vec<Output<P>>) {
        if self.suspicions.is_empty() {
            return;
        }
        let wanted = self.accusers_wanted();
        let keys: Vec<P> = self.suspicions.keys().copied().collect();
        for key in keys {
            // The refutation of a former neighbour would not arrive here (GS-3).
            if !self.neighbours.contains(key) {
                self.clear_suspicion(key, out);
            }
            let Some(suspicion) = self.suspicions.get(&key) else { continue };
            let enough = suspicion.accusers_count() >= wanted;
            let (dies_at, lapses_at) = (suspicion.dies_at(), suspicion.lapses_at());
            let Some(member) = self.table.get(key) else { continue };
            let (boot, state) = (member.boot(), member.state);
            if enough && state == State::Suspect {
                self.table.change(key, |member| member.state = State::Unreachable);
                out.push(Output::Event(Event::Unreachable { key, boot }));
            }
            if enough && now >= dies_at.max(self.verdicts_from()) {
                self.end_life(key, boot, State::Dead, out);
            } else if !enough && now >= lapses_at {
                self.broadcasts.forget(key);
                self.clear_suspicion(key, out);
            }
        }
    }

    pub(super) fn next_suspicion(&self) -> Time {
        if self.suspicions.is_empty() {
            return Time(u64::MAX);
        }
        let wanted = self.accusers_wanted();
        let due = |suspicion: &Suspicion<P>| {
            if suspicion.accusers_count() >= wanted {
                suspicion.dies_at().max(self.verdicts_from())
            } else {
                suspicion.lapses_at()
            }
        };
        self.suspicions.values().map(due).min().unwrap_or(Time(u64::MAX))
    }
}
