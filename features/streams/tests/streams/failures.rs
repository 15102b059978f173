//! Timers and results of windows that fail.

use mobula_actors::Fault;
use mobula_streams::StreamState::Stuck;
use mobula_streams::{Count, Millis, Stream, StreamActor, StreamContext};
use serde::{Deserialize, Serialize};
use tempfile::tempdir;

use crate::memory::{MemoryTable, Topic};
use crate::support::{Sale, assert_reason, finish, run, sales, start};

/// Sends the last amount a moment later, and fails if that is above `LIMIT`.
#[derive(Default, Serialize, Deserialize)]
struct Delay<const LIMIT: i64>(i64);

impl<const LIMIT: i64> StreamActor for Delay<LIMIT> {
    const KIND: &'static str = "delay";
    type In = Sale;
    type Out = i64;

    fn handle(&mut self, (.., amount): Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        self.0 = amount;
        ctx.wake_at(ctx.time() + 1);
        Ok(())
    }

    fn wake(&mut self, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        ctx.emit(self.0);
        if self.0 > LIMIT { Err(Fault::new("it is too much")) } else { Ok(()) }
    }
}

fn delayed<const LIMIT: i64>(topic: &Topic, out: &MemoryTable) -> Stream<i64> {
    sales(topic).by::<Delay<LIMIT>>(|sale| sale.1.clone()).write(out.sink())
}

fn amounts() -> Topic {
    Topic::of((1..=50).map(|amount| (10 * amount, "a", amount)))
}

#[tokio::test(flavor = "multi_thread")]
async fn timers_that_keep_failing_fire_again_once_the_code_is_corrected() {
    let (topic, out, folder) = (amounts(), MemoryTable::new("out"), tempdir().unwrap());
    let node = start(folder.path(), delayed::<0>(&topic, &out)).await;
    assert_reason(&node, Stuck, &["timers of delay keep failing", "it is too much"]).await;
    node.stop().await;
    assert_eq!(finish(folder.path(), delayed::<50>(&topic, &out)).await.bad, 0);
    assert_eq!(out.rows::<i64>(), Vec::from_iter(1..=50));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rare_timer_that_fails_is_a_warning_even_if_a_late_event_has_set_it() {
    let events = (1..=50).map(|amount| (10 * amount, "a", amount)).chain([(5, "b", 50)]);
    let (topic, out) = (Topic::of(events), MemoryTable::new("out"));
    let status = run(delayed::<49>(&topic, &out)).await.unwrap();
    assert_eq!((out.rows::<i64>(), status.bad), (Vec::from_iter(1..=49), 2));
    let is_about_timers =
        |it: &String| it.starts_with("delay has set timers aside") && it.ends_with("(2 times)");
    assert!(status.warnings.iter().any(is_about_timers), "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_declared_window_whose_result_fails_is_a_warning_unless_that_keeps_happening() {
    let counts = |failing_from: Millis| {
        let windows = sales(&amounts()).group_by("counts", |sale| sale.1.clone()).tumbling(10);
        windows.aggregate(|_| Count(1), move |_, window| assert!(window.start < failing_from))
    };
    let status = run(counts(500)).await.unwrap();
    assert!(status.warnings[0].starts_with("counts has set timers aside"), "{status:?}");
    let error = run(counts(0)).await.unwrap_err().to_string();
    assert!(error.contains("timers of counts keep failing"), "{error}");
}
