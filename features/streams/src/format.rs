//! What a stream keeps in the journal. All of this is a stored format, which `docs/internals/formats.md` describes.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use mobula_connectors::Position;
use serde::{Deserialize, Serialize};

use crate::batch::{PartitionId, Stamp, hash};
use crate::declared::sides::Sides;
use crate::spool::Piece;
use crate::status::SetAside;
use crate::time::{Millis, NEVER};

/// The kind of the actors of the journal whose rows belong to streams.
pub(crate) const KIND: &str = "mobula.stream";
pub(crate) const SHARDS: usize = 256;

/// Returns the shard of a key: the top byte of its FNV-1a hash times the golden ratio. The hash of keyed
/// actors would take as long as a small handler.
#[inline]
pub(crate) fn shard_of(key: &str) -> u8 {
    (hash(key.bytes()).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Record {
    /// Replaces all earlier records.
    History(Box<History>),
    Round(Round),
    /// Only adds or deletes parts.
    Parts,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct History {
    /// Tells the stream from an earlier one of the same name.
    #[serde(default)]
    pub(crate) created_at: Millis,
    /// The name of the source in each *slot*, which is what [`PartitionId::source`] counts. It is empty if that
    /// source was reset, and so has moved to a new slot, or was removed before it had records.
    pub(crate) sources: Vec<String>,
    /// The number of sources up to the last one that has had records. The others may simply be removed.
    pub(crate) sources_read: usize,
    pub(crate) kinds: Vec<String>,
    /// For each kind whose state was dropped, the part from which its sections count again.
    pub(crate) kinds_since: BTreeMap<String, i64>,
    pub(crate) checkpoint: Checkpoint,
    /// The rounds after the checkpoint.
    pub(crate) rounds: Vec<Round>,
    /// The highest number that a round has had.
    pub(crate) last_round: u64,
    /// The events that an operator has set aside.
    pub(crate) skipped: Vec<Stamp>,
    /// Up to this round, any number of records may be bad.
    pub(crate) tolerated_until: u64,
    /// The last round that was recorded before version 3, or `None` until that version has opened this.
    #[serde(default)]
    pub(crate) former_until: Option<u64>,
    #[serde(default)]
    pub(crate) checked: Checked,
    /// For each source that is not read from its start, the positions after which it is read.
    #[serde(default)]
    pub(crate) starts: BTreeMap<String, Vec<(u32, Position)>>,
    #[serde(default)]
    pub(crate) rewound: Option<Rewound>,
    /// The first offset of each partition that the stream had not read before its rewinds. Of other partitions it
    /// had read nothing. Earlier versions have not noted this.
    #[serde(default)]
    pub(crate) unread_from: Option<Vec<(PartitionId, u64)>>,
    /// The watermark at which the input has last seemed to end, so that all timers were fired.
    #[serde(default)]
    pub(crate) ended_early_at: Option<Millis>,
    /// Since its last rewind, the stream lacks events up to this time.
    #[serde(default)]
    pub(crate) missed_until: Option<Millis>,
    /// What each kind lacks beyond that.
    #[serde(default)]
    pub(crate) gaps: BTreeMap<String, Gap>,
    /// The lateness and the `keep` of each kind that has handlers.
    #[serde(default)]
    pub(crate) retentions: BTreeMap<String, [Millis; 2]>,
    /// The top-level fields in the state of each kind that has handlers.
    #[serde(default)]
    pub(crate) fields: BTreeMap<String, Vec<String>>,
    /// The kinds of the declared stages.
    #[serde(default)]
    pub(crate) declared: BTreeMap<String, Computed>,
    /// The kinds that have followed a declared stage whose state was just deleted. The next attempt gives them gaps.
    #[serde(default)]
    pub(crate) cut_off: Vec<String>,
    /// The sources that a deploy has once removed, by their slots.
    #[serde(default)]
    pub(crate) parked: BTreeMap<u16, Parked>,
    /// The identity of each source, which shows when it has been recreated under the same name.
    #[serde(default)]
    pub(crate) identities: BTreeMap<String, String>,
    /// The sources that have fed each side of each join.
    #[serde(default)]
    pub(crate) sides: Sides,
    /// The rest of each identity, from its first tab on. Earlier versions would take that for another source.
    #[serde(default)]
    pub(crate) identity_details: BTreeMap<String, String>,
    /// Where the last rewind has begun to read early, with the offset and the time that it was asked for.
    #[serde(default)]
    pub(crate) early_starts: Vec<(PartitionId, u64, Millis)>,
    /// The shape of the definition that has earned the credits of the checkpoint.
    #[serde(default)]
    pub(crate) shape: u32,
    /// Whether a handler in Rust has ever failed, so that the stages log their calls.
    #[serde(default)]
    pub(crate) logs_calls: bool,
    /// Whether it was begun without the guess of encodings. A release that guesses drops this, and rightly so,
    /// since the stream may then have read files by that guess.
    #[serde(default)]
    pub(crate) strict_encoding: bool,
}

/// Where a source continues if it comes back into the definition.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Parked {
    pub(crate) positions: Vec<(u16, Position)>,
    /// Whether it is still missing, which an operator has accepted.
    pub(crate) is_absent: bool,
}

/// What the state of a stage lacks, so that it sends no part of a window as the whole.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Gap {
    /// It has not seen all events up to this time.
    pub(crate) missed_until: Option<Millis>,
    /// The windows that end by this time are final, because a deploy has changed what their revision would need.
    /// For handlers, it is the start of the last window that may have been deleted with its key.
    pub(crate) final_until: Option<Millis>,
    /// For an aggregate with named columns, what each cell of its summaries is.
    #[serde(default)]
    pub(crate) slots: Vec<Slot>,
}

/// The place of a column among the stored cells.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Slot {
    pub(crate) column: String,
    /// The column is null in the windows that begin by this time.
    pub(crate) since: Option<Millis>,
    /// The watermark at which a deploy has removed the column.
    pub(crate) removed_at: Option<Millis>,
}

