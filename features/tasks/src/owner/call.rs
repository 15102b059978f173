//! One call to a Python actor, from its place in the queue to the replacement of a lost result.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use mobula_actors::demand::Mark;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::Owner;
use super::attempt::{Attempt, Outcome};
use super::cell::{Publisher, Source, Waiter};
use super::handle::{Handle, Input};
use super::placing::Plan;
use super::recipes::Cost;
use crate::error::TaskError;
use crate::protocol::{Finished, MAY_COME_BACK, Referent, WAS_KILLED};
use crate::schedule::retry::{Loss, Losses};
use crate::stats::{Phase, Progress};

pub(super) struct Call {
    pub(super) recipe: Recipe,
    losses: Losses,
    progress: Progress,
    /// In an offer, gets the call that takes its place, or `None` if its process has ended with an open channel.
    pub(super) successor: Option<oneshot::Receiver<Option<Box<Self>>>>,
    /// Counts the call among the unfinished work of its owner. This bounds the queue.
    _admission: OwnedSemaphorePermit,
}

/// What it takes to send a call, also after it has finished.
pub(super) struct Recipe {
    pub(super) number: u64,
    pub(super) plan: Arc<Plan>,
    pub(super) inputs: Vec<Input>,
    pub(super) cost: Cost,
    pub(super) result: Publisher,
    /// How often its result was lost.
    replacements: u32,
}

/// What becomes of a call after an attempt.
pub(super) enum Next {
    Nothing,
    /// It has to be sent again. With `may_resume`, it need not wait for the end of earlier calls (TO-2).
    Back {
        call: Box<Call>,
        may_resume: bool,
    },
    /// Its result stays on another node, and can be computed again.
    Keep(Box<Recipe>),
    /// It has ended with its actor, and nobody is left to get that error.
    Dropped(Arc<Plan>),
}

impl Call {
    /// Passes a new call to `queue`, and returns its result. If it is dropped, the node has stopped.
    pub(super) fn start(
        owner: &Owner,
        waiter: Waiter,
        plan: Arc<Plan>,
        inputs: Vec<Input>,
        queue: impl FnOnce(Box<Self>),
    ) -> Arc<Source> {
        let Ok(admission) = owner.unfinished.clone().try_acquire_owned() else {
            return Source::ready(Err(TaskError::Full));
        };
        let (source, result) = Source::of_call(waiter);
        let (number, cost) = (owner.next_id(), Cost::default());
        queue(Self::new(Recipe { number, plan, inputs, cost, result, replacements: 0 }, admission));
        source
    }

    pub(super) async fn await_outcome(
        mut self: Box<Self>,
        mut attempt: Attempt,
        actor: &Mutex<Handle>,
    ) -> Next {
        if let Some(mut successor) = self.successor.take() {
            tokio::select! {
                outcome = attempt.outcome(&self.recipe.plan.name) => {
                    // This tells the process to close the channel.
                    drop(self);
                    let Ok(Some(call)) = successor.await else { return Next::Nothing };
                    return call.conclude(outcome, &mut attempt, actor).await;
                }
                call = &mut successor => match call {
                    Ok(Some(call)) => self = call,
                    closed => {
                        // If the process has died, the worker may still have its last call to run.
                        return match attempt.outcome(&self.recipe.plan.name).await {
                            Outcome::Lost(..) if closed.is_ok() => Next::Dropped(self.recipe.plan),
                            _ => Next::Nothing,
                        };
                    }
                },
            }
        }
        self.progress.enter(Phase::Running);
        let outcome = tokio::select! {
            biased;
            outcome = attempt.outcome(&self.recipe.plan.name) => outcome,
            () = self.recipe.result.cancelled() => return Next::Nothing,
        };
        self.conclude(outcome, &mut attempt, actor).await
    }

    pub(super) fn fail(self, error: TaskError) -> Next {
        self.finish(Finished::new(Err(error), Duration::ZERO))
    }

    fn new(recipe: Recipe, _admission: OwnedSemaphorePermit) -> Box<Self> {
        let progress = Progress::new(recipe.plan.stats.clone(), Phase::Room);
        Box::new(Self { recipe, losses: Losses::default(), progress, successor: None, _admission })
    }

