//! New code on the journal of old code.

use std::path::Path;
use std::time::Duration;

use mobula_actors::Fault;
use mobula_streams::StreamState::Stuck;
use mobula_streams::{Effect, Sink, Stream, StreamActor, StreamContext, StreamsNode};
use serde::{Deserialize, Serialize};
use tempfile::tempdir;

use crate::bank::{Expected, Payment, bank};
use crate::memory::{MemoryTable, Topic};
use crate::support::{
    NAME, Sale, Total, assert_reason, finish, journal, sales, start, status_when, totals,
};

/// A later version of `Total`, whose new field has a default only as an `Option`.
#[derive(Default, Serialize, Deserialize)]
struct Later<N> {
    sum: i64,
    note: N,
}

impl<N: Default + mobula_actors::Wire> StreamActor for Later<N> {
    const KIND: &'static str = "total";
    type In = Sale;
    type Out = i64;

    fn handle(&mut self, (.., amount): Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        self.sum += amount;
        ctx.emit(self.sum);
        Ok(())
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Relay;

impl StreamActor for Relay {
    const KIND: &'static str = "relay";
    type In = Sale;
    type Out = Sale;

    fn handle(&mut self, sale: Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        ctx.emit(sale);
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_survives_a_new_field_and_a_deploy_that_cannot_read_it() {
    let (topic, out, folder) =
        (Topic::of([(1, "a", 1)]), MemoryTable::new("out"), tempdir().unwrap());
    finish(folder.path(), totals(sales(&topic)).write(out.sink())).await;
    topic.push(0, [(2, "a", 2)]);
    let node =
        start(folder.path(), sales(&topic).by::<Later<u8>>(|it| it.1.clone()).write(out.sink()))
            .await;
    assert_reason(&node, Stuck, &["missing field `note`", "serde(default)"]).await;
    node.stop().await;
    let corrected = sales(&topic).by::<Later<Option<u8>>>(|it| it.1.clone());
    finish(folder.path(), corrected.write(out.sink()).workers(5)).await;
    assert_eq!(out.rows::<i64>(), [1, 3]);
}

/// UF-2.
#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_that_drops_a_nested_field_has_a_warning() {
    #[derive(Default, Serialize, Deserialize)]
    struct Old {
        city: String,
    }
    #[derive(Default, Serialize, Deserialize)]
    struct New {
        #[serde(default)]
        zip: u32,
        city: String,
    }

    let (topic, folder) = (Topic::of([0; 0]), tempdir().unwrap());
    let old = || sales(&topic).by::<Later<[Old; 1]>>(|it| it.1.clone());
    let new = sales(&topic).by::<Later<[New; 1]>>(|it| it.1.clone());
    for (time, stream) in (1..).zip([old(), new, old(), old()]) {
        topic.push(0, [(time, "a", 1)]);
        let warnings = finish(folder.path(), stream).await.warnings.concat();
        assert_eq!(warnings.contains("nested field"), time == 3, "{warnings}");
        assert_eq!(warnings.contains("`zip`"), time == 3, "{warnings}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_stage_nor_a_source_is_replaced_silently() {
    let (topic, out, folder) =
        (Topic::of([(1, "a", 1)]), MemoryTable::new("out"), tempdir().unwrap());
    finish(folder.path(), totals(sales(&topic))).await;
    let node = start(folder.path(), sales(&topic).map(|sale| sale.2)).await;
    assert_reason(&node, Stuck, &["state of the kind total", "deletes that state"]).await;
    node.stream(NAME).accept().await.unwrap();
    node.stop().await;
    topic.push(0, [(2, "a", 2)]);
    finish(folder.path(), totals(sales(&topic)).write(out.sink())).await;
    assert_eq!(out.rows::<i64>(), [2]);

    let misspelled = Topic::of([0; 0]);
    finish(folder.path(), totals(sales(&topic).merge(sales(&misspelled)))).await;
    assert_eq!(finish(folder.path(), totals(sales(&topic))).await.records, 2);

    topic.0.lock().name = "other";
    let node = start(folder.path(), totals(sales(&topic))).await;
    assert_reason(&node, Stuck, &["it has read topic, which is no longer", "keeps the state"])
        .await;
    let refusal = node.stream(NAME).rewind(0, mobula_streams::Rewind::Repeat).await.unwrap_err();
    assert!(refusal.to_string().contains("would not help"), "{refusal}");
    node.stop().await;
}

/// MZ-1.
#[tokio::test(flavor = "multi_thread")]
async fn keys_outlast_the_parts_in_which_they_were_first_stored() {
    let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
    let stream = || totals(sales(&topic)).write(out.sink()).checkpoint_interval(Duration::ZERO);
    let each_key = |time| (0..2_000).map(move |key| (time, key.to_string(), 1));
    topic.push(0, each_key(0));
    let node = start(folder.path(), stream()).await;
    // After 64 checkpoints, every shard has been stored again.
    let mut last = None;
    for time in 1..=70 {
        topic.push(0, [(time, "busy", 0)]);
        last = status_when(&node, |status| status.checkpoint_at > last).await.checkpoint_at;
    }
    node.stop().await;
    topic.push(0, each_key(100));
    topic.close();
    finish(folder.path(), stream()).await;
    assert_eq!(out.rows::<i64>()[2_070..], [2; 2_000]);
}

/// The fixture has a checkpoint after 200 records, with timers and waiting events, and rounds up to 300.
#[tokio::test(flavor = "multi_thread")]
async fn a_journal_of_the_first_format_continues() {
    let record = |n: i64| {
        format!(
            r#"{{"time":{},"card":{},"shop":{},"cents":{}}}"#,
            3 * n - n % 7 * 11,
            n % 23,
            n % 5,
            n % 97
        )
    };
    let records: Vec<_> = (0..400).map(record).collect();
    let fixture = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/format-1.sqlite"));
    if std::env::var_os("MOBULA_WRITE_FIXTURE").is_some() {
        write_fixture(fixture, &records).await;
    }
    let (topic, out, folder) = (Topic::of([0; 0]), MemoryTable::new("out"), tempdir().unwrap());
    std::fs::copy(fixture, folder.path().join("journal.db")).unwrap();
    topic.0.lock().partitions[0].clone_from(&records);
    topic.0.lock().partitions[0][..200].fill("gone".into());
    let (status, expected) = (
        finish(folder.path(), bank(topic.source()).write(out.sink())).await,
        Expected::of(&[records]),
    );
    let results: Vec<Payment> = out.rows();
    assert!(results.len() > 250 && expected.results.ends_with(&results));
    assert_eq!((status.records, status.late, status.bad), (400, expected.late, expected.bad));
    assert!(!status.warnings.concat().contains("field"), "{:?}", status.warnings);
}

async fn write_fixture(file: &Path, records: &[String]) {
    let (topic, folder) = (Topic::new(1), tempdir().unwrap());
    for count in [200, 300] {
        topic.0.lock().partitions[0] = records[..count].to_vec();
        let node =
            start(folder.path(), bank(topic.source()).checkpoint_interval(Duration::MAX)).await;
        status_when(&node, |status| status.records == count as u64).await;
        if count == 300 {
            journal(folder.path()).await.backup(file).await.unwrap();
        }
        node.stop().await;
    }
}

/// SQ-2.
#[tokio::test(flavor = "multi_thread")]
async fn the_keys_of_effects_survive_a_further_stage() {
    let (topic, folder, copy) = (Topic::new(1), tempdir().unwrap(), tempdir().unwrap());
    topic.push(0, [(1, "a", 1), (2, "a", 1)]);
    let (sender, mut keys) = tokio::sync::mpsc::unbounded_channel();
    let stream = |source: Stream<Sale>| {
        let sender = sender.clone();
        let sink = Sink::call(move |effects: Vec<Effect<i64>>| {
            effects.iter().for_each(|effect| sender.send(effect.key()).unwrap());
            async { Ok(()) }
        });
        let twice = source.by::<Total>(|it| it.1.clone()).flat_map(|sum| [sum, sum]);
        twice.write(sink).checkpoint_interval(Duration::MAX)
    };
    let node = start(folder.path(), stream(sales(&topic).into())).await;
    let first = [keys.recv().await, keys.recv().await];
    // The copy has the round, but no checkpoint.
    journal(folder.path()).await.backup(copy.path().join("journal.db")).await.unwrap();
    node.stop().await;
    let node = start(copy.path(), stream(sales(&topic).by::<Relay>(|it| it.1.clone()))).await;
    assert_eq!([keys.recv().await, keys.recv().await], first);
    assert_ne!(first[0], first[1]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_is_created_again_has_other_keys_for_its_effects() {
    let (topic, (sender, keys)) = (Topic::of([(1, "a", 1)]), std::sync::mpsc::channel());
    for sender in [sender.clone(), sender] {
        let sink = Sink::call(move |effects: Vec<Effect<i64>>| {
            sender.send(effects[0].key()).unwrap();
            async { Ok(()) }
        });
        finish(tempdir().unwrap().path(), totals(sales(&topic)).write(sink)).await;
    }
    assert_ne!(keys.recv().unwrap(), keys.recv().unwrap());
}
