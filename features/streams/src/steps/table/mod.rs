//! The keys of a stage in one worker: their states and timers, and what has changed since the checkpoint.
//!
//! Each timer is kept twice: with its key, to be stored, and in one ordered set, to be fired.
//!
//! - **MZ-1** A checkpoint stores every key that has changed since the last one, and all keys of some
//!   shards. A deleted key is stored with an empty state, which removes it when it is restored.
//! - **MZ-2** Timers fire in the order of their times, and each fires once.
//! - **MZ-3** A key with windows that is forgotten stays *hidden* for as long as a late event could count in
//!   them. Only an event from before that time finds its state, as it would have if it had not been late.

mod entry;
mod stored;
mod timers;

use std::collections::BTreeSet;
use std::hint::black_box;

use compact_str::CompactString;
use hashbrown::hash_map::EntryRef;
use hashbrown::{Equivalent, HashMap};
use smallvec::SmallVec;

use self::entry::{Entry, HIDDEN, Lifetimes};
pub(crate) use self::entry::{Hiding, State};
pub(crate) use self::stored::encode;
use super::Holdings;
use crate::actor::Order;
use crate::format::{SHARDS, shard_of};
use crate::limits::SWEEP_INTERVAL;
use crate::time::{Millis, NEVER, millis};

/// The number of keys that are looked up together.
pub(crate) const PREFETCHED_KEYS: usize = 32;

/// Short keys lie within the table, which saves a cache miss for each event.
type Key = CompactString;

pub(crate) struct StateTable<S> {
    shards: Vec<Shard<S>>,
    timers: BTreeSet<(Millis, Key)>,
    lifetimes: Lifetimes,
    /// No key expires before this time.
    first_expiry: Option<Millis>,
    swept_at: Millis,
    /// The sum of [`Entry::bytes`].
    bytes: usize,
}

struct Shard<S> {
    entries: HashMap<Key, Entry<S>>,
    /// The keys that were changed or deleted since the last checkpoint.
    changed: Vec<Key>,
}

/// Finds the entry that a key probably has, without waiting for the memory that a comparison would read.
#[derive(Hash)]
struct SameHash<'a>(&'a str);

impl Equivalent<Key> for SameHash<'_> {
    #[inline]
    fn equivalent(&self, _: &Key) -> bool {
        true
    }
}

