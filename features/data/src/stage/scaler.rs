//! Replaces lost replicas, and gives room to the pool with the longest queue in seconds.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, try_join_all};
use futures::stream::{FuturesUnordered, StreamExt};
use mobula_actors::SpawnError;
use mobula_supervision::TreeError;

use super::pool::Pool;
use crate::control::Control;
use crate::error::Result;

const INTERVAL: Duration = Duration::from_millis(20);
/// The pause of a pool after a failed start, which grows with each further one.
const PAUSE: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A pool without replicas ends the job after this many actors have failed in their `start`.
const FAILED_STARTS_MAX: u32 = 5;
/// A pool gives up a replica to one whose queue is this many times as long.
const IMBALANCE: f64 = 4.0;

pub(super) async fn start(pools: Vec<Arc<Pool>>, control: Control) -> Result<()> {
    try_join_all(pools.iter().map(|pool| start_first_replica(pool))).await?;
    let scaler = Scaler {
        pools: pools.into_iter().map(Scaled::new).collect(),
        starts: FuturesUnordered::new(),
    };
    tokio::spawn(async move {
        if let Ok(Err(error)) = control.guard(scaler.run()).await {
            control.fail(error);
        }
    });
    Ok(())
}

/// A stage that cannot start ends the job at once, unless its node was to blame.
async fn start_first_replica(pool: &Pool) -> Result<()> {
    for _ in 1..FAILED_STARTS_MAX {
        match pool.grow().await {
            Err(error) if has_lost_node(&error) => tokio::time::sleep(PAUSE).await,
            started => return started.map_err(|error| pool.error(error)),
        }
    }
    pool.grow().await.map_err(|error| pool.error(error))
}

struct Scaler {
    pools: Vec<Scaled>,
    starts: FuturesUnordered<BoxFuture<'static, (usize, Result<(), TreeError>)>>,
}

struct Scaled {
    pool: Arc<Pool>,
    starting: usize,
    /// A moving average of how long the replicas need for the batches that wait.
    queue_s: f64,
    failures: u32,
    paused_until: Instant,
    last_served: Instant,
}

impl Scaler {
    async fn run(mut self) -> Result<()> {
        while !self.pools.is_empty() {
            tokio::select! {
                Some((index, started)) = self.starts.next() => self.started(index, started)?,
                () = tokio::time::sleep(INTERVAL) => self.scale(),
            }
        }
        Ok(())
    }

    fn scale(&mut self) {
        self.pools.iter_mut().for_each(Scaled::measure);
        let wanting = self.pools.iter().enumerate().filter(|(_, pool)| pool.wants_replica());
        if let Some((index, _)) = wanting.max_by(|a, b| a.1.urgency().total_cmp(&b.1.urgency())) {
            self.grow(index, None);
        }
    }

    fn grow(&mut self, index: usize, donor: Option<Arc<Pool>>) {
        let pool = self.pools[index].pool.clone();
        self.pools[index].starting += 1;
        self.starts.push(Box::pin(async move {
            if let Some(donor) = donor {
                donor.shrink().await;
            }
            (index, pool.grow().await)
        }));
    }

    fn started(&mut self, index: usize, result: Result<(), TreeError>) -> Result<()> {
        self.pools[index].starting -= 1;
        let Err(error) = result else {
            self.pools[index].failures = 0;
            return Ok(());
        };
        self.pools[index].failed(&error)?;
        if is_full(&error) && self.pools[index].starting == 0 {
            self.rebalance(index);
        }
        Ok(())
    }

    fn rebalance(&mut self, index: usize) {
        let urgency = self.pools[index].urgency();
        let donors =
            self.pools.iter_mut().filter(|it| it.has_spare() && it.queue_s * IMBALANCE < urgency);
        if let Some(donor) = donors.min_by(|a, b| a.queue_s.total_cmp(&b.queue_s)) {
            donor.paused_until = Instant::now() + PAUSE_MAX;
            let donor = donor.pool.clone();
            self.grow(index, Some(donor));
        }
    }
}

impl Scaled {
    fn new(pool: Arc<Pool>) -> Self {
        let now = Instant::now();
        Self { pool, starting: 0, queue_s: 0.0, failures: 0, paused_until: now, last_served: now }
    }

    fn measure(&mut self) {
        let load = self.pool.load();
        let queue_s = load.waiting as f64 * load.call_s / load.replicas.max(1) as f64;
        self.queue_s += (queue_s - self.queue_s) / 16.0;
        if load.replicas > 0 {
            self.last_served = Instant::now();
        }
    }

    fn wants_replica(&self) -> bool {
        let (load, range) = (self.pool.load(), &self.pool.spec.replicas);
        let planned = load.replicas + self.starting;
        // A pool at most doubles at a time.
        let has_backlog = self.starting < load.waiting.min(load.replicas) && planned < *range.end();
        let is_paused = Instant::now() < self.paused_until
            && (planned > 0 || self.last_served.elapsed() > PAUSE);
        !is_paused && (planned < *range.start() || has_backlog)
    }

    fn urgency(&self) -> f64 {
        let is_short = self.pool.load().replicas < *self.pool.spec.replicas.start();
        if is_short { f64::INFINITY } else { self.queue_s }
    }

    fn has_spare(&self) -> bool {
        self.pool.load().replicas > *self.pool.spec.replicas.start()
    }

    /// Fails if the pool has no replica and cannot expect one.
    fn failed(&mut self, error: &TreeError) -> Result<()> {
        self.failures += 1;
        self.paused_until = Instant::now() + PAUSE_MAX.min(PAUSE * self.failures);
        let is_hopeless = match error {
            _ if is_full(error) || has_lost_node(error) => {
                self.last_served.elapsed() > self.pool.spec.timeout
            }
            _ => {
                tracing::warn!(target: "mobula::data", "{}", self.pool.error(error));
                self.failures >= FAILED_STARTS_MAX
            }
        };
        let is_empty = self.pool.load().replicas + self.starting == 0;
        if is_hopeless && is_empty { Err(self.pool.error(error)) } else { Ok(()) }
    }
}

fn has_lost_node(error: &TreeError) -> bool {
    match error {
        TreeError::Start(SpawnError::Start(exit)) => exit.is_infrastructure(),
        error => matches!(error, TreeError::Start(SpawnError::Node(_))),
    }
}

/// For an actor that must stay on this node, a lack of room is reported as a refusal.
fn is_full(error: &TreeError) -> bool {
    matches!(error, TreeError::Start(SpawnError::NoCapacity(_) | SpawnError::Refused(_)))
}
