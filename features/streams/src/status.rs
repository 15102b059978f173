//! What a stream reports about itself.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::time::Millis;

/// The state and the figures of a stream. Its counts begin with its first record, and survive restarts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StreamStatus {
    /// The name of the stream.
    pub name: String,
    /// What it is doing.
    pub state: StreamState,
    /// Why it waits or is stuck, with the remedy.
    pub reason: Option<String>,
    /// The number of nodes on which it runs.
    pub nodes: usize,
    /// The number of records that it has read.
    pub records: u64,
    /// About how many records it has yet to read.
    pub lag: u64,
    /// The number of late events.
    pub late: u64,
    /// The number of records and events that were set aside as bad.
    pub bad: u64,
    /// The latest 100 of the bad records and events, with texts cut to 300 characters.
    pub latest_bad: Vec<SetAside>,
    /// The event time up to which all results have been delivered, or written to a file that is still open.
    pub watermark: Option<Millis>,
    /// The partition for which the watermark waits.
    pub held_back_by: Option<String>,
    /// When the last checkpoint was complete. A stream without new events takes none.
    pub checkpoint_at: Option<Millis>,
    /// The partitions of all sources.
    pub partitions: Vec<PartitionStatus>,
    /// The sources, keyed stages, services and sinks, the slowest first.
    pub stages: Vec<StageStatus>,
    /// The number of events that a window has left out, because it could no longer be revised.
    #[serde(default, with = "only_in_text")]
    pub left_out: u64,
    /// What may make the results differ from what was meant, with the remedy. These are the latest 20 since this
    /// node has begun to coordinate the stream. Warnings about events and timers end with how often that has
    /// happened.
    #[serde(default, with = "only_in_text")]
    pub warnings: Vec<String>,
}

/// What a stream is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum StreamState {
    /// It loads its checkpoint, or repeats the rounds after it.
    #[default]
    Starting,
    /// It handles events as they come.
    Running,
    /// Something that it needs has failed or makes no progress, and it keeps trying.
    Waiting,
    /// It cannot continue without a person.
    Stuck,
    /// Its input has ended, and all results are delivered. Its state can still be read.
    Finished,
}

/// The figures of a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartitionStatus {
    /// The source and the number, as in `kafka:payments/3`.
    pub name: String,
    /// About how many records have yet to be read.
    pub lag: u64,
    /// The newest event time that has been read.
    pub newest: Option<Millis>,
    /// Whether it is read to its end, so that event time advances without it.
    pub is_idle: bool,
}

/// The figures of a source, a keyed stage, a service or a sink.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StageStatus {
    /// Its name or kind.
    pub name: String,
    /// The share of the last seconds that its busiest thread has spent on it, from 0 to 1.
    pub busy: f64,
    /// The number of keys of a keyed stage.
    pub keys: u64,
    /// The size of the state, or of the events that wait for the watermark.
    pub bytes: u64,
}

/// A record or an event that was bad or late.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SetAside {
    /// The name of its source, as in `kafka:payments`. It is empty for a timer and what follows from one.
    pub source: String,
    /// Where it is in that source.
    pub position: String,
    /// Why it was set aside.
    pub reason: String,
    /// The record as text, with `\xNN` for bytes that are not UTF-8. For what follows from a timer, it
    /// is the event as JSON.
    pub record: String,
}

impl StreamStatus {
    /// Returns the stage that limits the stream most, if any has had work in the last seconds.
    #[must_use]
    pub fn slowest(&self) -> Option<&StageStatus> {
        self.stages.first().filter(|stage| stage.busy > 0.0)
    }

    /// Moves the fields that earlier releases lack into an entry of `latest_bad`, since the form of a status
    /// between nodes has no room for them.
    pub(crate) fn packed(mut self) -> Self {
        if self.left_out > 0 || !self.warnings.is_empty() {
            let (position, reason) = (self.left_out.to_string(), self.warnings.join("\0"));
            self.latest_bad.push(SetAside {
                source: PACKED.into(),
                position,
                reason,
                record: String::new(),
            });
        }
        self
    }

    /// Reverses [`packed`](Self::packed).
    pub(crate) fn unpacked(mut self) -> Self {
        if let Some(entry) = self.latest_bad.pop_if(|entry| entry.source == PACKED) {
            self.left_out = entry.position.parse().unwrap_or(0);
            self.warnings = entry.reason.split_terminator('\0').map(String::from).collect();
        }
        self
    }
}

const PACKED: &str = "(warnings)";

impl SetAside {
    /// Returns the bytes of the record, so that it can be sent again. In the status, a long record is cut.
    #[must_use]
    pub fn bytes(&self) -> Vec<u8> {
        let (mut bytes, mut rest) = (Vec::new(), self.record.as_bytes());
        while let Some(first) = rest.first() {
            let (byte, length) = escaped_byte(rest).map_or((*first, 1), |byte| (byte, 4));
            bytes.push(byte);
            rest = &rest[length..];
        }
        bytes
    }

    /// Returns a record as text from which [`bytes`](Self::bytes) restores it.
    pub(crate) fn text_of(record: &[u8]) -> String {
        let mut text = String::new();
        for chunk in record.utf8_chunks() {
            for (at, character) in chunk.valid().char_indices() {
                match escaped_byte(&chunk.valid().as_bytes()[at..]) {
                    Some(_) => text.push_str("\\x5c"),
                    None => text.push(character),
                }
            }
            text.extend(chunk.invalid().escape_ascii().map(char::from));
        }
        text
    }

    pub(crate) fn shortened(&self) -> Self {
        let cut = |text: &str| text.chars().take(300).collect();
        let Self { source, position, reason, record } = self;
        Self {
            source: cut(source),
            position: cut(position),
            reason: cut(reason),
            record: cut(record),
        }
    }
}

impl fmt::Display for SetAside {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", place_in(&self.source, &self.position), self.reason)
    }
}

impl fmt::Display for StreamState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{self:?}").to_lowercase())
    }
}

/// Puts the name of a source before a position, unless that begins with the path of the source.
pub(crate) fn place_in(source: &str, position: &str) -> String {
    let is_named = position.starts_with(source.trim_prefix("file:"));
    if is_named { position.to_owned() } else { format!("{source}, {position}") }
}

/// Returns the byte for which the start of a text stands, if that is `\xNN` for a backslash or beyond ASCII.
fn escaped_byte(text: &[u8]) -> Option<u8> {
    let digits = str::from_utf8(text.strip_prefix(b"\\x")?.get(..2)?).ok()?;
    u8::from_str_radix(digits, 16).ok().filter(|byte| *byte == b'\\' || !byte.is_ascii())
}

/// Gives a field no bytes in binary formats.
mod only_in_text {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(
        value: &impl Serialize,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() { value.serialize(to) } else { to.serialize_unit() }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
        from: D,
    ) -> Result<T, D::Error> {
        if from.is_human_readable() {
            T::deserialize(from)
        } else {
            <()>::deserialize(from).map(|()| T::default())
        }
    }
}
