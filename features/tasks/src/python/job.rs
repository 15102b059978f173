//! The jobs of a Python process: one for each environment in which it starts tasks.
//!
//! Workers belong to one job, so tasks in different environments never share a process.

use std::collections::HashMap;
use std::sync::Arc;

use mobula_actors::{Actor, ActorRef, CallError, Context, DEADLINE_MAX, Fault, SpawnBoxed};
use mobula_environments::{Environment, PackOptions, Python, Recipe};
use mobula_node::Node;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::runtime::Handle;

use crate::error::TaskError;
use crate::limits::READ_TIMEOUT;
use crate::protocol::{JobMsg, exit_of};

/// Clones refer to the same jobs.
#[derive(Clone)]
pub(crate) struct Jobs(Arc<Mutex<State>>);

struct State {
    /// The job of the process itself. It is the job with the id 0, unless that was replaced.
    own: ActorRef<JobMsg>,
    by_id: HashMap<u64, ActorRef<JobMsg>>,
    /// Equal environments share a job, and so its workers.
    variants: Vec<(Environment, ActorRef<JobMsg>)>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Described {
    #[serde(flatten)]
    recipe: Recipe,
    #[serde(flatten)]
    options: PackOptions,
    /// The id under which the node has lent the environment of `mobula submit` to this process.
    inherited: Option<String>,
}

/// A job that differs from its parent only in its environment, and ends with it.
struct Variant {
    parent: ActorRef<JobMsg>,
    environment: Environment,
}

impl Jobs {
    pub(crate) fn new(own: ActorRef<JobMsg>) -> Self {
        Self(Arc::new(Mutex::new(State { own, by_id: HashMap::new(), variants: Vec::new() })))
    }

    pub(crate) fn own(&self) -> ActorRef<JobMsg> {
        self.0.lock().own.clone()
    }

    /// Returns a job, and whether this process has defined its environment.
    pub(crate) fn get(&self, id: u64) -> Result<(ActorRef<JobMsg>, bool), TaskError> {
        let state = self.0.lock();
        match state.by_id.get(&id) {
            Some(job) => Ok((job.clone(), true)),
            None if id == 0 => Ok((state.own.clone(), false)),
            None => Err(TaskError::Encoding("the environment does not belong to this node".into())),
        }
    }

    pub(crate) fn release(&self, id: u64) {
        if id != 0 {
            self.0.lock().by_id.remove(&id);
        }
    }

    /// Packs an environment, lays it over the default one, and keeps its job under `id`.
    /// Returns the warnings for the user, as a list in JSON.
    pub(crate) async fn define(&self, node: &Node, id: u64, json: &[u8]) -> Result<Vec<u8>, Fault> {
        let Described { recipe, options, inherited } = serde_json::from_slice(json)?;
        let lent = inherited.and_then(|id| node.extension::<Python>()?.borrow(&id));
        let base = match lent {
            Some(environment) => environment,
            None => environment_of(&self.get(0)?.0).await?,
        };
        let (environment, findings) = recipe.pack_with(node, options).await?;
        let environment = environment.over(base);
        let is_same = |(other, _): &&(Environment, _)| other.is_same_as(&environment);
        let known = self.0.lock().variants.iter().find(is_same).map(|(_, job)| job.clone());
        let job = match known {
            Some(job) => job,
            None => self.start_variant(node, environment).await?,
        };
        self.0.lock().by_id.insert(id, job);
        Ok(serde_json::to_vec(&findings.warnings("`Env(gitignore=True)`"))?)
    }

    async fn start_variant(
        &self,
        node: &Node,
        environment: Environment,
    ) -> Result<ActorRef<JobMsg>, Fault> {
        let variant = Variant { parent: self.own(), environment: environment.clone() };
        let (parent, job) = (self.own(), node.spawn(Variant::spec(variant)).await?);
        self.0.lock().variants.push((environment, job.clone()));
        let ending = job.clone();
        Handle::current().spawn_boxed(async move {
            exit_of(&parent).await;
            ending.stop();
        });
        Ok(job)
    }
}

/// Asks a job for its environment.
pub(crate) async fn environment_of(job: &ActorRef<JobMsg>) -> Result<Environment, CallError> {
    job.call(JobMsg::Environment).timeout(READ_TIMEOUT).await
}

impl Actor for Variant {
    type Args = Self;
    type Msg = JobMsg;
    const IS_BOXED: bool = true;

    async fn start(variant: Self, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(variant)
    }

    async fn handle(&mut self, message: JobMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        match message {
            JobMsg::Environment(reply) => reply.send(self.environment.clone()),
            // The callers of a message that is refused get an error.
            other => drop(self.parent.send(other).timeout(DEADLINE_MAX).await),
        }
        Ok(())
    }
}