/// How a declared stage has computed its state.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Computed {
    pub(crate) declaration: String,
    pub(crate) lateness: Millis,
    /// What is known of the steps that its results have passed.
    pub(crate) route: String,
    /// The same for each destination of its results. Release 0.5.0 has not noted this.
    #[serde(default)]
    pub(crate) ways: Option<BTreeMap<String, Way>>,
}

/// How the results of a declared stage reach a sink or the next stage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Way {
    /// What is known of the steps that change or drop them. In Python, it is empty if there are none.
    pub(crate) steps: String,
    /// Whether retractions arrive as ordinary events.
    pub(crate) has_changes: bool,
}

/// The states that are checked after each event, so that an event is set aside if no checkpoint could store them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Checked {
    /// Kinds and keys. An entry may also have the name of a sink, which no kind can have, and a column of its key.
    /// Events with null there are set aside.
    pub(crate) keys: Vec<(String, String)>,
    /// Up to this round, all keys of these kinds are checked.
    pub(crate) until: u64,
}

/// What operators have asked for, as readers and workers need it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Repairs {
    pub(crate) skipped: Vec<Stamp>,
    pub(crate) checked: Checked,
}

/// How far a stream had come before it was rewound.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Rewound {
    /// The archive has all events up to this watermark.
    pub(crate) from: Millis,
    /// Up to this watermark, the other sinks get nothing.
    pub(crate) quiet_until: Millis,
}

/// A portion of the input, with everything that a clock has decided about it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Round {
    pub(crate) tick: Tick,
    pub(crate) chunks: Vec<Chunk>,
}

/// What every stage knows of a round.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Tick {
    pub(crate) number: u64,
    /// Events and timers up to and including this time are handled.
    pub(crate) watermark: Millis,
    /// The input has ended, so later events and timers are handled too.
    pub(crate) is_last: bool,
    /// There were such timers, so further input would find its windows closed.
    pub(crate) ends_early: bool,
    pub(crate) newest: Newest,
    /// A checkpoint follows, which stores these shards whole, and the changed keys of the others.
    pub(crate) checkpoint: Option<Shards>,
}

/// The newest event time of the stream, and the clock when it was reached. Idle partitions go on from there.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Newest {
    pub(crate) time: Millis,
    pub(crate) at: Millis,
}

/// Consecutive shards, which may wrap around.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Shards {
    pub(crate) first: u8,
    pub(crate) count: u16,
}

