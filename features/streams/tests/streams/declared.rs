//! Declared stages at their limits, and through deploys. `generated.rs` checks what they compute.

use std::time::Duration;

use mobula_node::testing::eventually;
use mobula_streams::StreamState::Stuck;
use mobula_streams::{Change, Count, Millis, Rewind, Source, Stream, StreamsNode};
use tempfile::tempdir;

use crate::memory::{MemoryTable, Topic};
use crate::support::*;

/// A key, the start of a window and its count.
type Counted = (String, Millis, u64);

fn counts(sales: Source<Sale>, length: Millis) -> Stream<Counted> {
    let windows = sales.group_by("count", |sale| sale.1.clone()).tumbling(length);
    windows.aggregate(|_| Count(1), |key, it| (key.clone(), it.start, it.value.0))
}

fn of_a(
    times: impl IntoIterator<Item = Millis>,
) -> impl Iterator<Item = (Millis, &'static str, i64)> {
    times.into_iter().map(|time| (time, "a", 1))
}

fn starts_and_counts(out: &MemoryTable) -> Vec<(Millis, u64)> {
    out.rows::<Counted>().into_iter().map(|(_, start, count)| (start, count)).collect()
}

/// DQ-2.
#[tokio::test(flavor = "multi_thread")]
async fn a_sink_that_only_appends_gets_each_window_once() {
    let (topic, out) = (Topic::of(of_a([1, 12, 3, 11, 25])), MemoryTable::new("out"));
    let status = run(counts(sales(&topic), 10).write(out.sink())).await.unwrap();
    assert_eq!(starts_and_counts(&out), [(0, 1), (10, 2), (20, 1)]);
    assert_eq!(status.left_out, 1);
    assert!(status.warnings[0].contains("changes()"), "{:?}", status.warnings);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_event_corrects_a_roll_up_of_thousands_of_keys() {
    let keys = |time| (0..3_000).map(move |key| (time, key.to_string(), 1));
    let topic = Topic::of(keys(1).chain([(11, "0".into(), 1)]).chain(keys(9)));
    let all = counts(sales(&topic), 10).group_by("all", |_| ()).tumbling(50);
    let out = MemoryTable::new("out");
    run(all.aggregate(|it| Count(it.2), |(), it| it.value.0).changes().write(out.sink()))
        .await
        .unwrap();
    assert_eq!(out.rows::<Change<u64>>(), [Change { retracted: false, value: 6_001 }]);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_could_not_work_is_refused() {
    let topic = Topic::of(of_a([1]));
    let by_key = || sales(&topic).group_by("count", |sale| sale.1.clone());
    let count = |windows: mobula_streams::Windowed<Sale, String>| {
        windows.aggregate(|_| Count(1), |_, it| it.value.0)
    };
    let appended = || count(by_key().tumbling(10)).write(MemoryTable::new("out").sink());
    let staged = totals(sales(&topic));
    for (stream, part) in [
        (count(by_key().tumbling(0)), "from 1 ms"),
        (count(by_key().hopping(10, 20)), "not every 20 ms"),
        (count(by_key().hopping(1_000_003, 1_000)), "divisor"),
        (count(by_key().days("Mars/Olympus")), "no time zone"),
        (
            count(by_key().sessions(5)).group_by("top", |_| ()).top(1, |it| *it).map(|it| it.value),
            "sessions",
        ),
        (appended().lateness(Duration::from_secs(1)), "out cannot take a result back"),
        (sales(&topic).join("join", staged, (|_| (), |_| ()), 5, |_, _| 0), "other side of a join"),
        (sales(&topic).map(|_| 0).changes().map(|it| it.value), "has no effect"),
    ] {
        let refusal = run(stream).await.unwrap_err().to_string();
        assert!(refusal.contains(part), "{refusal}");
    }
}

/// DQ-3.
#[tokio::test(flavor = "multi_thread")]
async fn a_changed_window_begins_anew_only_on_request_and_withholds_its_first() {
    let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
    topic.push(0, of_a([1, 12, 15]));
    advance(folder.path(), counts(sales(&topic), 10).write(out.sink()), 3).await;
    topic.push(0, of_a([21, 22, 45]));
    topic.close();
    let node = start(folder.path(), counts(sales(&topic), 20).write(out.sink())).await;
    assert_reason(&node, Stuck, &["windows of 10 ms", "windows of 20 ms", "deletes that state"])
        .await;
    node.stream(NAME).accept().await.unwrap();
    assert_eq!(node.stream(NAME).finished().await.unwrap().left_out, 1);
    assert_eq!(starts_and_counts(&out), [(0, 1), (20, 2), (40, 1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_longer_lateness_does_not_bring_a_dropped_window_back() {
    let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
    let stream = |lateness| {
        counts(sales(&topic), 10)
            .changes()
            .write(out.sink())
            .lateness(Duration::from_millis(lateness))
    };
    topic.push(0, of_a([1, 2, 31]));
    advance(folder.path(), stream(0), 3).await;
    topic.push(0, of_a([3]));
    topic.close();
    assert_eq!(finish(folder.path(), stream(1_000)).await.left_out, 1);
    assert_eq!(
        out.rows::<Change<Counted>>().iter().map(|it| it.value.2).collect::<Vec<_>>(),
        [2, 1]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_withholds_the_windows_that_begin_before_it_in_all_stages() {
    // The broker's timestamp of a record is its offset.
    let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
    topic.push(0, of_a(0..=61));
    let twenties = counts(sales(&topic), 10).group_by("twenty", |it| it.0.clone()).tumbling(20);
    let stream =
        twenties.aggregate(|it| Count(it.2), |key, it| (key.clone(), it.start, it.value.0));
    let node = start(folder.path(), stream.write(out.sink())).await;
    out.at_least::<Counted>(3).await;
    node.stream(NAME).rewind(25, Rewind::Repeat).await.unwrap();
    out.at_least::<Counted>(4).await;
    assert_eq!(starts_and_counts(&out), [(0, 20), (20, 20), (40, 20), (40, 20)]);
    status_when(&node, |status| status.left_out == 2).await;
}

/// DQ-4.
#[tokio::test(flavor = "multi_thread")]
async fn a_deploy_that_changes_the_way_of_results_makes_them_final() {
    let total = |counts: Stream<Counted>| {
        let windows = counts.group_by("total", |_| ()).tumbling(20);
        windows.aggregate(|it| Count(it.2), |(), it| it.value.0).changes()
    };
    for begins_anew in [false, true] {
        let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
        topic.push(0, of_a([1, 2, 55]));
        advance(folder.path(), total(counts(sales(&topic), 10)).write(out.sink()), 3).await;
        topic.push(0, of_a([3]));
        topic.close();
        let changed = match begins_anew {
            true => counts(sales(&topic), 5),
            false => counts(sales(&topic), 10).filter(|it| it.2 != 2),
        };
        let node = start(folder.path(), total(changed).write(out.sink())).await;
        if begins_anew {
            assert_reason(&node, Stuck, &["windows of 5 ms"]).await;
            node.stream(NAME).accept().await.unwrap();
        }
        assert_eq!(
            node.stream(NAME).finished().await.unwrap().left_out,
            1 + u64::from(begins_anew)
        );
        let changes = out.rows::<Change<u64>>();
        assert_eq!(changes[0], Change { retracted: false, value: 2 });
        assert!(changes.iter().all(|change| !change.retracted), "{changes:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_withheld_session_that_outlasts_the_withheld_windows_after_it_is_warned_about() {
    let (topic, folder) = (Topic::new(1), tempdir().unwrap());
    topic.push(0, of_a([1, 4]));
    advance(folder.path(), sales(&topic).map(|it| it.0), 2).await;
    topic.push(0, of_a([8, 12, 16, 20]));
    topic.close();
    let visits =
        sales(&topic).group_by("visit", |_| ()).sessions(5).aggregate(|_| Count(1), |(), _| ());
    let all = visits.group_by("all", |()| ()).tumbling(10).aggregate(|()| Count(1), |(), _| ());
    let warnings = finish(folder.path(), all).await.warnings;
    assert!(warnings.iter().any(|it| it.contains("visit has withheld a session")), "{warnings:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_quiet_rewind_each_new_late_record_has_output_or_is_counted() {
    let (topic, other) = (Topic::new(1), Topic::new(1));
    let (out, folder) = (MemoryTable::new("out"), tempdir().unwrap());
    other.0.lock().name = "other";
    let both = || sales(&topic).merge(sales(&other).idle_after(Duration::from_millis(1)));
    let stream = || counts(both(), 10).map(|it| it.2).changes().write(out.sink());
    topic.push(0, of_a([1, 25]));
    advance(folder.path(), stream(), 2).await;
    let node = start(folder.path(), stream()).await;
    node.stream(NAME).rewind(0, Rewind::Quiet).await.unwrap();
    topic.push(0, of_a([2, 21]));
    other.push(0, of_a([3, 22]));
    topic.close();
    other.close();
    assert_eq!(node.stream(NAME).finished().await.unwrap().left_out, 2);
    let counts: Vec<_> = out.rows::<Change<u64>>().iter().map(|it| it.value).collect();
    assert_eq!(counts, [1, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stage_that_is_added_after_an_early_end_withholds_what_that_has_sent() {
    let (topic, out, folder) = (Topic::of(of_a([1])), MemoryTable::new("out"), tempdir().unwrap());
    finish(folder.path(), counts(sales(&topic), 10).changes()).await;
    topic.push(0, [(2, "b", 1), (11, "b", 1)]);
    let best = counts(sales(&topic), 10).group_by("top", |_| ()).top(1, |it| it.2);
    let node = start(folder.path(), best.map(|it| it.value).write(out.sink())).await;
    assert_reason(&node, Stuck, &["has grown after its end"]).await;
    node.stream(NAME).accept().await.unwrap();
    assert_eq!(node.stream(NAME).finished().await.unwrap().left_out, 1);
    assert_eq!(starts_and_counts(&out), [(10, 1)]);
}

/// The fixture has the state of each kind of declared stage, with results that are later retracted.
#[tokio::test(flavor = "multi_thread")]
async fn declared_stages_continue_from_the_fourth_format() {
    let (topic, offers) = (Topic::new(1), Topic::new(1));
    offers.0.lock().name = "offers";
    let [first, second] = [(); 2].map(|()| tempdir().unwrap());
    let best = || {
        let key = |sale: &Sale| sale.1.clone();
        let offers = sales(&offers);
        let pairs = sales(&topic).join("pair", offers, (key, key), 100, |sale, _| sale.1.clone());
        let visits = pairs.group_by("visit", String::clone).sessions(5);
        let visits = visits.aggregate(|_| Count(1), |key, it| (key.clone(), it.value.0));
        let counts = visits.group_by("count", |visit| visit.0.clone()).tumbling(20);
        let counts = counts.aggregate(|visit| Count(visit.1), |key, it| (key.clone(), it.value.0));
        counts.group_by("top", |_| ()).top(1, |it| it.1).map(|it| it.value).changes()
    };
    offers.push(0, [(0, "a", 1), (0, "b", 1), (30, "c", 1)]);
    topic.push(0, [(1, "a", 1), (2, "b", 1), (3, "a", 1), (28, "a", 1), (30, "d", 1)]);
    let stream = best().write(MemoryTable::new("out").sink());
    let node = start(first.path(), stream.checkpoint_interval(Duration::ZERO)).await;
    status_when(&node, |status| status.records == 8).await;
    node.stop().await;
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/format-4.sqlite");
    if std::env::var_os("MOBULA_WRITE_FIXTURE").is_some() {
        journal(first.path()).await.backup(fixture).await.unwrap();
    }
    std::fs::copy(fixture, second.path().join("journal.db")).unwrap();
    topic.push(0, [(4, "b", 1), (5, "b", 1)]);
    topic.close();
    offers.close();
    for folder in [first, second] {
        let out = MemoryTable::new("out");
        finish(folder.path(), best().write(out.sink())).await;
        let mut table = vec![("a".to_owned(), 2)];
        for change in out.rows::<Change<(String, u64)>>() {
            match change.retracted {
                true => {
                    drop(table.remove(table.iter().position(|it| *it == change.value).unwrap()))
                }
                false => table.push(change.value),
            }
        }
        assert_eq!(table, [("b".to_owned(), 3), ("a".to_owned(), 1)]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lookup_follows_its_file() {
    let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
    let file = folder.path().join("names.jsonl");
    std::fs::write(&file, "[\"a\", \"old\"]\nbroken\n[\"a\", \"twin\"]\n").unwrap();
    let table = Source::<(String, String)>::json_lines(&file);
    let named = sales(&topic)
        .lookup(table, (|it| it.1.clone(), |it| it.0.clone()), |_, row| row.map(|it| it.1.clone()));
    let node = start(folder.path(), named.write(out.sink())).await;
    topic.push(0, [(1, "a", 1), (2, "b", 1), (3, "a", 1)]);
    assert_eq!(out.at_least::<Option<String>>(2).await[..2], [Some("old".into()), None]);
    status_when(&node, |status| status.warnings.iter().any(|it| it.contains("leaves 2 rows")))
        .await;

    std::fs::write(&file, "[\"a\", \"new\"]\n").unwrap();
    let times = std::cell::Cell::new(3);
    eventually(async || {
        topic.push(0, of_a([times.replace(times.get() + 1)]));
        out.rows::<Option<String>>().last() == Some(&Some("new".into()))
    })
    .await;
}
