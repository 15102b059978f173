//! Event time: the order of events and timers, late events, and history.

use std::time::Duration;

use mobula_actors::Fault;
use mobula_streams::{
    DAY, Effect, Millis, SetAside, Sink, Source, StreamActor, StreamContext, StreamState,
    StreamsNode,
};
use serde::{Deserialize, Serialize};

use crate::bank::{Expected, bank, records};
use crate::memory::{MemoryTable, Topic};
use crate::support::{NAME, Sale, assert_reason, finish, run, sales, start, status_when, totals};

/// Reports each event, and wakes every 10 ms after its first one.
#[derive(Default, Serialize, Deserialize)]
struct Clock(bool);

impl StreamActor for Clock {
    const KIND: &'static str = "clock";
    type In = Sale;
    type Out = String;

    fn handle(&mut self, _: Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        if !std::mem::replace(&mut self.0, true) {
            [10, 10, 3].into_iter().for_each(|after| ctx.wake_at(ctx.time() + after));
            ctx.cancel_wake(ctx.time() + 3);
        }
        ctx.emit(format!("event {}", ctx.time()));
        Ok(())
    }

    fn wake(&mut self, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        ctx.wake_at(ctx.time() + 10);
        ctx.emit(format!("wake {}", ctx.time()));
        Ok(())
    }
}

/// SR-1.
#[tokio::test(flavor = "multi_thread")]
async fn any_number_of_workers_and_partitions_gives_the_results_of_a_plain_loop() {
    for (workers, partitions) in [(1, 1), (2, 5), (7, 3)] {
        let (topic, out) = (Topic::of([0; 0]), MemoryTable::new("out"));
        topic.0.lock().partitions = (0..partitions).map(|seed| records(seed, 3_000)).collect();
        let expected = Expected::of(&topic.0.lock().partitions);
        let stream = bank(topic.source()).write(out.sink()).workers(workers);
        let status = run(stream.checkpoint_interval(Duration::ZERO)).await.unwrap();
        expected.check(&out.rows());
        assert_eq!(
            (status.records, status.late, status.bad),
            (3_000 * partitions, expected.late, expected.bad)
        );
    }
}

