use std::time::Duration;

use bytes::Bytes;
use mobula_connectors::{Input, Item, KafkaOutput, Output, RECORD_BYTES_MAX, Writer};
use mobula_node::testing::eventually;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{Offset, TopicPartitionList};
use test_broker::Coordinator;

use crate::kafka::Topic;
use crate::{read, texts};

fn item(value: impl Into<Bytes>) -> Item {
    Item { time: 1_000, key: None, value: value.into() }
}

/// Returns a sink whose transactions take no further items after 250 ms.
fn hasty(topic: &Topic) -> KafkaOutput {
    let mut output = topic.output();
    output.set("compression.type", "none").unwrap();
    output.set("transaction.timeout.ms", "2000").unwrap();
    output
}

async fn take_over(output: &KafkaOutput) -> Box<dyn Writer> {
    eventually(async || output.open("test").await).await
}

fn load(name: &str) -> Vec<Item> {
    (0..100).map(|n| item(format!("{name}{n:01000}"))).collect()
}

/// Lets a writer commit only the first part of a load that ends with round 9. Returns what the topic has.
async fn interrupt(topic: &Topic, items: &[Item]) -> Vec<Bytes> {
    topic.broker().set_quota(Some(200_000));
    topic.broker().limit_commits(Some(1));
    let fault = take_over(&hasty(topic)).await.write(9, items).await.unwrap_err();
    assert!(!fault.is_permanent(), "{fault}");
    topic.broker().set_quota(None);
    topic.broker().limit_commits(None);
    let committed = values(topic, 1).await;
    assert!((20..items.len()).contains(&committed.len()));
    committed
}

async fn values(topic: &Topic, count: usize) -> Vec<Bytes> {
    topic.read(count).await.into_iter().map(|record| record.value.unwrap()).collect()
}

#[tokio::test]
async fn a_load_that_takes_longer_than_a_transaction_may_is_split() {
    let topic = Topic::on_test_broker(1);
    let items: Vec<_> = ["a", "b", "c", "d", "e"].into_iter().flat_map(load).collect();
    topic.broker().set_quota(Some(200_000));
    topic.broker().delay_markers(Duration::from_millis(30));
    take_over(&hasty(&topic)).await.write(1, &items).await.unwrap();
    topic.broker().set_quota(None);
    assert!(values(&topic, 500).await.iter().eq(items.iter().map(|it| &it.value)));
}

#[tokio::test]
async fn an_interrupted_load_is_completed_once_although_its_rounds_come_in_other_loads() {
    let (topic, items) = (Topic::on_test_broker(1), load("a"));
    interrupt(&topic, &items).await;
    let mut writer = take_over(&hasty(&topic)).await;
    assert!(writer.delivered() < Some(1));
    writer.write(2, &items[..10]).await.unwrap();
    let mut writer = take_over(&hasty(&topic)).await;
    assert_eq!(writer.delivered(), Some(2));
    writer.write(3, &items[10..15]).await.unwrap();
    writer.write(10, &items[15..]).await.unwrap();
    assert_eq!(writer.take_warnings(), [""; 0]);
    assert!(values(&topic, 100).await.iter().eq(items.iter().map(|it| &it.value)));
}

/// Kafka keeps these marks through upgrades. Release 0.3.0 wrote only the first form.
#[tokio::test]
async fn stored_progress_is_read_with_and_without_a_partial_load() {
    let partial = r#"{"items":1,"until":6,"first":3904355907,"sum":3904355907}"#;
    for (metadata, expected) in [("", &["a", "b"][..]), (partial, &["b"])] {
        let topic = Topic::on_test_broker(1);
        let group: BaseConsumer =
            topic.config().set("group.id", "mobula:test:events").create().unwrap();
        let mut offsets = TopicPartitionList::new();
        let mut place = offsets.add_partition("events", 0);
        place.set_offset(Offset::Offset(5)).unwrap();
        place.set_metadata(metadata);
        group.commit(&offsets, CommitMode::Sync).unwrap();
        let mut writer = topic.output().open("test").await.unwrap();
        assert_eq!(writer.delivered(), Some(5));
        writer.write(6, &[item("a"), item("b")]).await.unwrap();
        assert_eq!(texts(&topic.read(1).await), expected);
    }
}

