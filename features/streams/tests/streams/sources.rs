//! One source can be moved, dropped or replaced, and the state stays.

use std::time::Duration;

use mobula_streams::StreamState::{Finished, Stuck};
use mobula_streams::{Source, StreamsNode};
use tempfile::tempdir;

use crate::memory::{MemoryTable, Topic};
use crate::support::*;

async fn total(node: &mobula_node::Node) -> i64 {
    node.stream(NAME).finished().await.unwrap();
    node.stream(NAME).read::<Total>("a").await.unwrap().unwrap().state.sum
}

/// SY-1.
#[tokio::test(flavor = "multi_thread")]
async fn a_source_continues_where_it_was_in_any_place_and_after_a_rollback() {
    let (views, likes, folder) =
        (Topic::of([(1, "a", 1)]), Topic::of([(2, "a", 10)]), tempdir().unwrap());
    likes.0.lock().name = "likes";
    finish(folder.path(), totals(sales(&views))).await;
    finish(folder.path(), totals(sales(&likes).merge(sales(&views)))).await;

    let node = start(folder.path(), totals(sales(&views))).await;
    assert_reason(&node, Stuck, &["it has read likes"]).await;
    views.push(0, [(3, "a", 100)]);
    node.stream(NAME).accept().await.unwrap();
    assert_eq!(total(&node).await, 111);
    node.stop().await;

    likes.push(0, [(4, "a", 1_000)]);
    let node = start(folder.path(), totals(sales(&views).merge(sales(&likes)))).await;
    assert_eq!(total(&node).await, 1_111);
    node.stop().await;
    assert_reason(
        &start(folder.path(), totals(sales(&views))).await,
        Stuck,
        &["it has read likes"],
    )
    .await;
}

/// SY-2.
#[tokio::test(flavor = "multi_thread")]
async fn a_reset_moves_only_its_source() {
    let (views, likes) = (Topic::of([(1, "a", 1)]), Topic::of([(2, "a", 10), (3, "a", 100)]));
    likes.0.lock().name = "likes";
    let folder = tempdir().unwrap();
    let node = start(folder.path(), totals(sales(&views).merge(sales(&likes)))).await;
    let stream = node.stream(NAME);
    assert_eq!(total(&node).await, 111);
    stream.reset("likes", Some(1)).await.unwrap();
    assert_eq!(total(&node).await, 211);
    stream.reset("likes", None).await.unwrap();
    assert_eq!(total(&node).await, 321);
    let refusal = stream.reset("shares", None).await.unwrap_err().to_string();
    assert!(refusal.contains("\"topic\", \"likes\""), "{refusal}");
}

/// SY-2.
#[tokio::test(flavor = "multi_thread")]
async fn a_source_without_records_passes_its_position_to_no_other() {
    let (views, likes) = (Topic::of([(1, "a", 1)]), Topic::of([(2, "a", 10)]));
    likes.0.lock().name = "likes";
    likes.0.lock().begins_at_end = true;
    let folder = tempdir().unwrap();
    let node = start(folder.path(), totals(sales(&views).merge(sales(&likes)))).await;
    assert_eq!(total(&node).await, 1);
    node.stream(NAME).reset("topic", None).await.unwrap();
    assert_eq!(total(&node).await, 2);
    node.stream(NAME).reset("likes", None).await.unwrap();
    assert_eq!(total(&node).await, 12);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_handled_before_a_source_was_replaced_stays_in_the_state() {
    let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
    topic.push(0, [(1, "a", 1), (2, "b", 0)]);
    let stream = totals(sales(&topic)).write(out.sink());
    let node = start(folder.path(), stream.checkpoint_interval(Duration::from_hours(1))).await;
    out.at_least::<i64>(1).await;
    topic.0.lock().is_replaced = true;
    assert_reason(&node, Stuck, &["created anew", "count twice"]).await;
    topic.0.lock().partitions[0].clear();
    topic.push(0, [(3, "a", 10)]);
    topic.close();
    node.stream(NAME).accept().await.unwrap();
    assert_eq!(total(&node).await, 11);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_was_replaced_is_read_from_its_start_on_request() {
    let folder = tempdir().unwrap();
    let file = folder.path().join("sales.jsonl");
    let stream = || totals(Source::<Sale>::json_lines(&file).time(|sale| sale.0));
    std::fs::write(&file, "[1, \"a\", 1]\n").unwrap();
    finish(folder.path(), stream()).await;
    std::fs::write(&file, "[2, \"a\", 20]\n").unwrap();
    let node = start(folder.path(), stream()).await;
    assert_reason(&node, Stuck, &["replaced", "reads that source from its start"]).await;
    node.stream(NAME).accept().await.unwrap();
    assert_eq!(total(&node).await, 21);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_record_in_seconds_can_be_skipped() {
    let topic = Topic::of([(1_600_000_000, "a", 1), (1_600_000_000_000_i64, "a", 2)]);
    let (out, folder) = (MemoryTable::new("out"), tempdir().unwrap());
    let node = start(folder.path(), totals(sales(&topic)).write(out.sink())).await;
    assert_reason(&node, Stuck, &["looks like seconds", "offset 0"]).await;
    node.stream(NAME).skip().await.unwrap();
    assert_eq!(status_when(&node, |status| status.state == Finished).await.bad, 1);
    assert_eq!(out.rows::<i64>(), [2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_that_outlasts_the_tombstones_of_a_table_has_a_warning() {
    let (topic, folder) = (Topic::of([(1, "a", 1)]), tempdir().unwrap());
    for (hours, is_warned) in [(0, false), (1, false), (0, true)] {
        topic.0.lock().outage_max = Some(Duration::from_hours(hours));
        let warnings = finish(folder.path(), totals(sales(&topic))).await.warnings;
        assert_eq!(warnings.iter().any(|it| it.contains("tombstones")), is_warned);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_that_has_moved_to_another_cluster_has_one_warning() {
    let (topic, folder) = (Topic::of([(1, "a", 1)]), tempdir().unwrap());
    for (cluster, is_warned) in [("old", false), ("old", false), ("new", true), ("new", false)] {
        topic.0.lock().cluster = Some(cluster);
        let warnings = finish(folder.path(), totals(sales(&topic))).await.warnings.concat();
        assert_eq!(warnings.contains("topic is now in another cluster"), is_warned, "{warnings}");
    }
}
