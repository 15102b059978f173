//! A Python actor for each key.
//!
//! One kind of keyed actor serves all classes. It holds the pickled state of its key, and passes each
//! call with that state to a process that all keys of the node share. The call brings its class along
//! and runs in the environment of its caller, as a task does, so nothing has to be registered.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::demand::Demand;
use mobula_actors::{
    Actor, ActorRef, CallError, Context, DEADLINE_MAX, Fault, Kind, SpawnBoxed, protocol,
};
use mobula_keyed::limits::STATE_BYTES_MAX;
use mobula_keyed::{KeyedContext, KeyedNode};
use mobula_net::Rights;
use mobula_node::{Node, Standing};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

use super::kind::keeps_actors;
use super::service::ActorService;
use crate::error::TaskError;
use crate::host::Role;
use crate::limits::REPLACEMENT_GRACE;
use crate::line::BrokenLines;
use crate::ordered::Ordered;
use crate::owner::Owner;
use crate::owner::cell::Source;
use crate::owner::placing::{Class, Held, Plan, StopOnDrop};
use crate::protocol::{
    Assignment, AttemptId, Change, JobMsg, Joined, LeaseMsg, LeaseRef, REJOIN_PAUSE, Referent,
    Report, Supervised, exit_of, is_permanent,
};
use crate::value::Value;

/// The inputs of a call begin with its arguments, its class and its key. The state follows them.
const KEY_INPUT: usize = 2;

/// The name of the reminder that deletes a key.
const EXPIRY: &str = "expiry";

/// How long a key without an instance stays to return the calls behind one that has lacked an input.
const BROKEN_LINE_TIMEOUT: Duration = Duration::from_secs(60);

/// The name of the requests that [`answer`] takes.
pub(crate) const FEATURE: &str = "keys";

/// What a Python program asks about keys, which begin with the name of their class.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum KeyRequest {
    /// Lists the keys that begin with this, without it.
    List(String),
    Kill(String),
}

/// The actor of one key.
#[derive(Default)]
pub(crate) struct PythonKey {
    /// Empty for an instance that is yet to be constructed.
    state: Bytes,
    broken_lines: BrokenLines,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum KeyMsg {
    Call(ActorRef<JobMsg>, Assignment),
    /// Has no effect. Earlier releases kept a key awake with it.
    Busy,
    /// The reminder of a key that has had no call for its time.
    Expire,
}
// Because of this prefix, callers and the hosts that copy states need the right to send code.
protocol!(KeyMsg = "mobula.code.key/1");

/// Looks like one actor to a Python process, and passes each of its calls to the actor of its key.
struct Router {
    owner: Arc<Owner>,
    job: ActorRef<JobMsg>,
}

/// Answers a [`KeyRequest`] in JSON.
pub(crate) async fn answer(node: &Node, request: &[u8]) -> Result<String, Fault> {
    match serde_json::from_slice(request)? {
        KeyRequest::List(prefix) => {
            let all = mobula_keyed::list::<PythonKey>(node).await?;
            let keys = Vec::from_iter(all.iter().filter_map(|key| key.strip_prefix(&prefix)));
            Ok(serde_json::to_string(&keys)?)
        }
        KeyRequest::Kill(key) => {
            node.keyed::<PythonKey>(key).kill();
            Ok("null".into())
        }
    }
}

/// Returns the source of a router for the calls of a job.
pub(crate) fn router(owner: Arc<Owner>, job: ActorRef<JobMsg>) -> Arc<Source> {
    Source::spawn(|location| async move {
        let Some(node) = owner.node.upgrade() else { return };
        let spec = Router::spec(Router { owner, job }).mailbox_unbounded();
        let Ok(router) = node.spawn(spec).await.map(StopOnDrop) else { return };
        drop(node);
        // Only this node has the reference, so no secret is needed.
        let router_ref = Supervised { actor: router.0.clone(), secret: Default::default() };
        location.publish(Ok(Referent::Supervised(Arc::new(router_ref))));
        location.lost().await;
        location.publish(Err(TaskError::Stopped));
    })
}

impl Actor for Router {
    type Args = Self;
    type Msg = LeaseMsg;
    const IS_BOXED: bool = true;

