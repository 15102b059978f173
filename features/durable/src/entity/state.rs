//! The stored form of an entity: records and snapshots. The names of fields are part of the format.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::Entity;
use super::fields::{self, Fields};
use crate::codec::{Slot, decode, encode_unbounded};
use crate::error::{JournalError, Result};
use crate::limits::SNAPSHOT_BYTES_MAX;
use crate::run::{Halt, Records, Run};
use crate::store::sql;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) events: Vec<ByteBuf>,
    /// The latest offset of each feed that has contributed to this record.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) offsets: BTreeMap<String, u64>,
    /// The fields of the state in the code that has written this, if no earlier record names them.
    #[serde(default, skip_serializing_if = "Fields::is_empty")]
    fields: Fields,
}

/// An entity in memory, and the content of its snapshots.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct State<E> {
    pub(crate) entity: E,
    pub(super) offsets: BTreeMap<String, u64>,
    /// The fields that the state has had in any code since the last snapshot. A field that is derived
    /// from old events appears nowhere else.
    #[serde(default, skip_serializing_if = "Fields::is_empty")]
    fields: Fields,
    #[serde(skip)]
    log: Log,
}

/// The latest readable snapshot, and what has been recorded since.
#[derive(Default)]
struct Log {
    snapshot: i64,
    snapshot_bytes: usize,
    events: usize,
    bytes: usize,
    /// The fields of the snapshot and the events that were dropped when they were decoded.
    lost: Fields,
    has_stated_fields: bool,
    has_events: bool,
}

impl Log {
    fn count(&mut self, record: &Record) {
        /// The approximate size of a row without events.
        const ROW_BYTES: usize = 48;
        self.has_events |= !record.events.is_empty();
        self.events += record.events.len().max(1);
        self.bytes += ROW_BYTES + record.events.iter().map(|event| event.len()).sum::<usize>();
    }
}

impl<E: Entity> State<E> {
    pub(crate) async fn load(records: Records<'_>) -> Result<Self, Halt> {
        if records.sequence == 0 {
            return Ok(Self::default());
        }
        let (mut state, skipped) = Self::from_snapshot(records).await?;
        match (state.catch_up(records, state.log.snapshot).await, skipped) {
            (Err(Halt::Stuck(reason)), Some(skipped)) => {
                Err(Halt::Stuck(format!("{skipped}, and {reason}")))
            }
            (replayed, _) => replayed.map(|()| state),
        }
    }

    /// Applies the records after the number `after`.
    pub(crate) async fn catch_up(&mut self, records: Records<'_>, after: i64) -> Result<(), Halt> {
        records.replay(after, |record| self.replay(&record)).await
    }

    /// Whether it has never had an event, as after a refused request to a mistyped key.
    pub(crate) fn is_blank(&self) -> bool {
        self.log.snapshot == 0 && !self.log.has_events
    }

    /// Like [`load`](Self::load), and applies a record that has not been committed yet.
    pub(super) async fn load_with(run: &Run, record: &Record) -> Result<Self, Halt> {
        let mut state = Self::load(run.records()).await?;
        state.apply(record)?;
        Ok(state)
    }

    /// Commits a record whose events are already applied, with a snapshot if the events since the
    /// last snapshot outweigh it.
    pub(super) async fn commit(&mut self, run: &mut Run, record: &mut Record) -> Result<(), Halt> {
        if !std::mem::replace(&mut self.log.has_stated_fields, true) {
            record.fields = &Self::own_fields() - &self.fields;
            self.fields.extend(record.fields.iter().cloned());
        }
        self.log.count(record);
        if self.log.events >= E::SNAPSHOT_EVENTS && self.log.bytes >= self.log.snapshot_bytes {
            (self.log.events, self.log.bytes) = (0, 0);
            if let Err(error) = self.stage_snapshot(run) {
                tracing::warn!(target: "mobula::durable", kind = run.name.kind, name = run.name.name, %error, "no snapshot was taken, so all events are kept");
            }
        }
        run.commit(record).await
    }

