//! The consumer of a reader, which is replaced to change the wait of its fetches.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mobula_actors::Fault;
use rdkafka::TopicPartitionList;
use rdkafka::consumer::Consumer;
use rdkafka::consumer::base_consumer::PartitionQueue;

use super::KafkaInput;
use super::client::{Causes, KafkaConsumer, close};
use super::lane::Lane;
use crate::FETCH_BYTES;

/// How much the queues of one reader hold together before librdkafka stops fetching.
const QUEUED_BYTES: usize = 16 << 20;
const QUEUED_RECORDS: usize = 64 << 10;
/// How long a fetch waits for records. The first value is the usual one, because a fetch that waits for idle
/// partitions holds up the others. Kafka 3.6 and 3.7 cancel a read from tiered storage when that wait is
/// over, so a reader that gets nothing goes on to the next value.
pub(super) const FETCH_WAITS_MS: [u64; 4] = [10, 500, 2_500, 10_000];
const METADATA_WAIT: Duration = Duration::from_secs(1);

pub(super) struct Session {
    /// An index of [`FETCH_WAITS_MS`].
    pub(super) patience: usize,
    /// When the reader has last decided whether to change that.
    pub(super) examined_at: Instant,
    pub(super) queues: HashMap<u32, PartitionQueue<Causes>>,
    pub(super) consumer: Arc<KafkaConsumer>,
    _closer: Closer,
}

/// It is dropped last, and so has the last reference to the consumer.
struct Closer(Option<Arc<KafkaConsumer>>);

impl Session {
    /// Fetches each partition from where it has been read to.
    pub(super) fn start(
        input: &KafkaInput,
        group: &str,
        lanes: &mut BTreeMap<u32, Lane>,
        patience: usize,
    ) -> Result<Self, Fault> {
        let topic = &input.topic.name;
        let consumer = Arc::new(consumer(input, group, lanes.len(), FETCH_WAITS_MS[patience])?);
        let (mut queues, mut assignment) = (HashMap::new(), TopicPartitionList::new());
        for (&partition, lane) in lanes {
            assignment.add_partition_offset(topic, partition as i32, lane.restart())?;
            // The queue is split off first, so that no record reaches the common one.
            let queue = consumer.split_partition_queue(topic, partition as i32);
            queues.insert(partition, queue.ok_or_else(|| not_assigned(partition))?);
        }
        // librdkafka pauses for 500 ms if it does not know the leaders yet. A failure shows when reading.
        _ = consumer.fetch_metadata(Some(topic), METADATA_WAIT);
        consumer.assign(&assignment)?;
        let closer = Closer(Some(consumer.clone()));
        Ok(Self { patience, examined_at: Instant::now(), queues, consumer, _closer: closer })
    }
}

impl Drop for Closer {
    fn drop(&mut self) {
        close(self.0.take());
    }
}

fn consumer(
    input: &KafkaInput,
    group: &str,
    partitions: usize,
    wait_ms: u64,
) -> Result<KafkaConsumer, Fault> {
    let share = |total: usize| total.div_ceil(partitions.max(1));
    input.topic.consumer(&[
        ("group.id", group),
        ("isolation.level", "read_committed"),
        ("auto.offset.reset", "error"),
        ("enable.auto.commit", "false"),
        ("enable.auto.offset.store", "false"),
        ("enable.partition.eof", "true"),
        ("queued.min.messages", &share(QUEUED_RECORDS).to_string()),
        ("queued.max.messages.kbytes", &share(QUEUED_BYTES >> 10).to_string()),
        ("max.partition.fetch.bytes", &share(QUEUED_BYTES / 2).min(FETCH_BYTES).to_string()),
        ("fetch.max.bytes", &(QUEUED_BYTES / 4).to_string()),
        // By default, a partition whose queue was full rests for a second.
        ("fetch.queue.backoff.ms", "5"),
        ("fetch.wait.max.ms", &wait_ms.to_string()),
    ])
}

pub(super) fn not_assigned(partition: u32) -> Fault {
    Fault::new(format!("partition {partition} is not assigned to its reader"))
}
