//! Runs a sink: delivers its stored effects, in order for each entity that has emitted them.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use mobula_actors::{Fault, Wire, protocol};
use mobula_keyed::sharding::Inbox;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::{Effect, Source};
use crate::codec::Name;
use crate::error::catch_panic;
use crate::host::Behaviour;
use crate::journal::ONE_MORE_ATTEMPT;
use crate::run::{Halt, Run, Stored};
use crate::status::Condition;
use crate::time::backoff;

/// How long a sink stays active without an effect.
const IDLE: Duration = Duration::from_secs(10);
/// How long the delivery of one effect may take.
pub(crate) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a sink that still has work stores its progress and looks for further effects.
const READ_INTERVAL: Duration = Duration::from_millis(100);

/// A sink receives only stored messages.
#[derive(Serialize, Deserialize)]
pub(crate) enum NoMessage {}
protocol!(NoMessage = "mobula.sink/1", cold);

type Deliver<T> = Arc<dyn Fn(Effect<T>) -> BoxFuture<'static, Result<(), Fault>> + Send + Sync>;

pub(crate) struct Sink<T> {
    pub(crate) deliver: Deliver<T>,
    pub(crate) concurrency: usize,
}

impl<T: Wire> Behaviour for Sink<T> {
    type Msg = NoMessage;

    fn serve<'a>(
        &'a self,
        run: &'a mut Run,
        inbox: &'a Inbox<NoMessage>,
    ) -> BoxFuture<'a, Result<(), Halt>> {
        let (waiting, attempts, running, failing) = Default::default();
        let read_at = Instant::now();
        Box::pin(
            Active { sink: self, run, waiting, attempts, running, failing, read_at }.serve(inbox),
        )
    }
}

/// Effects in the same lane are delivered one after the other. An effect without a lane waits for all
/// earlier effects, and all later ones wait for it.
type Lane = Option<Name>;

struct Active<'a, T> {
    sink: &'a Sink<T>,
    run: &'a mut Run,
    /// The oldest stored effects that are not being delivered.
    waiting: VecDeque<(Stored, Lane)>,
    attempts: JoinSet<(Stored, Result<(), Fault>)>,
    /// The lanes of the attempts, by the id of their effect.
    running: HashMap<i64, Lane>,
    failing: HashMap<i64, Failure>,
    read_at: Instant,
}

struct Failure {
    count: u32,
    retry_at: Instant,
}

impl<T: Wire> Active<'_, T> {
    async fn serve(mut self, inbox: &Inbox<NoMessage>) -> Result<(), Halt> {
        let mut is_outdated = true;
        while !inbox.is_evicted() {
            self.begin_attempts();
            let next_read = self.next_read(is_outdated);
            tokio::select! {
                biased;
                () = sleep_until(next_read.unwrap_or(self.read_at + IDLE)), if next_read.is_some() || self.is_empty() => {
                    if next_read.is_none() {
                        break;
                    }
                    self.read().await?;
                    is_outdated = false;
                }
                Some(Ok((effect, result))) = self.attempts.join_next() => {
                    self.conclude(effect, result);
                    is_outdated = true;
                }
                _ = inbox.next() => is_outdated = true,
            }
        }
        while let Some(Ok((effect, result))) = self.attempts.join_next().await {
            self.conclude(effect, result);
        }
        self.run.flush().await;
        Ok(())
    }

    fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.running.is_empty()
    }

    /// A retry follows a read, because an operator may have skipped its effect.
    fn next_read(&self, is_outdated: bool) -> Option<Instant> {
        let pause = if self.is_empty() { Duration::ZERO } else { READ_INTERVAL };
        let retries = self.failing.values().map(|failure| failure.retry_at);
        let retries = retries.filter(|retry_at| *retry_at > self.read_at);
        retries.chain(is_outdated.then(|| self.read_at + pause)).min()
    }

    /// Stores what has been delivered, and loads the oldest effects that remain.
    async fn read(&mut self) -> Result<(), Halt> {
        self.run.flush().await;
        let effects = self.run.messages().await?;
        self.read_at = Instant::now();
        self.failing.retain(|id, _| effects.iter().any(|effect| effect.id == *id));
        if self.failing.is_empty() {
            self.run.set_condition(Condition::IDLE);
            self.run.flush().await;
        }
        let waiting = effects.into_iter().filter(|effect| !self.running.contains_key(&effect.id));
        self.waiting = waiting
            .map(|effect| {
                let lane = self.lane(&effect);
                (effect, lane)
            })
            .collect();
        Ok(())
    }

    fn lane(&self, effect: &Stored) -> Lane {
        if self.sink.concurrency == 1 {
            return None;
        }
        self.run.open(effect).ok().map(|Source { source }| source)
    }

    fn begin_attempts(&mut self) {
        let mut occupied: HashSet<Lane> = self.running.values().cloned().collect();
        let mut index = 0;
        while self.running.len() < self.sink.concurrency
            && !occupied.contains(&None)
            && let Some((effect, lane)) = self.waiting.get(index)
        {
            let is_next =
                if lane.is_some() { !occupied.contains(lane) } else { occupied.is_empty() };
            let is_due = self.failing.get(&effect.id).is_none_or(|it| it.retry_at <= self.read_at);
            occupied.insert(lane.clone());
            if is_next
                && is_due
                && let Some((effect, lane)) = self.waiting.remove(index)
            {
                self.begin(effect, lane);
            } else {
                index += 1;
            }
        }
    }

    fn begin(&mut self, stored: Stored, lane: Lane) {
        let (deliver, context) = (self.sink.deliver.clone(), self.run.runtime.context.clone());
        let effect = self.run.open(&stored).map(|effect| Effect { context, ..effect });
        self.running.insert(stored.id, lane);
        self.attempts.spawn(async move {
            let result = match effect {
                Ok(effect) => attempt(&deliver, effect).await,
                Err(error) => Err(Fault::permanent(error.to_string())),
            };
            (stored, result)
        });
    }

    fn conclude(&mut self, effect: Stored, result: Result<(), Fault>) {
        let lane = self.running.remove(&effect.id).flatten();
        let failures = self.failing.remove(&effect.id).map_or(0, |failure| failure.count);
        match result {
            Ok(()) => self.run.consume(&effect),
            Err(fault) if fault.is_permanent() || effect.due_at == ONE_MORE_ATTEMPT => {
                self.run.set_aside(&effect, &fault.to_string());
            }
            Err(fault) => {
                self.run.mark_failing(&effect, &fault.to_string());
                let retry_at = Instant::now() + backoff(failures);
                self.failing.insert(effect.id, Failure { count: failures + 1, retry_at });
                self.waiting.push_front((effect, lane));
            }
        }
    }
}

async fn attempt<T>(deliver: &Deliver<T>, effect: Effect<T>) -> Result<(), Fault> {
    let delivered = timeout(DELIVERY_TIMEOUT, catch_panic(async { deliver(effect).await })).await;
    let late = |_| Fault::new(format!("no result within {DELIVERY_TIMEOUT:?}"));
    delivered.map_err(late)?.map_err(Fault::new)?
}
