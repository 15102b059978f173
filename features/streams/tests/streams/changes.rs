//! A stream under load, through the joins, drains, deploys, rollbacks and failures that a seed gives.
//! `MOBULA_SEEDS=0..50` runs more of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use mobula_durable::{Durable, DurableBuilder, Journal};
use mobula_node::testing::{Cluster, Program, Schedule, eventually};
use mobula_streams::{Effect, Sink, StreamState, Streams, StreamsBuilder, StreamsNode};
use parking_lot::Mutex;
use test_support::Postgres;

use crate::bank::{Expected, Payment, bank, records};
use crate::memory::{MemoryTable, Topic};
use crate::support::NAME;

/// The seeds mostly wait, so several run together.
const SEEDS_AT_A_TIME: usize = 4;
const RECORDS_PER_STEP: usize = 150;

#[tokio::test(flavor = "multi_thread")]
async fn each_result_comes_once_and_under_one_key_through_changes_of_the_cluster() {
    let Some(server) = Postgres::for_test() else { return };
    let runs = stream::iter(Schedule::seeds(0..1));
    runs.for_each_concurrent(SEEDS_AT_A_TIME, |seed| run(seed, server.database())).await;
}

/// Odd seeds have failures.
async fn run(seed: u64, database: String) {
    let schedule =
        if seed % 2 == 1 { Schedule::with_failures(seed) } else { Schedule::planned(seed) };
    let count = RECORDS_PER_STEP * schedule.steps().count();
    let all: Vec<_> = (0..3).map(|partition| records(3 * seed + partition, count)).collect();
    let (topic, out, effects) =
        (Topic::new(3), MemoryTable::new("out"), Arc::new(Mutex::new(Vec::new())));
    // A program cannot wait for its journal, so each step prepares one for the node that it may add.
    let journals = Arc::new(Mutex::new(Vec::new()));
    let prepare = async || {
        if journals.lock().is_empty() {
            let journal = Journal::open(&database).await.unwrap();
            journals.lock().push(journal);
        }
    };
    let program = |is_new: bool| {
        let (topic, out, effects, journals) =
            (topic.clone(), out.clone(), effects.clone(), journals.clone());
        Program::new(move |builder| {
            let effects = effects.clone();
            let function = Sink::call(move |more: Vec<Effect<Payment>>| {
                effects.lock().extend(more);
                async { Ok(()) }
            });
            let results = bank(topic.source()).write(out.sink());
            let results = if is_new { results.flat_map(Some) } else { results };
            let durable = Durable::new(journals.lock().pop().unwrap());
            builder.durable(durable).streams(Streams::new().stream(NAME, results.write(function)))
        })
    };
    let (cluster, old, new) = (Cluster::new(), program(false), program(true));
    for _ in 0..3 {
        prepare().await;
        cluster.add(&old).await;
    }
    for (number, step) in schedule.steps().enumerate() {
        prepare().await;
        let load = async {
            for end in (1..=RECORDS_PER_STEP).map(|it| number * RECORDS_PER_STEP + it).step_by(10) {
                topic.0.lock().partitions = all.iter().map(|it| it[..end].to_vec()).collect();
                // This is the pace of the load.
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::join!(load, cluster.apply(step, &old, &new));
    }
    topic.0.lock().partitions.clone_from(&all);
    topic.close();
    let stream = cluster.nodes()[0].stream(NAME);
    eventually(async || match stream.status().await {
        Ok(status) if status.state == StreamState::Finished => Ok(()),
        other => Err(format!("seed {seed}: {other:?}")),
    })
    .await;

    let (expected, mut by_key, mut firsts) = (Expected::of(&all), BTreeMap::new(), Vec::new());
    expected.check(&out.rows());
    for effect in effects.lock().iter() {
        match by_key.insert(effect.key(), effect.value.clone()) {
            Some(earlier) => assert_eq!(earlier, effect.value, "seed {seed}"),
            None => firsts.push(effect.value.clone()),
        }
    }
    expected.check(&firsts);
}