/// What a handler finds of its key.
pub(crate) struct Touched<'a, S> {
    pub(crate) state: &'a mut State<S>,
    /// When the last event before this one was handled.
    pub(crate) previous_event: Millis,
    /// See [`Setting`](crate::windows::Setting) for these two.
    pub(crate) lost_until: Option<Millis>,
    pub(crate) cut_at: Option<Millis>,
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

    /// Brings the entries of some keys into the cache. In tight loops, their misses overlap.
    pub(crate) fn prefetch(&self, keys: &[impl AsRef<str>]) {
        let shards = keys.iter().map(|key| &self.shards[usize::from(shard_of(key.as_ref()))]);
        let shards: SmallVec<_, PREFETCHED_KEYS> = shards.collect();
        let entries = shards
            .iter()
            .zip(keys)
            .filter_map(|(shard, key)| shard.entries.get_key_value(&SameHash(key.as_ref())));
        let entries: SmallVec<_, PREFETCHED_KEYS> = entries.collect();
        for (key, entry) in entries {
            let state = match &entry.state {
                State::Stored(bytes) => bytes.first().zip(bytes.last()).map(|(a, b)| a ^ b),
                State::New | State::Live(_) => None,
            };
            // Nothing uses these fields, so the compiler would otherwise not load them.
            black_box((key.len(), entry.is_changed, entry.timers.is_empty(), state));
        }
    }

    /// Does the same for the keys of the next timers.
    pub(crate) fn prefetch_timers(&self) {
        self.prefetch(&Vec::from_iter(self.timers.iter().take(PREFETCHED_KEYS).map(|it| &it.1)));
    }

    /// Returns the state of a key for a handler, and notes the key for the next checkpoint.
    #[inline]
    pub(crate) fn touch(&mut self, key: &str, occasion: Occasion) -> Touched<'_, S> {
        let Shard { entries, changed } = &mut self.shards[usize::from(shard_of(key))];
        let entry = match entries.entry_ref(key) {
            EntryRef::Occupied(entry) => entry.into_mut(),
            EntryRef::Vacant(place) => place.insert_with_key(key.into(), Entry::new()),
        };
        let previous_event = entry.last_event;
        if let Occasion::Event { now, time } = occasion {
            entry.meet_event(self.lifetimes, now, time);
            self.first_expiry = earlier(self.first_expiry, entry.expiry(self.lifetimes));
        }
        if !std::mem::replace(&mut entry.is_changed, true) {
            changed.push(key.into());
        }
        let past = entry.past.as_deref();
        Touched {
            state: &mut entry.state,
            previous_event,
            lost_until: past.map(|past| past.lost_until),
            cut_at: past.and_then(|past| past.cut).map(|(start, _)| start),
        }
    }

    /// Carries out an order of the handler of a [touched](Self::touch) key.
    pub(crate) fn apply(&mut self, key: &str, order: Order) {
        let entries = &mut self.shards[usize::from(shard_of(key))].entries;
        let Some(entry) = entries.get_mut(key) else { return };
        match order {
            Order::WakeAt(HIDDEN) => {
                entry.timers.insert(HIDDEN);
                self.first_expiry = earlier(self.first_expiry, entry.expiry(self.lifetimes));
            }
            Order::WakeAt(time) => {
                if entry.timers.insert(time) {
                    self.timers.insert((time, key.into()));
                }
            }
            Order::CancelWake(time) => {
                entry.timers.remove(time);
                self.timers.remove(&(time, key.into()));
            }
            Order::Forget => {
                for time in entry.timers.iter() {
                    self.timers.remove(&(time, key.into()));
                }
                self.bytes -= entry.bytes as usize;
                entries.remove(key);
            }
        }
    }

    /// Forgets a [touched](Self::touch) key as of a time, except for late events (MZ-3). `gap` is the longest
    /// one of its sessions, or 0.
    pub(crate) fn hide(&mut self, key: &str, time: Millis, gap: Millis) {
        let Some(entry) = self.entry(key) else { return };
        entry.last_event = entry.past.as_ref().map_or(time, |past| past.hidden_at.max(time));
        if gap > 0 {
            entry.past().hidden_at = entry.last_event.saturating_add(gap);
        }
        for time in std::mem::take(&mut entry.timers).iter() {
            self.timers.remove(&(time, key.into()));
        }
        self.apply(key, Order::WakeAt(HIDDEN));
    }

    /// Returns how a key is hidden, if an event of this `time` finds its state at `now`.
    pub(crate) fn hiding(&self, key: &str, now: Millis, time: Millis) -> Option<Hiding> {
        let entry = self.shards[usize::from(shard_of(key))].entries.get(key)?;
        (entry.is_hidden() && time < entry.last_event && !entry.has_expired(self.lifetimes, now))
            .then(|| Hiding { last_event: entry.last_event, past: entry.past.as_deref().copied() })
    }

    /// Hides a key again that an event has just revealed.
    pub(crate) fn hide_again(&mut self, key: &str, hiding: Hiding) {
        let Some(entry) = self.entry(key) else { return };
        (entry.last_event, entry.past) = (hiding.last_event, hiding.past.map(Box::new));
        self.apply(key, Order::WakeAt(HIDDEN));
    }

    /// Gives the windows of a key up to a time up.
    pub(crate) fn lose_windows(&mut self, key: &str, until: Millis) {
        if let Some(past) = self.entry(key).map(Entry::past) {
            past.lost_until = until.max(past.lost_until);
        }
    }

    /// Notes the latest start and end of the open `Tumbling` windows of a key that is being forgotten.
    pub(crate) fn cut_windows(&mut self, key: &str, (start, end): (Millis, Millis)) {
        if let Some(past) = self.entry(key).map(Entry::past) {
            let (earlier_start, earlier_end) = past.cut.unwrap_or((start, end));
            past.cut = Some((start.max(earlier_start), end.max(earlier_end)));
        }
    }

    pub(crate) fn timers_of(&self, key: &str) -> BTreeSet<Millis> {
        let entry = self.shards[usize::from(shard_of(key))].entries.get(key);
        entry.map_or_default(|entry| entry.timers.iter().collect())
    }

    /// Whether a timer is due at a time.
    #[inline]
    pub(crate) fn is_due(&self, now: Millis) -> bool {
        !self.timers.is_empty() && self.timers.first().is_some_and(|(time, _)| *time <= now)
    }

    /// Removes the earliest timer, if it is due (MZ-2).
    pub(crate) fn take_timer(&mut self, until: Millis) -> Option<(Millis, String)> {
        let (time, key) = self.is_due(until).then(|| self.timers.pop_first())??;
        self.entry(&key).into_iter().for_each(|entry| entry.timers.remove(time));
        Some((time, key.into()))
    }

    /// Returns the state of a key for reading or decoding only, and the time of its last event.
    pub(crate) fn get(&mut self, key: &str, now: Millis) -> Option<(&mut State<S>, Millis)> {
        let entry = self.shards[usize::from(shard_of(key))].entries.get_mut(key)?;
        (!entry.is_hidden() && !entry.has_expired(self.lifetimes, now))
            .then_some((&mut entry.state, entry.last_event))
    }

    /// Visits the decoded states that have changed since the checkpoint, in the same order until the next change.
    pub(crate) fn for_each_changed(&mut self, mut visit: impl FnMut(&mut S)) {
        let entries = self.shards.iter_mut().filter(|shard| !shard.changed.is_empty());
        for entry in entries.flat_map(|shard| shard.entries.values_mut()) {
            if let (true, State::Live(state)) = (entry.is_changed, &mut entry.state) {
                visit(state);
            }
        }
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
                    self.bytes -= entry.bytes as usize;
                } else {
                    self.first_expiry = earlier(self.first_expiry, entry.expiry(self.lifetimes));
                }
                !has_expired
            });
            entries.shrink_to(2 * entries.len());
        }
        true
    }

    /// Returns the size of the keys at the last checkpoint.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn holdings(&self) -> Holdings {
        Holdings {
            keys: self.shards.iter().map(|shard| shard.entries.len() as u64).sum(),
            bytes: self.bytes as u64,
            due: self.timers.first().map(|(time, _)| *time),
            sweep_at: self.sweep_at(),
        }
    }

    fn entry(&mut self, key: &str) -> Option<&mut Entry<S>> {
        self.shards[usize::from(shard_of(key))].entries.get_mut(key)
    }

    fn sweep_at(&self) -> Option<Millis> {
        self.first_expiry.map(|time| time.max(self.swept_at + millis(SWEEP_INTERVAL)))
    }
}

#[inline]
fn earlier(first: Option<Millis>, second: Option<Millis>) -> Option<Millis> {
    second.map_or(first, |second| Some(second.min(first.unwrap_or(second))))
}
