//! Cluster membership and failure detection (SWIM), and the exchange of resource records. It
//! performs no I/O: it is a [`Machine`] that handles and produces encoded frames.
//!
//! Internals: no promise of stability.
//!
//! Two parts share one table of members. `swim` detects failures (SWIM: A. Das, I. Gupta, A.
//! Motivala, 2002; suspicion as in Lifeguard, 2018). `view` keeps one versioned record per living
//! node of the section, and spreads it by digest and delta. Large clusters are divided into
//! sections (see `section`); up to `section_members_max` members form a single one.
//!
//! The driver must guarantee three things: `Connected` precedes the first frame of a connection;
//! every [`Output::Dial`] is answered by one `Connected`, `DialRefused` or `DialFailed`; and
//! `ConnectionClosed` is sent only when the last connection to a member is closed.
//!
//! Invariants:
//! - **G-1** `Dead` and `Left` are final for a boot; only a larger boot of the same key can be
//!   alive again.
//! - **G-2** A suspicion is withdrawn only by a higher incarnation, or if too few members confirm
//!   it.
//! - **G-3** A member that does not respond is declared dead only if `k = min(2, responsive
//!   members)` members suspect it and the suspicion times out, or if it refuses the connections of
//!   all neighbours that can be asked.
//! - **G-4** A connection closed with `Bye` is not a sign of failure.
//! - **G-5** A node that several peers have declared dead reports this once, and then stops
//!   sending. If only one peer does so repeatedly, that peer is declared dead instead.
//! - **G-6** Only its own node writes a record. The larger (boot, seq) replaces the smaller, and
//!   seq increases only with a change.
//! - **G-7** All state that peers can increase is bounded: members by `members_max`, updates, rows
//!   and digests per frame, and forwarded pings.
//! - **G-8** A malformed frame is rejected as a whole, before any state changes (see `message`).

use std::time::Duration;

use crate::machine::{Machine, SharedMap, Time};

mod anti_entropy;
mod apply;
mod broadcasts;
mod clock;
mod config;
mod connection;
mod declared_dead;
mod dial_check;
mod digest;
mod dissemination;
mod flapping;
#[cfg(feature = "fuzz")]
#[doc(hidden)]
pub mod fuzz;
mod health;
mod hearsay;
#[cfg(test)]
mod hostile;
mod interface;
mod member;
mod mesh;
mod message;
mod probe;
mod probe_schedule;
mod profile;
mod profile_exchange;
mod reach;
mod record;
mod section;
mod side;
mod suspicion;
mod swim;
mod table;
#[cfg(test)]
mod tests;
mod view;
mod wave;

pub use config::Config;
pub use flapping::{FLAPS_MAX, FLAPS_WITHIN, QUARANTINE_MAX, QUARANTINE_MIN, Trust};
pub use interface::{Event, Input, Output, Peer};
pub use member::{MemberView, State};
pub use mesh::FULL_MESH_LABEL;
pub use message::FRAME_BYTES_MAX;
pub use record::{
    ADDRESS_BYTES_MAX, COUNTERS_MAX, CounterRecord, DEVICES_MAX, DeviceRecord, KINDS_MAX,
    LABELS_MAX, NAME_BYTES_MAX, Record, RecordError, TAGS_MAX,
};
pub use section::{LARGE_SECTION_MAX, SPEAKERS};
pub use view::Row;

use clock::Clock;
use flapping::Flapping;
use message::{Body, Frame, Status, Update};
use swim::Swim;
use view::View;

/// The gossip state machine of one node.
#[derive(Debug)]
pub struct Gossip<P> {
    swim: Swim<P>,
    view: View<P>,
    flapping: Flapping<P>,
    violations: u64,
    /// Whether this node still takes part (G-5).
    silent: bool,
    started: bool,
    publishes_profile: bool,
    clock: Clock,
    /// When it needs to be called next, by `clock`.
    due: Time,
}

