//! Late events beside timers that are cancelled, keys that are deleted, and steps that drop results.

use std::time::Duration;

use mobula_actors::Fault;
use mobula_durable::{Durable, DurableBuilder};
use mobula_node::testing::{Cluster, in_time};
use mobula_streams::{
    Effect, Millis, Session, Sink, Stream, StreamActor, StreamContext, StreamsNode, Tumbling,
};
use serde::{Deserialize, Serialize};

use crate::memory::{MemoryTable, Topic};
use crate::support::{
    NAME, Sale, Total, advance, finish, journal, run, sales, start, start_on, status_when,
};

/// The key, the start and the end of a window, and the sum in it.
type Sum = (String, Millis, Millis, i64);

/// Has a field for gains and one for losses, and one timer, which is `GRACE` after the end of the last window.
#[derive(Default, Serialize, Deserialize)]
struct Till<const GRACE: Millis>([Tumbling<10>; 2], Millis);

impl<const GRACE: Millis> StreamActor for Till<GRACE> {
    const KIND: &'static str = "till";
    type In = Sale;
    type Out = Sum;

    fn handle(&mut self, (.., amount): Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        ctx.cancel_wake(self.1);
        self.1 = self.0[usize::from(amount < 0)].add(ctx.time(), amount as f64) + GRACE;
        ctx.wake_at(self.1);
        Ok(())
    }

    fn wake(&mut self, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        let closed: Vec<_> = self.0.iter_mut().filter_map(|it| it.close(ctx.time())).collect();
        let sum = closed.iter().map(|it| it.value.sum as i64).sum();
        closed
            .first()
            .into_iter()
            .for_each(|it| ctx.emit((ctx.key().into(), it.start, it.end, sum)));
        Ok(())
    }
}

/// Without a `KEEP`, it forgets its key with each session.
#[derive(Default, Serialize, Deserialize)]
struct Visit<const KEEP: Millis>(Session<7>);

impl<const KEEP: Millis> StreamActor for Visit<KEEP> {
    const KIND: &'static str = "visit";
    const KEEP: Option<Millis> = if KEEP > 0 { Some(KEEP) } else { None };
    type In = Sale;
    type Out = Sum;

    fn handle(&mut self, _: Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        ctx.wake_at(self.0.add(ctx.time(), 1.0));
        Ok(())
    }

    fn wake(&mut self, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        if let Some(it) = self.0.close(ctx.time()) {
            ctx.emit((ctx.key().into(), it.start, it.end, it.value.sum as i64));
            if KEEP == 0 {
                ctx.forget();
            }
        }
        Ok(())
    }
}

/// Has timers without windows, and emits whether they are late if its key is `asks`.
#[derive(Default, Serialize, Deserialize)]
struct ByHand {}

impl StreamActor for ByHand {
    const KIND: &'static str = "by-hand";
    type In = Sale;
    type Out = Option<bool>;

    fn handle(&mut self, _: Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        ctx.wake_at(ctx.time() / 10 * 10 + 10);
        Ok(())
    }

    fn wake(&mut self, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        ctx.emit((ctx.key() == "asks").then(|| ctx.is_late()));
        Ok(())
    }
}

/// Emits only large sums, with their revisions.
#[derive(Default, Serialize, Deserialize)]
struct Large(Tumbling<10>);

impl StreamActor for Large {
    const KIND: &'static str = "large";
    type In = Sale;
    type Out = Sum;

    fn handle(&mut self, (.., amount): Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        ctx.wake_at(self.0.add(ctx.time(), amount as f64));
        Ok(())
    }

    fn wake(&mut self, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        if let Some(it) = self.0.close(ctx.time()).filter(|it| it.value.sum > 100.0) {
            ctx.emit((ctx.revision().to_string(), it.start, it.end, it.value.sum as i64));
        }
        Ok(())
    }
}

/// Counts on a window for each timer, emits a plain total, and forgets its key if it `FORGETS`.
#[derive(Default, Serialize, Deserialize)]
struct Trusting<const FORGETS: bool>(Tumbling<10>, i64);

