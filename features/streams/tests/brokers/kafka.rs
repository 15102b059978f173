//! A topic for one test.

use std::env;

use mobula_connectors::{Input, KafkaInput, KafkaOutput, Record};
use mobula_node::testing::{PATIENCE, eventually};
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use test_broker::Broker;

pub(crate) struct Topic {
    pub(crate) servers: String,
    pub(crate) name: String,
    pub(crate) broker: Option<Broker>,
}

impl Topic {
    pub(crate) async fn on_any_broker(partitions: u16) -> Self {
        let Ok(servers) = env::var("MOBULA_TEST_KAFKA") else {
            return Self::on_test_broker(partitions);
        };
        let name = format!("mobula-test-{:x}", fastrand::u64(..));
        let topic = Self { servers, name, broker: None };
        let admin: AdminClient<_> = topic.config().create().unwrap();
        let new = NewTopic::new(&topic.name, partitions.into(), TopicReplication::Fixed(1));
        admin.create_topics([&new], &AdminOptions::new()).await.unwrap().remove(0).unwrap();
        eventually(async || topic.input().partitions().await).await;
        topic
    }

    pub(crate) fn on_test_broker(partitions: u16) -> Self {
        let broker = Broker::start().unwrap();
        broker.create_topic("events", partitions.into());
        Self { servers: broker.address(), name: "events".into(), broker: Some(broker) }
    }

    pub(crate) fn broker(&self) -> &Broker {
        self.broker.as_ref().unwrap()
    }

    pub(crate) fn config(&self) -> ClientConfig {
        prepare_openssl();
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &self.servers).set("enable.metrics.push", "false");
        config
    }

    pub(crate) fn input(&self) -> KafkaInput {
        KafkaInput::new(&self.servers, &self.name)
    }

    pub(crate) fn input_with(&self, option: &str, value: &str) -> KafkaInput {
        let mut input = self.input();
        input.set(option, value).unwrap();
        input
    }

    pub(crate) fn output(&self) -> KafkaOutput {
        KafkaOutput::new(&self.servers, &self.name)
    }

    pub(crate) fn producer(&self) -> BaseProducer {
        self.config().create().unwrap()
    }

    pub(crate) fn begin_transaction(&self, id: &str) -> BaseProducer {
        let producer: BaseProducer = self.config().set("transactional.id", id).create().unwrap();
        producer.init_transactions(PATIENCE).unwrap();
        producer.begin_transaction().unwrap();
        producer
    }

    /// Writes values, each to its partition.
    pub(crate) fn send(&self, records: impl IntoIterator<Item = (u32, impl AsRef<str>)>) {
        self.send_with(&self.producer(), records);
    }

    pub(crate) fn send_with(
        &self,
        producer: &BaseProducer,
        records: impl IntoIterator<Item = (u32, impl AsRef<str>)>,
    ) {
        for (partition, value) in records {
            let record = BaseRecord::<(), _>::to(&self.name).payload(value.as_ref());
            producer.send(record.partition(partition as i32)).unwrap();
        }
        producer.flush(PATIENCE).unwrap();
    }

    /// Writes keys with values or tombstones to partition 0, all with one timestamp.
    pub(crate) fn send_rows(&self, time: i64, rows: &[(&str, Option<&str>)]) {
        let producer = self.producer();
        for &(key, value) in rows {
            let mut record = BaseRecord::<_, str>::to(&self.name).key(key).timestamp(time);
            record.payload = value;
            producer.send(record.partition(0)).unwrap();
        }
        producer.flush(PATIENCE).unwrap();
    }

    /// Returns all of partition 0, once it has at least `count` records.
    pub(crate) async fn read(&self, count: usize) -> Vec<Record> {
        crate::read(&mut *crate::open(&self.input(), None).await, 0, count).await
    }
}

/// A connector turns off OpenSSL's cleanup at exit, but only if no client of the test has come first.
pub(crate) fn prepare_openssl() {
    drop(KafkaInput::new("", ""));
}
