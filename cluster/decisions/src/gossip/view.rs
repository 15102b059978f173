//! The resource records of a section: one versioned record per node, spread by digest and delta.
//!
//! Source of the exchange: R. van Renesse and others, "Efficient Reconciliation and Flow Control
//! for Anti-Entropy Protocols", 2008 (scuttlebutt). The answer to a digest names only what differs:
//! when nothing changes, digests are all that travels.
//!
//! The age of a row is the time since this copy was last known to be the newest, not the age of its
//! values. A digest of the writer, or of a peer with a more recent copy, resets it.
//!
//! The sections of a large cluster are small. There a node sends each change of its record to all
//! others directly, and exchanges digests only now and then to repair losses.

use std::cmp::{Ordering, Reverse};
use std::time::Duration;

use super::digest::{Age, Digest, RowId, RowVersion};
use super::message::{Body, Frame, Update, Versioned, encoded_bytes, plain};
use super::{Config, Event, Output, Peer, Record};
use crate::machine::{Rng, Time};

/// Records of one message stay within this many bytes; the rest comes with the next rounds.
const DELTA_BYTES_MAX: usize = 16 * 1024;
/// In a large cluster, a node that has all records sends a digest once in this many periods.
const QUIET_PERIODS: u32 = 40;

/// What exchanges look at, of one life. Apart from the record, so that they read few bytes.
#[derive(Clone, Copy, Debug)]
struct Entry {
    row: RowId,
    /// The version; zero until the first has come.
    seq: u64,
    /// When this copy was last known to be the newest.
    fresh: Time,
}

/// The record of one life.
#[derive(Clone, Debug)]
struct NodeRecord<P> {
    key: P,
    boot: u64,
    record: Record,
}

/// The record of one node, as known on this node.
#[derive(Clone, Copy, Debug)]
pub struct Row<'a, P> {
    /// The node.
    pub key: P,
    /// Its boot number.
    pub boot: u64,
    /// The version of the record.
    pub seq: u64,
    /// The record.
    pub record: &'a Record,
    /// Time since this copy was last known to be the newest; zero for this node's own.
    pub age: Duration,
}

/// The records of this node and of all neighbours in its section.
#[derive(Debug)]
pub(super) struct View<P> {
    me: P,
    boot: u64,
    rng: Rng,
    fanout: usize,
    period: Duration,
    patience: Duration,
    /// In the order of row ids; one for each life that is wanted.
    entries: Vec<Entry>,
    /// In the same order.
    records: Vec<NodeRecord<P>>,
    own_at: usize,
    /// The version of the neighbours that the entries follow.
    version: u64,
    /// A delayed local record (G-6), and when it is published.
    pending: Option<(Time, Record)>,
    round_at: Time,
    /// In a large cluster: the last version that was sent directly, and the time of the next digest.
    sent_seq: u64,
    repair_at: Time,
}

impl<P: Peer> View<P> {
    pub(super) fn new(me: P, boot: u64, seed: u64, config: &Config) -> Self {
        Self {
            me,
            boot,
            rng: Rng::new(seed),
            fanout: config.fanout,
            period: config.exchange_period,
            patience: config.record_patience,
            entries: vec![Entry { row: RowId::new(me, boot), seq: 0, fresh: Time(0) }],
            records: vec![NodeRecord { key: me, boot, record: Record::default() }],
            own_at: 0,
            version: 0,
            pending: None,
            round_at: Time(0),
            sent_seq: 0,
            repair_at: Time(0),
        }
    }

    pub(super) fn start(&mut self, now: Time) {
        self.round_at = now.after(self.period.mul_f64(self.rng.unit()));
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// In key order.
    pub(super) fn rows(&self, now: Time) -> impl Iterator<Item = Row<'_, P>> {
        let known = self.entries.iter().zip(&self.records).filter(|(entry, _)| entry.seq > 0);
        let mut rows: Vec<_> = known
            .map(|(entry, stored)| Row {
                key: stored.key,
                boot: stored.boot,
                seq: entry.seq,
                record: &stored.record,
                age: if stored.key == self.me { Duration::ZERO } else { now.since(entry.fresh) },
            })
            .collect();
        rows.sort_unstable_by_key(|row| row.key);
        rows.into_iter()
    }

