//! How the actors of a stream end when it starts again.

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::Exit;
use mobula_actors::id::{ActorId, Epoch};
use mobula_actors::observe::{KindProbe, Probe};
use mobula_node::extension::engine;
use mobula_node::testing::eventually;
use mobula_streams::{Rewind, StreamState, StreamsNode};
use parking_lot::Mutex;

use crate::memory::{MemoryTable, Topic};
use crate::support::{NAME, sales, start, status_when, totals};

/// The exits of the actors of streams.
#[derive(Clone, Default)]
struct Exits(Arc<Mutex<Vec<Exit>>>);

impl Probe for Exits {
    fn kind(&self, kind: &'static str) -> Option<Arc<dyn KindProbe>> {
        kind.contains("Stream").then(|| Arc::new(self.clone()) as _)
    }

    fn named(&self, _: ActorId, _: &str) {}
}

impl KindProbe for Exits {
    fn run_began(&self, _: ActorId, _: Epoch) {}

    fn run_ended(&self, _: ActorId, _: &[String], exit: &Exit) {
        self.0.lock().push(exit.clone());
    }

    fn is_timing(&self) -> bool {
        false
    }

    fn turn_ended(&self, _: ActorId, _: u64, _: Option<Duration>) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn a_planned_restart_is_no_failure_of_an_actor() {
    // Without partitions, the stream starts no actor before the probe is there.
    let (topic, out, folder) =
        (Topic::new(0), MemoryTable::new("out"), tempfile::tempdir().unwrap());
    let node = start(folder.path(), totals(sales(&topic)).write(out.sink()).workers(1)).await;
    status_when(&node, |status| status.state == StreamState::Stuck).await;
    let exits = Exits::default();
    engine(&node).set_probe(Arc::new(exits.clone()));
    topic.0.lock().partitions.push(Vec::new());
    topic.push(0, [(0, "a", 1), (1, "a", 2)]);
    node.stream(NAME).retry().await.unwrap();
    out.at_least::<i64>(1).await;

    node.stream(NAME).rewind(0, Rewind::Repeat).await.unwrap();
    // These are the reader, the worker, the writer and their site.
    eventually(async || exits.0.lock().len() >= 4).await;
    let ended = exits.0.lock().clone();
    assert!(!ended.iter().any(Exit::is_abnormal), "{ended:?}");
    node.stop().await;
}
