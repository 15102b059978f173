//! Writes rounds to a topic in transactions, each with the progress that it makes.
//!
//! The last round of the last whole load is stored as the offset of partition 0 in the group
//! `mobula:STREAM:TOPIC`, and a [`Partial`] load as its metadata. The same name is the transactional id, so a
//! new writer fences all earlier writers.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{mem, thread};

use mobula_actors::Fault;
use rdkafka::Offset;
use rdkafka::consumer::{Consumer, ConsumerGroupMetadata};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::producer::{BaseRecord, Producer, PurgeConfig};

use super::client::{
    CAUSE_WAIT, CONNECT_TIMEOUT, KafkaConsumer, KafkaProducer, REQUEST_TIMEOUT, Topic, close,
};
use super::progress::{self, Overlap, Partial};
use super::{KafkaOutput, offsets, remedies};
use crate::{Item, Outcome, RECORD_BYTES_MAX, Writer};

/// A record that was set aside grows up to six times as JSON. Brokers limit only its compressed size.
const ITEM_BYTES_MAX: usize = 8 * RECORD_BYTES_MAX;
const FLUSH_PAUSE: Duration = Duration::from_micros(250);
/// The least, the first and the greatest size of the items that are sent before their acknowledgement.
const WINDOW_BYTES: (usize, usize, usize) = (4 << 10, 64 << 10, 16 << 20);
/// The age from which a transaction takes no further items, unless its timeout demands less.
const TRANSACTION_AGE: Duration = Duration::from_secs(5);
/// The defaults of librdkafka.
const TRANSACTION_TIMEOUT_MS: u64 = 60_000;
const BATCH_BYTES: usize = 1_000_000;

pub(super) struct KafkaWriter {
    producer: KafkaProducer,
    group: Arc<ConsumerGroupMetadata>,
    topic: Topic,
    stamps_event_time: bool,
    /// How long the broker lets a transaction stay open.
    timeout: Duration,
    /// It follows the speed of the broker, so that no transaction is left with more than it can finish.
    window_bytes: usize,
    delivered: Option<u64>,
    /// The last round of the last whole load, and the items after it. No round has the number 0.
    round: u64,
    partial: Partial,
    refused: Option<usize>,
    warnings: Vec<String>,
}

impl KafkaWriter {
    pub(super) fn take_over(output: &KafkaOutput, stream: &str) -> Result<Self, Fault> {
        let (topic, id) = (&output.topic, format!("mobula:{stream}:{}", output.topic.name));
        let producer = producer(topic, &id)?;
        let partitions = topic.partitions(producer.client(), &|| producer.poll(CAUSE_WAIT))?;
        let consumer = topic.consumer(&[
            ("group.id", &id),
            ("enable.auto.commit", "false"),
            // With this, the broker answers only when no transaction can still change the progress.
            ("isolation.level", "read_committed"),
        ])?;
        let timeout_ms = topic.option("transaction.timeout.ms").and_then(|it| it.parse().ok());
        let mut writer = Self {
            producer,
            group: consumer.group_metadata().ok_or_else(|| Fault::new("it has no group"))?.into(),
            topic: topic.clone(),
            stamps_event_time: output.stamps_event_time,
            timeout: Duration::from_millis(timeout_ms.unwrap_or(TRANSACTION_TIMEOUT_MS)),
            window_bytes: WINDOW_BYTES.1,
            delivered: None,
            round: 0,
            partial: Partial::default(),
            refused: None,
            warnings: Vec::new(),
        };
        let resumed = writer.resume(&consumer, partitions);
        close(consumer);
        resumed.map(|()| writer)
    }

