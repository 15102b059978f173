//! Sends one attempt to a lease, and classifies how it ended.

use std::sync::Arc;

use mobula_actors::{ActorRef, Call, CallError, DEADLINE_MAX, Lost, Why};

use super::Owner;
use super::scheduler::Slot;
use crate::error::TaskError;
use crate::protocol::{Assignment, AttemptId, Finished, LeaseMsg, LeaseRef, Report, Request};
use crate::schedule::retry::Loss;
use crate::value::{Data, Value};

/// Inline inputs beyond this total become objects, since a message between nodes has 1 MiB.
const INLINE_BYTES_MAX: usize = 256 << 10;
/// Below this size, a value is no larger than a reference to it.
const REFERENCE_BYTES: usize = 64;

pub(super) enum Outcome {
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
pub(super) struct Attempt {
    owner: Arc<Owner>,
    lease: Arc<LeaseRef>,
    via: ActorRef<LeaseMsg>,
    id: AttemptId,
    call: Option<Call<LeaseMsg, Report>>,
    /// Stays taken until a cancelled task has really ended.
    pub(super) slot: Option<Slot>,
}

impl Attempt {
    /// Prepares an attempt, which goes to `via` once its outcome is polled.
    pub(super) fn new(
        owner: &Arc<Owner>,
        lease: &Arc<LeaseRef>,
        via: &ActorRef<LeaseMsg>,
        inputs: Vec<Value>,
    ) -> Self {
        let id = owner.next_id();
        let call = via.call(|reply| LeaseMsg::Run(lease.secret, Assignment { id, inputs, reply }));
        let call = Some(call.timeout(DEADLINE_MAX));
        Self { owner: owner.clone(), lease: lease.clone(), via: via.clone(), id, call, slot: None }
    }

    pub(super) async fn outcome(&mut self, task: &str) -> Outcome {
        let Some(call) = &mut self.call else { return Outcome::Undelivered };
        let answer = call.await;
        self.call = None;
        match answer {
            Ok(report) => report.into(),
            Err(CallError::Rejected(why)) if !is_permanent(&why) => Outcome::Undelivered,
            Err(why @ (CallError::Rejected(_) | CallError::Unknown(Lost::Undecodable(_)))) => {
                Report::failed(TaskError::rejected(task, why)).into()
            }
            Err(why) => {
                self.cancel_on_host();
                Outcome::Lost(Loss::Node, format!("node {}: {why}", self.lease.node))
            }
        }
    }

    fn cancel_on_host(&self) {
        let request = Request::CancelAttempt { lease: self.lease.secret, attempt: self.id };
        self.owner.tell(self.lease.node, request);
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let Some(call) = self.call.take() else { return };
        // The service reaches tasks whose lease has ended, but may overtake the assignment.
        self.cancel_on_host();
        let cancel = LeaseMsg::Cancel(self.lease.secret, self.id);
        let (via, slot) = (self.via.clone(), self.slot.take());
        self.owner.runtime.spawn(async move {
            drop(tokio::join!(call, via.send(cancel)));
            drop(slot);
        });
    }
}

impl From<Report> for Outcome {
    fn from(report: Report) -> Self {
        match report {
            Report::Finished(finished) => Self::Finished(finished),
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
        mut inputs: Vec<Value>,
    ) -> Result<Vec<Value>, TaskError> {
        let mut total = 0;
        for input in inputs.iter_mut().filter(|_| lease.node != self.placer.here) {
            let Data::Inline(bytes) = &input.data else { continue };
            total += bytes.len();
            if total > INLINE_BYTES_MAX && bytes.len() > REFERENCE_BYTES {
                input.data = Data::Object(self.store.put(bytes.clone()).await?);
            }
        }
        Ok(inputs)
    }
}

/// Whether every other lease would refuse the message, too.
pub(super) fn is_permanent(why: &Why) -> bool {
    matches!(why, Why::TooLarge { .. } | Why::Incompatible(_) | Why::Denied(_))
}
