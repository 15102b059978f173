//! The state of a pool: admission, the order of waiting requests, and the measured load.
//!
//! It has no clock of its own: each method that needs the time is given it.
//!
//! - **BQ-1** A new request is refused at once if the queue is full, or if the expected wait would leave
//!   too little of its time. A retry is exempt, since it was admitted before.
//! - **BQ-2** A request with an affinity key accepts only the replica of that key during its
//!   `affinity_wait`, and any replica afterwards.
//! - **BQ-3** Free room goes to the oldest request that can use it. A request that cannot use it does
//!   not hold up the others, unless `OVERTAKEN_MAX` such requests are at the front.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mobula_actors::{ActorRef, Lost, Why};
use tokio::sync::oneshot;

use crate::balance::replicas::{Choice, Replicas};
use crate::balance::status::VersionStatus;
use crate::error::RequestError;
use crate::limits::{CONCURRENCY_MAX, SCALING_INTERVAL};

/// How many waiting requests are examined for each free place. This bounds the work under the lock.
const OVERTAKEN_MAX: usize = 64;
/// The advice to clients while nothing is known about the wait.
const RETRY_AFTER_UNKNOWN: Duration = Duration::from_secs(1);

/// The arrival of a waiting request, and a number that makes it unique.
pub(super) type QueuePlace = (Instant, u64);

/// What the queue knows about a request.
#[derive(Clone, Copy)]
pub(crate) struct Ticket {
    pub(crate) arrived: Instant,
    pub(crate) deadline: Instant,
    pub(crate) affinity: Option<u64>,
    pub(crate) affinity_wait: Duration,
    /// How many places it takes if it blocks its replica, and 0 if it does not block.
    pub(crate) weight: usize,
    /// It was admitted before, and keeps its place.
    pub(crate) is_retry: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Answered,
    Failed,
    /// It failed because the replica did not answer in time.
    TimedOut,
    Refused,
    Cancelled,
    /// The replica did not take the request, and should get no others for now.
    Unavailable,
}

pub(super) enum Admission<M> {
    Granted(Grant<M>),
    Queued { place: QueuePlace, receiver: oneshot::Receiver<Grant<M>>, until: Instant },
}

pub(super) struct Grant<M> {
    pub(super) actor: ActorRef<M>,
    arrived: Instant,
    granted_at: Instant,
    /// The service times that it will take: more than 1 if it was sent ahead.
    turns: u32,
    weight: usize,
}

pub(super) struct Queue<M> {
    pub(super) replicas: Replicas<M>,
    pub(super) is_open: bool,
    /// The status at the end of the last interval.
    pub(super) measured: VersionStatus,
    /// From arrival to answer, for the requests of this interval.
    pub(super) answer_times: Vec<Duration>,
    pub(super) totals: VersionStatus,
    /// The oldest request comes first.
    waiting: BTreeMap<QueuePlace, (Ticket, oneshot::Sender<Grant<M>>)>,
    waiting_max: usize,
    /// The places that the waiting requests will take.
    waiting_places: usize,
    last_number: u64,
}

impl Outcome {
    /// The outcome of a request that a replica was given.
    pub(crate) fn of(error: Option<&RequestError>) -> Self {
        match error {
            None => Self::Answered,
            Some(error) if error.is_unavailable() => Self::Unavailable,
            Some(RequestError::Unknown(Lost::Deadline)) => Self::TimedOut,
            Some(_) => Self::Failed,
        }
    }
}

