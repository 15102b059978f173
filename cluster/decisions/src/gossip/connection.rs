//! Open connections and pending dials.

use std::time::Duration;

use super::member::State;
use super::message::{Body, Frame, Outcome, Status, Update, plain};
use super::swim::Swim;
use super::{ADDRESS_BYTES_MAX, Event, Output, Peer};
use crate::machine::Time;

/// Minimum interval between notifications to a peer that is suspected or considered dead.
const NOTICE_PERIOD: Duration = Duration::from_millis(200);
/// A dial without an answer is forgotten after this long.
const DIAL_TIMEOUT: Duration = Duration::from_secs(15);
/// A peer that was silent for this many probe periods may have been beyond a partition.
const SILENT_PERIODS: u32 = 3;

#[derive(Clone, Copy, Debug)]
pub(super) struct Connection {
    pub(super) boot: u64,
    pub(super) opened: Time,
    /// When a frame last came, or when it opened.
    pub(super) heard: Time,
    /// When it opened, or when its last long silence ended (see `hearsay`).
    pub(super) steady_since: Time,
    /// By when the peer has to answer a ping to count for this side (see `side`).
    pub(super) answer_due: Option<Time>,
    /// The last such time that it has missed.
    pub(super) missed: Option<Time>,
    /// When one of the two sides probes the other (see `probe_schedule`).
    pub(super) probe_due: Time,
    /// The version of the table in which this boot was last found to be alive. Until the next
    /// version, no lookup is needed.
    lives_at: Option<u64>,
    /// When this peer was last notified that it is considered dead.
    fenced: Option<Time>,
}

/// A dial under way.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingDial {
    /// The boot whose address is dialled.
    boot: u64,
    since: Time,
}

impl<P: Peer> Swim<P> {
    /// Asks for a dial unless one is under way; false when there is no address.
    pub(super) fn dial(&mut self, now: Time, key: P, out: &mut Vec<Output<P>>) -> bool {
        let Some(member) = self.table.get(key) else { return false };
        let address = self.table.address(member);
        if address.is_empty() {
            return false;
        }
        if !self.pending_dials.contains_key(&key) {
            self.pending_dials.insert(key, PendingDial { boot: member.boot(), since: now });
            out.push(Output::Dial { key, address: address.to_owned() });
        }
        true
    }

    /// Removes a dial that ended without a connection, and returns the boot that it was meant for,
    /// if that is still current. For a newer boot, a new dial is started instead.
    pub(super) fn dialled(&mut self, now: Time, key: P, out: &mut Vec<Output<P>>) -> Option<u64> {
        let meant = self.pending_dials.remove(&key)?.boot;
        let boot = self.table.get(key).filter(|member| !member.state.is_gone())?.boot();
        if self.is_connected(key) {
            return None;
        }
        if boot != meant {
            self.dial(now, key, out);
            return None;
        }
        Some(boot)
    }

    /// Gives up on dials that never were answered.
    pub(super) fn forget_dials(&mut self, now: Time) {
        self.pending_dials.retain(|_, pending_dials| now.since(pending_dials.since) < DIAL_TIMEOUT);
    }

    /// Whether its current boot is in state `Alive` and connected.
    pub(super) fn is_responsive(&self, key: P) -> bool {
        let Some(connection) = self.connections.get(&key) else { return false };
        if connection.lives_at == Some(self.table.version()) {
            return self.suspicions.is_empty() || !self.suspicions.contains_key(&key);
        }
        self.is_alive(key, connection.boot)
    }

    pub(super) fn is_connected(&self, key: P) -> bool {
        self.connections.contains_key(&key)
    }

