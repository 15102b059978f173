//! Keeps a Python actor alive. Such an actor is a lease whose first task is the constructor.

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::Exit;
use tokio::time::{Instant, sleep};

use super::Owner;
use super::attempt::{Attempt, Outcome};
use super::cell::{Publisher, Source};
use super::handle::Input;
use super::placing::{Held, Plan};
use crate::error::TaskError;
use crate::limits::REPLACEMENT_GRACE;
use crate::protocol::{Referent, exit_of};
use crate::stats::{Phase, Progress};

/// The pause before a restart, and between requests for a node that does not exist yet.
const RESTART_PAUSE: Duration = Duration::from_millis(50);

impl Owner {
    /// Starts an actor, which ends when the last reference to it is dropped.
    pub(crate) fn start_actor(
        self: &Arc<Self>,
        plan: Arc<Plan>,
        inputs: Vec<Input>,
    ) -> Arc<Source> {
        let mut keeper = Keeper { owner: self.clone(), plan, inputs, restarts: 0 };
        Source::spawn(|location| async move { location.publish(Err(keeper.keep(&location).await)) })
    }
}

struct Keeper {
    owner: Arc<Owner>,
    plan: Arc<Plan>,
    inputs: Vec<Input>,
    restarts: u32,
}

impl Keeper {
    /// Returns why the actor has ended for good.
    async fn keep(&mut self, location: &Publisher) -> TaskError {
        loop {
            match self.run(location).await {
                Err(error) => {
                    self.owner.record_refusal(&error);
                    return error;
                }
                Ok(Some(cause)) if self.restarts == self.plan.retries => {
                    let why = format!("{cause}, and {} has no restarts left", self.plan.name);
                    return TaskError::ActorDied(why);
                }
                Ok(cause) => self.restarts += u32::from(cause.is_some()),
            }
            location.withdraw();
            sleep(RESTART_PAUSE).await;
        }
    }

    /// Returns why one run has ended, or `None` if it never began.
    async fn run(&mut self, location: &Publisher) -> Result<Option<String>, TaskError> {
        let mut progress = Progress::new(self.plan.stats.clone(), Phase::Arguments);
        let values = self.owner.values(&mut self.inputs).await?;
        progress.enter(Phase::Room);
        let held = self.place().await?;
        progress.enter(Phase::Running);
        let values = self.owner.fit(&held.lease, values).await?;
        let mut constructor = Attempt::new(&self.owner, &held.lease, &held.lease.actor, values);
        match constructor.outcome(&self.plan.name).await {
            Outcome::Finished(finished) => {
                progress.finish(&finished.result, finished.took);
                finished.result?;
                location.publish(Ok(Referent::Actor(held.lease.clone())));
                Ok(Some(cause_of(exit_of(&held.lease.actor).await)))
            }
            Outcome::InputLost(index) => {
                self.inputs.get_mut(index).into_iter().for_each(Input::mark_lost);
                Ok(None)
            }
            Outcome::Returned | Outcome::Undelivered => Ok(None),
            Outcome::Lost(_, cause) => Ok(Some(cause)),
        }
    }

    async fn place(&self) -> Result<Held, TaskError> {
        let began = Instant::now();
        loop {
            match self.owner.placer.lease(&self.plan, None).await {
                Ok(Some(held)) => return Ok(held),
                Ok(None) => {}
                Err(_) if self.restarts > 0 && began.elapsed() < REPLACEMENT_GRACE => {
                    sleep(RESTART_PAUSE).await;
                }
                Err(why) => return Err(TaskError::rejected(&self.plan.name, why)),
            }
        }
    }
}

fn cause_of(exit: Exit) -> String {
    match exit {
        Exit::ShutdownWith(cause) => cause,
        exit => exit.to_string(),
    }
}