    async fn start(router: Self, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(router)
    }

    async fn handle(&mut self, message: LeaseMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match message {
            LeaseMsg::Join(secret, reply) => {
                reply.send(Joined::Run(self.owner.here(), secret).into())
            }
            LeaseMsg::Run(_, assignment) => self.route(&Node::of(ctx)?, assignment).await,
            LeaseMsg::Locate(_)
            | LeaseMsg::Cancel(..)
            | LeaseMsg::CancelWith(..)
            | LeaseMsg::End(..) => {}
        }
        Ok(())
    }
}

impl Router {
    async fn route(&self, node: &Node, Assignment { id, inputs, reply }: Assignment) {
        let prepared = async {
            let key = inputs.get(KEY_INPUT).ok_or(TaskError::Stopped)?.read().await?;
            let key = String::from_utf8_lossy(&key).into_owned();
            Ok((key, self.owner.fit_for_others(inputs).await?))
        };
        let (key, inputs) = match prepared.await {
            Ok(prepared) => prepared,
            Err(error) => return reply.send(Report::failed(error)),
        };
        let call = |reply| KeyMsg::Call(self.job.clone(), Assignment { id, inputs, reply });
        let mut call = Ordered::new(node.keyed::<PythonKey>(&key).call(call).timeout(DEADLINE_MAX));
        while timeout(REPLACEMENT_GRACE, call.sent()).await.is_err() {
            if !node.members().iter().any(|it| it.standing != Standing::Gone && keeps_actors(it)) {
                let why = "no lasting node runs Python actors: start one with `mobula node`";
                return reply.send(Report::failed(TaskError::rejected(&key, why)));
            }
        }
        Handle::current().spawn_boxed(async move {
            reply.send(match call.answer().await {
                Ok(report) => report.relayed(),
                Err(CallError::Rejected(why)) if is_permanent(&why) => {
                    Report::failed(TaskError::rejected(&key, why))
                }
                Err(CallError::Rejected(_)) => Report::Returned,
                Err(why) => Report::Crashed(format!("the node of {key}: {why}")),
            });
        });
    }
}

impl Kind for PythonKey {
    const NAME: &'static str = "mobula.code.keyed";
}

impl Actor for PythonKey {
    type Args = String;
    type Msg = KeyMsg;
    const IS_BOXED: bool = true;

    /// A key begins with the name of its class.
    fn shown_as(key: &String) -> Option<&str> {
        key.split('/').next()?.rsplit("<locals>.").next()
    }

    async fn start(_: String, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self { state: ctx.take_restored().unwrap_or_default(), ..Self::default() })
    }

    async fn handle(&mut self, message: KeyMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match message {
            KeyMsg::Call(_, assignment) if self.broken_lines.contains(assignment.id) => {
                assignment.reply.send(Report::Returned);
            }
            KeyMsg::Call(job, assignment) => self.call(job, assignment, ctx).await?,
            KeyMsg::Expire => *self = Self::default(),
            KeyMsg::Busy => {}
        }
        // A key without an instance is deleted, so that it is neither listed nor kept in memory.
        if self.state.is_empty() && self.broken_lines.is_empty() {
            ctx.stop();
        } else if self.state.is_empty() {
            ctx.remind(EXPIRY, BROKEN_LINE_TIMEOUT, KeyMsg::Expire)?;
        }
        Ok(())
    }

    fn checkpoint(&self) -> Option<Result<Bytes, Fault>> {
        Some(Ok(self.state.clone()))
    }
}