    /// Handles a new connection. Returns true if the peer is a living member.
    pub(super) fn connected(
        &mut self,
        now: Time,
        key: P,
        boot: u64,
        address: String,
        out: &mut Vec<Output<P>>,
    ) -> bool {
        if key == self.me {
            return false;
        }
        self.pending_dials.remove(&key);
        if !self.table.contains(key) && !self.make_room() {
            out.push(Output::Event(Event::Full { key }));
            return false;
        }
        if self.connections.get(&key).is_some_and(|open| open.boot > boot) {
            return false;
        }
        self.connections.insert(
            key,
            Connection {
                boot,
                opened: now,
                heard: now,
                steady_since: now,
                answer_due: None,
                missed: None,
                probe_due: now,
                lives_at: None,
                fenced: None,
            },
        );
        let address = if address.len() > ADDRESS_BYTES_MAX { String::new() } else { address };
        let known = self.table.get(key).filter(|member| member.boot() == boot);
        let incarnation = known.map_or(0, |member| member.incarnation);
        let status = Status::alive(incarnation, address.clone());
        self.apply(now, Update { key, boot, status }, out);
        if !self.record_contact(now, key, out) {
            return false;
        }
        if !address.is_empty() {
            self.table.set_address(key, &address);
        }
        // The connection proves that the member is alive.
        self.probes.open.remove(&key);
        self.own_dial_ended(now, key, boot, Outcome::Reached, out);
        self.follow_table(now, out);
        if !self.broadcasts.is_empty() && !self.is_large() {
            self.send(key, Body::Updates, out);
        }
        if !self.complete {
            self.send_sums(key, out);
        }
        true
    }

    /// Notifies a connected peer that it is considered dead, unless that was done recently.
    pub(super) fn fence(&mut self, now: Time, peer: P, out: &mut Vec<Output<P>>) {
        // Only residents speak for a side, and the peer may not know that this node is none.
        let alive = if self.is_visitor(self.me) { 0 } else { self.side_against(now, peer) };
        let known = self.table.get(peer).map_or(0, |member| member.boot());
        let Some(connection) = self.connections.get_mut(&peer) else { return };
        if connection.fenced.is_none_or(|at| now.since(at) >= NOTICE_PERIOD) {
            connection.fenced = Some(now);
            let boot = known.max(connection.boot);
            out.push(plain(peer, Body::Fenced { boot, alive }));
        }
    }

    /// Records that a peer responded. Returns false if the peer is considered dead, and notifies
    /// it.
    pub(super) fn record_contact(&mut self, now: Time, from: P, out: &mut Vec<Output<P>>) -> bool {
        let version = self.table.version();
        let Some(connection) = self.connections.get_mut(&from) else { return false };
        if connection.lives_at != Some(version) {
            let Some(member) = self.table.get(from) else { return false };
            if connection.boot < member.boot() || member.state.is_gone() {
                if member.state != State::Left {
                    self.fence(now, from, out);
                }
                return false;
            }
            let present = connection.boot == member.boot();
            connection.lives_at = present.then_some(version);
        }
        if now.since(connection.heard) >= self.config.probe_period * SILENT_PERIODS {
            connection.steady_since = now;
        }
        connection.missed =
            connection.answer_due.take().filter(|due| *due <= now).or(connection.missed);
        connection.heard = now;
        self.reached(now, from);
        if !self.suspicions.is_empty() {
            self.notify_suspect(now, from, out);
        }
        true
    }

    /// Notifies a member of the suspicion against it, unless that was done recently, so that this
    /// node receives the refutation directly.
    pub(super) fn notify_suspect(&mut self, now: Time, key: P, out: &mut Vec<Output<P>>) {
        let connected = self.connections.contains_key(&key);
        let Some(suspicion) = self.suspicions.get_mut(&key).filter(|_| connected) else { return };
        if suspicion.notified_at.is_some_and(|at| now.since(at) < NOTICE_PERIOD) {
            return;
        }
        suspicion.notified_at = Some(now);
        let updates = self.updates_about(key);
        out.push(Output::Send { to: key, bytes: Frame { updates, body: Body::Updates }.encode() });
    }

    /// Announces to all connected members that this node leaves; they inform the others.
    pub(super) fn leave(&mut self, out: &mut Vec<Output<P>>) {
        let update = Update { key: self.me, boot: self.boot, status: Status::Left };
        let bytes = Frame { updates: vec![update], body: Body::Updates }.encode();
        out.extend(self.connections.keys().map(|&to| Output::Send { to, bytes: bytes.clone() }));
    }

    /// Sends one update to every connected neighbour at once.
    pub(super) fn send_to_neighbours(&self, update: Update<P>, out: &mut Vec<Output<P>>) {
        let about = update.key;
        let bytes = Frame { updates: vec![update], body: Body::Updates }.encode();
        for to in self.neighbours.all().filter(|key| *key != about && self.is_connected(*key)) {
            out.push(Output::Send { to, bytes: bytes.clone() });
        }
    }
}
