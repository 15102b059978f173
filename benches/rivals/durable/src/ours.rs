//! Mobula's side.

use std::time::{Duration, Instant};

use mobula_actors::{Fault, Reply, protocol};
use mobula_durable::{
    Durable, DurableBuilder, DurableNode, DurableStatus, Entity, Flow, Journal, Status, Tx,
    Workflow,
};
use mobula_node::{Extension, Node};
use rivals_harness::{Outcome, Sample, Unit, median};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::load::{EVENT_BYTES, Load, STEPS};

const ENTITIES: i64 = 1_000_000;
const INTERRUPTED: i64 = 10_000;

#[derive(Serialize, Deserialize)]
struct Append(String, Reply<i64>);
protocol!(Append = "rivals.append/1");

#[derive(Default, Serialize, Deserialize)]
struct Log(i64);

impl Entity for Log {
    const KIND: &'static str = "rivals.log";
    const IDLE: Duration = Duration::from_secs(1);
    type Msg = Append;
    type Event = String;

    fn apply(&mut self, _: String) {
        self.0 += 1;
    }

    async fn handle(&self, Append(text, reply): Append, tx: &mut Tx<Self>) -> Result<(), Fault> {
        tx.persist(text);
        tx.reply(reply, self.0);
        Ok(())
    }
}

/// Counts in steps. If the input says so, it has a single step whose first attempt hangs.
struct Count;

impl Workflow for Count {
    const KIND: &'static str = "rivals.count/1";
    type Input = bool;
    type Output = u32;

    async fn run(flow: &mut Flow, hangs: bool) -> Result<u32, Fault> {
        let mut count = 0;
        for _ in 0..if hangs { 1 } else { STEPS } {
            let step = flow.step("add", move |run| async move {
                if hangs && run.attempt() == 1 {
                    std::future::pending().await
                } else {
                    Ok(count + 1)
                }
            });
            count = step.await?;
        }
        Ok(count)
    }
}

pub(crate) async fn commits(location: &str, load: Load) -> Outcome<Sample> {
    let node = start(location).await?;
    load.measure(move |key, count| append(node.clone(), key, count)).await
}

pub(crate) async fn steps(location: &str) -> Outcome<Sample> {
    let node = start(location).await?;
    Load::Workflows
        .measure(move |caller, count| {
            let workflow = node.workflow::<Count>(format!("{caller}-{count}"));
            async move {
                assert_eq!(workflow.start(false).await?.result().await?, STEPS);
                Ok(())
            }
        })
        .await
}

pub(crate) async fn restart(file: &str) -> Outcome<Vec<Sample>> {
    populate(start(file).await?).await?;
    let began = Instant::now();
    let (node, journal) = (start(file).await?, Journal::open(file).await?);
    append(node.clone(), 0, 1).await?;
    eprintln!("first answer {:?} after the restart began", began.elapsed());
    while journal.overview(0).await?.counts.get(&Status::Completed) != Some(&INTERRUPTED) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let recovered = Sample::new(began.elapsed().as_secs_f64() * 1e3, Unit::Milliseconds);
    let mut micros = Vec::new();
    for key in (1..ENTITIES).step_by(997) {
        let sent = Instant::now();
        append(node.clone(), key, 1).await?;
        micros.push(sent.elapsed().as_secs_f64() * 1e6);
    }
    report_idle(&node).await?;
    Ok(vec![recovered, Sample::new(median(&mut micros), Unit::Microseconds)])
}

/// Lets the node come to rest, and then counts what it does.
async fn report_idle(node: &Node) -> Outcome<()> {
    const WINDOW: Duration = Duration::from_secs(10);
    let durable = node.extension::<Durable>().ok_or("the node has no journal")?;
    tokio::time::sleep(WINDOW).await;
    let before = durable.status().await.requests;
    tokio::time::sleep(WINDOW).await;
    let DurableStatus { active, requests, .. } = durable.status().await;
    eprintln!("idle for {WINDOW:?}: {} queries, {active} actors in memory", requests - before);
    Ok(())
}

/// Ends the node without a shutdown.
async fn populate(node: Node) -> Outcome<()> {
    const WAVE: i64 = 1_000;
    for first in (0..ENTITIES).step_by(WAVE as usize) {
        let wave =
            JoinSet::from_iter((first..first + WAVE).map(|key| append(node.clone(), key, 0)));
        wave.join_all().await.into_iter().collect::<Outcome<()>>()?;
    }
    let starts = JoinSet::from_iter(
        (0..INTERRUPTED).map(|id| node.workflow::<Count>(id.to_string()).start(true)),
    );
    Ok(starts.join_all().await.into_iter().try_for_each(|started| started.map(drop))?)
}

async fn start(location: &str) -> Outcome<Node> {
    let durable = Durable::new(Journal::open(location).await?).entity::<Log>().workflow::<Count>();
    Ok(Node::builder().durable(durable).start().await?)
}

async fn append(node: Node, key: i64, earlier: i64) -> Outcome<()> {
    let call =
        node.entity::<Log>(key.to_string()).call(|reply| Append("x".repeat(EVENT_BYTES), reply));
    assert_eq!(call.timeout(Duration::from_secs(60)).await?, earlier);
    Ok(())
}
