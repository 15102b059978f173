//! What a sink has committed, also of a load that needs several transactions.
//!
//! A stream repeats the same results in the same order after a failure, although it may combine the rounds
//! into other loads. So it is enough to count the items after the last whole load. Checksums show if the
//! results have changed after all, as they may in a deploy.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use rdkafka::consumer::{Consumer, ConsumerGroupMetadata};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::producer::Producer;
use rdkafka::{Offset, TopicPartitionList};
use serde::{Deserialize, Serialize};

use super::client::{KafkaConsumer, KafkaProducer};
use crate::Item;

/// How many steps the wait for the coordinator has. After a failed connection, it has only one.
const WAIT_STEPS: u32 = 10;

/// The items after the last whole load that the topic has. It is stored as the metadata of the offset.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Partial {
    pub(super) items: usize,
    /// The last round of the load to which they belonged.
    until: u64,
    /// The checksum of the first item, if that is known.
    first: Option<u32>,
    /// The sum of all their checksums.
    sum: u32,
}

/// How a load compares with the items that the topic has already.
pub(super) enum Overlap {
    /// The load begins with all of them.
    Prefix,
    /// The topic has the whole load, and these items after it.
    Covered(Partial),
    Different,
}

impl Partial {
    /// Reads the metadata of an offset, which is empty after a whole load.
    fn parse(metadata: &str) -> Self {
        serde_json::from_str(metadata).unwrap_or_default()
    }

    fn metadata(&self) -> String {
        serde_json::to_string(self).expect("it has only numbers")
    }

    /// Counts further items of the load that ends with a round.
    pub(super) fn add(&mut self, round: u64, items: &[Item]) {
        if self.items == 0 {
            self.first = items.first().map(checksum);
        }
        self.items += items.len();
        self.until = round;
        self.sum = self.sum.wrapping_add(sum(items));
    }

    /// Compares the next load, which ends with a round.
    pub(super) fn compare(&self, round: u64, load: &[Item]) -> Overlap {
        match load.get(..self.items) {
            Some(prefix) if sum(prefix) == self.sum => Overlap::Prefix,
            None if round < self.until
                && self.first.is_none_or(|first| load.first().map(checksum) == Some(first)) =>
            {
                let (items, sum) = (self.items - load.len(), self.sum.wrapping_sub(sum(load)));
                Overlap::Covered(Self { items, until: self.until, first: None, sum })
            }
            _ => Overlap::Different,
        }
    }
}

/// Returns the last round of the last whole load, and the items after it.
pub(super) fn load(
    consumer: &KafkaConsumer,
    topic: &str,
    timeout: Duration,
) -> KafkaResult<Option<(u64, Partial)>> {
    let mut place = TopicPartitionList::new();
    place.add_partition(topic, 0);
    for answer in consumer.committed_offsets(place, timeout)?.elements() {
        answer.error()?;
        if let Offset::Offset(round) = answer.offset() {
            return Ok(Some((round as u64, Partial::parse(answer.metadata()))));
        }
    }
    Ok(None)
}

/// Adds the progress to the open transaction. A timeout is a [`KafkaError::ConsumerCommit`].
///
/// librdkafka ignores the timeout of this call while it waits for the group's coordinator. Once that broker has
/// been down, it waits for a connection that it has given up, until any other connection opens or closes. So
/// the call has a thread of its own, which ends with the producer at the latest when a broker closes an idle
/// connection.
pub(super) fn store(
    producer: &KafkaProducer,
    group: &Arc<ConsumerGroupMetadata>,
    topic: &str,
    (round, partial): (u64, Partial),
    timeout: Duration,
) -> KafkaResult<()> {
    let mut progress = TopicPartitionList::new();
    let mut place = progress.add_partition(topic, 0);
    place.set_offset(Offset::Offset(round as i64))?;
    if partial.items > 0 {
        place.set_metadata(partial.metadata());
    }
    let (sender, group, (answer, answered)) = (producer.clone(), group.clone(), mpsc::channel());
    thread::Builder::new()
        .name("kafka-progress".into())
        .spawn(move || answer.send(sender.send_offsets_to_transaction(&progress, &group, timeout)))
        .map_err(|_| KafkaError::Global(Code::CriticalSystemResource))?;
    let failure = &producer.context().latest;
    for _ in 0..WAIT_STEPS {
        match answered.recv_timeout(timeout / WAIT_STEPS) {
            Ok(result) => return result.inspect(|()| *failure.lock() = None),
            Err(_) if failure.lock().is_some() => break,
            Err(_) => {}
        }
    }
    Err(KafkaError::ConsumerCommit(Code::OperationTimedOut))
}

fn sum(items: &[Item]) -> u32 {
    items.iter().map(checksum).fold(0, u32::wrapping_add)
}

fn checksum(item: &Item) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(item.key.as_deref().unwrap_or_default());
    hasher.update(&item.value);
    hasher.finalize()
}
