//! Keeps asking the leaders where their partitions end.
//!
//! librdkafka reports the end of a partition once, and is then silent whether the broker is idle or gone. A
//! reader of committed records is also not told of the records behind an open transaction. So another client
//! asks for the high watermarks.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use mobula_actors::Fault;
use parking_lot::Mutex;
use rdkafka::Offset;
use rdkafka::consumer::Consumer;
use rdkafka::error::KafkaResult;

use super::client::{CONNECT_TIMEOUT, KafkaConsumer, Topic};
use super::offsets::{self, Offsets, UNCOMMITTED};
use super::remedies;

const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// How often the partitions of the topic are counted.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

/// The handle of the thread that asks. Dropping it ends the thread.
pub(super) struct Ends {
    known: Arc<Mutex<Known>>,
    _stop: mpsc::Sender<()>,
}

#[derive(Clone, Copy)]
pub(super) struct End {
    pub(super) offset: u64,
    /// Where the partition began when the watch did.
    pub(super) first: u64,
    /// When the request with this answer was sent.
    pub(super) asked_at: Instant,
}

#[derive(Default)]
struct Known {
    ends: HashMap<u32, End>,
    has_grown: bool,
    /// Why the latest request has failed.
    cause: Option<String>,
}

struct Probe {
    consumer: KafkaConsumer,
    topic: Topic,
    partitions: Vec<u32>,
    /// The first number of partitions that the topic has had.
    count: Option<u32>,
    counted_at: Option<Instant>,
    firsts: Offsets,
    known: Arc<Mutex<Known>>,
}

impl Ends {
    pub(super) fn watch(topic: &Topic, partitions: Vec<u32>) -> Result<Self, Fault> {
        let (stop, stopped) = mpsc::channel();
        let ends = Self { known: Arc::default(), _stop: stop };
        let mut probe = Probe {
            consumer: topic.without_group().consumer(&[UNCOMMITTED])?,
            topic: topic.clone(),
            partitions,
            count: None,
            counted_at: None,
            firsts: Offsets::new(),
            known: ends.known.clone(),
        };
        thread::Builder::new().name("kafka-ends".into()).spawn(move || {
            loop {
                probe.count_partitions();
                probe.ask();
                if stopped.recv_timeout(PROBE_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        })?;
        Ok(ends)
    }

    pub(super) fn of(&self, partition: u32) -> Option<End> {
        self.known.lock().ends.get(&partition).copied()
    }

    /// Whether the topic has got partitions since the watch began. No reader has the new partitions yet.
    pub(super) fn has_grown(&self) -> bool {
        self.known.lock().has_grown
    }

    pub(super) fn cause(&self) -> Option<String> {
        self.known.lock().cause.clone()
    }
}

impl Probe {
    fn count_partitions(&mut self) {
        if self.counted_at.is_some_and(|at| at.elapsed() < COUNT_INTERVAL) {
            return;
        }
        // The request for the ends meets the same failure, and reports it.
        if let Ok(count) = self.topic.partitions(self.consumer.client(), &|| {}) {
            self.known.lock().has_grown |= count > *self.count.get_or_insert(count);
        }
        self.counted_at = Some(Instant::now());
    }

    fn ask(&mut self) {
        let asked_at = Instant::now();
        let answer = self.list_ends();
        // This also renews the client's token.
        while self.consumer.poll(Duration::ZERO).is_some() {}
        let mut known = self.known.lock();
        known.cause = answer.as_ref().err().map(remedies::described);
        for (partition, offset) in answer.unwrap_or_default() {
            let first = self.firsts.get(&partition).copied().unwrap_or(0);
            known.ends.insert(partition, End { offset, first, asked_at });
        }
    }

    fn list_ends(&mut self) -> KafkaResult<Offsets> {
        let Self { consumer, topic, partitions, firsts, .. } = self;
        let list = |which| offsets::list(consumer, &topic.name, partitions, which, CONNECT_TIMEOUT);
        if firsts.is_empty() {
            *firsts = list(Offset::Beginning)?;
        }
        list(Offset::End)
    }
}