    /// Keeps only the records of these members and of this node.
    pub(super) fn follow(&mut self, version: u64, lives: impl Iterator<Item = (P, u64)>) {
        self.version = version;
        let wanted = [(self.me, self.boot)].into_iter().chain(lives);
        let mut wanted: Vec<_> =
            wanted.map(|(key, boot)| (RowId::new(key, boot), key, boot)).collect();
        // Of two with the same row id the own one stays, or the smaller key.
        wanted.sort_unstable_by_key(|(row, key, _)| (*row, *key != self.me, *key));
        wanted.dedup_by_key(|(row, ..)| *row);
        let (entries, records) =
            (std::mem::take(&mut self.entries), std::mem::take(&mut self.records));
        let mut old = entries.into_iter().zip(records).peekable();
        for (at, (row, key, boot)) in wanted.into_iter().enumerate() {
            while old.next_if(|(other, _)| other.row < row).is_some() {}
            let same = |(_, other): &(Entry, NodeRecord<P>)| (other.key, other.boot) == (key, boot);
            let (entry, stored) = old.next_if(same).unwrap_or_else(|| {
                let entry = Entry { row, seq: 0, fresh: Time(0) };
                (entry, NodeRecord { key, boot, record: Record::default() })
            });
            if key == self.me {
                self.own_at = at;
            }
            self.entries.push(entry);
            self.records.push(stored);
        }
    }

    /// Takes the local record: a new version now, in a while, or never when nothing changed.
    pub(super) fn set_own(&mut self, now: Time, record: Record, out: &mut Vec<Output<P>>) {
        let Some((_, current)) = self.own() else {
            return self.publish(now, record, out);
        };
        if current.record == record {
            self.pending = None;
            return;
        }
        let patience = current.record.patience(&record, self.patience);
        if patience.is_zero() {
            return self.publish(now, record, out);
        }
        let at = self.pending.as_ref().map_or_else(|| now.after(patience), |(at, _)| *at);
        self.pending = Some((at, record));
    }

    fn publish(&mut self, now: Time, record: Record, out: &mut Vec<Output<P>>) {
        self.pending = None;
        if let (Some(own), Some(stored)) =
            (self.entries.get_mut(self.own_at), self.records.get_mut(self.own_at))
        {
            (own.seq, own.fresh, stored.record) = (own.seq.saturating_add(1), now, record);
        }
        out.push(Output::Event(Event::RecordChanged { key: self.me, boot: self.boot }));
    }

    pub(super) fn run_timers(
        &mut self,
        now: Time,
        is_large: bool,
        mut peers: impl FnMut(usize) -> Vec<P>,
        out: &mut Vec<Output<P>>,
    ) {
        if let Some((_, record)) = self.pending.take_if(|(at, _)| now >= *at) {
            self.publish(now, record, out);
        }
        if now < self.round_at {
            return;
        }
        self.round_at = now.after(self.period);
        if !is_large {
            return self.send_digest(now, peers(self.fanout), out);
        }
        let seq = self.own_seq();
        if std::mem::replace(&mut self.sent_seq, seq) < seq {
            for to in peers(self.entries.len()) {
                self.send_own_record(to, Vec::new(), out);
            }
        }
        if now >= self.repair_at || self.lacks_records() {
            self.repair_at = now.after(self.period * QUIET_PERIODS);
            self.send_digest(now, peers(1), out);
        }
    }

    fn own_seq(&self) -> u64 {
        self.own().map_or(0, |(own, _)| own.seq)
    }

    fn lacks_records(&self) -> bool {
        self.entries.iter().any(|entry| entry.seq == 0)
    }

    fn send_digest(&mut self, now: Time, peers: Vec<P>, out: &mut Vec<Output<P>>) {
        if peers.is_empty() {
            return;
        }
        self.touch_own(now);
        let published = self.entries.iter().filter(|entry| entry.seq > 0);
        let digest = published.map(|entry| known(entry, now)).collect();
        let bytes = Frame { updates: Vec::new(), body: Body::<P>::Digest(digest) }.encode();
        for to in peers {
            out.push(Output::Send { to, bytes: bytes.clone() });
        }
    }

    pub(super) fn next_timer(&self, is_large: bool) -> Time {
        let is_quiet = is_large && self.sent_seq == self.own_seq() && !self.lacks_records();
        let round_at = if is_quiet { Time(u64::MAX) } else { self.round_at };
        self.pending.as_ref().map_or(round_at, |(at, _)| round_at.min(*at))
    }

    /// Sends the local record to a peer at once.
    pub(super) fn send_own_record(&self, to: P, updates: Vec<Update<P>>, out: &mut Vec<Output<P>>) {
        if let Some((own, stored)) = self.own() {
            let rows = vec![versioned(own, stored, own.fresh)];
            let body = Body::Delta { rows, digest: Digest::default(), answer: false };
            out.push(Output::Send { to, bytes: Frame { updates, body }.encode() });
        }
    }

