//! One run of a Python actor: it gets its code and its state, is constructed, and serves calls.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::{Actor, ActorRef, Context, Exit, Fault};
use mobula_environments::Environment;
use mobula_resources::store::Secret;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::watch;

use super::address::Address;
use super::blob_store::Digest;
use super::checkpoints::{Checkpoints, Keep};
use super::copies::{Copies, FileLocation};
use super::service::ActorService;
use crate::error::TaskError;
use crate::host::{Grant, Order};
use crate::owner::Owner;
use crate::owner::attempt::{Attempt, Outcome};
use crate::owner::cell::{Publisher, Source};
use crate::owner::handle::{Handle, Input};
use crate::owner::placing::StopOnDrop;
use crate::protocol::{JobMsg, LeaseRef};
use crate::python::executor::Python;
use crate::python::frames::Notice;
use crate::python::outbox::Loaded;
use crate::python::worker::Worker;
use crate::value::{Data, Token, Value};

/// What stands between the name of a process and one of Mobula's own warnings in it.
const WARNING_MARK: &str = "] mobula: warning: ";

/// Where each run gets its environment and the call of its constructor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Origin {
    /// From the program that created the actor, which keeps the inputs alive.
    Attached { creator: NodeId, job: ActorRef<JobMsg>, inputs: Vec<Token> },
    /// From the blob store.
    Detached(Address, Files),
}

/// The files of a detached actor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Files {
    pub(super) setup: Digest,
    pub(super) handle: Digest,
    pub(super) inputs: Vec<Digest>,
    pub(super) environment: Vec<(String, Digest)>,
}

pub(super) struct Run {
    pub(super) service: ActorService,
    pub(super) owner: Arc<Owner>,
    pub(super) name: String,
    pub(super) secret: Secret,
    pub(super) origin: Origin,
    pub(super) lease: Arc<LeaseRef>,
    pub(super) epoch: Epoch,
    pub(super) restored: Option<Bytes>,
    /// Gets the outcome of the constructor.
    pub(super) constructed: watch::Sender<Option<Result<(), TaskError>>>,
    pub(super) end: Box<dyn Fn(Exit) + Send + Sync>,
}

/// What a run has before its constructor is called.
struct Prepared {
    worker: Worker,
    checkpoints: Checkpoints,
    inputs: Vec<Input>,
    job: Option<StopOnDrop<JobMsg>>,
}

/// Stands in for the driver of a detached actor, for its process and the tasks that it starts.
struct DetachedJob {
    actor: ActorId,
    /// Its lines are found by this even after the actor has ended.
    name: String,
    setup: Value,
    environment: Environment,
}

impl Run {
    /// Returns when the process has exited.
    pub(super) async fn live(self, mut grant: Grant, keep: Keep) {
        let Prepared { worker, checkpoints, inputs, job } =
            match self.prepare(&mut grant, keep).await {
                Ok(prepared) => prepared,
                Err(error) => {
                    self.fail(error);
                    return decline_all(grant).await;
                }
            };
        let itself = match self.origin {
            Origin::Attached { creator, .. } => self.owner.source_on(creator, &self.secret).await,
            Origin::Detached(..) => None,
        };
        let (exited, pid) = (worker.exited(), worker.process.pid());
        let mut serving = pin!(Python::new(grant, worker).serve_actor(checkpoints, itself));
        let exit = tokio::select! {
            biased;
            exit = &mut serving => exit,
            () = self.construct(inputs) => {
                let _listed = self.list(pid);
                serving.await
            }
        };
        self.end(exit);
        drop(job);
        exited.await;
    }

    async fn prepare(&self, grant: &mut Grant, keep: Keep) -> Result<Prepared, TaskError> {
        let copies = |location| Copies::new(self.owner.clone(), location, self.epoch);
        let (copies, inputs, job) = match &self.origin {
            Origin::Attached { creator, job, inputs } => {
                grant.terms.job = Some(job.clone());
                let inputs = inputs.iter().map(|token| Input::new(self.owner.import(token)));
                (copies(FileLocation::Creator(*creator, self.secret)), inputs.collect(), None)
            }
            Origin::Detached(address, files) => {
                let mut copies = copies(FileLocation::Cluster(address.clone()));
                let (job, inputs) = self.fetch_files(address, files, &mut copies).await?;
                grant.terms.job = Some(job.0.clone());
                (copies, inputs, Some(job))
            }
        };
        let (checkpoints, state) =
            Checkpoints::resume(self.owner.clone(), keep, copies, self.restored.clone()).await?;
        let worker = self.service.pool.take(grant).await?;
        worker.outbox.actor.get_or_init(|| self.lease.actor.id());
        if let Origin::Attached { creator, .. } = self.origin {
            worker.outbox.creator.get_or_init(|| (creator, self.secret));
            // The job of a detached actor has no terminal, and logs the output itself.
            worker.log_output_as(self.lease.actor.id());
        }
        if let Some(state) = state {
            worker.outbox.send(Notice::Resume, 0, [Loaded::load(&self.owner.store, state).await?]);
        }
        Ok(Prepared { worker, checkpoints, inputs, job })
    }