impl<P: Peer> Gossip<P> {
    /// Creates a node that knows no others. `boot` must be larger than any earlier boot of this
    /// key; `seed` determines all random choices.
    #[must_use]
    pub fn new(me: P, boot: u64, seed: u64, mut config: Config) -> Self {
        if config.address.len() > ADDRESS_BYTES_MAX {
            config.address.clear();
        }
        Self {
            view: View::new(me, boot, seed ^ 0x5EED, &config),
            swim: Swim::new(me, boot, seed, config),
            flapping: Flapping::default(),
            violations: 0,
            silent: false,
            started: false,
            publishes_profile: true,
            clock: Clock::new(),
            due: Time(0),
        }
    }

    /// Adds known members, given by key, boot and address, for example from a saved table. This is
    /// fastest in the order of [`Peer::place`].
    #[must_use]
    pub fn with_members<'a>(mut self, lives: impl IntoIterator<Item = (P, u64, &'a str)>) -> Self {
        for (key, boot, address) in lives {
            self.swim.restore(key, boot, address);
        }
        self
    }

    /// Copies the known members of another node, as a faster form of
    /// [`with_members`](Self::with_members).
    #[must_use]
    pub fn with_table_of(mut self, other: &Self) -> Self {
        self.swim.adopt(&other.swim.table);
        self
    }

    /// Keeps the profile of this node unpublished, for simulations that skip the joins of their nodes.
    #[must_use]
    pub fn without_profile(mut self) -> Self {
        self.publishes_profile = false;
        self
    }

    /// Sets the address at which this node can be dialled. Ignored if it is longer than
    /// [`ADDRESS_BYTES_MAX`].
    pub fn listens_at(&mut self, address: String) {
        if address.len() <= ADDRESS_BYTES_MAX {
            self.swim.listens_at(address);
        }
    }

    /// Notes that a majority has confirmed the death of a member. If it was only cut off, it ends when the two meet,
    /// even if its side has become the larger one. Ignored unless the member is dead.
    pub fn retire(&mut self, key: P) {
        if self.member(key).is_some_and(|member| member.state == State::Dead) {
            self.swim.side.retired.insert(key);
        }
    }

    /// Notes that a member, or this node, only visits the cluster, and so adds nothing to its side of a partition.
    pub fn note_visitor(&mut self, key: P) {
        self.swim.side.visitors.insert(key);
    }

    /// The state of another member.
    #[must_use]
    pub fn member(&self, key: P) -> Option<MemberView<'_, P>> {
        self.swim.member(key)
    }

    /// All other known members, including dead ones, in the order of their keys.
    pub fn members(&self) -> impl ExactSizeIterator<Item = MemberView<'_, P>> {
        self.swim.members()
    }

    /// The number of members that are neither dead nor have left, including this node.
    #[must_use]
    pub fn living_count(&self) -> usize {
        self.swim.living_count()
    }

    /// The local health score of this node, from 0 (healthy) to 7. It rises when this node is late,
    /// or hears neither from the members it probes nor from its helpers. With a higher score it
    /// waits longer for others.
    #[must_use]
    pub fn health_score(&self) -> u32 {
        self.swim.health.score()
    }

    /// The records of this node and of the members of its section in state `Alive`, in the order of
    /// their keys, with their age at `now`.
    pub fn rows(&self, now: Time) -> impl Iterator<Item = Row<'_, P>> {
        self.all_rows(now).filter(|row| self.swim.is_alive(row.key, row.boot))
    }

    /// Like [`rows`](Self::rows), but includes suspected members.
    pub fn all_rows(&self, now: Time) -> impl Iterator<Item = Row<'_, P>> {
        self.view.rows(self.clock.read(now)).map(|row| {
            // Such a member would have sent a change directly.
            let is_current = self.is_large() && self.swim.is_responsive(row.key);
            if is_current { Row { age: Duration::ZERO, ..row } } else { row }
        })
    }

    /// The kinds, labels and total capacity of any living member, as a record in which nothing is
    /// free, and whether that member is draining.
    #[must_use]
    pub fn profile(&self, key: P) -> Option<(&Record, bool)> {
        let id = self.swim.table.get(key).filter(|member| !member.state.is_gone())?.profile;
        Some((self.swim.profiles.get(id.hash())?, id.is_draining()))
    }

    /// Whether the cluster has several sections, so that not all members are neighbours.
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.swim.is_large()
    }

    /// Whether this node has compared its table with that of another member. Until then, it may know only the
    /// members to which it is connected.
    #[must_use]
    pub fn has_compared(&self) -> bool {
        self.swim.complete
    }

    /// Whether actors should be placed on a member, depending on how often it has failed (FL-1).
    #[must_use]
    pub fn trust(&self, now: Time, key: P) -> Trust {
        self.flapping.trust(now, key)
    }

    /// The number of frames received that violated the protocol.
    #[must_use]
    pub fn violations(&self) -> u64 {
        self.violations
    }

    fn dispatch(&mut self, now: Time, input: Input<P>, out: &mut Vec<Output<P>>) {
        match input {
            Input::Tick => {}
            Input::Frame { from, bytes } => {
                self.frame(now, from, &bytes, out);
                self.swim.request_new_profiles(from, out);
            }
            Input::Connected { key, boot, address } => {
                if self.swim.connected(now, key, boot, address, out)
                    && self.swim.may_be_neighbour(key)
                {
                    self.view.send_own_record(key, self.swim.updates_about(self.swim.me), out);
                }
            }
            Input::ConnectionClosed { key, bye } => {
                self.swim.connection_closed(now, key, bye, out);
            }
            Input::DialRefused { key } => self.swim.dial_refused(now, key, out),
            Input::DialFailed { key } => self.swim.dial_failed(now, key, out),
            Input::Replaced { by, boot } => self.swim.replaced(now, by, boot, out),
            Input::LocalRecord(record) => match record.check() {
                Ok(()) => {
                    if self.publishes_profile {
                        self.swim.publish_profile(&record);
                    }
                    self.view.set_own(now, record, out);
                }
                Err(error) => out.push(Output::Event(Event::RecordRefused(error))),
            },
            Input::Leave => self.swim.leave(out),
        }
    }

    fn frame(&mut self, now: Time, from: P, bytes: &[u8], out: &mut Vec<Output<P>>) {
        if !self.swim.is_connected(from) {
            return;
        }
        let Some(Frame { updates, body }) = Frame::decode(bytes, &self.swim.config) else {
            self.violations += 1;
            out.push(Output::Event(Event::Violation { from }));
            return;
        };
        if let Body::Fenced { boot, alive } = body {
            return self.swim.declared_dead(now, from, (boot, Some(alive)), out);
        }
        if !self.swim.record_contact(now, from, out) {
            return;
        }
        if let Body::Compared { buckets, more, answer } = body {
            return self.compared(now, from, updates, (buckets, more, answer), out);
        }
        for update in updates {
            self.swim.receive_update(now, from, update, out);
        }
        match body {
            Body::Ping { nonce } => {
                self.swim.pinged(now, from, nonce);
                self.swim.send(from, Body::Ack { nonce }, out);
            }
            Body::Ack { nonce } => self.swim.acknowledged(nonce, out),
            Body::Nack { nonce } => self.swim.not_reached(nonce),
            Body::PingFor { nonce, target } => {
                self.swim.ping_for(now, from, nonce, target, out);
            }
            Body::AskDial { key, boot } => {
                self.swim.asked_to_dial(now, from, key, boot, out);
            }
            Body::Dialled { key, boot, outcome } => {
                self.swim.peer_dial_ended(from, key, boot, outcome, out);
            }
            Body::Sums(sums) => self.swim.answer_sums(now, from, &sums, out),
            Body::Digest(digest) => self.view.digest(now, from, &digest, out),
            Body::Delta { rows, digest, answer } => {
                self.view.merge(now, rows, out);
                self.view.delta(now, from, &digest, answer, out);
            }
            Body::AskProfiles(hashes) => self.swim.send_profiles(from, &hashes, out),
            Body::Profiles(profiles) => self.swim.receive_profiles(profiles, out),
            Body::Updates | Body::Compared { .. } | Body::Fenced { .. } => {}
        }
    }

    /// Handles the answer to a comparison of tables: sends back newer information, and applies what
    /// is new here.
    fn compared(
        &mut self,
        now: Time,
        from: P,
        updates: Vec<Update<P>>,
        (buckets, more, answer): (u64, bool, bool),
        out: &mut Vec<Output<P>>,
    ) {
        let members = &mut self.swim;
        let better =
            if answer { members.updates_missing_in(&updates, buckets) } else { Vec::new() };
        members.broadcast_unsent(now);
        let doubted = members.distrusts(now, &updates);
        for update in updates {
            // In a large cluster, those who declared a neighbour dead may have no connection to tell it.
            let is_disputed = !members.is_large() && members.contradicts_contact(&update);
            if !(doubted && update.status == Status::Dead || is_disputed) {
                members.receive_update(now, from, update, out);
            }
        }
        members.unsent.clear();
        members.follow_table(now, out);
        if doubted && more {
            return; // The peer would send the same again. A later comparison continues.
        }
        members.compared(now, from, better, more, out);
    }

    /// Brings the view to the neighbours of now.
    fn follow(&mut self, now: Time, out: &mut Vec<Output<P>>) {
        self.swim.broadcast_unsent(now);
        self.swim.follow_table(now, out);
        self.swim.follow_size(out);
        let neighbours = &self.swim.neighbours;
        if self.view.version() != neighbours.near_version() {
            self.view.follow(neighbours.near_version(), neighbours.near_lives());
        }
    }
}

