//! The life of a placed task, from its arguments to the replacement of a lost result.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use mobula_actors::id::NodeId;
use tokio::sync::OwnedSemaphorePermit;

use super::Owner;
use super::attempt::{Attempt, Outcome};
use super::cell::{Publisher, Source};
use super::handle::Input;
use super::offer::UnsentOffer;
use super::placing::Plan;
use super::recipes::Cost;
use super::scheduler::ScheduleSlot;
use crate::background::Background;
use crate::error::TaskError;
use crate::host::digest;
use crate::limits::LOCALITY_BYTES_MIN;
use crate::protocol::{Finished, LeaseRef, Referent};
use crate::schedule::Ticket;
use crate::schedule::retry::{Loss, Losses};
use crate::stats::{Phase, Progress};
use crate::value::Value;

/// The most nodes with parts of a task's input that are asked before any other node.
const HOLDERS_MAX: usize = 3;

impl Owner {
    /// Starts a task, which is cancelled when the last reference to its result is dropped.
    pub(crate) fn submit(self: &Arc<Self>, plan: Arc<Plan>, inputs: Vec<Input>) -> Arc<Source> {
        self.submit_with(plan, inputs, None)
    }

    /// Like [`submit`](Self::submit), and sends an offer to the worker that gets the task.
    pub(crate) fn submit_with(
        self: &Arc<Self>,
        plan: Arc<Plan>,
        inputs: Vec<Input>,
        offer: Option<UnsentOffer>,
    ) -> Arc<Source> {
        let Some((mut task, admission)) = Task::admit(self, plan, inputs) else {
            return Source::ready(Err(TaskError::Full));
        };
        task.offer = offer.map(Box::new);
        Source::spawn(|result| task.produce(result, admission))
    }
}

/// A million of these may wait at a time, so the futures of later phases are boxed.
pub(super) struct Task {
    owner: Arc<Owner>,
    plan: Arc<Plan>,
    inputs: Vec<Input>,
    ticket: Ticket,
    cost: Cost,
    losses: Losses,
    /// The offer of a channel, which goes ahead of the first attempt.
    offer: Option<Box<UnsentOffer>>,
    /// The outcome of the first attempt, if that was made on a channel.
    pub(super) handed_over: Option<Background<Outcome>>,
}

impl Task {
    /// Returns `None` if the owner has too much unfinished work.
    pub(super) fn admit(
        owner: &Arc<Owner>,
        plan: Arc<Plan>,
        inputs: Vec<Input>,
    ) -> Option<(Box<Self>, OwnedSemaphorePermit)> {
        let admission = owner.unfinished.clone().try_acquire_owned().ok()?;
        let ticket = Ticket { depth: Reverse(plan.depth), number: owner.next_id() };
        let (owner, (cost, losses, offer, handed_over)) = (owner.clone(), Default::default());
        let task = Self { owner, plan, inputs, ticket, cost, losses, offer, handed_over };
        Some((Box::new(task), admission))
    }

    pub(super) async fn produce(
        mut self: Box<Self>,
        result: Publisher,
        admission: OwnedSemaphorePermit,
    ) {
        let finished = self.run(&result).await;
        drop(admission);
        result.publish(finished.result.map(Referent::Value));
        if let Some(digest) = finished.digest {
            let why = Box::pin(self.replace_when_lost(&result, digest)).await;
            result.seal(why);
        }
    }