#[tokio::test]
async fn other_results_are_not_mistaken_for_those_of_an_interrupted_load() {
    for (round, count) in [(2, 5), (9, 100)] {
        let topic = Topic::on_test_broker(1);
        let mut expected = interrupt(&topic, &load("old")).await;
        let mut writer = take_over(&hasty(&topic)).await;
        writer.write(round, &load("new")[..count]).await.unwrap();
        assert!(writer.take_warnings()[0].contains("differ from their repetition"));
        expected.extend(load("new").drain(..count).map(|it| it.value));
        assert_eq!(values(&topic, expected.len()).await, expected);
    }
}

#[tokio::test]
async fn a_missing_coordinator_and_a_silent_broker_are_named_with_their_settings() {
    let topic = Topic::on_test_broker(1);
    let mut output = topic.output();
    output.set("transaction.timeout.ms", "1000").unwrap();
    for (coordinator, setting) in [
        (Coordinator::Transactions, "`transaction.state.log.replication.factor`"),
        (Coordinator::Groups, "`offsets.topic.replication.factor`"),
    ] {
        topic.broker().set_missing_coordinator(Some(coordinator));
        let fault = output.open("test").await.err().unwrap();
        assert!(!fault.is_permanent() && fault.to_string().contains(setting), "{fault}");
    }
    topic.broker().set_missing_coordinator(None);
    let mut writer = take_over(&output).await;
    topic.broker().hang();
    let fault = writer.write(1, &[item("a")]).await.unwrap_err();
    assert!(
        !fault.is_permanent() && fault.to_string().contains("`min.insync.replicas`"),
        "{fault}"
    );
}

#[tokio::test]
async fn a_writer_waits_for_slow_markers_and_warns_if_its_progress_has_expired() {
    let topic = Topic::on_test_broker(1);
    topic.broker().delay_markers(Duration::from_millis(200));
    topic.output().open("test").await.unwrap().write(4, &[item("a")]).await.unwrap();
    assert_eq!(topic.output().open("test").await.unwrap().delivered(), Some(4));
    topic.broker().expire_offsets("mobula:test:events");
    let mut writer = topic.output().open("test").await.unwrap();
    assert_eq!(writer.delivered(), None);
    assert!(writer.take_warnings()[0].contains("`offsets.retention.minutes`"));
}

#[tokio::test]
async fn a_new_writer_fences_the_old_one_and_knows_its_last_round() {
    let topic = Topic::on_any_broker(1).await;
    let mut old = topic.output().open("test").await.unwrap();
    assert_eq!(old.delivered(), None);
    old.write(3, &[item("a"), item("b")]).await.unwrap();
    let mut new = topic.output().open("test").await.unwrap();
    assert_eq!(new.delivered(), Some(3));
    let fault = old.write(4, &[item("stale")]).await.unwrap_err();
    assert!(!fault.is_permanent() && fault.to_string().contains("fenced"), "{fault}");
    assert_eq!(topic.output().open("another").await.unwrap().delivered(), None);
    new.write(4, &[item("c")]).await.unwrap();
    assert_eq!(texts(&topic.read(3).await), ["a", "b", "c"]);
}

#[tokio::test]
async fn what_a_dead_writer_has_begun_is_never_seen() {
    let topic = Topic::on_any_broker(1).await;
    topic
        .send_with(&topic.begin_transaction(&format!("mobula:test:{}", topic.name)), [(0, "half")]);
    topic.output().open("test").await.unwrap().write(1, &[item("whole")]).await.unwrap();
    assert_eq!(texts(&topic.read(1).await), ["whole"]);
}