    /// Fences earlier writers, and finds out what they have committed.
    fn resume(&mut self, consumer: &KafkaConsumer, partitions: u32) -> Result<(), Fault> {
        let timeout = CONNECT_TIMEOUT.min(self.timeout);
        let fenced = self.producer.init_transactions(timeout);
        fenced.map_err(|error| self.fault(error, remedies::NO_TRANSACTIONS))?;
        let stored = progress::load(consumer, &self.topic.name, timeout);
        let stored = stored.map_err(|it| offsets::explain(consumer, it, remedies::NO_GROUPS))?;
        if let Some((round, partial)) = stored {
            (self.delivered, self.round, self.partial) = (Some(round), round, partial);
            return Ok(());
        }
        let partitions: Vec<_> = (0..partitions).collect();
        let ends = offsets::list(consumer, &self.topic.name, &partitions, Offset::End, timeout);
        let ends = ends.map_err(|it| offsets::explain(consumer, it, remedies::NO_LEADER))?;
        if ends.values().any(|end| *end > 0) {
            self.warnings.push("the topic has records, but Kafka has no progress of this stream: unless the stream is new, the results since its last checkpoint may be repeated, which a higher `offsets.retention.minutes` prevents".into());
        }
        Ok(())
    }

    /// After a failure, the next writer or the broker's timeout aborts the open transaction.
    fn deliver(&mut self, round: u64, items: &[Item]) -> KafkaResult<()> {
        match self.partial.compare(round, items) {
            Overlap::Prefix => {}
            Overlap::Covered(rest) => {
                self.producer.begin_transaction()?;
                return self.commit(round, rest);
            }
            Overlap::Different => {
                self.warnings.push(format!(
                    "the last {} results before a failure differ from their repetition, so the topic has both: keep the results of a stream's code the same until it has caught up",
                    mem::take(&mut self.partial).items
                ));
            }
        }
        loop {
            self.producer.begin_transaction()?;
            let mut partial = self.partial;
            let end = self.fill_transaction(items, partial.items)?;
            if end == items.len() {
                return self.commit(round, Partial::default());
            }
            partial.add(round, &items[partial.items..end]);
            self.commit(self.round, partial)?;
        }
    }

    /// Sends the items from an index on until the transaction is old. Returns the index after the last item
    /// sent.
    fn fill_transaction(&mut self, items: &[Item], mut next: usize) -> KafkaResult<usize> {
        let (began, age_max) = (Instant::now(), TRANSACTION_AGE.min(self.timeout / 8));
        while next < items.len() && began.elapsed() < age_max {
            let (sent_at, mut bytes) = (Instant::now(), 0);
            while let Some(item) = items.get(next).filter(|_| bytes < self.window_bytes) {
                self.send(item, next)?;
                // The constant stands for the fields of a record, and keeps empty records from being free.
                (next, bytes) = (next + 1, bytes + size(item) + 16);
            }
            self.flush()?;
            if sent_at.elapsed() > age_max {
                self.window_bytes = (self.window_bytes / 2).max(WINDOW_BYTES.0);
            } else if bytes >= self.window_bytes && sent_at.elapsed() < age_max / 4 {
                self.window_bytes = (self.window_bytes * 2).min(WINDOW_BYTES.2);
            }
        }
        Ok(next)
    }

    fn commit(&mut self, round: u64, partial: Partial) -> KafkaResult<()> {
        let Self { producer, group, topic, timeout, .. } = self;
        progress::store(producer, group, &topic.name, (round, partial), *timeout / 2)?;
        self.producer.commit_transaction(REQUEST_TIMEOUT)?;
        (self.round, self.partial) = (round, partial);
        Ok(())
    }

    /// No writer follows a stuck one, so consumers would have to wait for the timeout of its transaction.
    fn abort(&self) {
        self.producer.purge(PurgeConfig::default().queue());
        // This awaits the reports of the purged records. If either step fails, that timeout remains.
        _ = self.flush();
        _ = self.producer.abort_transaction(CONNECT_TIMEOUT);
    }

    fn send(&self, item: &Item, index: usize) -> KafkaResult<()> {
        let mut record =
            BaseRecord::with_opaque_to(&self.topic.name, index).payload(&item.value[..]);
        record.key = item.key.as_deref();
        // Kafka has no negative times, and librdkafka takes 0 for the present.
        record.timestamp = self.stamps_event_time.then(|| item.time.max(1));
        let sent = match self.producer.send(record) {
            Err((KafkaError::MessageProduction(Code::QueueFull), record)) => {
                self.flush()?;
                self.producer.send(record)
            }
            sent => sent,
        };
        sent.map_err(|(error, _)| {
            // A record that the broker has refused before may be the cause.
            self.producer.poll(CAUSE_WAIT);
            self.producer.context().undelivered.lock().push((index, error.clone()));
            error
        })
    }

