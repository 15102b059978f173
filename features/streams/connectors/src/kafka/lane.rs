//! How far one partition has been read, and how the events of its queue become records.

use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rdkafka::consumer::Consumer;
use rdkafka::consumer::base_consumer::PartitionQueue;
use rdkafka::error::KafkaError;
use rdkafka::message::BorrowedMessage;
use rdkafka::{Message, Offset};

use super::client::{Causes, KafkaConsumer};
use super::ends::End;
use super::{now, record};
use crate::broker::Place;
use crate::{FETCH_BYTES, Position, Record, check_size};

/// Compaction spares the newest segment of a log, so a gap before a younger record is left by a transaction.
const COMPACTED_AGE_MIN_MS: i64 = 60_000;

/// What the value of a [`Record`] has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Values,
    Records,
    /// Whole records, of which those in the backlog come before all events.
    Table,
}

pub(super) struct Lane {
    content: Content,
    /// The offset after all that was taken from the queue, including transaction markers.
    pub(super) next: Option<u64>,
    /// See [`Place::backlog_end`]. A new partition learns it from the first answer of its leader.
    pub(super) backlog_end: Option<u64>,
    pub(super) latest: Latest,
    /// The latest answer of the leader with which the partition had nothing more.
    pub(super) confirmed: Option<End>,
    /// Whether it has been read to its end since the consumer was created.
    pub(super) has_caught_up: bool,
    pub(super) hunger: Option<Hunger>,
    /// Whether compaction may have removed rows of a table before they were read.
    pub(super) has_missed_rows: bool,
}

/// What a queue has given last.
pub(super) enum Latest {
    Nothing,
    Record,
    End,
    /// Nothing is taken after an error, because librdkafka skips a batch that it cannot decode.
    Error(KafkaError, Instant),
}

/// The queue gives nothing, although the partition has more.
#[derive(Clone, Copy)]
pub(super) struct Hunger {
    since: Instant,
    /// For how long it has been found empty. A queue that nobody looks at may be full.
    pub(super) length: Duration,
    /// Whether an open transaction was the cause when the leader was last asked.
    pub(super) is_held_back: Option<bool>,
}

impl Lane {
    pub(super) fn new(content: Content, place: Option<Place>) -> Self {
        // The times of a table's rows must not depend on when its reader was opened.
        let backlog_end = (content == Content::Table).then_some(0);
        Self {
            content,
            next: place.map(|it| it.next),
            backlog_end: place.map(|it| it.backlog_end).or(backlog_end),
            latest: Latest::Nothing,
            confirmed: None,
            has_caught_up: false,
            hunger: None,
            has_missed_rows: false,
        }
    }

    /// Takes up to `limit` records from the queue of this partition.
    pub(super) fn take(
        &mut self,
        queue: &PartitionQueue<Causes>,
        consumer: &KafkaConsumer,
        limit: usize,
    ) -> Vec<Record> {
        // All values share one buffer, which saves an allocation for each.
        let (mut buffer, mut taken, mut count) = (Vec::new(), Vec::new(), 0);
        while count < limit
            && buffer.len() < FETCH_BYTES
            && !matches!(self.latest, Latest::Error(..))
            && let Some(event) = queue.poll(Duration::ZERO)
        {
            self.hunger = None;
            match event {
                Err(KafkaError::PartitionEOF(_)) => {
                    self.next = consumer.context().end.lock().take().or(self.next);
                    (self.latest, self.has_caught_up) = (Latest::End, true);
                }
                Err(error) => self.latest = Latest::Error(error, Instant::now()),
                Ok(message) => {
                    let offset = message.offset() as u64;
                    self.has_missed_rows |= self.follows_missed_rows(&message);
                    (self.latest, self.next, count) = (Latest::Record, Some(offset + 1), count + 1);
                    if let Some(place) = self.append(&message, &mut buffer) {
                        taken.push((offset, self.time_of(&message), place));
                    }
                }
            }
        }
        let buffer = Bytes::from(buffer);
        let records = taken.into_iter().map(|(offset, time, place)| Record {
            offset,
            time,
            value: place.map(|place| buffer.slice(place)),
        });
        records.collect()
    }

    /// Compares what has been read with the latest answer of the leader.
    pub(super) fn compare(&mut self, end: End) {
        self.backlog_end.get_or_insert(end.offset);
        let is_behind = self.next.unwrap_or(0) < end.offset;
        self.confirmed = (matches!(self.latest, Latest::End) && !is_behind).then_some(end);
        self.has_caught_up |= !is_behind;
        self.hunger = is_behind.then(|| match self.hunger {
            Some(hunger) => Hunger { length: hunger.since.elapsed(), ..hunger },
            None => Hunger { since: Instant::now(), length: Duration::ZERO, is_held_back: None },
        });
    }

    /// Forgets what the queue has given, because the partition is fetched anew. Returns from where.
    pub(super) fn restart(&mut self) -> Offset {
        (self.latest, self.confirmed, self.hunger) = (Latest::Nothing, None, None);
        self.has_caught_up = false;
        self.next.map_or(Offset::Beginning, |next| Offset::Offset(next as i64))
    }

    pub(super) fn position(&self, next: u64) -> Position {
        Place { next, backlog_end: self.backlog_end.unwrap_or(0) }.to_string()
    }

    /// Returns where the value is in the buffer, or nothing for a tombstone that is skipped.
    fn append(
        &self,
        message: &BorrowedMessage<'_>,
        buffer: &mut Vec<u8>,
    ) -> Option<Result<Range<usize>, String>> {
        let start = buffer.len();
        let appended = match self.content {
            Content::Values => {
                buffer.extend_from_slice(message.payload()?);
                Ok(())
            }
            Content::Records | Content::Table => record::store(message, buffer),
        };
        let checked = appended.and_then(|()| check_size(&buffer[start..]));
        if checked.is_err() {
            buffer.truncate(start);
        }
        Some(checked.map(|()| start..buffer.len()))
    }

    /// The rows of the backlog all have one time, so only the last of each key matters there.
    fn follows_missed_rows(&self, message: &BorrowedMessage<'_>) -> bool {
        let is_old = |time| time < now() - COMPACTED_AGE_MIN_MS;
        self.content == Content::Table
            && Some(message.offset() as u64) > self.next.max(self.backlog_end)
            && message.timestamp().to_millis().is_none_or(is_old)
    }

    fn time_of(&self, message: &BorrowedMessage<'_>) -> Option<i64> {
        if self.content == Content::Table && Some(message.offset() as u64) < self.backlog_end {
            return Some(0);
        }
        message.timestamp().to_millis()
    }
}
