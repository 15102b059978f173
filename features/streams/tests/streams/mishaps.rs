//! A handler that fails leaves nothing half done, and no part of a window is sent as the whole.

use std::time::Duration;

use mobula_actors::Fault;
use mobula_node::testing::in_time;
use mobula_streams::{
    Effect, Millis, Rewind, Sink, Stream, StreamActor, StreamContext, StreamsNode, Tumbling,
};
use serde::{Deserialize, Serialize};
use tempfile::tempdir;
use tokio::sync::mpsc::unbounded_channel;

use crate::memory::{MemoryTable, Topic};
use crate::support::*;

/// The amounts for which `handle` fails, the key is forgotten, and `wake` fails.
const BAD: i64 = -1;
const LOGOUT: i64 = -2;
const POISON: i64 = 1_000;

/// The time at which a window is sent, its start, its two counts, and all events so far.
type Sent = (Millis, Millis, u64, Option<u64>, u64);

#[derive(Default, Serialize, Deserialize)]
struct Shop {
    events: u64,
    views: Tumbling<10>,
    #[serde(default)]
    sales: Tumbling<10>,
    #[serde(default)]
    deploys: u64,
}

impl StreamActor for Shop {
    const KIND: &'static str = "shop";
    type In = Sale;
    type Out = Sent;

    fn handle(&mut self, (.., amount): Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        if amount == LOGOUT {
            ctx.forget();
            return Ok(());
        }
        (self.events, self.deploys) = (self.events + 1, self.deploys + 1);
        ctx.wake_at(self.views.add(ctx.time(), amount as f64));
        if amount == BAD {
            return Err(Fault::new("it is bad"));
        }
        self.sales.add(ctx.time(), 1.0);
        Ok(())
    }

    fn wake(&mut self, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        let views = self.views.close(ctx.time());
        if views.is_some_and(|it| it.value.max == POISON as f64) {
            return Err(Fault::new("it is poisoned"));
        }
        let sales = self.sales.close(ctx.time()).map(|it| it.value.count);
        views
            .into_iter()
            .for_each(|it| ctx.emit((ctx.time(), it.start, it.value.count, sales, self.events)));
        Ok(())
    }
}

/// An earlier version of the same stage.
#[derive(Default, Serialize, Deserialize)]
struct OldShop {
    events: u64,
    views: Tumbling<10>,
}

impl StreamActor for OldShop {
    const KIND: &'static str = "shop";
    type In = Sale;
    type Out = Sent;

    fn handle(&mut self, _: Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        self.events += 1;
        ctx.wake_at(self.views.add(ctx.time(), 1.0));
        Ok(())
    }

    fn wake(&mut self, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        self.views.close(ctx.time());
        Ok(())
    }
}

fn shops<A: StreamActor<In = Sale, Out = Sent>>(topic: &Topic, out: &MemoryTable) -> Stream<Sent> {
    sales(topic).by::<A>(|sale| sale.1.clone()).write(out.sink()).bad_rows_max(1.0)
}

fn of_a(
    sales: impl IntoIterator<Item = (Millis, i64)>,
) -> impl Iterator<Item = (Millis, &'static str, i64)> {
    sales.into_iter().map(|(time, amount)| (time, "a", amount))
}

/// AT-5, UN-1 and UN-2.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_call_changes_nothing_whether_a_checkpoint_has_the_key_or_not() {
    let events = [(1, BAD), (2, 1), (3, BAD), (15, BAD), (21, POISON), (31, 1), (32, BAD), (33, 1)];
    for cut in 0..events.len() {
        let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
        topic.push(0, of_a(events[..cut].to_vec()));
        advance(folder.path(), shops::<Shop>(&topic, &out), cut as u64).await;
        topic.push(0, of_a(events[cut..].to_vec()));
        topic.close();
        let status = finish(folder.path(), shops::<Shop>(&topic, &out)).await;
        assert_eq!(out.rows::<Sent>(), [(10, 0, 1, Some(1), 1), (40, 30, 2, Some(2), 4)], "{cut}");
        assert_eq!((status.bad, status.left_out), (5, 2), "{cut}");
    }
}

/// PN-5.
#[tokio::test(flavor = "multi_thread")]
async fn a_forgotten_key_sends_neither_a_late_part_nor_the_rest_of_a_window() {
    let events = [
        (1, 1),
        (2, 1),
        (12, LOGOUT),
        (13, LOGOUT),
        (3, 1),
        (14, 1),
        (21, 1),
        (22, LOGOUT),
        (23, 1),
        (31, 1),
    ];
    let (topic, out) = (Topic::of(of_a(events)), MemoryTable::new("out"));
    let status =
        run(shops::<Shop>(&topic, &out).lateness(std::time::Duration::from_secs(1))).await.unwrap();
    let counts: Vec<_> = out.rows::<Sent>().iter().map(|it| (it.1, it.2)).collect();
    assert_eq!(counts, [(0, 2), (10, 1), (30, 1)]);
    assert_eq!(status.left_out, 3);
}

