//! A partition. Batches are stored as they arrive, and mostly only their headers are read.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::{Buf, Bytes};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_response::{AbortedTransaction, PartitionData};
use kafka_protocol::records::{
    Compression, Record, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};

use crate::Refusable;

/// Kafka's default for `max.message.bytes`.
const BATCH_BYTES_MAX: usize = 1_048_588;
const HEADER_BYTES: usize = 61;
/// How many batches of a producer are recognised when they are sent again.
const REMEMBERED_BATCHES: usize = 5;

#[derive(Default)]
pub(crate) struct Log {
    pub(crate) start: i64,
    end: i64,
    /// Each batch, after the offset that follows it.
    pub(crate) batches: Vec<(i64, Vec<u8>)>,
    /// The offset before which records are in tiered storage, and how long it takes to read them.
    pub(crate) remote: (i64, Duration),
    /// The offset at which each earlier leader has ended.
    pub(crate) epoch_ends: Vec<i64>,
    /// The first offset of each producer's open transaction.
    open: HashMap<i64, i64>,
    /// The producer and the offsets of each aborted transaction, including its marker.
    aborted: Vec<(i64, Range<i64>)>,
    /// The sequence numbers and the first offset of each producer's latest batches.
    latest: HashMap<Identity, VecDeque<(Range<i64>, i64)>>,
}

/// The id and the epoch of a producer.
pub(crate) type Identity = (i64, i16);

pub(crate) struct Batch<'a> {
    pub(crate) producer: Identity,
    pub(crate) is_transactional: bool,
    sequences: Range<i64>,
    bytes: &'a [u8],
}

impl<'a> Batch<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Refusable<Self> {
        let at = |index: usize| &bytes[index..];
        if bytes.len() > BATCH_BYTES_MAX {
            return Err(ResponseError::MessageTooLarge);
        }
        if bytes.len() < HEADER_BYTES || at(8).get_u32() as usize != bytes.len() - 12 {
            return Err(ResponseError::CorruptMessage);
        }
        let (sequence, count) = (i64::from(at(53).get_i32()), i64::from(at(57).get_u32()));
        Ok(Self {
            producer: (at(43).get_i64(), at(51).get_i16()),
            is_transactional: at(21).get_i16() & 0x10 != 0,
            sequences: sequence..sequence + count,
            bytes,
        })
    }
}

impl Log {
    /// Returns the first offset of the batch, also if it had been appended before.
    pub(crate) fn append(&mut self, batch: &Batch<'_>) -> Refusable<i64> {
        let (offset, (id, _)) = (self.end, batch.producer);
        if id >= 0 {
            let latest = self.latest.entry(batch.producer).or_default();
            if let Some((_, offset)) = latest.iter().find(|(it, _)| *it == batch.sequences) {
                return Ok(*offset);
            }
            if batch.sequences.start != latest.front().map_or(0, |(it, _)| it.end) {
                return Err(ResponseError::OutOfOrderSequenceNumber);
            }
            latest.push_front((batch.sequences.clone(), offset));
            latest.truncate(REMEMBERED_BATCHES);
        }
        if batch.is_transactional {
            self.open.entry(id).or_insert(offset);
        }
        self.push(batch.bytes.into(), batch.sequences.end - batch.sequences.start);
        Ok(offset)
    }

    pub(crate) fn end_transaction(&mut self, producer: Identity, is_committed: bool) {
        self.push(marker(producer, is_committed), 1);
        if let Some(first) = self.open.remove(&producer.0).filter(|_| !is_committed) {
            self.aborted.push((producer.0, first..self.end));
        }
    }

    /// Begins the epoch of a leader that has only the batches before an offset.
    pub(crate) fn elect_leader(&mut self, end: i64) {
        self.batches.retain(|(after, _)| *after <= end);
        self.end = self.batches.last().map_or(0, |(after, _)| *after);
        self.epoch_ends.push(self.end);
        self.epoch_ends.iter_mut().for_each(|it| *it = self.end.min(*it));
    }