    /// Returns the latest snapshot that can be read, and what is wrong with a later one.
    async fn from_snapshot(records: Records<'_>) -> Result<(Self, Option<String>)> {
        let query = sql!(
            "SELECT sequence, body FROM mobula_snapshot WHERE actor = $1 AND sequence <= $2 ORDER BY sequence DESC",
            records.id,
            records.sequence,
        );
        let mut skipped = None;
        for row in records.runtime.committer.read(query).await {
            let (snapshot, body) = (row.integer(0)?, row.bytes(1)?);
            let log = Log { snapshot, snapshot_bytes: body.len(), ..Log::default() };
            let content =
                records.runtime.journal.sealer.unseal(records.name, Slot::Snapshot(snapshot), body);
            let decode = |content: Cow<'_, [u8]>| {
                decode::<Self>(&content).map(|state| (fields::lost(&content, &state), state))
            };
            match content.and_then(decode) {
                Ok((lost, state)) => {
                    return Ok((Self { log: Log { lost, ..log }, ..state }, skipped));
                }
                Err(error) => {
                    tracing::warn!(target: "mobula::durable", kind = records.name.kind, name = records.name.name, %error, "a snapshot is skipped");
                    skipped = Some(format!("snapshot {snapshot} cannot be read: {error}"));
                }
            }
        }
        Ok((Self::default(), skipped))
    }

    fn replay(&mut self, record: &Record) -> Result<()> {
        self.log.count(record);
        self.fields.extend(record.fields.iter().cloned());
        self.apply(record)
    }

    fn apply(&mut self, record: &Record) -> Result<()> {
        for stored in &record.events {
            let event = decode(stored)?;
            self.log.lost.extend(fields::lost(stored, &event));
            self.entity.apply(event);
        }
        self.offsets.extend(record.offsets.clone());
        Ok(())
    }

    fn own_fields() -> Fields {
        fields::of(&encode_unbounded(&E::default()).unwrap_or_default())
    }

    /// Refuses a snapshot that would erase what other code has stored.
    fn check_fields(&mut self) -> Result<()> {
        let own = Self::own_fields();
        let mut unknown = self.fields.difference(&own).chain(&self.log.lost);
        if let Some(field) = unknown.find(|field| !fields::is_among(field, E::REMOVED_FIELDS)) {
            return Err(JournalError::Invalid(format!(
                "other code has stored the field {field}; if it was removed or renamed on purpose, \
                 add it to `REMOVED_FIELDS`"
            )));
        }
        self.fields = own;
        Ok(())
    }

    /// The previous snapshot and the records from there on are kept in case the new snapshot gets damaged.
    fn stage_snapshot(&mut self, run: &mut Run) -> Result<()> {
        self.check_fields()?;
        let content = encode_unbounded(self)?;
        self.log.snapshot_bytes = content.len();
        if content.len() > SNAPSHOT_BYTES_MAX {
            return Err(JournalError::Invalid(format!(
                "the state exceeds {SNAPSHOT_BYTES_MAX} bytes: split it over several keys"
            )));
        }
        decode::<Self>(&content)?;
        let sequence = run.sequence + 1;
        let previous = std::mem::replace(&mut self.log.snapshot, sequence);
        let body = run.runtime.journal.sealer.seal(&run.name, Slot::Snapshot(sequence), &content);
        run.stage(sql!(
            "DELETE FROM mobula_snapshot WHERE actor = $1 AND sequence <> $2",
            run.id,
            previous
        ));
        run.stage(sql!("INSERT INTO mobula_snapshot VALUES ($1, $2, $3)", run.id, sequence, body));
        if !E::KEEP_EVENTS {
            run.stage(sql!(
                "DELETE FROM mobula_record WHERE actor = $1 AND sequence < $2",
                run.id,
                previous
            ));
        }
        Ok(())
    }
}
