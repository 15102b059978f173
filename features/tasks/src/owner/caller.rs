//! Sends the calls of one handle to a Python actor, in order and across restarts.
//!
//! Calls are numbered, and a task for each handle sends them to the present run of the actor
//! without waiting for their results. A call *comes back* if that run did not take it, or if it is
//! to be retried.
//!
//! Invariants:
//! - **TO-1** Calls are sent one at a time and in the order of their numbers, so a call that waits
//!   for an argument holds up the later ones. An unordered call joins the queue only when it has its arguments.
//! - **TO-2** Once a call has come back, no further one is begun until all calls in flight have
//!   finished or come back too. Those that came back are then sent before any new one.
//! - **TO-3** A call that may have run is sent again only if it has retries left.
//! - **TO-4** The offer of a channel stays in flight until its channel has ended on both sides. A call
//!   that is handed over takes its place there, so TO-2 and TO-3 hold for that call too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use super::Owner;
use super::attempt::{Attempt, Outcome};
use super::cell::{Publisher, Source};
use super::handle::{Handle, Input};
use super::placing::Plan;
use crate::error::TaskError;
use crate::limits::ACTOR_CALLS_MAX;
use crate::protocol::{LeaseRef, REJOIN_PAUSE, Referent, WAS_KILLED};
use crate::schedule::retry::{Loss, Losses};
use crate::stats::{Phase, Progress, Stats};
use crate::value::Value;

/// The queue of calls to one actor. Calls in it are still sent after this is dropped.
#[derive(Clone)]
pub(crate) struct Caller(mpsc::UnboundedSender<Box<Call>>);

/// The offer of a channel. Dropping it says that no call on the channel is unanswered.
pub(crate) struct Offer(oneshot::Sender<Box<Call>>);

struct Call {
    number: u64,
    plan: Arc<Plan>,
    inputs: Vec<Input>,
    losses: Losses,
    progress: Progress,
    result: Publisher,
    /// In an offer, gets the call that takes its place.
    successor: Option<oneshot::Receiver<Box<Self>>>,
    /// Counts the call among the unfinished work of its owner. This bounds the channel.
    _admission: OwnedSemaphorePermit,
}

/// The receiving side of a [`Caller`].
struct CallQueue {
    owner: Arc<Owner>,
    actor: Handle,
    new: mpsc::UnboundedReceiver<Box<Call>>,
    /// The calls that have come back, or that are next, by their numbers.
    unsent: BTreeMap<u64, Box<Call>>,
}

impl Caller {
    pub(crate) fn new(owner: Arc<Owner>, actor: Handle) -> Self {
        let (sender, new) = mpsc::unbounded_channel();
        tokio::spawn(CallQueue { owner, actor, new, unsent: BTreeMap::new() }.serve());
        Self(sender)
    }

    pub(crate) fn call(
        &self,
        owner: &Arc<Owner>,
        plan: Arc<Plan>,
        inputs: Vec<Input>,
    ) -> Arc<Source> {
        // The first input is the pickle of the call itself.
        if !plan.is_unordered || inputs.len() <= 1 {
            return Call::start(owner, plan, inputs, |call| drop(self.0.send(call)));
        }
        Call::start(owner, plan, inputs, |call| {
            let mut queueing = Box::pin(self.clone().queue_when_ready(owner.clone(), call));
            // If the arguments are there, the call keeps its place.
            if queueing.as_mut().now_or_never().is_none() {
                tokio::spawn(queueing);
            }
        })
    }

    /// The queue deals with an argument that has failed, and with a call that was cancelled.
    async fn queue_when_ready(self, owner: Arc<Owner>, mut call: Box<Call>) {
        let Call { inputs, result, .. } = &mut *call;
        tokio::select! {
            _ = owner.values(inputs) => {}
            () = result.cancelled() => {}
        }
        drop(self.0.send(call));
    }

    /// Queues the offer of a channel. Its source is settled when the worker no longer serves the channel.
    pub(crate) fn offer(
        &self,
        owner: &Owner,
        plan: &Plan,
        inputs: Vec<Input>,
    ) -> (Arc<Source>, Offer) {
        let (offer, successor) = oneshot::channel();
        let uncounted = Arc::new(Plan { stats: Arc::new(Stats::new()), ..plan.clone() });
        let source = Call::start(owner, uncounted, inputs, |mut call| {
            call.successor = Some(successor);
            drop(self.0.send(call));
        });
        (source, Offer(offer))
    }
}

impl Offer {
    /// Makes the outcome of the offer that of a call that was sent on its channel (TO-4).
    pub(crate) fn hand_over(
        self,
        owner: &Owner,
        plan: Arc<Plan>,
        inputs: Vec<Input>,
    ) -> Arc<Source> {
        Call::start(owner, plan, inputs, |call| drop(self.0.send(call)))
    }
}

impl CallQueue {
    /// Runs until the [`Caller`] has been dropped and all its calls have ended.
    async fn serve(mut self) {
        while !(self.unsent.is_empty() && self.new.is_closed() && self.new.is_empty()) {
            match self.owner.join(&self.actor).await {
                Ok(lease) => self.send_until_broken(&lease).await,
                Err(error) => return self.fail_all(error).await,
            }
            // The run that has returned a call may still be the one that `join` finds.
            tokio::time::sleep(REJOIN_PAUSE).await;
        }
    }

