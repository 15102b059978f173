//! Where a new or a rewound stream begins.

use std::time::SystemTime;

use mobula_connectors::Input;
use mobula_node::testing::eventually;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{Offset, TopicPartitionList};

use crate::kafka::Topic;
use crate::{begin, fault_with, open, read, texts};

/// 2025-01-01T00:00:00Z.
const NEW_YEAR: i64 = 1_735_689_600_000;

#[tokio::test]
async fn a_topic_is_complete_from_the_oldest_record_that_retention_has_left() {
    let topic = Topic::on_test_broker(1);
    for time in [NEW_YEAR, NEW_YEAR + 10, NEW_YEAR + 20] {
        topic.send_rows(time, &[("k", Some("a"))]);
    }
    assert_eq!(topic.input().complete_from(5).await.unwrap(), 5);
    topic.broker().expire("events", 0, 1);
    assert_eq!(topic.input().complete_from(5).await.unwrap(), NEW_YEAR + 10);
    assert_eq!(topic.input().complete_from(NEW_YEAR + 11).await.unwrap(), NEW_YEAR + 11);
}

#[tokio::test]
async fn a_stream_begins_at_the_end_at_a_time_or_where_a_group_is() {
    let topic = Topic::on_test_broker(1);
    topic.send_rows(NEW_YEAR - 1, &[("k", Some("a")), ("k", Some("b"))]);
    topic.send_rows(NEW_YEAR, &[("k", Some("c"))]);
    let group: BaseConsumer = topic.config().set("group.id", "billing").create().unwrap();
    let mut offsets = TopicPartitionList::new();
    offsets.add_partition_offset("events", 0, Offset::Offset(1)).unwrap();
    group.commit(&offsets, CommitMode::Sync).unwrap();

    let mut readers = Vec::new();
    for (start, skipped) in [
        ("oldest", 0),
        ("group:billing", 1),
        ("2025-01-01 01:00:00+01:00", 2),
        ("1735689600001", 3),
        ("end", 3),
    ] {
        readers.push((begin(&topic.input_with("start", start)).await, skipped));
    }
    let rewound = topic.input().positions_at(NEW_YEAR).await.unwrap();
    readers.push((open(&topic.input(), Some(&rewound[0].1)).await, 2));
    topic.send([(0, "d")]);
    for (mut reader, skipped) in readers {
        let records = read(&mut *reader, 0, 4 - skipped).await;
        assert_eq!(texts(&records), ["a", "b", "c", "d"][skipped..]);
    }

    topic.broker().expire_offsets("billing");
    let fault =
        topic.input_with("start", "group:billing").first_positions("test").await.unwrap_err();
    assert!(fault.is_permanent() && fault.to_string().contains("has no offsets"), "{fault}");
}

#[tokio::test]
async fn retention_may_overtake_a_new_stream_only_within_its_backlog() {
    let topic = Topic::on_test_broker(1);
    topic.send([(0, "a"), (0, "b"), (0, "c")]);
    let mut reader = open(&topic.input(), None).await;
    let first =
        eventually(async || reader.fetch(0, 1).await.ok().filter(|it| it.records.len() == 1)).await;
    assert_eq!(first.position, "1/3");
    topic.send([(0, "d"), (0, "e")]);

    topic.broker().expire("events", 0, 3);
    let mut reader = open(&topic.input(), Some(&first.position)).await;
    assert_eq!(texts(&read(&mut *reader, 0, 2).await), ["d", "e"]);
    assert!(reader.take_warnings()[0].contains("offsets 1 to 2 of partition 0 have expired"));

    topic.broker().expire("events", 0, 4);
    let mut reader = open(&topic.input(), Some(&first.position)).await;
    assert!(fault_with(&mut *reader, "offsets 1 to 3").await.is_permanent());
}

#[tokio::test]
async fn a_topic_that_was_created_anew_is_told_from_one_that_has_grown_or_expired() {
    let rows = [("k", Some("a")); 3];
    let old = Topic::on_test_broker(1);
    old.send_rows(NEW_YEAR, &rows);
    let identity = old.input().identify(None).await.unwrap();
    let later = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 + 1;
    old.send_rows(later, &rows);
    assert!(old.input().identify(identity.as_deref()).await.is_ok());
    old.broker().expire("events", 0, 5);
    assert!(old.input().identify(identity.as_deref()).await.is_ok());

    // In another cluster, a topic is a copy unless its offsets are lower.
    let identity = identity.unwrap();
    let elsewhere = identity.replace("test-broker", "other");
    for (time, is_copy) in [(NEW_YEAR, true), (later, false)] {
        let new = Topic::on_test_broker(1);
        new.send_rows(time, &[rows, rows].concat());
        let refusal = new.input().identify(Some(&identity)).await.unwrap_err();
        assert!(refusal.to_string().contains("created anew"), "{refusal}");
        assert_eq!(new.input().identify(Some(&elsewhere)).await.is_ok(), is_copy);
        let present = new.input().identify(None).await.unwrap().unwrap();
        assert!(new.input().has_moved(&elsewhere, &present));
        assert!(!new.input().has_moved(&identity, &present));
    }
}
