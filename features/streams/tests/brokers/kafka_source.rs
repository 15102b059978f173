use mobula_connectors::{Input, KafkaInput, Output, RECORD_BYTES_MAX};
use mobula_node::testing::{PATIENCE, eventually};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer};
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use rdkafka::{Offset, TopicPartitionList};

use crate::kafka::{Topic, prepare_openssl};
use crate::{fault_with, open, read, texts};

fn mock(brokers: i32, partitions: i32) -> (MockCluster<'static, DefaultProducerContext>, Topic) {
    prepare_openssl();
    let cluster = MockCluster::new(brokers).unwrap();
    cluster.create_topic("events", partitions, brokers).unwrap();
    let topic = Topic { servers: cluster.bootstrap_servers(), name: "events".into(), broker: None };
    (cluster, topic)
}

#[tokio::test]
async fn each_partition_is_read_from_its_position_while_the_others_wait() {
    let (_cluster, mocked) = mock(3, 40);
    for topic in [mocked, Topic::on_any_broker(40).await] {
        topic.send((0..4_000).map(|n| (n % 40, n.to_string())));
        let mut input = topic.input();
        input.set("queued.min.messages", "10").unwrap();
        assert_eq!(input.partitions().await.unwrap(), 40);
        let from: Vec<_> = (0..40).map(|n| (n, (n > 0).then(|| n.to_string()))).collect();
        let mut reader = input.open("test", &from).await.unwrap();
        for partition in (0..40).step_by(3) {
            let expected: Vec<_> =
                (partition..100).map(|n| (n * 40 + partition).to_string()).collect();
            assert_eq!(texts(&read(&mut *reader, partition, 0).await), expected);
        }
    }
}

#[tokio::test]
async fn only_committed_records_are_read() {
    let topic = Topic::on_any_broker(1).await;
    let producer = topic.begin_transaction(&topic.name);
    topic.send_with(&producer, [(0, "aborted")]);
    producer.abort_transaction(PATIENCE).unwrap();
    producer.begin_transaction().unwrap();
    topic.send_with(&producer, [(0, "open")]);
    topic.send([(0, "plain")]);
    let mut reader = open(&topic.input(), None).await;
    eventually(async || {
        let fetched = reader.fetch(0, 9).await.unwrap();
        assert_eq!(fetched.records, []);
        fetched.lag == 2
    })
    .await;
    producer.commit_transaction(PATIENCE).unwrap();
    assert_eq!(texts(&read(&mut *reader, 0, 2).await), ["open", "plain"]);
}

#[tokio::test]
async fn the_expiry_of_transaction_markers_is_no_loss() {
    let topic = Topic::on_test_broker(1);
    let producer = topic.begin_transaction(&topic.name);
    topic.send_with(&producer, [(0, "committed")]);
    producer.commit_transaction(PATIENCE).unwrap();
    let mut reader = open(&topic.input(), None).await;
    read(&mut *reader, 0, 1).await;
    let position = reader.past_gap(0);
    assert_eq!(position.as_deref(), Some("2"));
    topic.send([(0, "much later")]);
    topic.broker().expire("events", 0, 2);
    let mut reader = open(&topic.input(), position.as_deref()).await;
    assert_eq!(texts(&read(&mut *reader, 0, 1).await), ["much later"]);
}

#[tokio::test]
async fn tombstones_are_skipped_but_empty_and_oversized_records_are_not() {
    let topic = Topic::on_any_broker(1).await;
    let producer = topic.producer();
    producer.send(BaseRecord::<_, ()>::to(&topic.name).key("gone").partition(0)).unwrap();
    topic.send_with(&producer, [(0, String::new()), (0, "x".repeat(RECORD_BYTES_MAX + 1))]);
    let found: Vec<_> = topic.read(2).await.into_iter().map(|it| (it.offset, it.value)).collect();
    let too_large = "it has 524289 bytes, and the limit is 524288";
    assert_eq!(found, [(1, Ok("".into())), (2, Err(too_large.into()))]);
}

#[tokio::test]
async fn the_lag_and_the_group_show_the_progress() {
    let topic = Topic::on_any_broker(1).await;
    topic.send([(0, "a"), (0, "b"), (0, "c")]);
    let mut reader = open(&topic.input(), None).await;
    let first =
        eventually(async || reader.fetch(0, 1).await.ok().filter(|it| it.records.len() == 1)).await;
    reader.processed(0, &first.position);
    eventually(async || reader.fetch(0, 0).await.is_ok_and(|it| it.lag == 2)).await;

    let monitor: BaseConsumer = topic.config().set("group.id", "mobula:test").create().unwrap();
    let mut list = TopicPartitionList::new();
    list.add_partition(&topic.name, 0);
    let committed = || monitor.committed_offsets(list.clone(), PATIENCE).unwrap();
    eventually(async || committed().elements()[0].offset() == Offset::Offset(1)).await;
}

#[tokio::test]
async fn a_broker_that_hangs_is_reported_until_it_answers_again() {
    let topic = Topic::on_test_broker(1);
    let mut reader = open(&topic.input(), None).await;
    read(&mut *reader, 0, 0).await;
    topic.broker().hang();
    assert!(!fault_with(&mut *reader, "does not answer").await.is_permanent());
    topic.broker().resume();
    assert_eq!(read(&mut *reader, 0, 0).await, []);
}

