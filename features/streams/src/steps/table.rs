//! The keys of a stage in one worker: their states and timers, and what has changed since the checkpoint.
//!
//! Each timer is kept twice: with its key, to be stored, and in one ordered set, to be fired.
//!
//! - **MZ-1** A checkpoint stores every key that has changed since the last one, and all keys of some
//!   shards. A deleted key is stored with an empty state, which removes it when it is restored.
//! - **MZ-2** Timers fire in the order of their times, and each fires once.
//! - **MZ-3** A key that is forgotten when it closes a window stays *hidden* for the lateness. Only an event
//!   from before that time finds its state, as it would have if it had not been late.

use std::collections::BTreeSet;
use std::hint::black_box;

use bytes::Bytes;
use hashbrown::HashMap;
use hashbrown::hash_map::EntryRef;
use smallvec::SmallVec;

use super::Holdings;
use crate::actor::Order;
use crate::error::Halt;
use crate::format::{SHARDS, Section, Shards, StoredKey, shard_of};
use crate::limits::{STATE_BYTES_MAX, SWEEP_INTERVAL};
use crate::time::{Millis, NEVER, millis};

/// About what the table needs for a key or a timer, beside the text of the key and the state.
const OVERHEAD_BYTES: usize = 100;

/// As the only timer of a key, this marks it as hidden since its last event (MZ-3).
const HIDDEN: Millis = Millis::MIN;

/// Among the stored timers, this comes before the two times of a [`Past`].
const PAST: Millis = Millis::MIN + 1;

/// Short keys lie within the table, which saves a cache miss for each event.
type Key = SmallVec<[u8; 22]>;

pub(crate) struct StateTable<S> {
    shards: Vec<Shard<S>>,
    timers: BTreeSet<(Millis, String)>,
    lifetimes: Lifetimes,
    /// No key expires before this time.
    first_expiry: Option<Millis>,
    swept_at: Millis,
    /// The sum of [`Entry::bytes`].
    bytes: usize,
}

/// How long a key outlives its last event, in event time.
#[derive(Clone, Copy)]
struct Lifetimes {
    without_timers: Option<Millis>,
    hidden: Millis,
}

struct Shard<S> {
    entries: HashMap<Key, Entry<S>>,
    /// The keys that were changed or deleted since the last checkpoint.
    changed: Vec<Key>,
}

struct Entry<S> {
    state: State<S>,
    timers: BTreeSet<Millis>,
    last_event: Millis,
    /// Its size at the last checkpoint.
    bytes: usize,
    is_changed: bool,
    past: Option<Box<Past>>,
}

/// What a key knows of the states that it has had before.
#[derive(Clone, Copy)]
struct Past {
    /// Its windows before this time are lost.
    lost_until: Millis,
    /// It was hidden as of this time before a late event came.
    hidden_at: Millis,
}

pub(crate) enum State<S> {
    New,
    /// A key is decoded by its first event after a restart.
    Stored(Box<[u8]>),
    Live(S),
}

/// Why a handler runs.
#[derive(Clone, Copy)]
pub(crate) enum Occasion {
    /// An event is handled at `now`, which is later than its own time if it is late.
    Event {
        now: Millis,
        time: Millis,
    },
    Timer,
}

