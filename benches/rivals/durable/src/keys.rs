//! Keyed actors with their state in the journal.

use std::env::current_exe;
use std::process::Command;
use std::time::Duration;

use mobula_durable::{Durable, DurableBuilder, Journal};
use mobula_keyed::{KeyedBuilder, KeyedNode, KeyedOptions, KeyedStatus};
use mobula_node::Node;
use rivals_harness::{Outcome, Sample, Unit, samples_of};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::load::{EVENT_BYTES, Load};

const FEW_SLEEPERS: i64 = 200_000;
const MANY_SLEEPERS: i64 = 2_000_000;

/// Its checkpoint is as large as an event of the entities.
#[derive(Default, Serialize, Deserialize)]
struct Note {
    text: String,
    writes: i64,
}

#[mobula_macros::actor(kind = "rivals.note")]
impl Note {
    fn new(_key: String) -> Self {
        Self::default()
    }

    #[stored]
    pub fn write(&mut self, text: String) -> i64 {
        self.text = text;
        self.writes += 1;
        self.writes
    }
}

pub(crate) async fn commits(location: &str) -> Outcome<Sample> {
    let node = start(location).await?;
    Load::Busy.measure(move |key, count| write(node.clone(), key, count)).await
}

/// Runs [`print_memory`] in a new process, to which no earlier round has left any memory.
pub(crate) fn sleepers(file: &str) -> Outcome<Vec<Sample>> {
    let mut program = Command::new(current_exe()?);
    program.args(["--sleepers-in", file]);
    samples_of(program)
}

pub(crate) async fn print_memory(file: &str) -> Outcome<()> {
    let node = start(file).await?;
    let alone = Some(memory_after(&node, 0, FEW_SLEEPERS).await?);
    let bytes = memory_after(&node, FEW_SLEEPERS, MANY_SLEEPERS).await?;
    println!("{}", serde_json::to_string(&[Sample { alone, ..Sample::new(bytes, Unit::Bytes) }])?);
    Ok(())
}

/// Writes to the keys from `first` up to `end`, and returns the resident memory once all of them sleep.
async fn memory_after(node: &Node, first: i64, end: i64) -> Outcome<f64> {
    const WAVE: i64 = 1_000;
    const REST: Duration = Duration::from_secs(5);
    for first in (first..end).step_by(WAVE as usize) {
        let wave = JoinSet::from_iter((first..first + WAVE).map(|key| write(node.clone(), key, 0)));
        wave.join_all().await.into_iter().collect::<Outcome<()>>()?;
    }
    until(node, |status| status.running == 0).await;
    sleep(REST).await;
    let bytes = mobula_platform::usage::sample().resident_bytes(std::process::id().try_into()?);
    Ok(bytes.ok_or("the memory of this process is unknown")? as f64)
}

async fn start(location: &str) -> Outcome<Node> {
    let options = KeyedOptions::new().journal(true).idle(Duration::from_secs(1));
    let durable = Durable::new(Journal::open(location).await?);
    let node = Node::builder().durable(durable).host_keyed_with::<Note>(options).start().await?;
    until(&node, |status| status.is_in_journal).await;
    Ok(node)
}

async fn until(node: &Node, holds: fn(KeyedStatus) -> bool) {
    while !node.keyed_status::<Note>().is_some_and(holds) {
        sleep(Duration::from_millis(100)).await;
    }
}

async fn write(node: Node, key: i64, earlier: i64) -> Outcome<()> {
    let note = node.keyed::<Note>(key.to_string());
    let call = note.write("x".repeat(EVENT_BYTES)).timeout(Duration::from_secs(60));
    assert_eq!(call.await?, earlier + 1);
    Ok(())
}