impl<M: Send + 'static> Queue<M> {
    pub(super) fn new() -> Self {
        Self {
            replicas: Replicas::new(),
            is_open: false,
            measured: VersionStatus::default(),
            answer_times: Vec::new(),
            totals: VersionStatus::default(),
            waiting: BTreeMap::new(),
            waiting_max: 0,
            waiting_places: 0,
            last_number: 0,
        }
    }

    pub(super) fn open(&mut self, concurrency: usize, waiting_max: usize) {
        self.replicas.concurrency = concurrency.clamp(1, CONCURRENCY_MAX);
        self.is_open = true;
        self.waiting_max = waiting_max;
    }

    pub(super) fn close(&mut self) {
        self.is_open = false;
        self.reject_waiting();
    }

    pub(super) fn reject_waiting(&mut self) {
        // Dropping the senders tells the waiting requests that the pool has stopped.
        self.waiting.clear();
        self.waiting_places = 0;
    }

    pub(super) fn admit(
        &mut self,
        ticket: Ticket,
        now: Instant,
    ) -> Result<Admission<M>, RequestError> {
        if !self.is_open {
            return Err(RequestError::Rejected(Why::Stopped));
        }
        if let Some(grant) = grant(&mut self.replicas, &ticket, now) {
            return Ok(Admission::Granted(grant));
        }
        // Work that begins later than this would probably be wasted.
        let reserve = (self.totals.service_time * 2).min((ticket.deadline - ticket.arrived) / 2);
        let until = ticket.deadline - reserve;
        // The margin makes refusals happen here, at once, rather than at the end of the wait.
        let is_late = self.expected_wait().is_some_and(|wait| now + wait * 5 / 4 > until);
        if !ticket.is_retry && (is_late || self.waiting.len() >= self.waiting_max) {
            self.count(Outcome::Refused);
            return Err(self.overloaded());
        }
        self.last_number += 1;
        let place = (ticket.arrived, self.last_number);
        let (sender, receiver) = oneshot::channel();
        self.waiting.insert(place, (ticket, sender));
        self.waiting_places += ticket.weight.max(1);
        Ok(Admission::Queued { place, receiver, until })
    }

    pub(super) fn withdraw(&mut self, place: QueuePlace, outcome: Outcome) {
        self.remove(place);
        self.count(outcome);
    }

    pub(super) fn release(&mut self, grant: &Grant<M>, outcome: Outcome, now: Instant) {
        if let Some(replica) = self.replicas.get(grant.actor.id()) {
            replica.open -= 1;
            replica.weight -= grant.weight;
            replica.answered += usize::from(outcome == Outcome::Answered);
            replica.is_suspended |= outcome == Outcome::Unavailable;
        }
        if matches!(outcome, Outcome::Answered | Outcome::Failed | Outcome::TimedOut)
            && let Some(release) = self.replicas.release_of(grant.actor.id())
        {
            release.requests += 1;
            release.errors += u64::from(outcome != Outcome::Answered);
        }
        if outcome == Outcome::Answered {
            self.answer_times.push(now - grant.arrived);
            // A moving average, in which a slow first request soon loses its weight.
            let weight = self.totals.answered.min(15) as u32;
            let sample = (now - grant.granted_at) / grant.turns;
            self.totals.service_time = (self.totals.service_time * weight + sample) / (weight + 1);
        }
        self.count(outcome);
        self.dispatch(now);
    }

    /// Gives free room to the requests that have waited longest (BQ-3).
    pub(super) fn dispatch(&mut self, now: Instant) {
        while !self.waiting.is_empty() && self.replicas.has_room() {
            let next = self.waiting.iter().take(OVERTAKEN_MAX).find_map(|(place, (ticket, _))| {
                Some((*place, grant(&mut self.replicas, ticket, now)?))
            });
            let Some((place, grant)) = next else { return };
            if let Some(sender) = self.remove(place) {
                // This cannot fail: a request is withdrawn before its receiver is dropped.
                let _ = sender.send(grant);
            }
        }
    }

    pub(super) fn overloaded(&self) -> RequestError {
        RequestError::Overloaded {
            retry_after: self.expected_wait().unwrap_or(RETRY_AFTER_UNKNOWN),
        }
    }

    pub(super) fn status(&self) -> VersionStatus {
        let open = self.replicas.open().map(|(_, open)| open).sum();
        let replicas = self.replicas.active();
        let waiting = self.waiting.len();
        VersionStatus { replicas, open, waiting, ..self.totals }
    }

    /// Returns the requests that run now, plus as many as would clear the queue in one interval.
    pub(super) fn measure(&mut self, now: Instant) -> f64 {
        let status = self.status();
        let before = std::mem::replace(&mut self.measured, status);
        let answered = (status.answered - before.answered) as f64;
        let unserved = self.waiting_places as f64 + (status.refused - before.refused) as f64;
        // The part of an interval that a request takes. Without answers, the average is outdated.
        let share = status.service_time.div_duration_f64(SCALING_INTERVAL);
        let share = if answered > 0.0 { share.min(1.0) } else { 1.0 };
        // Short requests are rarely running at this very moment, yet they need a replica.
        let busy_min = answered.min(1.0) * share.max(f64::EPSILON);
        let busy = (self.replicas.busy() as f64).max(busy_min);
        self.replicas.begin_interval();
        // The new interval may have made room, and an affinity wait may have run out.
        self.dispatch(now);
        busy + unserved * share
    }

    fn remove(&mut self, place: QueuePlace) -> Option<oneshot::Sender<Grant<M>>> {
        let (ticket, sender) = self.waiting.remove(&place)?;
        self.waiting_places -= ticket.weight.max(1);
        Some(sender)
    }

    /// Returns `None` while there is no replica, or no answer from which to estimate.
    fn expected_wait(&self) -> Option<Duration> {
        let slots = self.replicas.active() * self.replicas.concurrency;
        let turns = (self.waiting_places + 1) as f64 / slots as f64;
        (slots > 0 && self.totals.answered > 0).then(|| self.totals.service_time.mul_f64(turns))
    }

    fn count(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Answered => self.totals.answered += 1,
            Outcome::Failed | Outcome::TimedOut => self.totals.failed += 1,
            Outcome::Refused => self.totals.refused += 1,
            Outcome::Cancelled => self.totals.cancelled += 1,
            // The request has not run, and may still be answered by another replica.
            Outcome::Unavailable => {}
        }
    }
}

/// Takes a place for the request in a replica, if one that it accepts has room (BQ-2).
fn grant<M: Send + 'static>(
    replicas: &mut Replicas<M>,
    ticket: &Ticket,
    now: Instant,
) -> Option<Grant<M>> {
    let concurrency = replicas.concurrency;
    let may_wait = !ticket.is_retry && now - ticket.arrived < ticket.affinity_wait;
    let choice = match ticket.affinity {
        None => Choice::Any,
        Some(key) if may_wait => Choice::Only(key),
        Some(key) => Choice::Prefer(key),
    };
    let Ticket { arrived, weight, .. } = *ticket;
    let replica = replicas.choose(choice, weight)?;
    replica.open += 1;
    replica.weight += weight;
    // A blocking request waits for the other blocking ones, and any other for all open requests.
    let ahead = if weight > 0 { replica.weight } else { replica.open };
    let turns = ahead.div_ceil(concurrency) as u32;
    Some(Grant { actor: replica.actor.clone(), arrived, granted_at: now, turns, weight })
}
