//! Fast detection of crashes. When a connection closes, all neighbours dial the member. If all of
//! these connections are refused, it is declared dead at once (G-3). A host refuses connections to
//! a crashed process, whereas a network failure causes no answer.
//!
//! The last neighbour to notice a crash completes the decision: until then it answers that it is
//! still connected, and when its connection closes it informs all members that asked.

use std::collections::BTreeSet;
use std::time::Duration;

use super::member::State;
use super::message::{Body, Frame, Outcome, Status, Update, plain};
use super::swim::Swim;
use super::{LARGE_SECTION_MAX, Output, Peer};
use crate::machine::{SharedMap, Time};

/// A check without a decision ends after this time. Probes then detect a silent member.
const DIAL_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before a dial is repeated that was neither refused nor answered: a process that is being
/// killed still accepts connections for a moment, and resets them.
const DIAL_AGAIN_MIN: Duration = Duration::from_millis(1);
/// The delay doubles up to this limit.
const DIAL_AGAIN_MAX: Duration = Duration::from_millis(20);
/// The constant delay in a large cluster.
const LARGE_DIAL_AGAIN: Duration = Duration::from_millis(200);
/// With more members than this, requests are spread over time. If all members notice a crash at
/// once, the first decision then reaches most of them before they ask.
const EAGER_MEMBERS_MAX: usize = 8;
/// By how much requests are spread, per member.
const SPREAD_PER_MEMBER: Duration = Duration::from_micros(500);
/// The same in a large cluster, where a failed host may take many members with it.
const LARGE_SPREAD_PER_MEMBER: Duration = Duration::from_millis(40);

/// A check whether a member still accepts connections.
#[derive(Clone, Debug)]
pub(super) struct DialCheck<P> {
    boot: u64,
    /// How this node's own dial ended.
    own: Option<Outcome>,
    /// When this node dials again.
    dial_at: Option<Time>,
    /// The delay after the next dial that fails.
    pause: Duration,
    /// When this node asks the others; nothing when it did, or only was asked.
    ask_at: Option<Time>,
    /// The members that this node asked, with their last answers.
    asked: SharedMap<P, Option<Outcome>>,
    /// The members that wait for the outcome of this node's dial.
    askers: BTreeSet<P>,
    ends: Time,
}

impl<P: Peer> DialCheck<P> {
    fn new(now: Time, boot: u64) -> Self {
        let (asked, askers) = (SharedMap::new(), BTreeSet::new());
        let (pause, ends) = (DIAL_AGAIN_MIN, now.after(DIAL_CHECK_TIMEOUT));
        Self { boot, own: None, dial_at: None, pause, ask_at: None, asked, askers, ends }
    }

    pub(super) fn due(&self) -> Time {
        [self.ask_at, self.dial_at].into_iter().flatten().fold(self.ends, Time::min)
    }
}

impl<P: Peer> Swim<P> {
    pub(super) fn connection_closed(
        &mut self,
        now: Time,
        key: P,
        bye: bool,
        out: &mut Vec<Output<P>>,
    ) {
        let Some(connection) = self.connections.remove(&key) else { return };
        let boot = connection.boot;
        self.follow_table(now, out);
        let lives = self.table.get(key).is_some_and(|member| member.lives(boot));
        // The failure of other members is detected by their own neighbours (GS-2).
        if !bye && lives && self.neighbours.contains(key) {
            self.start_dial_check(now, key, boot, None);
            if self.is_large() {
                // Indirect probes by all neighbours would cost more than the check. Regular ones follow.
                self.dial(now, key, out);
            } else {
                self.probe(now, key, true, out);
            }
        }
        self.confirm_all_refused(out);
    }

    /// Members that are dead or unresponsive no longer count, so checks may be complete.
    pub(super) fn confirm_all_refused(&mut self, out: &mut Vec<Output<P>>) {
        let keys: Vec<P> = self.dial_checks.keys().copied().collect();
        for key in keys {
            self.confirm_if_refused(key, out);
        }
    }

    pub(super) fn dial_refused(&mut self, now: Time, key: P, out: &mut Vec<Output<P>>) {
        let Some(boot) = self.dialled(now, key, out) else { return };
        if let Some(suspicion) = self.suspicions.get_mut(&key) {
            suspicion.was_refused = true;
        }
        self.reached(now, key);
        self.start_dial_check(now, key, boot, Some(Outcome::Refused));
        self.own_dial_ended(now, key, boot, Outcome::Refused, out);
    }

    pub(super) fn dial_failed(&mut self, now: Time, key: P, out: &mut Vec<Output<P>>) {
        let Some(boot) = self.dialled(now, key, out) else { return };
        self.own_dial_ended(now, key, boot, Outcome::Failed, out);
    }

    /// Starts a check, unless one is running.
    fn start_dial_check(&mut self, now: Time, key: P, boot: u64, own: Option<Outcome>) {
        let members = self.group_size(key);
        let spread = match members {
            _ if self.is_large() => LARGE_SPREAD_PER_MEMBER * members.min(LARGE_SECTION_MAX) as u32,
            ..=EAGER_MEMBERS_MAX => Duration::ZERO,
            _ => SPREAD_PER_MEMBER * members as u32,
        };
        // The member's own section will probably decide before the many adjacent ones ask.
        let wait =
            if self.neighbours.is_far(key) { DIAL_CHECK_TIMEOUT / 2 } else { Duration::ZERO };
        let at = now.after(wait + spread.mul_f64(self.rng.unit()));
        let dial_check = self.dial_checks.get_or_insert_with(key, || DialCheck::new(now, boot));
        if dial_check.own != Some(Outcome::Refused) {
            dial_check.own = own;
        }
        if dial_check.asked.is_empty() && dial_check.ask_at.is_none() {
            dial_check.ask_at = Some(at);
            dial_check.ends = now.after(wait + DIAL_CHECK_TIMEOUT);
        }
    }