impl<const FORGETS: bool> StreamActor for Trusting<FORGETS> {
    const KIND: &'static str = "trusting";
    type In = Sale;
    type Out = Sum;

    fn handle(&mut self, (.., amount): Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        self.1 += amount;
        ctx.wake_at(self.0.add(ctx.time(), amount as f64));
        Ok(())
    }

    fn wake(&mut self, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        let window = self.0.close(ctx.time()).unwrap();
        ctx.emit((ctx.key().into(), window.start, window.end, self.1));
        if FORGETS {
            ctx.forget();
        }
        Ok(())
    }
}

/// Adds results up without a window.
#[derive(Default, Serialize, Deserialize)]
struct PlainTotal(i64);

impl StreamActor for PlainTotal {
    const KIND: &'static str = "plain-total";
    type In = Sum;
    type Out = Sum;

    fn handle(
        &mut self,
        (key, start, end, sum): Sum,
        ctx: &mut StreamContext<Self>,
    ) -> Result<(), Fault> {
        self.0 += sum;
        ctx.emit((key, start, end, self.0));
        Ok(())
    }
}

/// Passes results on, and looks at their revisions if it `ASKS`.
#[derive(Default, Serialize, Deserialize)]
struct Relay<const ASKS: bool> {}

impl<const ASKS: bool> StreamActor for Relay<ASKS> {
    const KIND: &'static str = "relay";
    type In = Sum;
    type Out = Sum;

    fn handle(&mut self, mut sum: Sum, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        if ASKS {
            sum.0 = ctx.revision().to_string();
        }
        ctx.emit(sum);
        Ok(())
    }
}