    async fn fetch_files(
        &self,
        address: &Address,
        files: &Files,
        copies: &mut Copies,
    ) -> Result<(StopOnDrop<JobMsg>, Vec<Input>), TaskError> {
        let mut fetch = async |digest: Digest| {
            let file = copies.fetch(digest).await?;
            copies.permanent.push(file.clone());
            Ok::<_, TaskError>(file.object)
        };
        let handle = fetch(files.handle).await?;
        self.service.handles.lock().insert(self.lease.actor.id(), (handle, address.clone()));
        let setup = Data::Object(fetch(files.setup).await?).into();
        let (mut inputs, mut parts) = (Vec::new(), Vec::new());
        for digest in &files.inputs {
            let value = Data::Object(fetch(*digest).await?).into();
            inputs.push(Input::new(Handle::Local(Source::ready(Ok(value)))));
        }
        for (name, digest) in &files.environment {
            parts.push((name.clone(), fetch(*digest).await?));
        }
        let environment = Environment::take_from(&mut parts).await;
        let environment = environment.map_err(|why| TaskError::Environment(why.to_string()))?;
        let job = DetachedJob::spec(DetachedJob {
            actor: self.lease.actor.id(),
            name: self.name.clone(),
            setup,
            environment,
        });
        let node = self.owner.node.upgrade().ok_or(TaskError::Stopped)?;
        Ok((StopOnDrop(node.spawn(job).await.map_err(|_| TaskError::Stopped)?), inputs))
    }

    async fn construct(&self, mut inputs: Vec<Input>) {
        let result = loop {
            let values = match self.owner.values(&mut inputs).await {
                Ok(values) => values,
                Err(error) => break Err(error),
            };
            let mut attempt = Attempt::new(&self.owner, &self.lease, values);
            match attempt.outcome(&self.name).await {
                Outcome::Finished(finished) => break finished.result,
                Outcome::InputLost(index) => {
                    inputs.get_mut(index).into_iter().for_each(Input::mark_lost);
                }
                // The run is ending.
                Outcome::Returned | Outcome::Undelivered | Outcome::Lost(..) => return,
            }
        };
        match result {
            Ok(_) => drop(self.constructed.send_replace(Some(Ok(())))),
            Err(error) => self.fail(error),
        }
    }

    /// Lists this run until the result is dropped.
    fn list(&self, pid: u32) -> Publisher {
        let node = self.owner.here().to_string();
        let mut facts = json!({"class": self.name, "node": node, "pid": pid});
        if let Origin::Detached(address, _) = &self.origin {
            facts["detached"] = json!([address.name, address.child]);
        }
        let (source, is_running) = Source::new();
        self.owner.directory.list(&self.secret, &facts, &source);
        is_running
    }

    /// The creator learns why the first run cannot serve calls, and ends the actor. In a later run,
    /// it is a crash. Each actor that can restart stores a checkpoint after its first constructor.
    fn fail(&self, error: TaskError) {
        if self.restored.is_none() {
            self.constructed.send_replace(Some(Err(error)));
        } else {
            let cause = format!("{} could not be constructed again: {error}", self.name);
            self.end(Exit::Failed(Fault::new(cause)));
        }
    }

    fn end(&self, exit: Exit) {
        // A node that stops ends its processes first. The actor ends with the node, which uses no restart.
        if !self.owner.is_stopped() {
            (self.end)(exit);
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.service.handles.lock().remove(&self.lease.actor.id());
        self.end(Exit::ShutdownWith("the node of its creator is gone".into()));
    }
}

async fn decline_all(mut grant: Grant) {
    while let Some(order @ (Order::Run(_) | Order::Cancel(..))) = grant.orders.recv().await {
        order.decline();
    }
}

impl Actor for DetachedJob {
    type Args = Self;
    type Msg = JobMsg;
    const IS_BOXED: bool = true;

    async fn start(job: Self, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(job)
    }

    async fn handle(&mut self, message: JobMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        match message {
            JobMsg::Setup(reply) => reply.send(self.setup.clone()),
            JobMsg::Environment(reply) => reply.send(self.environment.clone()),
            JobMsg::Output(text, shown) => {
                // The first byte is the descriptor.
                let line = String::from_utf8_lossy(text.get(1..).unwrap_or_default());
                let (actor, owner, line) = (self.actor, &self.name, line.trim_end());
                if line.contains(WARNING_MARK) {
                    tracing::warn!(target: "mobula::python", %actor, owner, "{line}");
                } else {
                    tracing::info!(target: "mobula::python", %actor, owner, "{line}");
                }
                shown.send(());
            }
            JobMsg::Ask(_, reply) => {
                let why = "a detached actor has no driver, and so no terminal";
                reply.send(Err(TaskError::Encoding(why.into())));
            }
        }
        Ok(())
    }
}