    pub(super) fn run_dial_checks(&mut self, now: Time, out: &mut Vec<Output<P>>) {
        let due = |(&key, i): (&P, &DialCheck<P>)| (i.due() <= now).then_some(key);
        let due: Vec<P> = self.dial_checks.iter().filter_map(due).collect();
        for key in due {
            let Some(dial_check) = self.dial_checks.get_mut(&key) else { continue };
            if now >= dial_check.ends {
                self.dial_checks.remove(&key);
                continue;
            }
            let boot = dial_check.boot;
            let asks = dial_check.ask_at.take_if(|at| *at <= now).is_some();
            let dials = dial_check.dial_at.take_if(|at| *at <= now).is_some();
            if asks {
                self.ask_to_dial(key, boot, out);
            }
            if dials && !self.dial(now, key, out) {
                self.own_dial_ended(now, key, boot, Outcome::Failed, out);
            }
            self.confirm_if_refused(key, out);
        }
    }

    fn ask_to_dial(&mut self, key: P, boot: u64, out: &mut Vec<Output<P>>) {
        let peers = self.responsive_peers_of(key);
        let Some(dial_check) = self.dial_checks.get_mut(&key) else { return };
        let bytes = Frame { updates: Vec::new(), body: Body::AskDial { key, boot } }.encode();
        for to in peers.into_iter().filter(|peer| *peer != key) {
            dial_check.asked.get_or_insert_with(to, || None);
            out.push(Output::Send { to, bytes: bytes.clone() });
        }
    }

    /// Another member asks this node to dial `key`.
    pub(super) fn asked_to_dial(
        &mut self,
        now: Time,
        from: P,
        key: P,
        boot: u64,
        out: &mut Vec<Output<P>>,
    ) {
        let Some(member) = self.table.get(key).filter(|m| m.boot() >= boot) else {
            let outcome = if key == self.me { Outcome::Reached } else { Outcome::Failed };
            return out.push(plain(from, Body::Dialled { key, boot, outcome }));
        };
        if key != self.me && !member.lives(boot) {
            let frame = Frame { updates: self.updates_about(key), body: Body::Updates };
            return out.push(Output::Send { to: from, bytes: frame.encode() });
        }
        let (connected, is_large) = (self.is_connected(key), self.is_large());
        let dial_check = self.dial_checks.get_or_insert_with(key, || DialCheck::new(now, boot));
        if is_large && dial_check.askers.is_empty() {
            // The member that asks will probably decide, and announce the result.
            dial_check.ask_at = dial_check.ask_at.map(|at| at.after(DIAL_CHECK_TIMEOUT / 2));
        }
        dial_check.askers.insert(from);
        let known = if connected { Some(Outcome::Reached) } else { dial_check.own };
        if let Some(outcome) = known {
            out.push(plain(from, Body::Dialled { key, boot, outcome }));
        } else if !self.dial(now, key, out) {
            self.own_dial_ended(now, key, boot, Outcome::Failed, out);
        }
    }

    /// Handles the outcome of this node's dial, and informs the members that asked.
    pub(super) fn own_dial_ended(
        &mut self,
        now: Time,
        key: P,
        boot: u64,
        outcome: Outcome,
        out: &mut Vec<Output<P>>,
    ) {
        let is_large = self.is_large();
        let Some(dial_check) = self.dial_checks.get_mut(&key) else { return };
        let pause = if is_large { LARGE_DIAL_AGAIN } else { dial_check.pause };
        dial_check.pause = (pause * 2).min(DIAL_AGAIN_MAX);
        dial_check.own = Some(outcome);
        dial_check.dial_at = (outcome == Outcome::Failed).then(|| now.after(pause));
        for &to in &dial_check.askers {
            if self.connections.contains_key(&to) {
                out.push(plain(to, Body::Dialled { key, boot, outcome }));
            }
        }
        if outcome == Outcome::Reached {
            self.dial_checks.remove(&key);
        } else {
            self.confirm_if_refused(key, out);
        }
    }

    /// Handles the outcome of a dial by another member.
    pub(super) fn peer_dial_ended(
        &mut self,
        from: P,
        key: P,
        boot: u64,
        outcome: Outcome,
        out: &mut Vec<Output<P>>,
    ) {
        let Some(dial_check) = self.dial_checks.get_mut(&key).filter(|i| i.boot == boot) else {
            return;
        };
        if let Some(answer) = dial_check.asked.get_mut(&from) {
            *answer = Some(outcome);
            self.confirm_if_refused(key, out);
        }
    }

    /// Declares the member dead if all responsive neighbours were refused, including this node.
    fn confirm_if_refused(&mut self, key: P, out: &mut Vec<Output<P>>) {
        let Some(dial_check) = self.dial_checks.get(&key) else { return };
        let own = dial_check.ask_at.is_none() && dial_check.own == Some(Outcome::Refused);
        let refused = |(&peer, answer): (&P, &Option<Outcome>)| {
            *answer == Some(Outcome::Refused) || !self.is_responsive(peer)
        };
        if own && !self.is_connected(key) && dial_check.asked.iter().all(refused) {
            let boot = dial_check.boot;
            self.end_life(key, boot, State::Dead, out);
            self.send_to_neighbours(Update { key, boot, status: Status::Dead }, out);
        }
    }
}
