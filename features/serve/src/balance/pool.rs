//! The queue in front of the replicas of one version, and the permits that it hands out.
//!
//! [`Queue`] makes the decisions. This module adds the lock, the clock and two guards: `Waiting` for a
//! place in the queue, and [`Permit`] for a place in a replica.
//!
//! - **BP-1** A request that is dropped gives its place back, whether it waits or has been granted a
//!   replica. Grants are sent and withdrawn under one lock, so none is lost in between.
//! - **BP-2** If the service has a health check, a replica that has let a request time out, or has
//!   refused one, gets no further requests until a check of it has ended.

mod queue;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use axum::http::StatusCode;
use mobula_actors::id::ActorId;
use mobula_actors::{ActorRef, DEADLINE_MAX, SpawnBoxed, Why};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use self::queue::{Admission, Grant, Queue, QueuePlace};
pub(crate) use self::queue::{Outcome, Ticket};
use crate::balance::health::HealthCheck;
use crate::balance::releases::Release;
use crate::balance::replicas::Health;
use crate::balance::status::{Meters, VersionStatus};
use crate::balance::traffic::{Traffic, TrafficSummary};
use crate::error::RequestError;

pub(crate) struct Pool<M> {
    pub(crate) health_check: OnceLock<HealthCheck<M>>,
    pub(crate) meters: Meters,
    /// Whether its requests can go to another pool, and so do not wait while it has no replica.
    has_fallback: bool,
    queue: Mutex<Queue<M>>,
    traffic: Mutex<Traffic>,
}

impl<M: Send + 'static> Pool<M> {
    pub(crate) fn new(service: &str, version: &'static str) -> Self {
        Self {
            health_check: OnceLock::new(),
            meters: Meters::new(service, version),
            has_fallback: false,
            queue: Mutex::new(Queue::new()),
            traffic: Mutex::default(),
        }
    }

    pub(crate) fn with_fallback(self) -> Self {
        Self { has_fallback: true, ..self }
    }

    /// Waits for room in a replica. Dropping the future withdraws the request.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        ticket: Ticket,
    ) -> Result<Permit<M>, RequestError> {
        let admission = self.queue.lock().admit(ticket, Instant::now())?;
        let grant = match admission {
            Admission::Granted(grant) => grant,
            Admission::Queued { place, receiver, until } => {
                let waiting = Waiting { pool: self, place, receiver, outcome: Outcome::Cancelled };
                // Most requests do not wait, and their futures should stay small.
                Box::pin(waiting.granted(until)).await?
            }
        };
        Ok(Permit { pool: self.clone(), grant, outcome: Outcome::Cancelled, is_held: false })
    }

    pub(crate) fn open(&self, concurrency: usize, waiting_max: usize) {
        self.queue.lock().open(concurrency, waiting_max);
    }

    /// Refuses waiting and further requests.
    pub(crate) fn close(&self) {
        self.queue.lock().close();
    }

    pub(crate) fn is_open(&self) -> bool {
        self.queue.lock().is_open
    }

    /// Sets the replicas, each with its open requests from other nodes.
    pub(crate) fn set_replicas(&self, replicas: Vec<(ActorRef<M>, usize)>) {
        let mut queue = self.queue.lock();
        if self.has_fallback && replicas.is_empty() {
            queue.reject_waiting();
        }
        queue.replicas.set(replicas);
        queue.dispatch(Instant::now());
    }

    /// Returns the replicas that take requests.
    pub(crate) fn actors(&self) -> Vec<ActorRef<M>> {
        self.queue.lock().replicas.actors().cloned().collect()
    }

    /// Returns the replicas that are or may be in use, each with its open requests.
    pub(crate) fn in_use(&self) -> Vec<(ActorId, usize)> {
        self.queue.lock().replicas.open().collect()
    }

    /// Whether a replica takes requests, or still has some from this node.
    pub(crate) fn knows(&self, replica: ActorId) -> bool {
        self.queue.lock().replicas.get(replica).is_some()
    }

    #[cfg(feature = "proxy")]
    pub(crate) fn is_retired(&self, replica: ActorId) -> bool {
        self.queue.lock().replicas.get(replica).is_none_or(|replica| replica.is_retired)
    }

    pub(crate) fn status(&self) -> VersionStatus {
        self.queue.lock().status()
    }

    pub(crate) fn traffic(&self) -> TrafficSummary {
        self.traffic.lock().summary(Instant::now())
    }

    pub(crate) fn releases(&self) -> Vec<Release> {
        self.queue.lock().replicas.counted_releases().to_vec()
    }

    pub(super) fn without_release(&self) -> Vec<ActorRef<M>> {
        self.queue.lock().replicas.without_release().cloned().collect()
    }

    pub(super) fn set_release(&self, replica: ActorId, release: &str) {
        let replicas = &mut self.queue.lock().replicas;
        let position = Release::find(&mut replicas.releases, release);
        replicas.get(replica).into_iter().for_each(|replica| replica.release = Some(position));
    }

    /// Notes the status that a replica has answered with. The errors of clients do not count.
    pub(crate) fn note_answer(&self, replica: ActorId, status: StatusCode) {
        if status.is_server_error() {
            let mut queue = self.queue.lock();
            queue.totals.errors += 1;
            queue.replicas.release_of(replica).into_iter().for_each(|it| it.errors += 1);
            drop(queue);
            self.traffic.lock().add_error_answer(Instant::now());
        }
    }

    /// Ends a scaling interval. Returns how many requests should run at a time to keep up.
    pub(crate) fn measure(&self) -> f64 {
        let mut queue = self.queue.lock();
        let before = queue.measured;
        let demand = queue.measure(Instant::now());
        let after = queue.measured;
        let times = std::mem::take(&mut queue.answer_times);
        let releases =
            Vec::from_iter(queue.replicas.counted_releases().iter_mut().map(Release::take_news));
        drop(queue);
        releases.iter().for_each(|release| release.report(&self.meters.service));
        let unanswered = (after.failed - before.failed) + (after.refused - before.refused);
        self.traffic.lock().add(&times, unanswered, Instant::now());
        // A service that never had a canary has no metrics for one.
        if [before, after] != [VersionStatus::default(); 2] {
            self.meters.report(&before, &after, &times);
        }
        demand
    }

    /// Lets the counts begin at zero, for a version that has nothing to do with the last version.
    pub(crate) fn restart_counts(&self) {
        // This reports the counts of the unfinished interval before they are lost.
        self.measure();
        let mut queue = self.queue.lock();
        queue.totals = VersionStatus::default();
        queue.measured = VersionStatus::default();
        *self.traffic.lock() = Traffic::default();
    }

    /// Sends a replica no requests until a health check has ended, if the service has one (BP-2).
    fn await_health_check(self: &Arc<Self>, replica: &ActorRef<M>) {
        let Some(check) = self.health_check.get() else { return };
        // A permit can be dropped outside of a runtime, where no check can be spawned.
        let Ok(runtime) = Handle::try_current() else { return };
        if !self.set_health(replica.id(), Health::InDoubt) {
            // A check is already running, or the replica is gone.
            return;
        }
        let pool = self.clone();
        let check = check.clone();
        let replica = replica.clone();
        runtime.spawn_boxed(async move {
            // The controller makes checks of its own, and replaces a replica that fails them.
            let _ = check.run(&replica, DEADLINE_MAX).await;
            pool.set_health(replica.id(), Health::Trusted);
        });
    }

    /// Returns whether this has changed anything.
    fn set_health(&self, replica: ActorId, health: Health) -> bool {
        let mut queue = self.queue.lock();
        let Some(replica) = queue.replicas.get(replica) else { return false };
        let previous = std::mem::replace(&mut replica.health, health);
        queue.dispatch(Instant::now());
        previous != health
    }
}