#[tokio::test]
async fn a_commit_whose_answer_is_lost_counts_once() {
    let topic = Topic::on_test_broker(1);
    let mut writer = topic.output().open("test").await.unwrap();
    topic.broker().lose_next_commit_answer();
    writer.write(7, &[item("a")]).await.unwrap();
    assert_eq!(topic.output().open("test").await.unwrap().delivered(), Some(7));
    assert_eq!(texts(&topic.read(1).await), ["a"]);
}

#[tokio::test]
async fn a_writer_does_not_hang_after_a_restart_of_its_broker() {
    let topic = Topic::on_test_broker(1);
    let mut output = topic.output();
    output.set("transaction.timeout.ms", "10000").unwrap();
    let mut writer = take_over(&output).await;
    writer.write(1, &[item("a")]).await.unwrap();
    topic.broker().restart(10);
    if let Err(fault) = writer.write(2, &[item("b")]).await {
        assert!(!fault.is_permanent(), "{fault}");
        writer = take_over(&output).await;
        assert_eq!(writer.delivered(), Some(1));
        writer.write(2, &[item("b")]).await.unwrap();
    }
    assert_eq!(texts(&topic.read(2).await), ["a", "b"]);
}

#[tokio::test]
async fn an_invalid_record_is_named_although_others_share_its_batch() {
    let topic = Topic::on_test_broker(1);
    let mut output = topic.output();
    output.set("compression.type", "none").unwrap();
    topic.broker().require_keys();
    let keyed = Item { key: Some("k".into()), ..item("valid") };
    let mut writer = take_over(&output).await;
    let fault = writer.write(1, &[keyed, item("a"), item("b")]).await.unwrap_err();
    assert!(fault.is_permanent() && fault.to_string().contains("a `key`"), "{fault}");
    assert_eq!(writer.refused_item(), Some(1));
}

#[tokio::test]
async fn a_key_keeps_its_order_in_javas_partition_also_when_the_queue_is_full() {
    let topic = Topic::on_any_broker(7).await;
    let mut output = topic.output();
    output.set("queue.buffering.max.messages", "10").unwrap();
    let values: Vec<_> = (0..100).map(|n| n.to_string()).collect();
    let keyed = |value: &String| Item { key: Some("kafka".into()), ..item(value.clone()) };
    let items: Vec<_> = values.iter().map(keyed).collect();
    output.open("test").await.unwrap().write(1, &items).await.unwrap();
    // This is Murmur2 of the key, without its sign.
    let partition = 0x5067_cf64 % 7;
    let mut reader = topic.input().open("test", &[(partition, None)]).await.unwrap();
    assert_eq!(texts(&read(&mut *reader, partition, 100).await), values);
}

#[tokio::test]
async fn records_carry_their_event_time_only_on_request() {
    let topic = Topic::on_test_broker(1);
    let mut output = topic.output();
    output.open("test").await.unwrap().write(1, &[item("a")]).await.unwrap();
    output.set("timestamp", "event").unwrap();
    output.open("test").await.unwrap().write(2, &[item("b")]).await.unwrap();
    let records = topic.read(2).await;
    assert!(records[0].time > Some(1_700_000_000_000));
    assert_eq!(records[1].time, Some(1_000));
}

#[tokio::test]
async fn the_largest_bad_record_fits_and_one_that_the_broker_refuses_has_a_remedy() {
    let topic = Topic::on_any_broker(1).await;
    let items = [item("small"), item(r"\u0001".repeat(RECORD_BYTES_MAX))];
    let mut output = topic.output();
    output.open("test").await.unwrap().write(1, &items).await.unwrap();
    output.set("compression.type", "none").unwrap();
    let mut writer = output.open("test").await.unwrap();
    let fault = writer.write(2, &items).await.unwrap_err();
    assert_eq!(writer.refused_item(), Some(1));
    assert!(fault.is_permanent() && fault.to_string().contains("max.message.bytes"), "{fault}");
    assert_eq!(topic.read(2).await.len(), 2);
}
