//! Sends one attempt to a lease, and classifies how it ended.

use std::sync::Arc;

use mobula_actors::{CallError, DEADLINE_MAX, Lost};

use super::Owner;
use super::cell::Source;
use super::handle::Handle;
use super::placing::Plan;
use super::scheduler::ScheduleSlot;
use crate::error::TaskError;
use crate::limits::ACTOR_END_WAIT;
use crate::ordered::Ordered;
use crate::protocol::{
    Assignment, AttemptId, CancelMode, Finished, LeaseMsg, LeaseRef, REJOIN_PAUSE, Report, Request,
    is_permanent,
};
use crate::schedule::retry::Loss;
use crate::value::{Data, Value};

/// Inline inputs beyond this total become objects, since a message between nodes has 1 MiB.
const INLINE_BYTES_MAX: usize = 256 << 10;
/// Below this size, a value is no larger than a reference to it.
const REFERENCE_BYTES: usize = 64;

pub(crate) enum Outcome {
    Finished(Finished),
    /// The task did not run, and the lease may still be usable.
    Returned,
    /// The task did not run, because the lease is gone.
    Undelivered,
    InputLost(usize),
    /// The task may have run.
    Lost(Loss, String),
}

/// An attempt in flight. Dropping it before its outcome cancels it.
pub(crate) struct Attempt {
    owner: Arc<Owner>,
    lease: Arc<LeaseRef>,
    id: AttemptId,
    call: Option<Ordered<LeaseMsg, Report>>,
    /// Stays taken until a cancelled task has really ended.
    pub(super) slot: Option<Arc<ScheduleSlot>>,
    /// The result of its task, which knows how that was cancelled.
    pub(super) result: Option<Source>,
}

impl Attempt {
    /// Prepares an attempt, which is sent once it is awaited.
    pub(crate) fn new(owner: &Arc<Owner>, lease: &Arc<LeaseRef>, inputs: Vec<Value>) -> Self {
        Self::with_id(owner.next_id(), owner, lease, inputs)
    }

    pub(super) fn with_id(
        id: AttemptId,
        owner: &Arc<Owner>,
        lease: &Arc<LeaseRef>,
        inputs: Vec<Value>,
    ) -> Self {
        let call =
            lease.actor.call(|reply| LeaseMsg::Run(lease.secret, Assignment { id, inputs, reply }));
        let call = Some(Ordered::new(call.timeout(DEADLINE_MAX)));
        Self { owner: owner.clone(), lease: lease.clone(), id, call, slot: None, result: None }
    }

    /// Returns once no later attempt can overtake this one. Cancel safe.
    pub(super) async fn sent(&mut self) {
        if let Some(call) = &mut self.call {
            call.sent().await;
        }
    }

    pub(crate) async fn outcome(&mut self, task: &str) -> Outcome {
        let Some(call) = &mut self.call else { return Outcome::Undelivered };
        let answer = call.answer().await;
        self.call = None;
        match answer {
            // The result may be a pickle, and only the node of the lease is known to have the right to that.
            Ok(Report::Finished(finished) | Report::Changed(_, finished))
                if finished.by.is_some_and(|by| by != self.lease.node) =>
            {
                self.lost_on_node("another node answered for it")
            }
            Ok(report) => report.into(),
            Err(CallError::Rejected(why)) if !is_permanent(&why) => Outcome::Undelivered,
            Err(why @ (CallError::Rejected(_) | CallError::Unknown(Lost::Undecodable(_)))) => {
                Report::failed(TaskError::rejected(task, why)).into()
            }
            Err(why) => {
                self.cancel_on_host(CancelMode::USUAL);
                self.lost_on_node(&why.to_string())
            }
        }
    }

    /// Like [`outcome`](Self::outcome), and tells the schedule what follows for the lease.
    pub(super) async fn outcome_of_task(mut self, plan: &Plan) -> Outcome {
        let outcome = self.outcome(&plan.name).await;
        match (&outcome, &self.slot) {
            (Outcome::Finished(finished), Some(slot)) => {
                slot.took.get_or_init(|| finished.took);
            }
            (Outcome::Undelivered | Outcome::Lost(..), _) => {
                self.owner.scheduler.discard(&plan.class, &self.lease);
            }
            _ => {}
        }
        outcome
    }

    /// Returns false if the actor turns out to have ended with the run that has lost this attempt. The wait
    /// is short, because a constructor or the verdict on a node may take long.
    pub(super) async fn may_actor_come_back(&mut self, actor: Handle) -> bool {
        let Self { owner, lease, .. } = self;
        let next_run = async {
            while owner.join(&actor).await?.secret == lease.secret {
                tokio::time::sleep(REJOIN_PAUSE).await;
            }
            Ok::<_, TaskError>(())
        };
        !matches!(tokio::time::timeout(ACTOR_END_WAIT, next_run).await, Ok(Err(_)))
    }

    fn lost_on_node(&self, why: &str) -> Outcome {
        let name = self.owner.node.upgrade().map(|node| node.name_of(self.lease.node));
        let name = name.unwrap_or_else(|| self.lease.node.to_string());
        Outcome::Lost(Loss::Node, format!("node {name}: {why}"))
    }

    fn cancel_on_host(&self, mode: CancelMode) {
        let (lease, attempt) = (self.lease.secret, self.id);
        let request = match mode {
            CancelMode::USUAL => Request::CancelAttempt { lease, attempt },
            mode => Request::CancelAttemptWith { lease, attempt, mode },
        };
        self.owner.tell(self.lease.node, request);
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let Some(mut call) = self.call.take() else { return };
        let mode = self.result.as_ref().map_or_default(Source::cancel_mode);
        // The service reaches tasks whose lease has ended, but may overtake the assignment.
        self.cancel_on_host(mode);
        let cancel = match mode {
            CancelMode::USUAL => LeaseMsg::Cancel(self.lease.secret, self.id),
            mode => LeaseMsg::CancelWith(self.lease.secret, self.id, mode),
        };
        let (lease, slot) = (self.lease.actor.clone(), self.slot.take());
        self.owner.runtime.spawn(async move {
            drop(tokio::join!(call.answer(), lease.send(cancel)));
            drop(slot);
        });
    }
}

impl From<Report> for Outcome {
    fn from(report: Report) -> Self {
        match report {
            Report::Finished(finished) | Report::Changed(_, finished) => Self::Finished(finished),
            Report::Returned => Self::Returned,
            Report::InputLost(index) => Self::InputLost(index),
            Report::Crashed(cause) => Self::Lost(Loss::Process, cause),
            Report::OutOfMemory(cause) => Self::Lost(Loss::Memory, cause),
        }
    }
}

impl Owner {
    /// Makes the inputs small enough for a message to the lease.
    pub(super) async fn fit(
        &self,
        lease: &LeaseRef,
        inputs: Vec<Value>,
    ) -> Result<Vec<Value>, TaskError> {
        if lease.node == self.here() { Ok(inputs) } else { self.fit_for_others(inputs).await }
    }

    /// Makes the inputs small enough for a message to another node.
    pub(crate) async fn fit_for_others(
        &self,
        mut inputs: Vec<Value>,
    ) -> Result<Vec<Value>, TaskError> {
        let mut total = 0;
        for input in &mut inputs {
            let Data::Inline(bytes) = &input.data else { continue };
            total += bytes.len();
            if total > INLINE_BYTES_MAX && bytes.len() > REFERENCE_BYTES {
                input.data = Data::Object(self.store.put(bytes.clone()).await?);
            }
        }
        Ok(inputs)
    }
}