/// Room for one request in one replica, until this is dropped.
pub(crate) struct Permit<M: Send + 'static> {
    pool: Arc<Pool<M>>,
    grant: Grant<M>,
    outcome: Outcome,
    /// Whether `hold` has exchanged the place for a long connection, such as a tunnel.
    is_held: bool,
}

impl<M: Send + 'static> Permit<M> {
    pub(crate) fn actor(&self) -> &ActorRef<M> {
        &self.grant.actor
    }

    pub(crate) fn pool(&self) -> &Arc<Pool<M>> {
        &self.pool
    }

    pub(crate) fn finish(mut self, outcome: Outcome) {
        self.outcome = outcome;
    }

    /// Counts the request as answered and frees its place, but keeps the replica in use.
    #[cfg(feature = "proxy")]
    pub(crate) fn hold(&mut self) {
        let mut queue = self.pool.queue.lock();
        if let Some(replica) = queue.replicas.get(self.grant.actor.id()) {
            replica.held += 1;
        }
        queue.release(&self.grant, Outcome::Answered, Instant::now());
        self.is_held = true;
    }
}

impl<M: Send + 'static> Drop for Permit<M> {
    fn drop(&mut self) {
        let replica = &self.grant.actor;
        if self.is_held {
            // `hold` has released the place and counted the outcome.
            let mut queue = self.pool.queue.lock();
            if let Some(entry) = queue.replicas.get(replica.id()) {
                entry.held -= 1;
            }
            return;
        }
        if matches!(self.outcome, Outcome::TimedOut | Outcome::Unavailable) {
            // This comes first, since the release would hand the free place to a waiting request.
            self.pool.await_health_check(replica);
        }
        let now = Instant::now();
        self.pool.queue.lock().release(&self.grant, self.outcome, now);
    }
}

/// A place in the queue, until this is dropped.
struct Waiting<'a, M: Send + 'static> {
    pool: &'a Pool<M>,
    place: QueuePlace,
    receiver: oneshot::Receiver<Grant<M>>,
    outcome: Outcome,
}

impl<M: Send + 'static> Waiting<'_, M> {
    async fn granted(mut self, until: Instant) -> Result<Grant<M>, RequestError> {
        let Ok(granted) = tokio::time::timeout_at(until.into(), &mut self.receiver).await else {
            self.outcome = Outcome::Refused;
            return Err(self.pool.queue.lock().overloaded());
        };
        // The sender is dropped without a grant only when the pool is closed.
        granted.map_err(|_| RequestError::Rejected(Why::Stopped))
    }
}

impl<M: Send + 'static> Drop for Waiting<'_, M> {
    fn drop(&mut self) {
        if self.receiver.is_terminated() {
            // The grant now belongs to a permit, or the queue was closed and has no entry left.
            return;
        }
        // Grants are sent under this lock, so none can be lost in between (BP-1).
        let mut queue = self.pool.queue.lock();
        match self.receiver.try_recv() {
            Ok(grant) => queue.release(&grant, self.outcome, Instant::now()),
            Err(_) => queue.withdraw(self.place, self.outcome),
        }
    }
}