/// PN-4.
#[tokio::test(flavor = "multi_thread")]
async fn a_sink_that_only_appends_gets_revisions_only_from_a_program_that_expects_them() {
    let topic = Topic::of([(1, "a", 101), (30, "a", 0), (2, "a", 1), (3, "a", -2)]);
    let (tills, all) = (|| keyed::<Till<0>>(&topic), |_: &Sum| String::new());
    let function = || Sink::call(|_| async { Ok(()) });
    let (once, revised) = (&[101, 0][..], &[101, 100, 0][..]);
    let small_at_first = Topic::of([
        (1, "a", 9),
        (30, "a", 0),
        (2, "a", 99),
        (31, "a", 0),
        (32, "a", 0),
        (3, "a", 1),
    ]);
    let cases = [
        (tills(), once, 2),
        (tills().lateness(Duration::from_secs(1)), revised, 0),
        (tills().write(function()), once, 1),
        (tills().by::<Relay<false>>(all), once, 2),
        (tills().by::<PlainTotal>(all), &[101, 101], 2),
        (tills().by::<Relay<true>>(all), once, 2),
        (tills().write(function()).by::<Relay<true>>(all), revised, 0),
        (keyed::<Large>(&small_at_first).by::<Relay<false>>(all), &[108, 109], 0),
        (keyed::<Large>(&small_at_first), &[108, 109], 0),
    ];
    for (number, (stream, expected, left_out)) in cases.into_iter().enumerate() {
        let out = MemoryTable::new("out");
        let status = run(stream.write(out.sink())).await.unwrap();
        let sums: Vec<_> = out.rows::<Sum>().iter().map(|it| it.3).collect();
        assert_eq!((&sums[..], status.left_out), (expected, left_out), "case {number}");
        let is_warned = status.warnings.iter().any(|it| it.contains("only appends"));
        assert_eq!(is_warned, left_out > 0, "case {number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revision_that_a_handler_has_looked_at_is_still_expected_on_another_node() {
    let (topic, out, folder) =
        (Topic::new(1), MemoryTable::new("out"), tempfile::tempdir().unwrap());
    let stream = || keyed::<Large>(&topic).by::<Relay<false>>(|_| String::new()).write(out.sink());
    let (cluster, durable) = (Cluster::new(), Durable::new(journal(folder.path()).await));
    let first = start_on(cluster.member().durable(durable), stream()).await;
    let second = start_on(cluster.member().join(first.addresses()), stream()).await;
    status_when(&first, |status| status.nodes == 2).await;
    let at = |time| (0..20).map(move |key| (time, key.to_string(), 101));
    topic.push(0, at(1).chain([(30, "a".into(), 0)]).chain(at(2)));
    topic.close();
    assert_eq!(in_time(first.stream(NAME).finished()).await.unwrap().left_out, 0);
    assert_eq!(out.rows::<Sum>().iter().filter(|it| it.3 == 202).count(), 20);
    tokio::join!(first.stop(), second.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_function_that_gets_a_revision_without_looking_at_it_is_warned_about() {
    let topic = Topic::of([(1, "a", 5), (30, "a", 0), (2, "a", 1)]);
    for looks in [false, true] {
        let function = Sink::call(move |effects: Vec<Effect<Sum>>| {
            assert!(!looks || effects.iter().all(|it| it.revision() <= 1));
            async { Ok(()) }
        });
        let warnings = run(keyed::<Till<0>>(&topic).write(function)).await.unwrap().warnings;
        assert_eq!(warnings.concat().contains("has not looked at `Effect.revision`"), !looks);
    }
}

/// PN-4.
#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_was_sent_stays_final_after_a_restart_and_takes_no_open_one_with_it() {
    let (topic, out, folder) =
        (Topic::new(1), MemoryTable::new("out"), tempfile::tempdir().unwrap());
    let visits = || keyed::<Visit<1_000>>(&topic).write(out.sink());
    topic.push(0, [(0, "a", 0), (10, "b", 0)]);
    let node = start(folder.path(), visits()).await;
    status_when(&node, |status| status.watermark == Some(9)).await;
    node.stop().await;
    topic.push(0, [(11, "a", 0), (12, "b", 0), (6, "a", 0), (8, "a", 0)]);
    topic.close();
    assert_eq!(finish(folder.path(), visits()).await.left_out, 1);
    assert_eq!(out.rows::<Sum>()[..2], [("a".into(), 0, 7, 1), ("a".into(), 8, 18, 2)]);
}

/// AT-4.
#[tokio::test(flavor = "multi_thread")]
async fn an_event_that_is_left_out_fires_no_timer_and_brings_no_forgotten_key_back() {
    let topic = Topic::of([
        (1, "a", 100),
        (30, "b", 7),
        (2, "a", 1),
        (31, "b", 0),
        (32, "b", 0),
        (3, "a", 2),
        (50, "a", 5),
    ]);
    for (stream, last) in
        [(keyed::<Trusting<false>>(&topic), 108), (keyed::<Trusting<true>>(&topic), 5)]
    {
        let out = MemoryTable::new("out");
        let status = run(stream.write(out.sink())).await.unwrap();
        let totals = Vec::from_iter(out.rows::<Sum>().iter().map(|it| (it.1, it.3)));
        assert_eq!((totals, status.left_out), (vec![(0, 100), (30, 7), (50, last)], 2));
    }
}

/// AT-3.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_event_leaves_the_window_of_another_field_its_timer() {
    let topic = Topic::of([(61, "a", 5), (2, "a", -1)]);
    for tills in [keyed::<Till<0>>(&topic), keyed::<Till<3>>(&topic)] {
        let out = MemoryTable::new("out");
        run(tills.write(out.sink())).await.unwrap();
        assert_eq!(out.rows::<Sum>(), [("a".into(), 0, 10, -1), ("a".into(), 60, 70, 5)]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_event_is_in_one_session_or_left_out_whenever_keys_are_deleted() {
    let mut random = fastrand::Rng::with_seed(1);
    let topic = Topic::of((0..8_000).map(|number| {
        let delay = if random.u8(..3) == 0 { random.i64(0..20) } else { 0 };
        (number / 8 - delay, random.u8(..40).to_string(), 0)
    }));
    let forgetting = || keyed::<Visit<0>>(&topic);
    for (visits, lateness) in [(forgetting(), 0), (forgetting(), 8), (keyed::<Visit<8>>(&topic), 4)]
    {
        let (out, mut latest) = (MemoryTable::new("out"), Vec::<Sum>::new());
        let visits = visits.write(out.sink()).lateness(Duration::from_millis(lateness));
        let status = run(visits).await.unwrap();
        for visit in out.rows::<Sum>() {
            latest.retain(|it| it.2 <= visit.1 || visit.2 <= it.1 || it.0 != visit.0);
            latest.push(visit);
        }
        let counted: i64 = latest.iter().map(|it| it.3).sum();
        assert_eq!(counted as u64 + status.left_out, 8_000, "lateness {lateness}");
        assert!(status.left_out < status.late, "lateness {lateness}");
    }
}

/// MZ-3.
#[tokio::test(flavor = "multi_thread")]
async fn a_forgotten_session_outlasts_a_restart_while_a_late_event_could_extend_it() {
    let (topic, out, folder) =
        (Topic::new(1), MemoryTable::new("out"), tempfile::tempdir().unwrap());
    let visits = || keyed::<Visit<0>>(&topic).write(out.sink()).lateness(Duration::from_millis(1));
    topic.push(0, [(0, "a", 0), (10, "b", 0)]);
    let node = start(folder.path(), visits()).await;
    status_when(&node, |status| status.watermark == Some(9)).await;
    node.stop().await;
    topic.push(0, [(6, "a", 0)]);
    topic.close();
    finish(folder.path(), visits()).await;
    assert_eq!(out.rows::<Sum>()[..2], [("a".into(), 0, 7, 1), ("a".into(), 0, 13, 2)]);
}

/// PS-1.
#[tokio::test(flavor = "multi_thread")]
async fn revisions_that_miss_their_earlier_results_are_counted() {
    let timely = [(1, "a", 9), (2, "b", 1), (3, "c", 9), (4, "d", 9), (60, "e", 0)];
    let late = [(5, "a", -9), (5, "b", 1), (5, "c", 1), (5, "d", -5)];
    let tills = keyed::<Till<0>>(&Topic::of(timely.into_iter().chain(late)));
    let large = tills.filter(|it| it.3 > 0).flat_map(|it| (it.3 > 4).then_some((it.1, it.0, it.3)));
    let mut warnings = run(large.by::<Total>(|it| it.2.to_string())).await.unwrap().warnings;
    warnings.sort();
    let [dropped, stray, _] = &warnings[..] else { panic!("{warnings:?}") };
    assert_warning(dropped, "till has a revision that a `filter`", "(2 times)");
    assert_warning(stray, "total has got a revision under another key", "(once)");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revision_that_changes_its_key_is_counted_after_a_restart() {
    for (amount, is_warned) in [(0, false), (1, true)] {
        let (topic, folder) = (Topic::new(1), tempfile::tempdir().unwrap());
        let rolled = || {
            let sums = keyed::<Till<0>>(&topic).map(|it| (it.1, it.0, it.3));
            sums.by::<Large>(|it| it.2.to_string()).lateness(Duration::from_secs(1))
        };
        topic.push(0, [(1, "a", 9), (60, "b", 0)]);
        advance(folder.path(), rolled(), 2).await;
        topic.push(0, [(5, "a", amount)]);
        topic.close();
        let warnings = finish(folder.path(), rolled()).await.warnings.concat();
        assert_eq!(
            warnings.contains("large has got a revision of an old window"),
            is_warned,
            "{warnings}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timer_without_a_window_that_may_fire_again_is_counted_unless_it_asks() {
    let events = [(1, "a", 0), (1, "asks", 0), (30, "b", 0), (2, "a", 0), (2, "asks", 0)];
    let out = MemoryTable::new("out");
    let status = run(keyed::<ByHand>(&Topic::of(events)).write(out.sink())).await.unwrap();
    assert_eq!(out.rows::<Option<bool>>(), [None, Some(false), None, Some(true), None]);
    assert_warning(&status.warnings.concat(), "by-hand has emitted from a timer", "`late` (once)");
}

fn keyed<A: StreamActor<In = Sale>>(topic: &Topic) -> Stream<A::Out> {
    sales(topic).by::<A>(|it| it.1.clone())
}

#[track_caller]
fn assert_warning(warning: &str, start: &str, end: &str) {
    assert!(warning.starts_with(start) && warning.ends_with(end), "{warning}");
}
