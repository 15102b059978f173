//! Offers a channel to the worker of a task, on which a driver then runs further tasks like that one.
//!
//! The offer goes to the lease of a task, just before that task, and lasts as long as the channel. A task
//! that gets no answer on the channel is handed over, and the outcome of the offer is that of its first attempt.
//!
//! Invariants:
//! - **TF-1** The offer keeps the place of its task in the lease, so tasks on the channel have their resources.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::Owner;
use super::attempt::{Attempt, Outcome};
use super::cell::Source;
use super::handle::Input;
use super::placing::Plan;
use super::scheduler::ScheduleSlot;
use super::task::Task;
use crate::background::Background;
use crate::error::TaskError;
use crate::protocol::LeaseRef;

/// An offer that is yet to be sent with a task.
pub(crate) struct UnsentOffer {
    inputs: Vec<Input>,
    sent: oneshot::Sender<Attempt>,
}

/// The offer of a channel. Dropping it says that no task on the channel is unanswered.
pub(crate) struct TaskOffer {
    /// That of the task that is handed over. Without one, it is settled when the channel has ended.
    pub(crate) result: Arc<Source>,
    successor: oneshot::Sender<(Box<Task>, OwnedSemaphorePermit)>,
}

impl Owner {
    /// Returns the two parts of an offer with these inputs, for tasks with this plan.
    pub(crate) fn offer(plan: Arc<Plan>, inputs: Vec<Input>) -> (UnsentOffer, TaskOffer) {
        let (sent, attempt) = oneshot::channel::<Attempt>();
        let (successor, handed_over) = oneshot::channel::<(Box<Task>, _)>();
        let result = Source::spawn(|result| async move {
            let reader = result.reader();
            // It frees the place in the lease when the worker ends the channel, whatever the driver does.
            let outcome = Background::spawn(async move {
                let Ok(mut attempt) = attempt.await else { return Outcome::Returned };
                attempt.result = Some(reader);
                attempt.outcome_of_task(&plan).await
            });
            let Ok((mut task, admission)) = handed_over.await else { return drop(outcome.await) };
            task.handed_over = Some(outcome);
            Box::pin(task.produce(result, admission)).await;
        });
        (UnsentOffer { inputs, sent }, TaskOffer { result, successor })
    }
}

impl UnsentOffer {
    /// Sends the offer, unless later tasks may have to run elsewhere. A worker on another host declines it.
    pub(super) async fn send(
        mut self,
        owner: &Arc<Owner>,
        plan: &Plan,
        lease: &Arc<LeaseRef>,
        slot: &Arc<ScheduleSlot>,
    ) {
        let is_at_home = plan.class.preferred.is_none_or(|preferred| preferred == lease.node);
        if !is_at_home || plan.class.demand.spread.is_some() {
            return;
        }
        let Ok(values) = owner.values(&mut self.inputs).await else { return };
        let mut attempt = Attempt::new(owner, lease, values);
        attempt.slot = Some(slot.clone());
        attempt.sent().await;
        // If the driver has gone, this cancels the offer.
        drop(self.sent.send(attempt));
    }
}

impl TaskOffer {
    /// Makes the outcome of the offer that of a task that was sent on its channel.
    pub(crate) fn hand_over(
        self,
        owner: &Arc<Owner>,
        plan: Arc<Plan>,
        inputs: Vec<Input>,
    ) -> Arc<Source> {
        let Some(admitted) = Task::admit(owner, plan, inputs) else {
            return Source::ready(Err(TaskError::Full));
        };
        // This fails only while the node stops, which the result then says.
        drop(self.successor.send(admitted));
        self.result
    }
}
