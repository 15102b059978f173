//! Opens a source whose records have to be sorted by the time of their events.

use mobula_connectors::{Reader, Record, Rest, Sorter};

use super::intake::decode;
use super::post::Post;
use crate::batch::{Event, Events, PartitionId, Stamp};
use crate::error::Halt;
use crate::graph::SourceSpec;
use crate::limits::SORT_RUN_BYTES;
use crate::steps::Scope;
use crate::time::Millis;

const FETCH_RECORDS: usize = 2_048;

/// Reads the only partition to its end, and returns a reader of the sorted records after a position.
pub(super) async fn open_sorted(
    post: &Post,
    number: usize,
    partition: PartitionId,
    position: Option<&str>,
    scope: &mut Scope,
) -> Result<Box<dyn Reader>, Halt> {
    let source = &post.graph.sources[number];
    // A live stream must not wait for its history at each restart.
    let precedes_live = source.timing.span.end < Millis::MAX;
    if let Some(ended) = position.filter(|_| precedes_live).and_then(Sorter::ended) {
        return Ok(ended);
    }
    let halt = |fault| Halt::of(&source.input.name(), &fault);
    let guessing = scope.guessing(&*source.input);
    let input = guessing.as_ref().unwrap_or(&source.input);
    let mut origin = input.open(&post.plan.stream, &[(0, None)]).await.map_err(halt)?;
    post.locators.lock().insert(number, origin.locator());
    let mut sorter = Sorter::new(SORT_RUN_BYTES);
    loop {
        let mut fetched = origin.fetch(0, FETCH_RECORDS).await.map_err(halt)?;
        set_times(source, partition, &mut fetched.records, scope).await?;
        fetched.records.iter().try_for_each(|record| sorter.add(record)).map_err(halt)?;
        if fetched.rest == Rest::Finished {
            return sorter.finish(origin, position).map_err(halt);
        }
        // The reader can be stopped only here.
        tokio::task::yield_now().await;
    }
}

/// A bad record gets no time. It is reported when it fails again, in its round.
async fn set_times(
    source: &SourceSpec,
    partition: PartitionId,
    records: &mut [Record],
    scope: &mut Scope,
) -> Result<(), Halt> {
    let event = |record: &Record| {
        let stamp = Stamp::of_record(0, partition, record.offset);
        Some(Event { stamp, value: record.value.clone().ok()? })
    };
    let readable: Events<_> = records.iter().filter_map(event).collect();
    let mut run = decode(source, partition, readable, &mut Vec::new(), scope).await?;
    let mut records = records.iter_mut();
    run.review(|stamp, decoded| {
        if let Some(record) = records.find(|it| it.offset == decoded.stamp.offset) {
            record.time = Some(stamp.time);
        }
        true
    });
    Ok(())
}