    /// Returns when a call has come back and no other is in flight (TO-2), or when all work is done.
    async fn send_until_broken(&mut self, lease: &Arc<LeaseRef>) {
        let actor = self.actor.clone();
        let mut in_flight = FuturesUnordered::new();
        let mut is_broken = false;
        let mut calls_max = ACTOR_CALLS_MAX;
        // The one call that is being handed to the actor. The next waits for it (TO-1).
        let mut sending: Option<(Box<Call>, Attempt)> = None;
        loop {
            let is_sending = sending.is_some();
            let may_send = !is_broken && !is_sending && in_flight.len() < calls_max;
            tokio::select! {
                biased;
                Some(returned) = in_flight.next() => {
                    let returned: Option<Box<Call>> = returned;
                    is_broken |= returned.is_some();
                    self.unsent.extend(returned.map(|call| (call.number, call)));
                }
                _ = OptionFuture::from(sending.as_mut().map(|(_, attempt)| attempt.sent())), if is_sending => {
                    in_flight.extend(sending.take().map(|(call, attempt)| call.await_outcome(attempt, &actor)));
                }
                Some((call, values)) = self.next_ready(lease), if may_send => {
                    // Calls that wait for each other must all reach an actor that can run them.
                    calls_max = calls_max.max(call.plan.concurrency);
                    sending = Some((call, Attempt::new(&self.owner, lease, values)));
                }
                // Nothing is in flight, and nothing more can or may be sent.
                else => return,
            }
        }
    }

    /// Waits for the arguments of the first unsent call. If they fail, so does the call, and the next
    /// one takes its place. Cancel safe, because a call stays in `unsent` while it waits.
    async fn next_ready(&mut self, lease: &LeaseRef) -> Option<(Box<Call>, Vec<Value>)> {
        loop {
            let Some(mut first) = self.unsent.first_entry() else {
                let call = self.new.recv().await?;
                self.unsent.insert(call.number, call);
                continue;
            };
            let owner = &self.owner;
            let Call { inputs, result, .. } = &mut **first.get_mut();
            let values = tokio::select! {
                biased;
                () = result.cancelled() => Err(TaskError::Cancelled),
                values = async { owner.fit(lease, owner.values(inputs).await?).await } => values,
            };
            match values {
                Ok(values) => return Some((first.remove(), values)),
                Err(error) => first.remove().finish(Err(error), Duration::ZERO),
            }
        }
    }

    /// Fails the waiting calls and all later ones, because the actor has ended for good.
    async fn fail_all(mut self, error: TaskError) {
        let fail = |call: Box<Call>| call.finish(Err(error.clone()), Duration::ZERO);
        self.unsent.into_values().for_each(fail);
        while let Some(call) = self.new.recv().await {
            fail(call);
        }
    }
}

impl Call {
    /// Passes a new call to `queue`, and returns its result. If it is dropped, the node has stopped.
    fn start(
        owner: &Owner,
        plan: Arc<Plan>,
        inputs: Vec<Input>,
        queue: impl FnOnce(Box<Self>),
    ) -> Arc<Source> {
        let Ok(_admission) = owner.unfinished.clone().try_acquire_owned() else {
            return Source::ready(Err(TaskError::Full));
        };
        let (source, result) = Source::new();
        let progress = Progress::new(plan.stats.clone(), Phase::Room);
        let (number, losses, successor) = (owner.next_id(), Losses::default(), None);
        queue(Box::new(Self {
            number,
            plan,
            inputs,
            losses,
            progress,
            result,
            successor,
            _admission,
        }));
        source
    }

    /// Returns the call if it has to be sent again.
    async fn await_outcome(
        mut self: Box<Self>,
        mut attempt: Attempt,
        actor: &Handle,
    ) -> Option<Box<Self>> {
        if let Some(mut successor) = self.successor.take() {
            tokio::select! {
                outcome = attempt.outcome(&self.plan.name) => {
                    // This tells the process to close the channel.
                    drop(self);
                    return successor.await.ok()?.conclude(outcome, actor);
                }
                call = &mut successor => match call {
                    Ok(call) => self = call,
                    Err(_) => {
                        // If the process has died, the worker may still have its last call to run.
                        attempt.outcome(&self.plan.name).await;
                        return None;
                    }
                },
            }
        }
        self.progress.enter(Phase::Running);
        let outcome = tokio::select! {
            biased;
            outcome = attempt.outcome(&self.plan.name) => outcome,
            () = self.result.cancelled() => return None,
        };
        self.conclude(outcome, actor)
    }

    fn conclude(mut self: Box<Self>, outcome: Outcome, actor: &Handle) -> Option<Box<Self>> {
        let Some((result, took)) = self.result_of(outcome, actor) else {
            self.progress.enter(Phase::Room);
            return Some(self);
        };
        self.finish(result, took);
        None
    }

    /// Returns the result of the call and its duration, or `None` if it has to be sent again
    /// (TO-3).
    fn result_of(
        &mut self,
        outcome: Outcome,
        actor: &Handle,
    ) -> Option<(Result<Value, TaskError>, Duration)> {
        match outcome {
            Outcome::Finished(finished) => Some((finished.result, finished.took)),
            Outcome::Returned | Outcome::Undelivered => None,
            Outcome::InputLost(index) => {
                self.inputs.get_mut(index)?.mark_lost();
                None
            }
            Outcome::Lost(loss, cause) => {
                let name = &self.plan.name;
                let mut why = match loss {
                    Loss::Node => format!("{name} may have run on {cause}"),
                    _ => format!("{cause} during {name}, which may have run"),
                };
                if let Some(crash) = actor.sibling_crash().filter(|_| cause.ends_with(WAS_KILLED)) {
                    why = format!("{crash}; because of that, {why}");
                }
                let is_retried = self.losses.record(loss, cause, self.plan.retries);
                (!is_retried).then_some((Err(TaskError::ActorDied(why)), Duration::ZERO))
            }
        }
    }

    fn finish(self, result: Result<Value, TaskError>, took: Duration) {
        self.progress.finish(&result, took);
        self.result.publish(result.map(Referent::Value));
    }
}
