//! The queue in front of the replicas of one version, and the permits that it hands out.

mod queue;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Instant;

use mobula_actors::id::ActorId;
use mobula_actors::{ActorRef, Why};
use mobula_http::HttpError;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::queue::{Admission, Grant, Queue};
pub(crate) use self::queue::{Outcome, Ticket};
use crate::balance::status::{Meters, VersionStatus};
use crate::balance::traffic::{Traffic, TrafficSummary};
use crate::error::RequestError;

pub(crate) struct Pool<M> {
    queue: Mutex<Queue<M>>,
    meters: Meters,
    traffic: Mutex<Traffic>,
}

impl<M: Send + 'static> Pool<M> {
    pub(crate) fn new(service: &str, version: &'static str) -> Self {
        let (queue, meters) = (Mutex::new(Queue::new()), Meters::new(service, version));
        Self { queue, meters, traffic: Mutex::default() }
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
        Ok(Permit { pool: self.clone(), grant, outcome: Outcome::Cancelled })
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

    pub(crate) fn status(&self) -> VersionStatus {
        self.queue.lock().status()
    }

    pub(crate) fn traffic(&self) -> TrafficSummary {
        self.traffic.lock().summary(Instant::now())
    }

    /// Notes an error that a replica has answered with. Those of clients do not count.
    pub(crate) fn note_answer(&self, error: &HttpError) {
        if error.status().is_server_error() {
            self.traffic.lock().add_error_answer(Instant::now());
        }
    }

    /// Ends a scaling interval. Returns how many requests should run at a time to keep up.
    pub(crate) fn measure(&self) -> f64 {
        let mut queue = self.queue.lock();
        let (before, demand) = (queue.measured, queue.measure(Instant::now()));
        let (now, times) = (queue.measured, std::mem::take(&mut queue.answer_times));
        drop(queue);
        let unanswered = (now.failed - before.failed) + (now.refused - before.refused);
        self.traffic.lock().add(&times, unanswered, Instant::now());
        // A service that never had a canary has no metrics for one.
        if [before, now] != [VersionStatus::default(); 2] {
            self.meters.report(&before, &now, &times);
        }
        demand
    }
}

/// Room for one request in one replica, until this is dropped.
pub(crate) struct Permit<M: Send + 'static> {
    pool: Arc<Pool<M>>,
    grant: Grant<M>,
    outcome: Outcome,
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
}

impl<M: Send + 'static> Drop for Permit<M> {
    fn drop(&mut self) {
        let now = Instant::now();
        self.pool.queue.lock().release(&self.grant, self.outcome, now);
    }
}

/// A place in the queue, until this is dropped.
struct Waiting<'a, M: Send + 'static> {
    pool: &'a Pool<M>,
    place: (Instant, u64),
    receiver: oneshot::Receiver<Grant<M>>,
    outcome: Outcome,
}

impl<M: Send + 'static> Waiting<'_, M> {
    async fn granted(mut self, until: Instant) -> Result<Grant<M>, RequestError> {
        let Ok(granted) = tokio::time::timeout_at(until.into(), &mut self.receiver).await else {
            self.outcome = Outcome::Refused;
            return Err(self.pool.queue.lock().overloaded());
        };
        granted.map_err(|_| RequestError::Rejected(Why::Stopped))
    }
}

impl<M: Send + 'static> Drop for Waiting<'_, M> {
    fn drop(&mut self) {
        if self.receiver.is_terminated() {
            return;
        }
        // Grants are sent under this lock, so none can be lost in between.
        let mut queue = self.pool.queue.lock();
        match self.receiver.try_recv() {
            Ok(grant) => queue.release(&grant, self.outcome, Instant::now()),
            Err(_) => queue.withdraw(self.place, self.outcome),
        }
    }
}
