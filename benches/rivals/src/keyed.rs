//! Calls to an actor for each key, which starts with its first message. Mobula's keyed actors stand
//! beside a map of tokio's tasks, which neither encodes messages nor takes checkpoints.

use std::collections::HashMap;
use std::sync::{Arc, RwLock};
use std::time::Instant;

use mobula::prelude::*;
use rivals_harness::{Outcome, Sample, Unit};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use crate::bench::Scale;
use crate::side::{Who, a_worker_per_core};

/// The same number is in `rivals.erl`.
const CALLERS: u64 = 64;

/// Measures one side. Erlang measures in its own virtual machine, and the others have no such actors.
pub(crate) fn measure(who: Who, scale: Scale) -> Outcome<Vec<Sample>> {
    a_worker_per_core()?.block_on(async {
        Ok(match who {
            Who::Mobula => {
                vec![calls(Node::builder().host_keyed::<Counter>().start().await?, &scale).await?]
            }
            Who::Tokio => vec![calls(TaskMap::default(), &scale).await?],
            _ => Vec::new(),
        })
    })
}

/// A counter for each key.
trait Counters: Clone + Send + Sync + 'static {
    /// Finds or starts the counter, and returns how many calls it has had.
    fn add(&self, key: &str) -> impl Future<Output = Outcome<u64>> + Send;
}

#[derive(Serialize, Deserialize)]
struct Counter(u64);

// The rivals store nothing.
#[mobula::actor(kind = "rivals.counter", periodic_checkpoints)]
impl Counter {
    fn new(_key: String) -> Self {
        Self(0)
    }

    pub(crate) fn add(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

impl Counters for Node {
    async fn add(&self, key: &str) -> Outcome<u64> {
        Ok(self.keyed::<Counter>(key).add().await?)
    }
}

type Mailbox = mpsc::UnboundedSender<oneshot::Sender<u64>>;

#[derive(Clone, Default)]
struct TaskMap(Arc<RwLock<HashMap<String, Mailbox>>>);

impl TaskMap {
    fn find_or_start(&self, key: &str) -> Option<Mailbox> {
        if let Some(mailbox) = self.0.read().ok()?.get(key) {
            return Some(mailbox.clone());
        }
        Some(self.0.write().ok()?.entry(key.to_owned()).or_insert_with(start_task).clone())
    }
}

impl Counters for TaskMap {
    async fn add(&self, key: &str) -> Outcome<u64> {
        let (reply, answer) = oneshot::channel();
        self.find_or_start(key).ok_or("a caller has panicked")?.send(reply)?;
        Ok(answer.await?)
    }
}

fn start_task() -> Mailbox {
    let (sender, mut mailbox): (Mailbox, _) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut count = 0;
        while let Some(reply) = mailbox.recv().await {
            count += 1;
            // The caller waits for its answer.
            let _ = reply.send(count);
        }
    });
    sender
}

/// The first pass over the keys starts the actors, and is not measured.
async fn calls(counters: impl Counters, scale: &Scale) -> Outcome<Sample> {
    let keys_each = scale.growth_active.div_ceil(CALLERS);
    let passes = scale.calls.div_ceil(keys_each * CALLERS);
    pass_over_keys(&counters, keys_each, 1, 1).await?;
    let clock = Instant::now();
    pass_over_keys(&counters, keys_each, 2, passes).await?;
    let calls = (passes * keys_each * CALLERS) as f64;
    Ok(Sample::new(calls / clock.elapsed().as_secs_f64(), Unit::CallsPerSecond))
}

/// Each caller has keys of its own, and so knows the count that they must answer, beginning with `first`.
async fn pass_over_keys(
    counters: &impl Counters,
    keys_each: u64,
    first: u64,
    passes: u64,
) -> Outcome<()> {
    let mut callers = JoinSet::new();
    for caller in 0..CALLERS {
        let counters = counters.clone();
        let keys: Vec<String> = (0..keys_each).map(|key| format!("key-{caller}-{key}")).collect();
        callers.spawn(async move {
            for count in first..first + passes {
                for key in &keys {
                    if counters.add(key).await? != count {
                        return Err(format!("{key} has lost its count").into());
                    }
                }
            }
            Ok(())
        });
    }
    callers.join_all().await.into_iter().collect()
}