    /// Handles the digest of a peer: sends the records that the peer lacks and requests those that
    /// are newer there.
    pub(super) fn digest(&mut self, now: Time, from: P, theirs: &Digest, out: &mut Vec<Output<P>>) {
        self.touch_own(now);
        let mut theirs = theirs.iter().peekable();
        let (mut newer, mut digest, mut answer) = (Vec::new(), Digest::default(), false);
        for (at, entry) in self.entries.iter_mut().enumerate() {
            while theirs.next_if(|other| other.row < entry.row).is_some() {}
            let Some(other) = theirs.next_if(|other| other.row == entry.row) else {
                newer.push((Reverse(None), at));
                continue;
            };
            match entry.seq.cmp(&other.seq) {
                Ordering::Greater => newer.push((Reverse(Some(Reverse(other.age))), at)),
                Ordering::Less => {
                    digest.push(known(entry, now));
                    answer = true;
                }
                Ordering::Equal => {
                    let fresh = other.age.fresh(now);
                    if entry.fresh > fresh.after(self.period) {
                        digest.push(known(entry, now));
                    }
                    entry.fresh = entry.fresh.max(fresh);
                }
            }
        }
        newer.retain(|(_, at)| self.entries.get(*at).is_some_and(|entry| entry.seq > 0));
        let rows = self.rows_for(now, newer);
        if !rows.is_empty() || !digest.is_empty() {
            out.push(plain(from, Body::Delta { rows, digest, answer }));
        }
    }

    /// Handles the second half of an exchange: more recent copies, and requests of the peer.
    pub(super) fn delta(
        &mut self,
        now: Time,
        from: P,
        theirs: &Digest,
        answer: bool,
        out: &mut Vec<Output<P>>,
    ) {
        let mut newer = Vec::new();
        for other in theirs.iter() {
            let Ok(at) = self.entries.binary_search_by_key(&other.row, |entry| entry.row) else {
                continue;
            };
            let entry = &mut self.entries[at];
            match entry.seq.cmp(&other.seq) {
                Ordering::Greater => newer.push((Reverse(Some(Reverse(other.age))), at)),
                Ordering::Equal => entry.fresh = entry.fresh.max(other.age.fresh(now)),
                Ordering::Less => {}
            }
        }
        if answer && !newer.is_empty() {
            let rows = self.rows_for(now, newer);
            out.push(plain(from, Body::Delta { rows, digest: Digest::default(), answer: false }));
        }
    }

    /// Keeps the newer of each record that is wanted (G-6).
    pub(super) fn merge(&mut self, now: Time, rows: Vec<Versioned<P>>, out: &mut Vec<Output<P>>) {
        for Versioned { key, boot, seq, age, record } in rows {
            let row = RowId::new(key, boot);
            let Ok(at) = self.entries.binary_search_by_key(&row, |entry| entry.row) else {
                continue;
            };
            let (entry, stored) = (&mut self.entries[at], &mut self.records[at]);
            let wanted = (stored.key, stored.boot) == (key, boot) && entry.seq < seq;
            if key == self.me || !wanted {
                continue;
            }
            (entry.seq, entry.fresh, stored.record) = (seq, age.fresh(now), record);
            out.push(Output::Event(Event::RecordChanged { key, boot }));
        }
    }

    /// The local record, once there is one.
    fn own(&self) -> Option<(&Entry, &NodeRecord<P>)> {
        let own = self.entries.get(self.own_at).zip(self.records.get(self.own_at));
        own.filter(|(entry, _)| entry.seq > 0)
    }

    /// The local record is always current.
    fn touch_own(&mut self, now: Time) {
        if let Some(own) = self.entries.get_mut(self.own_at) {
            own.fresh = now;
        }
    }

    /// The records at those entries, those of the lowest rank first and ties shuffled, as far as
    /// the bytes go.
    fn rows_for<R: Ord + Copy>(
        &mut self,
        now: Time,
        mut newer: Vec<(R, usize)>,
    ) -> Vec<Versioned<P>> {
        for at in 0..newer.len() {
            let other = at + self.rng.below((newer.len() - at) as u64) as usize;
            newer.swap(at, other);
        }
        newer.sort_by_key(|(rank, _)| *rank);
        let mut left = DELTA_BYTES_MAX;
        let mut rows = Vec::new();
        for (_, at) in newer {
            let Some(entry) = self.entries.get(at).zip(self.records.get(at)) else { continue };
            let row = versioned(entry.0, entry.1, now);
            let bytes = encoded_bytes(&row);
            if bytes > left && !rows.is_empty() {
                break;
            }
            left = left.saturating_sub(bytes);
            rows.push(row);
        }
        rows
    }
}

fn known(entry: &Entry, now: Time) -> RowVersion {
    RowVersion { row: entry.row, seq: entry.seq, age: Age::new(entry.fresh, now) }
}

fn versioned<P: Peer>(entry: &Entry, stored: &NodeRecord<P>, now: Time) -> Versioned<P> {
    let NodeRecord { key, boot, record } = stored;
    let age = Age::new(entry.fresh, now);
    Versioned { key: *key, boot: *boot, seq: entry.seq, age, record: record.clone() }
}
