//! A partition is caught up only if its leader has just confirmed that it has nothing more (KF-1).

use std::time::{Duration, Instant};

use mobula_connectors::{Input, Reader, Rest};
use mobula_node::testing::{PATIENCE, eventually};
use rdkafka::producer::Producer;

use crate::kafka::Topic;
use crate::{open, read, texts};

/// Waits for a fault, and checks that the reader does not say that it had nothing more after a moment.
async fn fault_without_idleness(reader: &mut dyn Reader, moment: Instant) -> String {
    eventually(async || match reader.fetch(0, 100).await {
        Ok(fetched) => {
            let is_outdated = moment.elapsed() < reader.answer_age(0);
            assert!(fetched.records.is_empty() && (fetched.rest == Rest::More || is_outdated));
            None
        }
        Err(fault) => Some(fault.to_string()),
    })
    .await
}

#[tokio::test]
async fn records_behind_an_open_transaction_are_lag_and_not_idleness() {
    let topic = Topic::on_any_broker(1).await;
    let mut reader = open(&topic.input(), None).await;
    read(&mut *reader, 0, 0).await;
    let producer = topic.begin_transaction(&topic.name);
    topic.send_with(&producer, [(0, "open")]);
    topic.send([(0, "plain")]);
    let fault = fault_without_idleness(&mut *reader, Instant::now()).await;
    assert!(fault.contains("an open transaction holds back"), "{fault}");
    assert_eq!(topic.input().lags(&[(0, None)]).await.unwrap(), [(0, 2)]);
    producer.abort_transaction(PATIENCE).unwrap();
    assert_eq!(texts(&read(&mut *reader, 0, 1).await), ["plain"]);
}

#[tokio::test]
async fn a_leader_that_answers_but_sends_no_records_is_not_idle() {
    let topic = Topic::on_test_broker(1);
    let mut reader = open(&topic.input_with("fetch.wait.max.ms", "10"), None).await;
    read(&mut *reader, 0, 0).await;
    topic.broker().tier_until("events", 0, 1, Duration::MAX);
    topic.send([(0, "a")]);
    let fault = fault_without_idleness(&mut *reader, Instant::now()).await;
    assert!(fault.contains("`fetch.wait.max.ms`"), "{fault}");
}

#[tokio::test]
async fn a_tiered_topic_has_a_lag_from_the_start_and_is_read() {
    let topic = Topic::on_test_broker(2);
    topic.send([(0, "expired"), (0, "a"), (0, "b")]);
    topic.broker().expire("events", 0, 1);
    topic.broker().tier_until("events", 0, 3, Duration::from_millis(300));
    let from = [(0, None), (1, None)];
    assert_eq!(topic.input().lags(&from).await.unwrap(), [(0, 2), (1, 0)]);
    let mut reader = topic.input().open("test", &from).await.unwrap();
    eventually(async || reader.fetch(0, 0).await.is_ok_and(|it| it.lag == 2)).await;
    assert_eq!(texts(&read(&mut *reader, 0, 2).await), ["a", "b"]);
    topic.send([(0, "c")]);
    assert_eq!(texts(&read(&mut *reader, 0, 1).await), ["c"]);
}

#[tokio::test]
async fn a_partition_that_no_reader_has_yet_is_not_idleness() {
    let topic = Topic::on_test_broker(1);
    let mut reader = open(&topic.input(), None).await;
    read(&mut *reader, 0, 0).await;
    topic.broker().create_topic("events", 2);
    eventually(async || reader.fetch(0, 1).await.is_ok_and(|it| it.rest == Rest::More)).await;
}

#[tokio::test]
async fn batches_that_a_fetch_cuts_off_are_read_whole() {
    let topic = Topic::on_any_broker(1).await;
    let values = ["a", "b", "c"].map(|letter| letter.repeat(700));
    values.iter().for_each(|value| topic.send([(0, value)]));
    let mut reader = open(&topic.input_with("max.partition.fetch.bytes", "1000"), None).await;
    assert_eq!(texts(&read(&mut *reader, 0, 0).await), values);
}
