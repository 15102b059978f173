//! Writes the keys of a table to a checkpoint, and reads them from one.

use mobula_actors::wire::why_unreadable;
use serde::Serialize;

use super::entry::{Entry, HIDDEN, Past, State};
use super::{Shard, StateTable, earlier};
use crate::actor::Order;
use crate::error::{Halt, catch_panic};
use crate::format::{Section, Shards, StoredKey, shard_of};
use crate::limits::STATE_BYTES_MAX;
use crate::spool::{Piece, Spool};
use crate::time::Millis;

/// About what the table needs for a key or a timer, beside the text of the key and the state.
const OVERHEAD_BYTES: usize = 100;

/// The number of keys in a shard from which states are frozen, and the largest encoding that is worth it.
const FREEZING_FROM_KEYS: usize = 256;
const FROZEN_BYTES_MAX: usize = 512;

/// Among the stored timers, this comes before the two times of a [`Past`].
const PAST: Millis = HIDDEN + 1;
/// This follows them, and comes before the two times of [`Past::cut`].
const CUT: Millis = HIDDEN + 2;

/// Appends a state to a buffer.
pub(crate) type Encode<S> = fn(&mut S, &mut Vec<u8>) -> Result<(), String>;

/// Why the keys cannot be written to a checkpoint.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SaveError {
    #[error("the state of {key:?} cannot be stored: {why}")]
    Unencodable { key: String, why: String },
    #[error(
        "the state of {key:?} has {bytes} bytes, and the limit is {STATE_BYTES_MAX}: deploy code that keeps less for each key, or has a shorter `lateness`"
    )]
    TooLarge { key: String, bytes: usize },
    #[error(transparent)]
    Format(#[from] postcard::SerializerError<!, !>),
}

impl SaveError {
    pub(crate) fn halt(self, kind: &str) -> Halt {
        let reason = format!("{kind}: {self}");
        match self {
            Self::Unencodable { key, .. } | Self::TooLarge { key, .. } => {
                Halt::of_key(kind, &key, reason)
            }
            Self::Format(_) => Halt::stuck(reason),
        }
    }

    /// A declared stage has no handler whose event could be undone.
    pub(crate) fn halt_of_declared(self, kind: &str) -> Halt {
        Halt::stuck(format!("{kind}: {self}"))
    }
}

impl<S> StateTable<S> {
    /// Adds the keys of one section of a checkpoint. A later version of a key replaces an earlier one.
    pub(crate) fn restore(&mut self, mut keys: &[u8]) -> Result<(), Halt> {
        while !keys.is_empty() {
            let stored: StoredKey<'_>;
            (stored, keys) =
                postcard::take_from_bytes(keys).map_err(why_unreadable).map_err(Halt::damaged)?;
            self.apply(stored.key, Order::Forget);
            if stored.state.is_empty() {
                // The key was deleted (MZ-1).
                continue;
            }
            let state = State::Stored(stored.state.into());
            let bytes = footprint(&stored);
            let entry = Entry { state, bytes, last_event: stored.last_event, ..Entry::new() };
            self.first_expiry = earlier(self.first_expiry, entry.expiry(self.lifetimes));
            self.shards[usize::from(shard_of(stored.key))].entries.insert(stored.key.into(), entry);
            self.bytes += bytes as usize;
            self.restore_timers(stored.key, &stored.timers);
        }
        Ok(())
    }

    /// Gives a key its timers as a checkpoint has them.
    pub(crate) fn restore_timers(&mut self, key: &str, mut timers: &[Millis]) {
        if let [PAST, lost_until, hidden_at, rest @ ..] = timers
            && let Some(entry) = self.entry(key)
        {
            *entry.past() = Past { lost_until: *lost_until, hidden_at: *hidden_at, cut: None };
            timers = rest;
        }
        if let [CUT, start, end, rest @ ..] = timers {
            self.cut_windows(key, (*start, *end));
            timers = rest;
        }
        timers.iter().for_each(|time| self.apply(key, Order::WakeAt(*time)));
    }

    /// Replaces a small state by its encoding, if the table has many keys. That takes a fraction of the memory, and
    /// such a key would miss the cache at its next event anyway. `buffer` only saves an allocation.
    pub(crate) fn freeze(&mut self, key: &str, encode: Encode<S>, buffer: &mut Vec<u8>) {
        let entries = &mut self.shards[usize::from(shard_of(key))].entries;
        if entries.len() < FREEZING_FROM_KEYS {
            return;
        }
        let Some(entry) = entries.get_mut(key) else { return };
        let State::Live(state) = &mut entry.state else { return };
        if entry.is_large {
            return;
        }
        buffer.clear();
        // The next checkpoint reports a state that cannot be stored.
        entry.is_large = encode(state, buffer).is_err() || buffer.len() > FROZEN_BYTES_MAX;
        if !entry.is_large {
            entry.state = State::Stored(buffer[..].into());
        }
    }

    /// Encodes the changed keys, and all keys of some shards.
    pub(crate) fn save(
        &mut self,
        whole: Shards,
        encode: Encode<S>,
    ) -> Result<Vec<(u8, Piece)>, SaveError> {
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
}

/// The sections of a checkpoint while they are written.
#[derive(Default)]
struct SectionWriter {
    sections: Vec<(u8, Piece)>,
    spool: Spool,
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
        key: &str,
        entry: &mut Entry<S>,
        encode: Encode<S>,
    ) -> Result<(), SaveError> {
        let state: &[u8] = match &mut entry.state {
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
        let cut = entry.past.iter().flat_map(|past| past.cut);
        let cut = cut.flat_map(|(start, end)| [CUT, start, end]);
        let timers = past.chain(cut).chain(entry.timers.iter()).collect();
        let stored = StoredKey { key, last_event: entry.last_event, timers, state };
        postcard::to_extend(&stored, &mut self.open)?;
        self.total = self.total - entry.bytes as usize + footprint(&stored) as usize;
        entry.bytes = footprint(&stored);
        (entry.is_changed, entry.is_large) = (false, state.len() > FROZEN_BYTES_MAX);
        if self.open.len() >= Section::BYTES {
            self.close_section();
        }
        Ok(())
    }

    fn close_section(&mut self) {
        if !self.open.is_empty() {
            self.sections.push((self.shard, self.spool.add(&self.open)));
            self.open.clear();
        }
    }
}

/// Appends a state in Rust to a buffer, as a checkpoint has it.
pub(crate) fn encode<S: Serialize>(state: &S, bytes: &mut Vec<u8>) -> Result<(), String> {
    catch_panic(|| rmp_serde::encode::write_named(bytes, state))?.map_err(|error| error.to_string())
}

/// Estimates the memory that a key takes. A deleted key takes none.
fn footprint(StoredKey { key, timers, state, .. }: &StoredKey<'_>) -> u32 {
    let bytes = key.len() + state.len() + OVERHEAD_BYTES * (1 + timers.len());
    if state.is_empty() { 0 } else { bytes.try_into().unwrap_or(u32::MAX) }
}