impl PythonKey {
    async fn call(
        &mut self,
        job: ActorRef<JobMsg>,
        Assignment { id, mut inputs, reply }: Assignment,
        ctx: &mut Context<Self>,
    ) -> Result<(), Fault> {
        inputs.insert(inputs.len().min(KEY_INPUT + 1), Value::inline(self.state.clone()));
        let service = ActorService::of(&Node::of(ctx)?)?;
        // Boxed, because the task of every key has room for this future.
        let report = Box::pin(run(&service, job, id, inputs));
        let (change, finished) = match report.await {
            Report::Changed(change, finished) => (*change, finished),
            Report::InputLost(index) => {
                self.broken_lines.insert(id);
                // The caller counts its inputs without the state.
                reply.send(Report::InputLost(index - usize::from(index > KEY_INPUT)));
                return Ok(());
            }
            report => {
                reply.send(report);
                return Ok(());
            }
        };
        match Box::pin(state_in(&change)).await {
            Ok(state) => self.state = state,
            Err(error) => {
                reply.send(Report::failed(error));
                return Ok(());
            }
        }
        match change.expiry {
            Some(expiry) => ctx.remind(EXPIRY, expiry, KeyMsg::Expire)?,
            None => drop(ctx.cancel_reminder(EXPIRY)),
        }
        if change.is_stored {
            ctx.reply_when_stored(reply, Report::Finished(finished));
        } else {
            reply.send(Report::Finished(finished));
        }
        Ok(())
    }
}

/// Copies the state, so that it does not keep a buffer of the connection or of the store.
async fn state_in(change: &Change) -> Result<Bytes, TaskError> {
    let state = change.state.read().await?;
    if state.len() > STATE_BYTES_MAX {
        return Err(TaskError::Encoding(format!(
            "the state of a key would have {} bytes, and the limit is {STATE_BYTES_MAX}: the call was \
             undone; split the state over several keys",
            state.len()
        )));
    }
    Ok(Bytes::copy_from_slice(&state))
}

/// Runs a call in the process of its job. One that did not begin there is repeated here, so that no later
/// call of the key overtakes it.
async fn run(
    service: &ActorService,
    job: ActorRef<JobMsg>,
    id: AttemptId,
    inputs: Vec<Value>,
) -> Report {
    loop {
        let process = match process_for(service, &job).await {
            Ok(process) => process,
            Err(report) => return *report,
        };
        let run =
            |reply| LeaseMsg::Run(process.secret, Assignment { id, inputs: inputs.clone(), reply });
        match process.actor.call(run).timeout(DEADLINE_MAX).await {
            Ok(Report::Returned) | Err(CallError::Rejected(_)) => sleep(REJOIN_PAUSE).await,
            Ok(report) => return report,
            Err(why) => return Report::Crashed(why.to_string()),
        }
    }
}

/// Returns the lease in which the keys of this node run the calls of a job.
async fn process_for(
    service: &ActorService,
    job: &ActorRef<JobMsg>,
) -> Result<Arc<LeaseRef>, Box<Report>> {
    let id = job.id();
    let process = service.key_processes.lock().entry(id).or_default().clone();
    let start = async || {
        let held = lease(&*service.owner().await, job.clone()).await?;
        let (lease, processes) = (held.lease.clone(), service.key_processes.clone());
        Handle::current().spawn_boxed(async move {
            exit_of(&lease.actor).await;
            processes.lock().remove(&id);
        });
        Ok::<_, Box<Report>>(held)
    };
    Ok(process.get_or_try_init(start).await?.lease.clone())
}

async fn lease(owner: &Owner, job: ActorRef<JobMsg>) -> Result<Held, Box<Report>> {
    let name = "keyed actors";
    let plan = Plan {
        name: name.into(),
        class: Arc::new(Class {
            kind: Rights::CODE,
            job: Some(job.id()),
            node: Some(owner.here()),
            preferred: None,
            demand: Demand::default(),
        }),
        role: Role::ConcurrentActor,
        job: Some(job),
        retries: 0,
        depth: 0,
        concurrency: 1,
        is_unordered: false,
        stats: owner.stats.of(name),
    };
    let stays =
        |node: Node| node.members().iter().any(|it| it.node == owner.here() && !it.draining);
    match owner.placer.lease(&plan, None).await {
        Ok(Some(held)) => Ok(held),
        Err(why) if owner.node.upgrade().is_some_and(stays) => {
            Err(Box::new(Report::failed(TaskError::rejected(name, why))))
        }
        // The keys of this node are about to move.
        _ => Err(Box::new(Report::Returned)),
    }
}
