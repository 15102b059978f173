//! Turns records into events, and decides which of them are bad or late.

use std::collections::HashMap;

use bytes::Bytes;
use mobula_connectors::{LIKELY_SECONDS, Record, check_size};

use super::held::Run;
use crate::archive;
use crate::batch::{Event, Events, PartitionId, Place, Stamp};
use crate::error::{Halt, Repair};
use crate::format::Chunk;
use crate::graph::{Layout, SourceSpec, Timing};
use crate::limits::FUTURE_MAX;
use crate::steps::Scope;
use crate::time::{Millis, NEVER, millis};

/// A record that is set aside, with the reason.
pub(super) type Refused = (Event<Bytes>, String);

/// The decoded records of a chunk.
pub(super) struct Decoded {
    pub(super) run: Run,
    pub(super) bad: Vec<Refused>,
    /// The newest time of its events, but no later than the clock.
    pub(super) reached: Millis,
}

pub(super) fn chunk_of(partition: PartitionId, records: &[Record], clock: Millis) -> Chunk {
    // The checksum is several times faster for one long text than for many short ones.
    let values: Vec<&[u8]> =
        records.iter().map(|it| it.value.as_deref().unwrap_or_default()).collect();
    Chunk {
        partition,
        records: records.len() as u32,
        clock,
        checksum: crc32fast::hash(&values.join(&b'\n')),
    }
}

pub(super) async fn decode_chunk(
    source: &SourceSpec,
    chunk: Chunk,
    records: Vec<Record>,
    scope: &mut Scope,
) -> Result<Decoded, Halt> {
    let (mut readable, mut bad) = (Events::with_capacity(records.len()), Vec::new());
    for mut record in records {
        let own_time = (source.layout == Layout::Archive).then(|| archive::unwrap(&mut record));
        let mut stamp =
            Stamp::of_record(record.time.unwrap_or(chunk.clock), chunk.partition, record.offset);
        own_time.flatten().into_iter().for_each(|time| stamp.set_own_time(time));
        match record.value.and_then(|value| check_size(&value).map(|()| value)) {
            Ok(value) => readable.push_back(Event { stamp, value }),
            Err(reason) => bad.push((Event { stamp, value: Bytes::new() }, reason)),
        }
    }
    let mut run = decode(source, chunk.partition, readable, &mut bad, scope).await?;
    let (mut newest, latest) = (NEVER, chunk.clock + millis(FUTURE_MAX));
    run.review(|Stamp { time, .. }, record| {
        if !(NEVER / 2..=latest).contains(time) {
            bad.push((record.clone(), impossible_time(*time)));
            return false;
        }
        let is_wanted = source.timing.span.contains(time);
        if is_wanted {
            newest = newest.max(*time);
        }
        is_wanted
    });
    Ok(Decoded { run, bad, reached: newest.min(chunk.clock) })
}

/// Decodes records, and moves those that fail to `bad`. The others keep the times that they had.
pub(super) async fn decode(
    source: &SourceSpec,
    partition: PartitionId,
    mut records: Events<Bytes>,
    bad: &mut Vec<Refused>,
    scope: &mut Scope,
) -> Result<Run, Halt> {
    let mut attempts = 0;
    let events = loop {
        let events = source.decode.run(Box::new(records.clone()), scope).await?;
        let Some((stamp, why)) = scope.undecided.take() else { break events };
        scope.bad.clear();
        let reason = format!("a record cannot be decoded now: {why}");
        scope.wait(reason, stamp.at(Place::Decoder), &mut attempts).await;
    };
    scope.end_wait(attempts);
    let mut reasons: HashMap<_, _> =
        scope.bad.drain(..).map(|it| (it.stamp.offset, it.reason)).collect();
    if !reasons.is_empty() {
        records.retain(|record| {
            let Some(reason) = reasons.remove(&record.stamp.offset) else { return true };
            bad.push((record.clone(), reason));
            false
        });
    }
    Ok(Run { partition, events, records })
}

/// Decides which events of a chunk are late. Unless a partition has been idle, the result does not depend
/// on how the records were cut into rounds.
pub(super) struct Lateness<'a> {
    pub(super) timing: &'a Timing,
    /// The watermark of the stream before this round.
    pub(super) watermark: Millis,
    pub(super) reached: &'a mut Millis,
    pub(super) clock: Millis,
}

impl Lateness<'_> {
    /// Whether a time is in seconds, although the other events of its partition are in milliseconds.
    pub(super) fn is_in_seconds(&self, time: Millis) -> bool {
        *self.reached / 1_000 >= LIKELY_SECONDS.start && looks_like_seconds(time, self.clock)
    }

    /// Returns the time at which the next event is handled, if it is late.
    #[inline]
    pub(super) fn missed_by(&mut self, time: Millis) -> Option<Millis> {
        // No round has handled this time yet, so the event finds its place among those of other partitions.
        let earliest = self.timing.watermark(*self.reached) + 1;
        *self.reached = time.min(self.clock).max(*self.reached);
        (time < earliest || time <= self.watermark).then_some(earliest.max(self.watermark))
    }
}

/// Refuses a partition whose first time is evidently in seconds, with which no window would ever expire.
pub(super) fn check_unit(source: &SourceSpec, first: &Decoded, clock: Millis) -> Result<(), Halt> {
    match first.run.records.front().map(|record| &record.stamp) {
        Some(stamp) if looks_like_seconds(stamp.time, clock) => Err(Halt::Stuck {
            reason: format!(
                "{} begins at the time {}, which looks like seconds: give milliseconds, or in Python `unit=\"s\"`",
                source.input.name(),
                stamp.time
            ),
            repair: Some(Repair::SkipEvent(stamp.at(Place::Decoder))),
        }),
        _ => Ok(()),
    }
}

/// No event is from the future, so a larger number is taken as it is.
fn looks_like_seconds(time: Millis, clock: Millis) -> bool {
    (LIKELY_SECONDS.start..clock / 999).contains(&time)
}

fn impossible_time(time: Millis) -> String {
    let what = if time < 0 { "millions of years ago" } else { "more than a minute in the future" };
    format!("its time {time} is {what}; times are milliseconds since 1970")
}