impl<P: Peer> Machine for Gossip<P> {
    type Input = Input<P>;
    type Output = Output<P>;

    fn handle(&mut self, real: Time, input: Input<P>, out: &mut Vec<Output<P>>) {
        if self.silent {
            return;
        }
        let (now, first) = (self.clock.read(real), out.len());
        let leaving = matches!(input, Input::Leave);
        if !self.started {
            self.started = true;
            self.swim.start(now);
            self.view.start(now);
            self.due = now;
        }
        self.swim.compensate_pause(now, now.since(self.due));
        if self.swim.slows_down() {
            self.swim.count_halt(self.clock.slow_down(now, now.since(self.due)));
        }
        self.dispatch(now, input, out);
        self.swim.run_timers(now, out);
        self.follow(now, out);
        self.flapping.learn(real, &out[first..]);
        let is_large = self.is_large();
        self.view.run_timers(now, is_large, |count| self.swim.sample_near(count), out);
        // A timer that was not needed for a while is overdue, which must not count as a pause.
        self.due = self.swim.next_timer().min(self.view.next_timer(is_large)).max(now);
        if let Some(at) = out[first..].iter().position(Output::is_own_death) {
            // A node that was declared dead must not send anything.
            let death = out.swap_remove(first + at);
            out.truncate(first);
            out.push(death);
            self.silent = true;
        }
        self.silent |= leaving;
    }

    fn poll_timeout(&self) -> Option<Time> {
        if self.silent {
            None
        } else if !self.started {
            Some(Time(0))
        } else {
            Some(self.clock.real(self.due))
        }
    }
}

/// The earliest of `times` that are set.
fn earliest<K, V>(map: &SharedMap<K, V>, time: impl Fn(&V) -> Option<Time>) -> Time {
    map.values().filter_map(time).min().unwrap_or(Time(u64::MAX))
}