/// AT-1, AT-2, MZ-2.
#[tokio::test(flavor = "multi_thread")]
async fn timers_fire_before_events_of_their_time_and_once_after_the_end() {
    let (topic, out) = (Topic::of([(0, "a", 0), (20, "a", 0)]), MemoryTable::new("out"));
    let status = run(sales(&topic).by::<Clock>(|it| it.1.clone()).write(out.sink())).await.unwrap();
    assert!(
        status.warnings[0].contains("clock has timers that would go on for ever"),
        "{status:?}"
    );
    assert_eq!(out.rows::<String>(), ["event 0", "wake 10", "wake 20", "event 20", "wake 30"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn timers_fire_although_no_partition_has_further_events() {
    let (topic, out, folder) =
        (Topic::new(3), MemoryTable::new("out"), tempfile::tempdir().unwrap());
    topic.push(1, [(0, "a", 0)]);
    topic.0.lock().is_down = true;
    let clocks = sales(&topic).idle_after(Duration::ZERO).by::<Clock>(|it| it.1.clone());
    let node = start(folder.path(), clocks.write(out.sink())).await;
    assert_reason(&node, StreamState::Waiting, &["topic: it is down"]).await;
    topic.0.lock().is_down = false;
    assert_eq!(out.at_least::<String>(3).await[..3], ["event 0", "wake 10", "wake 20"]);
    node.stop().await;
}

/// KZ-1.
#[tokio::test(flavor = "multi_thread")]
async fn late_and_bad_records_are_diverted_with_their_position_and_reason() {
    let long = "k".repeat(256);
    let topic = Topic::of([
        (10, "a", 1),
        (7, "a", 2),
        (Millis::MAX, "a", 4),
        (11, &long, 8),
        (12, "a", 16),
    ]);
    topic.push(0, ["text"]);
    let [out, late, bad] = ["out", "late", "bad"].map(MemoryTable::new);
    run(totals(sales(&topic)).write(out.sink()).late(late.sink()).bad(bad.sink())).await.unwrap();
    assert_eq!(out.rows::<i64>(), [1, 17]);
    let [late] = &late.rows::<SetAside>()[..] else { panic!("one is late") };
    assert_eq!(late.to_string(), "topic, partition 0, offset 1: it came 3 ms too late");
    assert_eq!(late.record, r#"[7,"a",2]"#);
    let mut bad: Vec<_> = bad.rows().iter().map(SetAside::to_string).collect();
    bad.sort();
    let parts = [
        "2: its time 9223372036854775807 is more than a minute",
        "3: it has no key for total",
        "5: invalid type",
    ];
    assert!(bad.len() == 3 && bad.iter().zip(parts).all(|(it, part)| it.contains(part)), "{bad:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn history_builds_the_state_without_output_and_is_not_read_again() {
    let history = Topic::of([(1, "a", 1), (2, "a", 2), (DAY, "a", 4)]);
    let (live, out) = (Topic::of([(2, "a", 2), (DAY, "a", 4)]), MemoryTable::new("out"));
    let stream = || totals(sales(&history).then(DAY, sales(&live))).write(out.sink());
    let folder = tempfile::tempdir().unwrap();
    finish(folder.path(), stream()).await;
    history.0.lock().is_down = true;
    live.push(0, [(DAY + 1, "a", 8)]);
    finish(folder.path(), stream()).await;
    assert_eq!(out.rows::<i64>(), [7, 15]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_gives_the_live_results_although_events_were_late() {
    let (topic, folder) = (Topic::of([0; 0]), tempfile::tempdir().unwrap());
    topic.0.lock().partitions = (0..3).map(|seed| records(seed, 2_000)).collect();
    let (archive, [live, again]) =
        (folder.path().join("archive"), ["live", "again"].map(MemoryTable::new));
    assert!(
        finish(folder.path(), bank(topic.source().archive(&archive)).write(live.sink())).await.late
            > 50
    );
    assert_eq!(run(bank(Source::archived(&archive)).write(again.sink())).await.unwrap().late, 0);
    let expected = Expected::of(&topic.0.lock().partitions);
    [live, again].iter().for_each(|out| expected.check(&out.rows()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_function_that_fails_gets_the_same_effects_again() {
    let (sender, calls) = std::sync::mpsc::channel();
    let has_failed = std::sync::atomic::AtomicBool::new(false);
    let sink = Sink::call(move |effects: Vec<Effect<i64>>| {
        sender.send(effects).unwrap();
        let works = has_failed.swap(true, std::sync::atomic::Ordering::Relaxed);
        async move { if works { Ok(()) } else { Err(Fault::new("not yet")) } }
    });
    let topic = Topic::of([(5, "a", 1), (5, "a", 1), (5, "a", 1)]);
    run(totals(sales(&topic)).filter(|sum| *sum != 2).map(|sum| 10 * sum).write(sink))
        .await
        .unwrap();
    let [first, second] = &calls.try_iter().collect::<Vec<_>>()[..] else {
        panic!("it is called twice")
    };
    assert_eq!(
        first.iter().map(|it| (it.time(), it.value)).collect::<Vec<_>>(),
        [(5, 10), (5, 30)]
    );
    assert!(first == second && first[0].key() != first[1].key());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_time_of_an_idle_stream_goes_on_while_it_is_down() {
    let (topic, out, folder) =
        (Topic::new(1), MemoryTable::new("out"), tempfile::tempdir().unwrap());
    topic.push(0, [(0, "a", 1)]);
    let stream = || totals(sales(&topic).idle_after(Duration::ZERO)).write(out.sink());
    let node = start(folder.path(), stream().checkpoint_interval(Duration::ZERO)).await;
    let before = status_when(&node, |status| status.watermark > Some(1_000)).await.watermark;
    node.stop().await;
    let node = start(folder.path(), stream()).await;
    let after = status_when(&node, |status| status.partitions.iter().any(|it| it.is_idle)).await;
    assert!(after.watermark >= before, "{after:?}");
    node.stop().await;
}

/// CA-2.
#[tokio::test(flavor = "multi_thread")]
async fn input_that_grows_after_its_timers_have_fired_early_needs_consent() {
    let (topic, out, folder) =
        (Topic::of([(0, "a", 0)]), MemoryTable::new("out"), tempfile::tempdir().unwrap());
    let stream = || sales(&topic).by::<Clock>(|it| it.1.clone()).write(out.sink());
    finish(folder.path(), stream()).await;
    topic.push(0, [(5, "a", 0)]);
    let node = start(folder.path(), stream()).await;
    assert_reason(&node, StreamState::Stuck, &["has grown after its end", "follow"]).await;
    node.stream(NAME).accept().await.unwrap();
    assert_eq!(out.at_least::<String>(3).await, ["event 0", "wake 10", "event 5"]);
    node.stop().await;
}
