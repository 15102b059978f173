//! The test broker with one topic, and its producer.

use std::thread::sleep;
use std::time::{Duration, Instant};

use rdkafka::ClientConfig;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use rdkafka::types::RDKafkaErrorCode;
use rivals_harness::Outcome;
use test_broker::Broker;

use crate::job::Payment;
use crate::load::Load;

pub(crate) const NAME: &str = "payments";
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Topic {
    producer: ThreadedProducer<DefaultProducerContext>,
    partitions: u64,
    pub(crate) servers: String,
    _broker: Broker,
}

impl Topic {
    /// Writes all events in a transaction, which hides them from readers until [`reveal`](Self::reveal).
    pub(crate) fn filled(load: &Load, partitions: u64) -> Outcome<Self> {
        let options = [
            ("transactional.id", "load"),
            ("transaction.timeout.ms", "600000"),
            ("linger.ms", "20"),
        ];
        let topic = Self::new(partitions, &options)?;
        topic.producer.init_transactions(TIMEOUT)?;
        topic.producer.begin_transaction()?;
        load.payments().try_for_each(|payment| topic.send(payment.id % partitions, &payment))?;
        topic.finish(load)?;
        Ok(topic)
    }

    pub(crate) fn reveal(&self) -> Outcome<()> {
        Ok(self.producer.commit_transaction(TIMEOUT)?)
    }

    pub(crate) fn empty(partitions: u64) -> Outcome<Self> {
        let topic = Self::new(partitions, &[("linger.ms", "1"), ("socket.nagle.disable", "true")])?;
        topic.producer.client().fetch_metadata(Some(NAME), TIMEOUT)?;
        Ok(topic)
    }

    /// Writes each event when it is due.
    pub(crate) fn play(&self, load: &Load, start: Instant) -> Outcome<()> {
        let each_ms = load.events / load.span_ms;
        for payment in load.payments() {
            sleep(
                Duration::from_millis(load.offset_ms(payment.id)).saturating_sub(start.elapsed()),
            );
            // A stream orders the events of one time by their partition, and the loop by their id.
            self.send(payment.id % each_ms * self.partitions / each_ms, &payment)?;
        }
        self.finish(load)
    }

    fn new(partitions: u64, options: &[(&str, &str)]) -> Outcome<Self> {
        let broker = Broker::start()?;
        broker.create_topic(NAME, partitions.try_into()?);
        let (servers, mut config) = (broker.address(), ClientConfig::new());
        for (name, value) in options {
            config.set(*name, *value);
        }
        let producer = config.set("bootstrap.servers", &servers).create()?;
        Ok(Self { producer, partitions, servers, _broker: broker })
    }

    /// Ends each partition with a much later event, which releases the others and itself waits for ever.
    fn finish(&self, load: &Load) -> Outcome<()> {
        let last = load.payment(2 * load.events);
        (0..self.partitions).try_for_each(|partition| self.send(partition, &last))?;
        Ok(self.producer.flush(TIMEOUT)?)
    }

    fn send(&self, partition: u64, payment: &Payment) -> Outcome<()> {
        let json = serde_json::to_vec(payment)?;
        let record =
            || BaseRecord::to(NAME).partition(partition as i32).key(&payment.card).payload(&json);
        while let Err((error, _)) = self.producer.send(record()) {
            if error.rdkafka_error_code() != Some(RDKafkaErrorCode::QueueFull) {
                return Err(error.into());
            }
            sleep(Duration::from_millis(1));
        }
        Ok(())
    }
}