/// The next records of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chunk {
    pub(crate) partition: PartitionId,
    pub(crate) records: u32,
    /// When they were first read.
    pub(crate) clock: Millis,
    pub(crate) checksum: u32,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    pub(crate) tick: Tick,
    pub(crate) taken_at: Option<Millis>,
    /// The parts that this checkpoint has added. Each is a list of [`Section`]s in postcard.
    pub(crate) parts: Range<i64>,
    /// For each shard, the part from which its sections count.
    pub(crate) shards_since: Vec<i64>,
    pub(crate) totals: Totals,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub(crate) records: u64,
    pub(crate) late: u64,
    pub(crate) bad: u64,
    pub(crate) latest_bad: VecDeque<SetAside>,
    #[serde(default)]
    pub(crate) left_out: u64,
    /// How many more timers or results may fail, by the stage and the index of their tally.
    #[serde(default)]
    pub(crate) credits: BTreeMap<String, Vec<f64>>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Section {
    /// One [`StoredKey`] after the other. A later one replaces an earlier one with the same key.
    Keys {
        kind: String,
        shard: u8,
        keys: Piece,
    },
    Partition(PartitionId, Progress),
    /// Records that wait for the watermark, each with its time and offset.
    Held(PartitionId, Vec<(Millis, u64, Bytes)>),
    /// The same for late records, each of which has its own time as well.
    HeldLate(PartitionId, Vec<(Millis, Millis, u64, Bytes)>),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredKey<'a> {
    pub(crate) key: &'a str,
    pub(crate) last_event: Millis,
    pub(crate) timers: Vec<Millis>,
    /// It is empty if the key was deleted.
    #[serde(serialize_with = "as_bytes")]
    pub(crate) state: &'a [u8],
}

/// How far a partition has been taken into rounds.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) position: Option<Position>,
    /// The newest time of its events, none of which counts as later than the clock was.
    pub(crate) reached: Millis,
}

impl Gap {
    /// Returns the time by which the windows of a declared stage end that are final at `now`. What a quiet rewind
    /// has computed again need not be what the sinks have, so it is not retracted either.
    pub(crate) fn horizon(&self, now: Millis, lateness: Millis, quiet_until: Millis) -> Millis {
        let unsent_until = if now > quiet_until { quiet_until } else { NEVER };
        now.saturating_sub(lateness).max(self.final_until.unwrap_or(NEVER)).max(unsent_until)
    }
}

impl Repairs {
    #[inline]
    pub(crate) fn checks(&self, kind: &str, key: &str, round: u64) -> bool {
        let Checked { keys, until } = &self.checked;
        keys.iter().any(|it| it.0 == kind && (round <= *until || it.1 == key))
    }
}

impl Tick {
    /// Returns the time up to which events and timers are handled in this round.
    pub(crate) fn until(&self) -> Millis {
        if self.is_last { Millis::MAX } else { self.watermark }
    }
}

impl Default for Tick {
    fn default() -> Self {
        Self {
            number: 0,
            watermark: NEVER,
            is_last: false,
            ends_early: false,
            newest: Newest { time: NEVER, at: 0 },
            checkpoint: None,
        }
    }
}

impl Shards {
    pub(crate) fn contains(self, shard: u8) -> bool {
        u16::from(shard.wrapping_sub(self.first)) < self.count
    }
}

impl Checkpoint {
    /// Returns all parts that it needs, among them those of earlier checkpoints.
    pub(crate) fn needed_parts(&self) -> Range<i64> {
        self.shards_since.iter().copied().min().unwrap_or(0)..self.parts.end
    }
}

impl Default for Checkpoint {
    fn default() -> Self {
        Self {
            tick: Tick::default(),
            taken_at: None,
            parts: 0..0,
            shards_since: vec![0; SHARDS],
            totals: Totals::default(),
        }
    }
}

impl Section {
    /// The size from which a further section is begun.
    pub(crate) const BYTES: usize = 256 << 10;

    /// Returns the partition to which it belongs, unless it has keys.
    pub(crate) fn partition(&self) -> Option<PartitionId> {
        match self {
            Self::Keys { .. } => None,
            Self::Partition(id, _) | Self::Held(id, _) | Self::HeldLate(id, _) => Some(*id),
        }
    }

    /// Returns about how large it is.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Keys { keys, .. } => keys.len(),
            Self::Partition(..) => 64,
            Self::Held(_, records) => records.iter().map(|(.., record)| 16 + record.len()).sum(),
            Self::HeldLate(_, records) => records.iter().map(|(.., it)| 24 + it.len()).sum(),
        }
    }
}

fn as_bytes<S: serde::Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}
