//! Every place at which one record can fail, and that the other keys continue or `skip` lets them.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use mobula_actors::Fault;
use mobula_node::testing::in_time;
use mobula_streams::StreamState::{Finished, Stuck, Waiting};
use mobula_streams::limits::STATE_BYTES_MAX;
use mobula_streams::{
    Effect, Millis, SetAside, Sink, Source, Stream, StreamActor, StreamContext, StreamError,
    StreamsNode, TryAgain,
};
use serde::{Deserialize, Serialize};
use tempfile::tempdir;

use crate::memory::{MemoryTable, Topic};
use crate::support::{NAME, Sale, Total, assert_reason, run, sales, start, status_when, totals};

/// Code hangs for as long as the test has this.
static GATE: Mutex<()> = Mutex::new(());

/// The key of the record that fails says where and how. The second field says whether that needs `skip`.
const FAILURES: [(&str, bool); 23] = [
    ("decoder refuses", false),
    ("decoder panics", false),
    ("decoder hangs", true),
    ("decoder waits", true),
    ("time panics", false),
    ("map panics", false),
    ("map hangs", true),
    ("key panics", false),
    ("key hangs", true),
    ("handler refuses", false),
    ("handler panics", true),
    ("handler hangs", true),
    ("timer refuses", false),
    ("timer panics", true),
    ("timer hangs", true),
    ("state grows", true),
    ("state refuses", true),
    ("encoder refuses", false),
    ("encoder hangs", true),
    ("encoder waits", true),
    ("table refuses", true),
    ("function refuses", true),
    ("function ends", true),
];