/// UF-1.
#[tokio::test(flavor = "multi_thread")]
async fn a_window_that_a_deploy_adds_sends_only_what_it_has_seen_whole_also_after_a_rollback() {
    let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
    let mut records = 0;
    for (is_new, times) in [(false, 0..5), (true, 5..25), (false, 25..45), (true, 45..72)] {
        records += times.clone().count() as u64;
        topic.push(0, of_a(times.map(|time| (time, 1))));
        let build = if is_new { shops::<Shop> } else { shops::<OldShop> };
        let warnings = advance(folder.path(), build(&topic, &out), records).await.warnings.concat();
        assert_eq!(warnings.contains("has added the field `sales`"), is_new, "{warnings}");
        assert!(!warnings.contains("`views`") && !warnings.contains("nested"), "{warnings}");
    }
    let sent: Vec<_> = out.rows::<Sent>().iter().map(|it| (it.0, it.1, it.3)).collect();
    assert_eq!(
        sent,
        [(10, 0, None), (20, 10, Some(10)), (50, 40, None), (60, 50, Some(10)), (70, 60, Some(10))]
    );
    let node = start(folder.path(), shops::<Shop>(&topic, &out)).await;
    let shop = node.stream(NAME).read::<Shop>("a").await.unwrap().unwrap().state;
    assert_eq!((shop.events, shop.deploys), (71, 47));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_withholds_the_window_that_it_cuts() {
    let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
    topic.push(0, of_a((0..=31).map(|time| (time, 1))));
    let node = start(folder.path(), shops::<Shop>(&topic, &out)).await;
    out.at_least::<Sent>(3).await;
    node.stream(NAME).rewind(18, Rewind::Repeat).await.unwrap();
    let counts: Vec<_> = out.at_least::<Sent>(4).await.iter().map(|it| (it.1, it.2)).collect();
    assert_eq!(counts, [(0, 10), (10, 10), (20, 10), (20, 10)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_sends_whole_windows_although_the_events_are_ahead_of_the_broker() {
    // The broker's timestamp of a record is its offset, so each event is 4 ms ahead.
    let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
    topic.push(0, of_a((4..=31).map(|time| (time, 1))));
    let node = start(folder.path(), shops::<Shop>(&topic, &out)).await;
    out.at_least::<Sent>(3).await;
    node.stream(NAME).rewind(20, Rewind::Repeat).await.unwrap();
    let counts: Vec<_> = out.at_least::<Sent>(4).await.iter().map(|it| (it.1, it.2)).collect();
    assert_eq!(counts, [(0, 6), (10, 10), (20, 10), (20, 10)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_does_not_repeat_the_bad_records_from_before_its_time() {
    let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
    topic.push(0, ["no sale"]);
    topic.push(0, of_a((1..=31).map(|time| (time, 1))));
    let node = start(folder.path(), shops::<Shop>(&topic, &out)).await;
    out.at_least::<Sent>(3).await;
    node.stream(NAME).rewind(20, Rewind::Repeat).await.unwrap();
    out.at_least::<Sent>(4).await;
    assert_eq!(status_when(&node, |status| status.records > 32).await.bad, 1);
}

/// Adds amounts up, and fails after adding a negative one.
#[derive(Default, Serialize, Deserialize)]
struct Till(i64);

impl StreamActor for Till {
    const KIND: &'static str = "till";
    type In = Sale;
    type Out = i64;

    fn handle(&mut self, (.., amount): Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        self.0 += amount;
        ctx.emit(self.0);
        if amount < 0 { Err(Fault::new("no refunds")) } else { Ok(()) }
    }
}

/// UN-3.
#[tokio::test(flavor = "multi_thread")]
async fn only_the_first_failure_restarts_a_stream_and_no_function_gets_a_result_twice() {
    let (topic, folder) = (Topic::new(1), tempdir().unwrap());
    let (sender, mut results) = unbounded_channel();
    let stream = || {
        let sender = sender.clone();
        let sink = Sink::call(move |effects: Vec<Effect<i64>>| {
            effects.iter().for_each(|effect| sender.send(effect.value).unwrap());
            async { Ok(()) }
        });
        let tills = sales(&topic).by::<Till>(|sale| sale.1.clone()).write(sink);
        tills.bad_rows_max(1.0).checkpoint_interval(Duration::MAX)
    };
    let node = start(folder.path(), stream()).await;
    // The last event of each push waits for the watermark.
    topic.push(0, of_a([(1, 1), (2, 10)]));
    assert_eq!(in_time(results.recv()).await, Some(1));
    topic.push(0, of_a([(3, -5), (4, 100), (5, -5), (6, 1_000), (7, -5)]));
    for sum in [11, 111, 1_111] {
        assert_eq!(in_time(results.recv()).await, Some(sum));
    }
    node.stop().await;
    topic.push(0, of_a([(8, 10_000)]));
    topic.close();
    assert_eq!(finish(folder.path(), stream()).await.bad, 3);
    assert_eq!((results.try_recv().ok(), results.try_recv().ok()), (Some(11_111), None));
    assert_eq!(topic.0.lock().openings, 3);
}