    async fn conclude(
        mut self: Box<Self>,
        outcome: Outcome,
        attempt: &mut Attempt,
        actor: &Mutex<Handle>,
    ) -> Next {
        // Only `mobula.ray` sets this mark on calls. Ray has another error for an actor that restarts.
        let tells_of_restart = matches!(outcome, Outcome::Lost(..))
            && self.recipe.replacements == 0
            && self.recipe.plan.class.demand.is_marked(Mark::Lenient);
        let may_resume =
            matches!(outcome, Outcome::InputLost(_)) && self.recipe.plan.concurrency > 1;
        let Some(mut finished) = self.end_of(outcome, actor) else {
            self.progress.enter(Phase::Room);
            return Next::Back { call: self, may_resume };
        };
        if tells_of_restart && let Err(TaskError::ActorDied(why)) = &mut finished.result {
            let actor = actor.lock().clone();
            if Box::pin(attempt.may_actor_come_back(actor)).await {
                why.push_str(MAY_COME_BACK);
            }
        }
        self.finish(finished)
    }

    /// Returns `None` if the call has to be sent again (TO-3).
    fn end_of(&mut self, outcome: Outcome, actor: &Mutex<Handle>) -> Option<Finished> {
        let Recipe { plan, inputs, .. } = &mut self.recipe;
        match outcome {
            Outcome::Finished(finished) => Some(finished),
            Outcome::Returned | Outcome::Undelivered => None,
            Outcome::InputLost(index) => {
                inputs.get_mut(index)?.mark_lost();
                None
            }
            Outcome::Lost(loss, cause) => {
                let name = &plan.name;
                let mut why = match loss {
                    Loss::Node => format!("{name} may have run on {cause}"),
                    _ => format!("{cause} during {name}, which may have run"),
                };
                let crash = actor.lock().sibling_crash();
                if let Some(crash) = crash.filter(|_| cause.ends_with(WAS_KILLED)) {
                    why = format!("{crash}; because of that, {why}");
                }
                let is_retried = self.losses.record(loss, cause, plan.retries);
                (!is_retried).then(|| Finished::new(Err(TaskError::ActorDied(why)), Duration::ZERO))
            }
        }
    }

    fn finish(self, Finished { result, took, by, .. }: Finished) -> Next {
        let recipe = self.recipe;
        self.progress.finish(&result, took);
        let is_stored = result.as_ref().is_ok_and(|it| it.object().is_some() || it.has_parts());
        let has_no_actor = matches!(result, Err(TaskError::ActorDied(_) | TaskError::Stopped));
        if has_no_actor && self.successor.is_none() && recipe.result.is_unwanted() {
            return Next::Dropped(recipe.plan);
        }
        let result = result.map_err(|error| match error {
            TaskError::ActorDied(why) if recipe.replacements > 0 => {
                TaskError::Lost(format!("its node is gone, and so is its actor: {why}"))
            }
            error => error,
        });
        recipe.result.publish(result.map(Referent::Value));
        if is_stored && by.is_some() && recipe.replacements < recipe.plan.retries {
            return Next::Keep(Box::new(recipe));
        }
        Next::Nothing
    }
}

impl Recipe {
    /// Returns the call once its result is lost, or `None` when it is no longer needed or kept.
    pub(super) async fn until_lost(mut self: Box<Self>, owner: Arc<Owner>) -> Option<Box<Call>> {
        tokio::select! {
            biased;
            () = self.result.unwanted() => return None,
            () = self.result.lost() => {}
            () = owner.recipes.keep(owner.next_id(), std::mem::take(&mut self.cost)) => {
                self.result.seal("its node is gone, and there was no room to keep its arguments");
                return None;
            }
        }
        let admission = owner.unfinished.clone().try_acquire_owned().ok()?;
        self.replacements += 1;
        self.plan.stats.retried.fetch_add(1, Relaxed);
        tracing::warn!(
            target: "mobula::tasks", task = self.plan.name,
            "a call runs again because its result was lost; the actor answers from its present state"
        );
        Some(Call::new(*self, admission))
    }
}