#[derive(Default, Serialize, Deserialize)]
struct Fragile(#[serde(serialize_with = "store")] String);

impl StreamActor for Fragile {
    const KIND: &'static str = "fragile";
    type In = Sale;
    type Out = String;

    fn handle(&mut self, (_, key, _): Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        fail_at("handler", &key)?;
        self.0 = if key == "state grows" { "x".repeat(STATE_BYTES_MAX) } else { key.clone() };
        if key.starts_with("timer") {
            ctx.wake_at(ctx.time() + 1);
        } else {
            ctx.emit(key);
        }
        Ok(())
    }

    fn wake(&mut self, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        fail_at("timer", ctx.key())
    }

    fn view(&self, _: Millis) -> impl Serialize {
        fail_at("view", &self.0).is_ok()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::await_holding_lock, reason = "it is to block the threads of streams")]
async fn wherever_one_record_fails_the_others_continue_or_skip_lets_them() {
    let _closed = GATE.lock().unwrap();
    futures::future::join_all(FAILURES.map(|(key, needs_skip)| survive(key, needs_skip))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_decoder_that_asks_to_be_tried_again_loses_nothing() {
    let (topic, out, folder) =
        (Topic::of([(1, "a", 1), (2, "a", 2)]), MemoryTable::new("out"), tempdir().unwrap());
    let is_down = Arc::new(Mutex::new(true));
    let registry = is_down.clone();
    let source =
        sales(&topic).decode(move |record| match serde_json::from_slice::<Sale>(record)? {
            (2, ..) if *registry.lock().unwrap() => {
                Err(TryAgain::new("the registry is down").into())
            }
            sale => Ok(sale),
        });
    let node = start(folder.path(), totals(source).write(out.sink())).await;
    assert_reason(&node, Waiting, &["offset 1", "the registry is down"]).await;
    *is_down.lock().unwrap() = false;
    assert_eq!(in_time(node.stream(NAME).finished()).await.unwrap().bad, 0);
    assert_eq!(out.rows::<i64>(), [1, 3]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_give_their_records_back_byte_for_byte() {
    let (folder, out) = (tempdir().unwrap(), MemoryTable::new("out"));
    let (input, letters) = (folder.path().join("in.jsonl"), folder.path().join("letters"));
    std::fs::write(&input, "fine\nC:\\xff\\x5c é\n").unwrap();
    let texts = |source: Source<Vec<u8>>| source.decode(|record| Ok(record.to_vec()));
    let picky = texts(Source::json_lines(&input)).map(|it| assert_eq!(it, b"fine"));
    let status = run(picky.bad(Sink::json_lines(&letters))).await.unwrap();
    assert!(status.latest_bad[0].position.ends_with("in.jsonl, line 2"), "{status:?}");
    run(texts(Source::dead_letters(&letters)).write(out.sink())).await.unwrap();
    assert_eq!(out.rows::<Vec<u8>>(), ["C:\\xff\\x5c é".as_bytes()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_is_held_up_by_a_record_of_a_file_names_the_file_and_the_line() {
    for key in ["decoder waits", "handler panics", "function ends"] {
        let (input, folder) = (tempdir().unwrap(), tempdir().unwrap());
        std::fs::write(input.path().join("1"), "[1,\"a\",0]\n").unwrap();
        std::fs::write(input.path().join("2"), format!("\n[2,{key:?},0]\n")).unwrap();
        let stream =
            fragile(Source::json_lines(input.path()), &MemoryTable::new("out"), Arc::default());
        let node = start(folder.path(), stream).await;
        let place = format!("at {}, line 2, ", input.path().join("2").display());
        let state = if key == "decoder waits" { Waiting } else { Stuck };
        assert_reason(&node, state, &[&place]).await;
        assert!(matches!(node.stream(NAME).accept().await, Err(StreamError::Invalid(_))));
        node.stop().await;
    }
}

#[cfg(feature = "serve")]
#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::await_holding_lock, reason = "it is to block the thread of a worker")]
async fn a_view_that_hangs_fails_its_read_and_the_stream_continues() {
    let _closed = GATE.lock().unwrap();
    let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
    topic.push(0, [(1, "view hangs", 0), (2, "a", 0)]);
    let node = start(folder.path(), fragile(sales(&topic), &out, Arc::default())).await;
    out.at_least::<String>(1).await;
    let answer = crate::services::get(&node, "/test/fragile/view%20hangs").await;
    assert!(answer.contains("has not returned within 2s"), "{answer}");
    topic.push(0, [(3, "b", 0)]);
    assert_eq!(out.at_least::<String>(2).await, ["view hangs", "a"]);
    node.stop().await;
}

/// CT-4.
#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_stream_answers_reads_from_its_checkpoint_and_measures_its_lag_at_the_source() {
    let (topic, folder) = (Topic::new(1), tempdir().unwrap());
    topic.push(0, [(1, "a", 5), (2, "b", 1)]);
    let node =
        start(folder.path(), totals(sales(&topic)).checkpoint_interval(Duration::ZERO)).await;
    status_when(&node, |status| status.checkpoint_at.is_some() && status.records == 2).await;
    topic.push(0, [(3, "b", -1), (4, "a", 1)]);
    assert_reason(&node, Stuck, &["no refunds"]).await;
    let reading = node.stream(NAME).read::<Total>("a").await.unwrap().unwrap();
    assert_eq!((reading.state.sum, reading.time), (5, 1));
    assert!(reading.age() > Duration::from_secs(86_400));
    topic.push(0, (0..100).map(|_| (5, "a", 1)));
    status_when(&node, |status| status.lag == 102).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_deadline_a_slow_event_is_named_and_may_return_or_be_skipped() {
    let outcome = async |is_skipped: bool| {
        let (topic, out) = (Topic::of([(1, "a", 1), (2, "slow", 2)]), MemoryTable::new("out"));
        let ((closed, gate), folder) = (std::sync::mpsc::channel::<()>(), tempdir().unwrap());
        let gate = Mutex::new(gate);
        let slow =
            sales(&topic).filter(move |it| it.1 != "slow" || gate.lock().unwrap().recv().is_err());
        let node = start(folder.path(), slow.map(|it| it.2).write(out.sink())).await;
        let is_named = |it: &str| it.contains("offset 1") && it.contains("streams skip");
        let status = status_when(&node, |it| it.reason.as_deref().is_some_and(is_named)).await;
        assert_eq!(status.state, Waiting);
        let _still_closed = is_skipped.then_some(closed);
        if is_skipped {
            node.stream(NAME).skip().await.unwrap();
        }
        let bad = in_time(node.stream(NAME).finished()).await.unwrap().bad;
        node.stop().await;
        (out.rows::<i64>(), bad)
    };
    assert_eq!(tokio::join!(outcome(false), outcome(true)), ((vec![1, 2], 0), (vec![1], 1)));
}

/// CA-3.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_makes_no_progress_says_what_holds_it_up() {
    let (topic, held, folders) =
        (Topic::new(1), Topic::new(1), [(); 2].map(|()| tempdir().unwrap()));
    held.0.lock().holds_back = true;
    held.push(0, [1, 2]);
    topic.push(0, [1, 2]);
    let (later, (closed, gate)) = (topic.clone(), std::sync::mpsc::channel::<()>());
    let slow = Sink::call(move |_: Vec<Effect<i64>>| {
        later.push(0, [3, 4]);
        std::future::pending()
    });
    // The source is held up too, but with a later round.
    let (gate, numbers) =
        (Mutex::new(gate), topic.source::<i64>().time(|it| *it).disorder(Duration::ZERO));
    let numbers = numbers.filter(move |it| *it < 3 || gate.lock().unwrap().recv().is_ok());
    let first = start(folders[0].path(), numbers.write(slow)).await;
    let second = start(folders[1].path(), Stream::from(held.source::<u8>())).await;
    assert_reason(&first, Waiting, &["sink:call", "at work on one round"]).await;
    assert_reason(&second, Waiting, &["topic may have unread records", "open transaction"]).await;
    assert_eq!(second.stream(NAME).status().await.unwrap().lag, 2);
    drop(closed);
    tokio::join!(first.shut_down(Duration::ZERO), second.shut_down(Duration::ZERO));
}

async fn survive(key: &str, needs_skip: bool) {
    let (topic, folder) = (Topic::of([(1, "a", 0), (2, key, 0), (9, "b", 0)]), tempdir().unwrap());
    let ([out, bad], called) =
        (["out", "bad"].map(MemoryTable::new), Arc::new(Mutex::new(Vec::new())));
    out.1.lock().refuses = Some("table refuses");
    let node =
        start(folder.path(), fragile(sales(&topic), &out, called.clone()).bad(bad.sink())).await;
    if needs_skip {
        let offers_skip =
            |it: &Option<String>| it.as_ref().is_some_and(|it| it.contains("streams skip"));
        let reason = status_when(&node, |status| offers_skip(&status.reason)).await.reason.unwrap();
        assert!(reason.contains("offset 1") || reason.contains(key), "{key}: {reason}");
        node.stream(NAME).skip().await.unwrap();
    }
    status_when(&node, |status| status.state == Finished).await;
    for results in [out.rows::<String>(), called.lock().unwrap().clone()] {
        assert!(
            results.contains(&"a".into()) && results.contains(&"b".into()),
            "{key}: {results:?}"
        );
    }
    let [letter] = &bad.rows::<SetAside>()[..] else { panic!("{key}: one is bad") };
    if !key.starts_with("timer") {
        assert_eq!(
            (&*letter.position, letter.bytes()),
            ("partition 0, offset 1", format!("[2,{key:?},0]").into())
        );
    }
    node.stop().await;
}

fn fragile(
    sales: Source<Sale>,
    out: &MemoryTable,
    called: Arc<Mutex<Vec<String>>>,
) -> Stream<String> {
    let source = sales.decode(|record| {
        let sale: Sale = serde_json::from_slice(record)?;
        fail_at("decoder", &sale.1).map(|()| sale)
    });
    let source = source.time(|sale| fail_at("time", &sale.1).map(|()| sale.0).unwrap());
    let mapped = source.map(|sale| fail_at("map", &sale.1).map(|()| sale).unwrap());
    let keys =
        mapped.by::<Fragile>(|sale| fail_at("key", &sale.1).map(|()| sale.1.clone()).unwrap());
    let table = out
        .sink()
        .encode(|key: &String| fail_at("encoder", key).map(|()| format!("{key:?}").into()));
    let function = Sink::call(move |effects: Vec<Effect<String>>| {
        let result = effects.iter().try_for_each(|effect| fail_at("function", &effect.value));
        if result.is_ok() {
            called.lock().unwrap().extend(effects.into_iter().map(|effect| effect.value));
        }
        async { result }
    });
    keys.write(table).write(function).deadline(Duration::from_secs(2)).bad_rows_max(1.0).workers(1)
}

fn fail_at(place: &str, key: &str) -> Result<(), Fault> {
    match key.split_once(' ').filter(|(at, _)| *at == place).map(|(_, how)| how) {
        Some("refuses") => Err(Fault::new("it is refused")),
        Some("ends") => Err(Fault::permanent("it is refused for good")),
        Some("waits") => Err(TryAgain::new("not now").into()),
        Some("panics") => panic!("it is poison"),
        Some("hangs") => {
            drop(GATE.lock().unwrap_or_else(PoisonError::into_inner));
            Ok(())
        }
        _ => Ok(()),
    }
}

fn store<S: serde::Serializer>(state: &str, serializer: S) -> Result<S::Ok, S::Error> {
    fail_at("state", state).map_err(serde::ser::Error::custom)?;
    serializer.serialize_str(state)
}