    /// Computes the result again each time it is lost. Returns why that is no longer possible.
    async fn replace_when_lost(&mut self, result: &Publisher, first: [u8; 32]) -> &'static str {
        if self.plan.retries == 0 {
            return "its node is gone, and its task may run only once";
        }
        for _ in 0..self.plan.retries {
            let kept =
                self.owner.recipes.keep(self.owner.next_id(), std::mem::take(&mut self.cost));
            tokio::select! {
                () = result.lost() => {}
                () = kept => return "its node is gone, and there was no room to keep its arguments",
            }
            self.plan.stats.retried.fetch_add(1, Relaxed);
            let finished = self.run(result).await;
            self.compare(&finished, first).await;
            result.publish(finished.result.map(Referent::Value));
        }
        "its node is gone, and its task has no retries left"
    }

    async fn compare(&self, again: &Finished, first: [u8; 32]) {
        let Ok(value) = &again.result else { return };
        let digest = if again.digest.is_some() { again.digest } else { digest(value).await };
        if digest != Some(first) {
            self.plan.stats.differed.fetch_add(1, Relaxed);
            tracing::warn!(
                target: "mobula::tasks", task = self.plan.name,
                "a result that was computed again differs from the lost one"
            );
        }
    }

    async fn run(&mut self, result: &Publisher) -> Finished {
        let mut progress = Progress::new(self.plan.stats.clone(), Phase::Arguments);
        let finished = loop {
            match self.attempt(&mut progress, result).await {
                Ok(Some(finished)) => break finished,
                Ok(None) => progress.enter(Phase::Arguments),
                Err(why) => {
                    self.owner.record_refusal(&why);
                    break Finished::new(Err(why), Duration::ZERO);
                }
            }
        };
        progress.finish(&finished.result, finished.took);
        finished
    }

    /// Returns `None` if the task needs another attempt.
    async fn attempt(
        &mut self,
        progress: &mut Progress,
        result: &Publisher,
    ) -> Result<Option<Finished>, TaskError> {
        let values = self.owner.values(&mut self.inputs).await?;
        self.cost = Cost::of(&values);
        let outcome = if let Some(outcome) = self.handed_over.take() {
            progress.enter(Phase::Running);
            outcome.await.map_err(|_| TaskError::Stopped)?
        } else {
            progress.enter(Phase::Room);
            let follows_inputs = self.plan.class.follows_inputs();
            let holders = if follows_inputs { holders(&values) } else { Vec::new() };
            let (slot, lease) =
                self.owner.scheduler.acquire(&self.plan, self.ticket, holders).await?;
            progress.enter(Phase::Running);
            Box::pin(self.send(slot, lease, values, result)).await?
        };
        match outcome {
            Outcome::Finished(finished) => return Ok(Some(finished)),
            Outcome::Returned | Outcome::Undelivered => {}
            Outcome::InputLost(index) => {
                self.inputs.get_mut(index).into_iter().for_each(Input::mark_lost);
            }
            Outcome::Lost(loss, cause) => self.record(loss, cause)?,
        }
        Ok(None)
    }

    async fn send(
        &mut self,
        slot: Arc<ScheduleSlot>,
        lease: Arc<LeaseRef>,
        values: Vec<Value>,
        result: &Publisher,
    ) -> Result<Outcome, TaskError> {
        if let Some(offer) = self.offer.take() {
            Box::pin(offer.send(&self.owner, &self.plan, &lease, &slot)).await;
            // The offer keeps the slot of this ticket, whose end must not take a later attempt along.
            self.ticket.number = self.owner.next_id();
        }
        let values = self.owner.fit(&lease, values).await?;
        let mut attempt = Attempt::new(&self.owner, &lease, values);
        (attempt.slot, attempt.result) = (Some(slot), Some(result.reader()));
        Ok(attempt.outcome_of_task(&self.plan).await)
    }

    fn record(&mut self, loss: Loss, cause: String) -> Result<(), TaskError> {
        if !self.losses.record(loss, cause, self.plan.retries) {
            let causes = std::mem::take(&mut self.losses.causes);
            return Err(TaskError::Unknown { task: self.plan.name.clone(), causes });
        }
        self.plan.stats.retried.fetch_add(1, Relaxed);
        if loss == Loss::Memory {
            let demand = &mut Arc::make_mut(&mut Arc::make_mut(&mut self.plan).class).demand;
            demand.memory_bytes = demand.memory_bytes.saturating_mul(2);
        }
        Ok(())
    }
}

/// The nodes that have enough of the inputs to matter, by the bytes that they have.
fn holders(values: &[Value]) -> Vec<NodeId> {
    let mut held: BTreeMap<NodeId, u64> = BTreeMap::new();
    for object in values.iter().filter_map(Value::object) {
        let bytes = held.entry(object.id().owner).or_default();
        *bytes = bytes.saturating_add(object.bytes());
    }
    held.retain(|_, bytes| *bytes >= LOCALITY_BYTES_MIN);
    let mut holders: Vec<_> = held.keys().copied().collect();
    holders.sort_by_key(|node| Reverse(held[node]));
    holders.truncate(HOLDERS_MAX);
    holders
}