    pub(crate) fn epoch(&self) -> i32 {
        self.epoch_ends.len() as i32
    }

    /// Returns where the log ends for a reader. Level 1 is `read_committed`.
    pub(crate) fn end(&self, isolation_level: i8) -> i64 {
        self.open.values().copied().min().filter(|_| isolation_level == 1).unwrap_or(self.end)
    }

    /// Returns the first offset from a time on, or -1. A compressed batch counts as a whole.
    pub(crate) fn offset_at(&self, time: i64, isolation_level: i8) -> i64 {
        let found = self.batches.iter().find_map(|(end, batch)| {
            let (first, newest) = ((&batch[..]).get_i64(), (&batch[35..]).get_i64());
            if *end <= self.start || newest < time {
                return None;
            }
            let Some(records) = decode(batch) else { return Some(first.max(self.start)) };
            let is_wanted = |it: &&Record| it.offset >= self.start && it.timestamp >= time;
            records.iter().find(is_wanted).map(|record| record.offset)
        });
        found.filter(|offset| *offset < self.end(isolation_level)).unwrap_or(-1)
    }

    /// Reads up to `bytes`, and cuts the last batch off there unless it is the only one.
    pub(crate) fn read(&self, from: i64, bytes: usize, isolation_level: i8) -> PartitionData {
        let data = PartitionData::default()
            .with_log_start_offset(self.start)
            .with_last_stable_offset(self.end(1))
            .with_high_watermark(self.end);
        if !(self.start..=self.end).contains(&from) {
            return data.with_error_code(ResponseError::OffsetOutOfRange.code());
        }
        let (mut records, mut to, limit) = (Vec::new(), from, self.end(isolation_level));
        for (end, batch) in &self.batches[self.batches.partition_point(|(end, _)| *end <= from)..] {
            if *end > limit || records.len() >= bytes {
                break;
            }
            let room = if records.is_empty() { batch.len() } else { bytes - records.len() };
            records.extend_from_slice(&batch[..batch.len().min(room)]);
            to = *end;
        }
        let aborted = self.aborted.iter().filter(|(_, it)| it.start < to && it.end > from);
        let aborted = aborted.map(|(id, it)| {
            AbortedTransaction::default().with_producer_id((*id).into()).with_first_offset(it.start)
        });
        data.with_records(Some(records.into()))
            .with_aborted_transactions((isolation_level == 1).then(|| aborted.collect()))
    }

    fn push(&mut self, mut batch: Vec<u8>, records: i64) {
        // The checksum covers neither the offset nor the leader's epoch.
        batch[..8].copy_from_slice(&self.end.to_be_bytes());
        batch[12..16].copy_from_slice(&self.epoch().to_be_bytes());
        self.end += records;
        self.batches.push((self.end, batch));
    }
}

/// Returns the records of a batch, unless it is compressed.
pub(crate) fn decode(batch: &[u8]) -> Option<Vec<Record>> {
    RecordBatchDecoder::decode(&mut Bytes::copy_from_slice(batch)).ok().map(|set| set.records)
}

/// Returns a batch with one record.
pub(crate) fn encode(record: &Record) -> Vec<u8> {
    let mut batch = Vec::new();
    let options = RecordEncodeOptions { version: 2, compression: Compression::None };
    RecordBatchEncoder::encode(&mut batch, [record], &options).expect("the record is valid");
    batch
}

fn marker((producer_id, producer_epoch): Identity, is_committed: bool) -> Vec<u8> {
    let record = Record {
        transactional: true,
        control: true,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id,
        producer_epoch,
        timestamp_type: TimestampType::Creation,
        offset: 0,
        sequence: -1,
        timestamp: 0,
        key: Some(vec![0, 0, 0, u8::from(is_committed)].into()),
        value: Some(Bytes::from_static(&[0; 6])),
        headers: Default::default(),
    };
    encode(&record)
}
