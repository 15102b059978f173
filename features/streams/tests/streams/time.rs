//! The contract of time: events that are in order give the same results, however they are batched or paused.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use mobula_actors::Fault;
use mobula_streams::{
    Decayed, Effect, MINUTE, Millis, Session, Sink, Sliding, Source, Stream, StreamActor,
    StreamContext, StreamsNode, Tumbling, Window,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::memory::{MemoryTable, Topic};
use crate::support::{NAME, Sale, advance, finish, journal, run, sales, start, status_when};

const SPAN: Millis = 10;
const GAP: Millis = 7;
const ROLL_UP: Millis = 50;
const RECENT: Millis = 120;
const END: Millis = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Kind {
    Tumbling,
    Session,
    Sliding,
    Decayed,
    RolledUpSpans,
    RolledUpSessions,
}

/// The key, the start and the end of a window, and the count and the sum in it.
type Outcome = (Kind, String, Millis, Millis, u64, i64);

#[derive(Default, Serialize, Deserialize)]
struct Shop {
    spans: Tumbling<SPAN>,
    visits: Session<GAP>,
    recent: Sliding<RECENT>,
    fading: Decayed<RECENT>,
}

impl StreamActor for Shop {
    const KIND: &'static str = "shop";
    type In = Sale;
    type Out = Outcome;

    fn handle(&mut self, (.., amount): Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        ctx.wake_at(self.spans.add(ctx.time(), amount as f64));
        ctx.wake_at(self.visits.add(ctx.time(), amount as f64));
        self.recent.add(ctx.time(), amount as f64);
        self.fading.add(ctx.time(), amount as f64);
        ctx.wake_at(END);
        Ok(())
    }

    fn wake(&mut self, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        if ctx.time() == END {
            let (key, recent) = (ctx.key().to_owned(), self.recent.at(END));
            ctx.emit((Kind::Sliding, key.clone(), END, END + 1, recent.count, recent.sum as i64));
            ctx.emit((Kind::Decayed, key, END, END + 1, 1, (1e3 * self.fading.at(END)) as i64));
        }
        emit(Kind::Tumbling, self.spans.close(ctx.time()), ctx);
        emit(Kind::Session, self.visits.close(ctx.time()), ctx);
        Ok(())
    }
}

/// Rolls the results of all shops up, and knows nothing of revisions.
#[derive(Default, Serialize, Deserialize)]
struct Region {
    spans: Tumbling<ROLL_UP>,
    visits: Tumbling<ROLL_UP>,
}

impl StreamActor for Region {
    const KIND: &'static str = "region";
    type In = Outcome;
    type Out = Outcome;

    fn handle(
        &mut self,
        (kind, .., sum): Outcome,
        ctx: &mut StreamContext<Self>,
    ) -> Result<(), Fault> {
        let window = if kind == Kind::Tumbling { &mut self.spans } else { &mut self.visits };
        ctx.wake_at(window.add(ctx.time(), sum as f64));
        Ok(())
    }

    fn wake(&mut self, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        emit(Kind::RolledUpSpans, self.spans.close(ctx.time()), ctx);
        emit(Kind::RolledUpSessions, self.visits.close(ctx.time()), ctx);
        Ok(())
    }
}

/// Counts in windows, and forgets its key with each.
#[derive(Default, Serialize, Deserialize)]
struct Forgetful<const KEEP: Millis>(Tumbling<SPAN>);

impl<const KEEP: Millis> StreamActor for Forgetful<KEEP> {
    const KIND: &'static str = "forgetful";
    const KEEP: Option<Millis> = Some(KEEP);
    type In = Sale;
    type Out = (Millis, u64, u32);

    fn handle(&mut self, _: Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        ctx.wake_at(self.0.add(ctx.time(), 1.0));
        Ok(())
    }

    fn wake(&mut self, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        if let Some(window) = self.0.close(ctx.time()) {
            ctx.emit((window.start, window.value.count, ctx.revision()));
            if KEEP == MINUTE {
                ctx.forget();
            }
        }
        Ok(())
    }
}

/// Has one timer, which it moves on until there is a gap, and then reminds twice.
#[derive(Default, Serialize, Deserialize)]
struct Reminder {
    last: Option<Millis>,
    sent: u8,
}

impl StreamActor for Reminder {
    const KIND: &'static str = "reminder";
    type In = Sale;
    type Out = Millis;

    fn handle(&mut self, _: Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        if self.last.replace(ctx.time()).is_none() {
            ctx.wake_at(ctx.time() + 100);
        }
        Ok(())
    }

    fn wake(&mut self, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        let due = self.last.unwrap() + 100;
        if ctx.time() >= due {
            ctx.emit(ctx.time());
            self.sent += 1;
        }
        if self.sent < 2 {
            ctx.wake_at(if self.sent == 0 { due } else { due + 5 });
        }
        Ok(())
    }
}

/// Makes one result of two windows, and cancels its previous timer.
#[derive(Default, Serialize, Deserialize)]
struct Till([Tumbling<SPAN>; 2], Millis);

impl StreamActor for Till {
    const KIND: &'static str = "till";
    type In = Sale;
    type Out = Outcome;

    fn handle(&mut self, (.., way): Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        ctx.cancel_wake(self.1);
        self.1 = self.0[way as usize].add(ctx.time(), 1.0);
        ctx.wake_at(self.1);
        Ok(())
    }

    fn wake(&mut self, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        let sum = self
            .0
            .iter_mut()
            .filter_map(|it| it.close(ctx.time()))
            .map(|it| it.value.sum as i64)
            .sum();
        ctx.emit((Kind::Tumbling, String::new(), 0, 0, 0, sum));
        Ok(())
    }
}

/// PN-1, PN-2, SQ-1. `MOBULA_TEST_SEEDS` sets the number of runs.
#[tokio::test(flavor = "multi_thread")]
async fn pauses_outages_partitions_and_batches_change_no_window_and_no_roll_up() {
    let seeds = std::env::var("MOBULA_TEST_SEEDS").map_or(24, |it| it.parse().unwrap());
    let runs = futures::stream::iter(0..seeds).map(compare_with_plain_computation);
    let revisions: usize = runs.buffer_unordered(8).collect::<Vec<_>>().await.iter().sum();
    println!("{seeds} seeds with {revisions} revisions");
    assert!(revisions > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_roll_up_of_punctual_events_has_each_result_once() {
    let (events, effects) = (generated(&mut fastrand::Rng::with_seed(1)), Arc::default());
    let status = run(rolled_up(sales(&Topic::of(&events)), &effects)).await.unwrap();
    let mut outcomes: Vec<_> = effects.lock().iter().map(|it| it.value.clone()).collect();
    outcomes.sort();
    assert_eq!((outcomes, status.warnings), (plain_computation(&events), vec![]));
}

/// MZ-3.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_event_revises_its_window_within_the_lateness_also_if_the_key_was_forgotten() {
    let events = [(1, "a", 0), (30, "b", 0), (2, "a", 0), (50, "c", 0), (3, "a", 0)];
    let (topic, out) = (Topic::of(events), MemoryTable::new("out"));
    let counts = sales(&topic).by::<Forgetful<MINUTE>>(|it| it.1.clone());
    let status = run(counts.write(out.sink()).lateness(Duration::from_millis(40))).await.unwrap();
    assert_eq!(out.rows::<(Millis, u64, u32)>(), [(0, 1, 0), (0, 2, 1), (30, 1, 0), (50, 1, 0)]);
    assert_eq!((status.late, status.left_out), (2, 1));
    assert!(status.warnings[0].contains("forgetful has left events out"), "{status:?}");
}

/// PN-3.
#[tokio::test(flavor = "multi_thread")]
async fn a_result_that_is_made_of_two_windows_is_revised_whole_also_in_a_roll_up() {
    let (topic, out) =
        (Topic::of([(1, "a", 0), (60, "a", 1), (2, "a", 1)]), MemoryTable::new("out"));
    let tills = sales(&topic).by::<Till>(|it| it.1.clone());
    let regions = tills.by::<Region>(|_| "all".into()).lateness(Duration::from_secs(1));
    let status = run(regions.write(out.sink())).await.unwrap();
    let totals: Vec<_> = out.rows::<Outcome>().iter().map(|it| (it.2, it.4, it.5)).collect();
    assert_eq!((totals, status.warnings), (vec![(0, 1, 1), (0, 1, 2), (50, 1, 1)], vec![]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_event_neither_forgets_an_open_window_nor_sends_a_part_of_a_forgotten_one() {
    let events =
        [(31, "a", 0), (32, "b", 0), (2, "a", 0), (60, "a", 0), (61, "b", 0), (33, "a", 0)];
    let (topic, out) = (Topic::of(events), MemoryTable::new("out"));
    let counts = sales(&topic).by::<Forgetful<MINUTE>>(|it| it.1.clone());
    assert_eq!(run(counts.write(out.sink())).await.unwrap().left_out, 1);
    let starts: Vec<_> = out.rows::<(Millis, u64, u32)>().iter().map(|it| it.0).collect();
    assert_eq!(starts, [0, 30, 30, 60, 60]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_window_that_has_expired_with_its_key_is_not_sent_again_with_a_part_of_its_events() {
    let (topic, out) =
        (Topic::of([(1, "a", 0), (30, "b", 0), (2, "a", 0)]), MemoryTable::new("out"));
    let counts = sales(&topic).by::<Forgetful<20>>(|it| it.1.clone());
    assert_eq!(run(counts.write(out.sink())).await.unwrap().left_out, 1);
    assert_eq!(out.rows::<(Millis, u64, u32)>(), [(0, 1, 0), (30, 1, 0)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_longer_keep_does_not_bring_a_part_of_an_expired_window_back() {
    let (topic, out, folder) =
        (Topic::new(1), MemoryTable::new("out"), tempfile::tempdir().unwrap());
    topic.push(0, [(1, "a", 0), (45, "b", 0)]);
    advance(
        folder.path(),
        sales(&topic).by::<Forgetful<20>>(|it| it.1.clone()).write(out.sink()),
        2,
    )
    .await;
    topic.push(0, [(2, "a", 0)]);
    topic.close();
    let counts = sales(&topic).by::<Forgetful<1_000>>(|it| it.1.clone());
    assert_eq!(finish(folder.path(), counts.write(out.sink())).await.left_out, 1);
    assert_eq!(out.rows::<(Millis, u64, u32)>(), [(0, 1, 0), (40, 1, 0)]);
}

/// The fixture has a closed window of a forgotten key, and a late event for it that waits.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_event_that_waits_during_a_restart_keeps_its_own_time_in_the_third_format() {
    let (topic, [first, second]) = (Topic::new(2), [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let counts = || sales(&topic).by::<Forgetful<MINUTE>>(|it| it.1.clone());
    topic.push(0, [(1, "a", 0), (30, "b", 0), (2, "a", 0)]);
    // This partition holds the watermark back.
    topic.push(1, [(29, "c", 0)]);
    let node = start(first.path(), counts().checkpoint_interval(Duration::ZERO)).await;
    status_when(&node, |status| status.records == 4).await;
    node.stop().await;
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/format-3.sqlite");
    if std::env::var_os("MOBULA_WRITE_FIXTURE").is_some() {
        journal(first.path()).await.backup(fixture).await.unwrap();
    }
    std::fs::copy(fixture, second.path().join("journal.db")).unwrap();
    topic.close();
    for folder in [first, second] {
        let out = MemoryTable::new("out");
        finish(folder.path(), counts().write(out.sink())).await;
        assert_eq!(out.rows::<(Millis, u64, u32)>(), [(20, 1, 0), (0, 2, 1), (30, 1, 0)]);
    }
}

/// AT-2.
#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_the_input_fires_the_timers_that_timers_set() {
    let (topic, out) = (Topic::of([(0, "a", 0), (60, "a", 0)]), MemoryTable::new("out"));
    let status = run(sales(&topic).by::<Reminder>(|it| it.1.clone()).write(out.sink())).await;
    assert_eq!((out.rows::<Millis>(), status.unwrap().warnings), (vec![160, 165], vec![]));
}

/// `MOBULA_TEST_KEYS` sets the number of keys.
#[tokio::test(flavor = "multi_thread")]
async fn expired_keys_are_freed_when_time_has_advanced_although_few_events_come() {
    let count = std::env::var("MOBULA_TEST_KEYS").map_or(5_000, |it| it.parse().unwrap());
    let (topic, folder) = (Topic::new(1), tempfile::tempdir().unwrap());
    topic.push(0, (0..count).map(|key: u64| (0, key.to_string(), 0)).chain([(10, "a".into(), 0)]));
    let counts = sales(&topic).by::<Forgetful<20>>(|it| it.1.clone());
    let node = start(folder.path(), counts.checkpoint_interval(Duration::ZERO)).await;
    let keys =
        |status: &mobula_streams::StreamStatus| status.stages.iter().map(|it| it.keys).sum::<u64>();
    status_when(&node, |status| keys(status) == count).await;
    topic.push(0, [(MINUTE, "b", 0)]);
    let began = std::time::Instant::now();
    status_when(&node, |status| keys(status) == 0).await;
    println!("{count} keys were freed in {:?}", began.elapsed());
    assert!(node.stream(NAME).read::<Forgetful<20>>("0").await.unwrap().is_none());
    node.stop().await;
}

fn emit<A: StreamActor<Out = Outcome>>(
    kind: Kind,
    window: Option<Window>,
    ctx: &mut StreamContext<A>,
) {
    if let Some(Window { start, end, value }) = window {
        ctx.emit((kind, ctx.key().to_owned(), start, end, value.count, value.sum as i64));
    }
}

fn rolled_up(sales: Source<Sale>, effects: &Arc<Mutex<Vec<Effect<Outcome>>>>) -> Stream<Outcome> {
    let sink = || {
        let effects = effects.clone();
        Sink::call(move |more| {
            effects.lock().extend(more);
            async { Ok(()) }
        })
    };
    let shops = sales.by::<Shop>(|it| it.1.clone()).write(sink());
    shops.filter(|it| it.0 <= Kind::Session).by::<Region>(|_| "all".into()).write(sink())
}

fn generated(random: &mut fastrand::Rng) -> Vec<Sale> {
    let sale = |_| (random.i64(0..END - ROLL_UP), random.char('a'..='c').into(), random.i64(1..99));
    let mut sales: Vec<Sale> = (0..120).map(sale).collect();
    sales.sort();
    sales
}

/// Returns the number of revisions.
async fn compare_with_plain_computation(seed: u64) -> usize {
    let mut random = fastrand::Rng::with_seed(seed);
    let (events, partitions) = (generated(&mut random), random.usize(1..=4));
    let (topic, effects) = (Topic::new(partitions), Arc::default());
    let source =
        sales(&topic).idle_after(Duration::ZERO).disorder(Duration::from_millis(random.u64(..5)));
    let stream = rolled_up(source, &effects).workers(random.usize(1..=3));
    let mut unsent = vec![Vec::new(); partitions];
    events.iter().for_each(|event| unsent[random.usize(..partitions)].push(event));
    let produce = async {
        while unsent.iter().any(|events| !events.is_empty()) {
            let (partition, most) = (random.usize(..partitions), random.usize(1..=25));
            let count = unsent[partition].len().min(most);
            topic.push(partition, unsent[partition].drain(..count));
            topic.0.lock().is_down = random.u8(..8) == 0;
            // The pause is what is tested: event time runs on with the clock meanwhile.
            tokio::time::sleep(Duration::from_millis(random.u64(..30))).await;
        }
        topic.0.lock().is_down = false;
        topic.close();
    };
    assert_eq!(tokio::join!(run(stream), produce).0.unwrap().bad, 0, "seed {seed}");

    let (effects, mut outcomes, mut keys) = (effects.lock(), Vec::<Outcome>::new(), HashSet::new());
    for effect in &*effects {
        let (kind, key, start, end, count, _) = &effect.value;
        assert!((*start..*end).contains(&effect.time()), "seed {seed}: {effect:?}");
        assert!(keys.insert((*kind > Kind::Decayed, effect.key())), "seed {seed}: {effect:?}");
        outcomes.retain(|it| (&it.0, &it.1) != (kind, key) || it.3 <= *start || *end <= it.2);
        outcomes.extend((*count > 0 || *kind == Kind::Sliding).then(|| effect.value.clone()));
    }
    outcomes.sort();
    assert_eq!(outcomes, plain_computation(&events), "seed {seed}");
    effects.iter().filter(|effect| effect.revision() > 0).count()
}

fn plain_computation(events: &[Sale]) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for key in ["a", "b", "c"] {
        let own: Vec<_> = events.iter().filter(|it| it.1 == key).collect();
        let mut add = |kind, start, end, sales: &[&Sale]| {
            outcomes.push((
                kind,
                key.into(),
                start,
                end,
                sales.len() as u64,
                sales.iter().map(|it| it.2).sum(),
            ));
        };
        for sales in own.chunk_by(|a, b| a.0 / SPAN == b.0 / SPAN) {
            let start = sales[0].0 / SPAN * SPAN;
            add(Kind::Tumbling, start, start + SPAN, sales);
        }
        for sales in own.chunk_by(|a, b| b.0 - a.0 < GAP) {
            add(Kind::Session, sales[0].0, sales[sales.len() - 1].0 + GAP, sales);
        }
        let bucket = RECENT / 60;
        let recent = own.partition_point(|it| it.0 / bucket * bucket <= END - RECENT);
        add(Kind::Sliding, END, END + 1, &own[recent..]);
        let weighted =
            own.iter().map(|it| it.2 as f64 * ((it.0 - END) as f64 / RECENT as f64).exp2());
        outcomes.push((
            Kind::Decayed,
            key.into(),
            END,
            END + 1,
            1,
            (1e3 * weighted.sum::<f64>()) as i64,
        ));
    }
    let mut rolled = BTreeMap::<_, (u64, i64)>::new();
    for (kind, _, _, end, _, sum) in outcomes.iter().filter(|it: &&Outcome| it.0 <= Kind::Session) {
        let kind =
            if *kind == Kind::Tumbling { Kind::RolledUpSpans } else { Kind::RolledUpSessions };
        let total = rolled.entry((kind, (end - 1) / ROLL_UP * ROLL_UP)).or_default();
        *total = (total.0 + 1, total.1 + sum);
    }
    for ((kind, start), (count, sum)) in rolled {
        outcomes.push((kind, "all".into(), start, start + ROLL_UP, count, sum));
    }
    outcomes.sort();
    outcomes
}