#[tokio::test]
async fn a_broker_that_cannot_be_reached_is_named() {
    let (cluster, topic) = mock(1, 1);
    let mut reader = open(&topic.input(), None).await;
    read(&mut *reader, 0, 0).await;
    cluster.broker_down(1).unwrap();
    let fault = fault_with(&mut *reader, &topic.servers).await;
    assert!(!fault.is_permanent() && !fault.to_string().contains("ms in state"), "{fault}");
}

#[tokio::test]
async fn a_leader_that_is_down_is_reported_until_another_takes_over() {
    let (cluster, topic) = mock(2, 1);
    cluster.partition_leader("events", 0, Some(1)).unwrap();
    let mut reader = open(&topic.input(), None).await;
    read(&mut *reader, 0, 0).await;
    cluster.broker_down(1).unwrap();
    assert!(!fault_with(&mut *reader, "the leader of a partition is missing").await.is_permanent());
    cluster.partition_leader("events", 0, Some(2)).unwrap();
    topic.send([(0, "after")]);
    assert_eq!(texts(&read(&mut *reader, 0, 1).await), ["after"]);
}

#[tokio::test]
async fn reading_continues_after_a_fetch_was_denied() {
    let (cluster, topic) = mock(1, 1);
    topic.send([(0, "before")]);
    let mut reader = open(&topic.input(), None).await;
    read(&mut *reader, 0, 1).await;
    let denial = RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED;
    cluster.request_errors(RDKafkaApiKey::Fetch, &[denial]);
    assert!(!fault_with(&mut *reader, "authorization failed").await.is_permanent());
    topic.send([(0, "after")]);
    assert_eq!(texts(&read(&mut *reader, 0, 1).await), ["after"]);
}

#[tokio::test]
async fn expired_and_truncated_offsets_are_passed_only_on_request() {
    let topic = Topic::on_test_broker(1);
    topic.send([(0, "a"), (0, "b"), (0, "c")]);
    topic.broker().expire("events", 0, 2);
    assert_eq!(texts(&topic.read(0).await), ["c"]);
    for position in ["1", "9"] {
        let mut input = topic.input();
        let mut reader = open(&input, Some(position)).await;
        assert!(fault_with(&mut *reader, "`auto.offset.reset` to `earliest`").await.is_permanent());
        input.set("auto.offset.reset", "earliest").unwrap();
        let mut reader = open(&input, Some(position)).await;
        assert_eq!(texts(&read(&mut *reader, 0, 0).await), ["c"]);
        assert_eq!(reader.take_warnings().len(), 1);
    }
}

#[tokio::test]
async fn a_new_leader_is_followed_unless_it_lacks_records_that_were_read() {
    let topic = Topic::on_test_broker(1);
    topic.send([(0, "a")]);
    let mut reader = open(&topic.input(), None).await;
    read(&mut *reader, 0, 1).await;
    topic.broker().elect_leader("events", 0, 1);
    topic.send([(0, "b")]);
    assert_eq!(texts(&read(&mut *reader, 0, 1).await), ["b"]);
    topic.broker().elect_leader("events", 0, 1);
    topic.send([(0, "other"), (0, "records")]);
    assert!(fault_with(&mut *reader, "was truncated").await.is_permanent());
}

#[tokio::test]
async fn a_missing_topic_is_waited_for() {
    let topic = Topic { name: "later".into(), ..Topic::on_test_broker(1) };
    for fault in [topic.input().partitions().await.err(), topic.output().open("test").await.err()] {
        let fault = fault.filter(|fault| !fault.is_permanent()).unwrap();
        assert_eq!(
            fault.to_string(),
            "the topic later does not exist: create it, or correct its name"
        );
    }
    topic.broker().create_topic("later", 2);
    assert_eq!(topic.input().partitions().await.unwrap(), 2);
}

#[tokio::test]
async fn options_that_are_unknown_harmful_or_idle_are_refused() {
    let topic = Topic::on_test_broker(1);
    let mut input = topic.input();
    for (option, value) in [
        ("sasl.pasword", "secret"),
        ("sasl.mechanism", "GSSAPI"),
        ("isolation.level", "read_uncommitted"),
        ("auto.offset.reset", "latest"),
        ("topic.auto.offset.reset", "latest"),
        ("fetch.wait.max.ms", "soon"),
        ("linger.ms", "5"),
        ("start", "yesterday"),
        ("start", "1735689600"),
        ("start", "group:"),
    ] {
        let refusal = input.set(option, value).unwrap_err();
        assert!(refusal.contains(option) && !refusal.contains("secret"), "{refusal}");
    }
    assert!(topic.output().set("transactional.id", "mine").is_err());
    input.set("sasl.password", "secret").unwrap();
    assert!(input.partitions().await.unwrap_err().to_string().contains("`security.protocol`"));
    assert!(KafkaInput::new(&topic.servers, "a\0b").partitions().await.unwrap_err().is_permanent());
}