/// Why the keys cannot be written to a checkpoint.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SaveError {
    #[error("the state of {key:?} cannot be stored: {why}")]
    Unencodable { key: String, why: String },
    #[error(
        "the state of {key:?} has {bytes} bytes, and the limit is {STATE_BYTES_MAX}: deploy a handler that keeps less"
    )]
    TooLarge { key: String, bytes: usize },
    #[error(transparent)]
    Key(#[from] std::str::Utf8Error),
    #[error(transparent)]
    Format(#[from] postcard::Error),
}

impl SaveError {
    pub(crate) fn halt(self, kind: &str) -> Halt {
        let reason = format!("{kind}: {self}");
        match self {
            Self::Unencodable { key, .. } | Self::TooLarge { key, .. } => {
                Halt::of_key(kind, &key, reason)
            }
            Self::Key(_) | Self::Format(_) => Halt::stuck(reason),
        }
    }
}

impl<S> StateTable<S> {
    pub(crate) fn new(keep: Option<Millis>, lateness: Millis) -> Self {
        let shards = (0..SHARDS).map(|_| Shard { entries: HashMap::new(), changed: Vec::new() });
        Self {
            shards: shards.collect(),
            timers: BTreeSet::new(),
            lifetimes: Lifetimes { without_timers: keep, hidden: lateness },
            first_expiry: None,
            swept_at: NEVER,
            bytes: 0,
        }
    }

    /// Brings the entries of some keys into the cache. In a tight loop, their misses overlap.
    pub(crate) fn prefetch(&self, keys: &[String]) {
        for key in keys {
            let entry = self.shards[usize::from(shard_of(key))].entries.get(key.as_bytes());
            // Nothing uses these fields, so the compiler would otherwise not load them.
            black_box(entry.map(|entry| {
                let rare = (entry.timers.len(), entry.past.is_some());
                (entry.is_changed, entry.last_event, rare, std::mem::discriminant(&entry.state))
            }));
        }
    }

    /// Returns the state of a key for a handler and the time up to which its windows are lost, and notes the key
    /// for the next checkpoint.
    pub(crate) fn touch(
        &mut self,
        key: &str,
        occasion: Occasion,
    ) -> (&mut State<S>, Option<Millis>) {
        let Shard { entries, changed } = &mut self.shards[usize::from(shard_of(key))];
        let entry = match entries.entry_ref(key.as_bytes()) {
            EntryRef::Occupied(entry) => entry.into_mut(),
            EntryRef::Vacant(place) => place.insert_with_key(key.as_bytes().into(), Entry::new()),
        };
        if let Occasion::Event { now, time } = occasion {
            // The result must not depend on whether a sweep has removed the key already.
            let has_expired = entry.has_expired(self.lifetimes, now);
            let was_hidden = entry.is_hidden() && entry.timers.remove(&HIDDEN);
            if has_expired {
                (entry.state, entry.past) = (State::New, None);
            } else if was_hidden && time >= entry.last_event {
                entry.state = State::New;
                entry.past().lost_until = entry.last_event;
            } else if was_hidden {
                entry.past().hidden_at = entry.last_event;
            }
            entry.last_event = now;
            self.first_expiry = earlier(self.first_expiry, entry.expiry(self.lifetimes));
        }
        if !std::mem::replace(&mut entry.is_changed, true) {
            changed.push(Key::from_slice(key.as_bytes()));
        }
        (&mut entry.state, entry.past.as_ref().map(|past| past.lost_until))
    }

    /// Carries out an order of the handler of a [touched](Self::touch) key.
    pub(crate) fn apply(&mut self, key: &str, order: Order) {
        let entries = &mut self.shards[usize::from(shard_of(key))].entries;
        let Some(entry) = entries.get_mut(key.as_bytes()) else { return };
        match order {
            Order::WakeAt(HIDDEN) => {
                entry.timers.insert(HIDDEN);
                self.first_expiry = earlier(self.first_expiry, entry.expiry(self.lifetimes));
            }
            Order::WakeAt(time) => {
                if entry.timers.insert(time) {
                    self.timers.insert((time, key.to_owned()));
                }
            }
            Order::CancelWake(time) => {
                entry.timers.remove(&time);
                self.timers.remove(&(time, key.to_owned()));
            }
            Order::Forget => {
                for time in &entry.timers {
                    self.timers.remove(&(*time, key.to_owned()));
                }
                self.bytes -= entry.bytes;
                entries.remove(key.as_bytes());
            }
        }
    }

    /// Forgets a [touched](Self::touch) key as of a time, except for late events (MZ-3).
    pub(crate) fn hide(&mut self, key: &str, time: Millis) {
        let entries = &mut self.shards[usize::from(shard_of(key))].entries;
        let Some(entry) = entries.get_mut(key.as_bytes()) else { return };
        entry.last_event = entry.past.as_ref().map_or(time, |past| past.hidden_at.max(time));
        for time in std::mem::take(&mut entry.timers) {
            self.timers.remove(&(time, key.to_owned()));
        }
        self.apply(key, Order::WakeAt(HIDDEN));
    }

    /// Gives the windows of a key up to a time up.
    pub(crate) fn lose_windows(&mut self, key: &str, until: Millis) {
        if let Some(entry) = self.shards[usize::from(shard_of(key))].entries.get_mut(key.as_bytes())
        {
            entry.past().lost_until = until.max(entry.past().lost_until);
        }
    }

    /// Gives a key its timers as a checkpoint has them.
    pub(crate) fn restore_timers(&mut self, key: &str, mut timers: &[Millis]) {
        if let [PAST, lost_until, hidden_at, rest @ ..] = timers
            && let Some(entry) =
                self.shards[usize::from(shard_of(key))].entries.get_mut(key.as_bytes())
        {
            *entry.past() = Past { lost_until: *lost_until, hidden_at: *hidden_at };
            timers = rest;
        }
        timers.iter().for_each(|time| self.apply(key, Order::WakeAt(*time)));
    }

    pub(crate) fn timers_of(&self, key: &str) -> BTreeSet<Millis> {
        let entry = self.shards[usize::from(shard_of(key))].entries.get(key.as_bytes());
        entry.map(|entry| entry.timers.clone()).unwrap_or_default()
    }

    /// Removes the earliest timer, if it is due (MZ-2).
    pub(crate) fn take_timer(&mut self, until: Millis) -> Option<(Millis, String)> {
        let (time, key) = self.timers.first().filter(|(time, _)| *time <= until)?.clone();
        self.apply(&key, Order::CancelWake(time));
        Some((time, key))
    }

    /// Returns the state of a key, for reading or decoding only.
    pub(crate) fn get(&mut self, key: &str, now: Millis) -> Option<&mut State<S>> {
        let entry = self.shards[usize::from(shard_of(key))].entries.get_mut(key.as_bytes())?;
        (!entry.is_hidden() && !entry.has_expired(self.lifetimes, now)).then_some(&mut entry.state)
    }

    /// Adds the keys of one section of a checkpoint. A later version of a key replaces an earlier one.
    pub(crate) fn restore(&mut self, mut keys: &[u8]) -> Result<(), Halt> {
        while !keys.is_empty() {
            let stored: StoredKey<'_>;
            (stored, keys) = postcard::take_from_bytes(keys).map_err(Halt::damaged)?;
            self.apply(stored.key, Order::Forget);
            if stored.state.is_empty() {
                // The key was deleted (MZ-1).
                continue;
            }
            let key = Key::from_slice(stored.key.as_bytes());
            let state = State::Stored(stored.state.into());
            let bytes = footprint(&stored);
            let entry = Entry { state, bytes, last_event: stored.last_event, ..Entry::new() };
            self.first_expiry = earlier(self.first_expiry, entry.expiry(self.lifetimes));
            self.shards[usize::from(shard_of(stored.key))].entries.insert(key, entry);
            self.bytes += bytes;
            self.restore_timers(stored.key, &stored.timers);
        }
        Ok(())
    }

    /// Removes the expired keys if it is time for that, and returns whether it was. Checkpoints need not note
    /// their removal, since they are still expired when they are restored.
    pub(crate) fn sweep(&mut self, now: Millis) -> bool {
        if self.sweep_at().is_none_or(|due| due > now) {
            return false;
        }
        (self.first_expiry, self.swept_at) = (None, now);
        for Shard { entries, .. } in &mut self.shards {
            entries.retain(|_, entry| {
                let has_expired = entry.has_expired(self.lifetimes, now);
                if has_expired {
                    self.bytes -= entry.bytes;
                } else {
                    self.first_expiry = earlier(self.first_expiry, entry.expiry(self.lifetimes));
                }
                !has_expired
            });
            entries.shrink_to(2 * entries.len());
        }
        true
    }

    /// Encodes the changed keys, and all keys of some shards.
    pub(crate) fn save(
        &mut self,
        whole: Shards,
        encode: Encode<S>,
    ) -> Result<Vec<(u8, Bytes)>, SaveError> {
        let mut writer = SectionWriter { total: self.bytes, ..SectionWriter::default() };
        for (number, Shard { entries, changed }) in (0..=u8::MAX).zip(&mut self.shards) {
            writer.shard = number;
            if whole.contains(number) {
                changed.clear();

                entries.iter_mut().try_for_each(|(key, entry)| writer.add(key, entry, encode))?;
            }
            for key in changed.drain(..) {
                match entries.get_mut(&key) {
                    Some(entry) if entry.is_changed => writer.add(&key, entry, encode)?,
                    // The key was forgotten and created again, so it is listed twice and already stored.
                    Some(_) => {}
                    // The key was forgotten, and an empty state records that (MZ-1).
                    None => writer.add(&key, &mut Entry::new(), encode)?,
                }
            }
            writer.close_section();
        }
        self.bytes = writer.total;
        Ok(writer.sections)
    }

    pub(crate) fn holdings(&self) -> Holdings {
        Holdings {
            keys: self.shards.iter().map(|shard| shard.entries.len() as u64).sum(),
            bytes: self.bytes as u64,
            due: self.timers.first().map(|(time, _)| *time),
            sweep_at: self.sweep_at(),
        }
    }

    fn sweep_at(&self) -> Option<Millis> {
        self.first_expiry.map(|time| time.max(self.swept_at + millis(SWEEP_INTERVAL)))
    }
}

impl<S> Entry<S> {
    fn new() -> Self {
        Self {
            state: State::New,
            timers: BTreeSet::new(),
            last_event: 0,
            bytes: 0,
            is_changed: false,
            past: None,
        }
    }

    fn past(&mut self) -> &mut Past {
        self.past.get_or_insert_with(|| Box::new(Past { lost_until: NEVER, hidden_at: NEVER }))
    }

    #[inline]
    fn is_hidden(&self) -> bool {
        self.timers.len() == 1 && self.timers.contains(&HIDDEN)
    }

    /// Returns when it expires unless it has a timer then.
    fn expiry(&self, lifetimes: Lifetimes) -> Option<Millis> {
        let lifetime = if self.is_hidden() { lifetimes.hidden } else { lifetimes.without_timers? };
        Some(self.last_event.saturating_add(lifetime))
    }

    fn has_expired(&self, lifetimes: Lifetimes, now: Millis) -> bool {
        self.expiry(lifetimes).is_some_and(|expiry| expiry <= now)
            && (self.timers.is_empty() || self.is_hidden())
    }
}

#[inline]
fn earlier(first: Option<Millis>, second: Option<Millis>) -> Option<Millis> {
    second.map_or(first, |second| Some(second.min(first.unwrap_or(second))))
}

/// Appends a state to a buffer.
pub(crate) type Encode<S> = fn(&S, &mut Vec<u8>) -> Result<(), String>;

/// The sections of a checkpoint while they are written.
#[derive(Default)]
struct SectionWriter {
    sections: Vec<(u8, Bytes)>,
    shard: u8,
    /// The section that is being filled.
    open: Vec<u8>,
    /// The encoded state of one key. It is reused to save allocations.
    buffer: Vec<u8>,
    /// The size of the whole table.
    total: usize,
}

impl SectionWriter {
    fn add<S>(
        &mut self,
        key: &[u8],
        entry: &mut Entry<S>,
        encode: Encode<S>,
    ) -> Result<(), SaveError> {
        let key = str::from_utf8(key)?;
        let state: &[u8] = match &entry.state {
            State::New => &[],
            State::Stored(bytes) => bytes,
            State::Live(state) => {
                self.buffer.clear();
                let encoded = encode(state, &mut self.buffer);
                encoded.map_err(|why| SaveError::Unencodable { key: key.into(), why })?;
                &self.buffer
            }
        };
        if state.len() > STATE_BYTES_MAX {
            return Err(SaveError::TooLarge { key: key.into(), bytes: state.len() });
        }
        let past = entry.past.iter().flat_map(|past| [PAST, past.lost_until, past.hidden_at]);
        let timers = past.chain(entry.timers.iter().copied()).collect();
        let stored = StoredKey { key, last_event: entry.last_event, timers, state };
        self.open = postcard::to_extend(&stored, std::mem::take(&mut self.open))?;
        self.total = self.total - entry.bytes + footprint(&stored);
        entry.bytes = footprint(&stored);
        entry.is_changed = false;
        if self.open.len() >= Section::BYTES {
            self.close_section();
        }
        Ok(())
    }

    fn close_section(&mut self) {
        if !self.open.is_empty() {
            self.sections.push((self.shard, Bytes::copy_from_slice(&self.open)));
            self.open.clear();
        }
    }
}

/// Estimates the memory that a key takes. A deleted key takes none.
fn footprint(StoredKey { key, timers, state, .. }: &StoredKey<'_>) -> usize {
    if state.is_empty() { 0 } else { key.len() + state.len() + OVERHEAD_BYTES * (1 + timers.len()) }
}
