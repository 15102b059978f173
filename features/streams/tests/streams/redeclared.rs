//! Deploys that add, remove and swap declared stages, and reads of one window.

use mobula_streams::StreamState::Stuck;
use mobula_streams::{Change, Count, Millis, Stream, StreamsNode};
use tempfile::tempdir;

use crate::memory::{MemoryTable, Topic};
use crate::support::*;

/// Adds the amounts of each key up, and gives each sum the start of its window as its first field.
fn sums(sales: impl Into<Stream<Sale>>, kind: &str, length: Millis) -> Stream<Sale> {
    let windows = sales.into().group_by(kind, |sale| sale.1.clone()).tumbling(length);
    windows.aggregate(|it| Count(it.2 as u64), |key, it| (it.start, key.clone(), it.value.0 as i64))
}

fn push(topic: &Topic, times: &[Millis]) {
    topic.push(0, times.iter().map(|time| (*time, "a", 1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stage_withholds_the_window_that_lacks_what_a_removed_one_has_held() {
    let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
    push(&topic, &[1, 11, 12, 13]);
    let both = sums(sums(sales(&topic), "short", 10), "long", 100);
    advance(folder.path(), both.write(out.sink()), 4).await;
    push(&topic, &[14, 101, 102]);
    topic.close();
    let node = start(folder.path(), sums(sales(&topic), "long", 100).write(out.sink())).await;
    assert_reason(&node, Stuck, &["kind short", "later stages"]).await;
    node.stream(NAME).accept().await.unwrap();
    let status = status_when(&node, |status| status.left_out == 1 && out.rows::<Sale>().len() == 1);
    assert!(status.await.warnings.concat().contains("long has withheld"));
    assert_eq!(out.rows::<Sale>(), [(100, "a".into(), 2)]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stages_that_are_swapped_withhold_their_open_windows() {
    let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
    push(&topic, &[1, 11, 12, 13]);
    let first = sums(sums(sales(&topic), "short", 10), "long", 100);
    advance(folder.path(), first.write(out.sink()), 4).await;
    push(&topic, &[14, 101, 102]);
    topic.close();
    let swapped = sums(sums(sales(&topic), "long", 100), "short", 10);
    assert!(finish(folder.path(), swapped.write(out.sink())).await.left_out > 0);
    assert_eq!(out.rows::<Sale>(), [(190, "a".into(), 2)]);
}

/// DQ-4.
#[tokio::test(flavor = "multi_thread")]
async fn a_stage_that_is_added_further_on_makes_no_window_final() {
    let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
    let logged = || sums(sales(&topic), "short", 10).branch(|it| it.changes().write(out.sink()));
    push(&topic, &[1, 11, 12]);
    advance(folder.path(), logged(), 3).await;
    push(&topic, &[2]);
    topic.close();
    let status = finish(folder.path(), sums(logged().map(|it| it), "long", 100)).await;
    assert!(!status.warnings.concat().contains("short"), "{:?}", status.warnings);
    let changes = out.rows::<Change<Sale>>().into_iter().filter(|it| it.value.0 == 0);
    let changes: Vec<_> = changes.map(|it| (it.value.2, it.retracted)).collect();
    assert_eq!(changes, [(1, false), (1, true), (2, false)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_declared_stage_after_changes_has_a_warning() {
    let topic = Topic::of([(1, "a", 1)]);
    let changes = sums(sales(&topic), "short", 10).changes().map(|it| it.value);
    let status = run(sums(changes, "long", 100)).await.unwrap();
    assert!(status.warnings[0].starts_with("long follows `changes()`"), "{:?}", status.warnings);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_current_window_is_read_unless_it_is_partial() {
    let (topic, folder) = (Topic::new(1), tempdir().unwrap());
    push(&topic, &[1, 11, 12]);
    advance(folder.path(), sums(sales(&topic), "short", 10), 3).await;
    push(&topic, &[13]);
    let later = sums(sums(sales(&topic), "short", 10), "long", 100);
    let node = start(folder.path(), later.by::<Total>(|it| it.1.clone())).await;
    status_when(&node, |status| status.watermark == Some(12)).await;
    let read = async |kind| node.stream(NAME).read_window::<Sale>(kind, "a").await;
    assert_eq!(read("short").await.unwrap().unwrap().state, (10, "a".into(), 2));
    for (kind, part) in [("long", "only a part"), ("total", "no `aggregate`")] {
        let refusal = read(kind).await.unwrap_err().to_string();
        assert!(refusal.contains(part), "{refusal}");
    }
    node.stop().await;
}