    /// Waits as long as records are being acknowledged. The producer's own `flush` waits in steps of 100 ms.
    fn flush(&self) -> KafkaResult<()> {
        let (mut fewest, mut moved_at) = (i32::MAX, Instant::now());
        while let waiting @ 1.. = self.producer.in_flight_count() {
            if waiting < fewest {
                (fewest, moved_at) = (waiting, Instant::now());
            } else if moved_at.elapsed() > self.timeout / 2 {
                return Err(KafkaError::Flush(Code::OperationTimedOut));
            }
            thread::sleep(FLUSH_PAUSE);
        }
        self.first_refusal().map_or(Ok(()), Err)
    }

    /// Passes over the records that have only shared their batch with an invalid one.
    fn first_refusal(&self) -> Option<KafkaError> {
        let undelivered = self.producer.context().undelivered.lock();
        let errors = undelivered.iter().map(|(_, error)| error);
        errors.min_by_key(|it| remedies::for_refusal(it).is_none()).cloned()
    }

    /// `silence` is what a timeout means.
    fn fault(&self, error: KafkaError, silence: &str) -> Fault {
        self.producer.poll(CAUSE_WAIT);
        let error = self.first_refusal().unwrap_or(error);
        let failure = offsets::described_or(&error, silence);
        match remedies::for_refusal(&error) {
            Some(_) => Fault::permanent(failure),
            None => self.producer.context().explain(&failure),
        }
    }

    /// A broker names invalid records. Otherwise it refuses whole batches, so an item is to blame only if it
    /// was alone in its batch.
    fn culprit(&self, items: &[Item]) -> Option<usize> {
        let first = self.first_refusal()?;
        let code = first.rdkafka_error_code();
        let is_named = matches!(code, Some(Code::InvalidRecord | Code::InvalidTimestamp));
        let undelivered = self.producer.context().undelivered.lock();
        let refused = undelivered.iter().filter(|(_, error)| *error == first);
        let refused: Vec<_> = refused.map(|(index, _)| *index).collect();
        let batch_bytes = self.topic.option("batch.size").and_then(|it| it.parse().ok());
        let is_alone = |index: &usize| {
            let size = items.get(*index).map_or(0, size);
            refused.len() == 1 || size > batch_bytes.unwrap_or(BATCH_BYTES)
        };
        refused.iter().copied().find(|index| is_named || is_alone(index))
    }
}

impl Writer for KafkaWriter {
    fn delivered(&self) -> Option<u64> {
        self.delivered
    }

    fn write<'a>(&'a mut self, round: u64, items: &'a [Item]) -> Outcome<'a, ()> {
        Box::pin(async move {
            self.deliver(round, items).map_err(|error| {
                let silence = match error {
                    KafkaError::ConsumerCommit(_) => remedies::NO_PROGRESS,
                    _ => remedies::NO_ACKNOWLEDGEMENTS,
                };
                let fault = self.fault(error, silence);
                if fault.is_permanent() {
                    self.refused = self.culprit(items);
                    self.abort();
                }
                fault
            })
        })
    }

    fn refused_item(&self) -> Option<usize> {
        self.refused
    }

    fn take_warnings(&mut self) -> Vec<String> {
        mem::take(&mut self.warnings)
    }
}

fn producer(topic: &Topic, id: &str) -> Result<KafkaProducer, Fault> {
    topic.producer(&[
        ("transactional.id", id),
        // Keys go to the same partitions as with Java's clients.
        ("partitioner", "murmur2_random"),
        ("compression.type", "zstd"),
        ("message.max.bytes", &ITEM_BYTES_MAX.to_string()),
        ("queue.buffering.max.kbytes", "65536"),
        ("delivery.report.only.error", "true"),
        ("linger.ms", "2"),
        // A broker refuses a transaction for a moment while it completes the previous one.
        ("retry.backoff.ms", "20"),
    ])
}

fn size(item: &Item) -> usize {
    item.value.len() + item.key.as_ref().map_or(0, |key| key.len())
}
