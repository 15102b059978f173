//! A Python actor for each key.
//!
//! One kind of keyed actor serves all classes. It holds the pickled state of its key, and passes each
//! call with that state to a process that all keys of the node share. The call brings its class along
//! and runs in the environment of its caller, as a task does, so nothing has to be registered.
//!
//! A second kind with the same code keeps its keys in the journal. It serves the classes that have [`switch`]ed.

pub(super) mod check;
mod router;
pub(crate) mod switch;
mod transfer;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::demand::Demand;
use mobula_actors::expansion::{Storing, begin_change};
use mobula_actors::{
    Actor, ActorRef, CallError, Context, DEADLINE_MAX, Exit, Fault, Kind, Reply, SpawnBoxed,
    protocol,
};
use mobula_keyed::answers::{self, RequestId};
use mobula_keyed::limits::STATE_BYTES_MAX;
use mobula_keyed::{KeyedContext, KeyedNode};
use mobula_net::{Rights, Verb};
use mobula_node::Node;
use mobula_node::extension::has_own_right;
use mobula_node::keys::shard_of;
use mobula_node::topics::internals::Publication;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::time::sleep;

pub(crate) use self::router::router;
use self::switch::Classes;
use self::transfer::Contents;
use super::service::ActorService;
use crate::error::TaskError;
use crate::host::Role;
use crate::limits::KEEP_ANSWERS;
use crate::line::BrokenLines;
use crate::owner::Owner;
use crate::owner::placing::{Class, Held, Plan};
use crate::protocol::{
    Assignment, AttemptId, Change, Finished, JobMsg, LeaseMsg, LeaseRef, REJOIN_PAUSE, Report,
    exit_of,
};
use crate::value::Value;

/// The inputs of a call begin with its arguments, its class and its key. The state follows them.
const KEY_INPUT: usize = 2;

/// The name of the reminder that deletes a key.
const EXPIRY: &str = "expiry";

/// How long a key without an instance stays to return the calls behind a call that has lacked an input.
const BROKEN_LINE_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a key in memory refuses a call. Routers compare this text, so it must not change, and no caller sees it.
const HAS_SWITCHED: &str =
    "its keys have moved into the journal: upgrade this program, and give the class `journal=True`";

/// The name of the requests that [`answer`] takes.
pub(crate) const FEATURE: &str = "keys";

/// What a Python program asks about keys, which begin with the name of their class.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum KeyRequest {
    /// Lists the keys that begin with this, without it.
    List(String),
    Kill(String),
    /// Switches the class with this name to the journal.
    Switch(String),
}

pub(crate) type InMemory = PythonKey<false>;
pub(crate) type InJournal = PythonKey<true>;

/// The actor of one key.
pub(crate) struct PythonKey<const IS_IN_JOURNAL: bool> {
    key: String,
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
    CallOnce(ActorRef<JobMsg>, Assignment, Box<RequestId>),
    /// Returns what a key in memory has.
    Read(Reply<Contents>),
    /// Answers once the journal has what the key had in memory.
    Adopt(Reply<()>),
    /// Deletes a key in memory.
    Forget(Reply<()>),
    /// Adds to the register of switches, and returns all of it.
    Record(Classes, Reply<Classes>),
}
// Because of this prefix, callers and the hosts that copy states need the right to send code.
protocol!(KeyMsg = "mobula.code.key/1");

/// Answers a [`KeyRequest`] in JSON.
pub(crate) async fn answer(node: &Node, request: &[u8]) -> Result<String, Fault> {
    match serde_json::from_slice(request)? {
        KeyRequest::List(prefix) => {
            // Memory is listed first, so that a key which moves meanwhile is not missed.
            let mut all = BTreeSet::from_iter(mobula_keyed::list::<InMemory>(node).await?);
            if let Some((_, has_moved)) = switch::list(node).await?.of(&prefix) {
                all.retain(|_| !has_moved);
                all.extend(mobula_keyed::list::<InJournal>(node).await?);
            }
            let keys = Vec::from_iter(all.iter().filter_map(|key| key.strip_prefix(&prefix)));
            Ok(serde_json::to_string(&keys)?)
        }
        KeyRequest::Kill(key) if !has_own_right(node, Verb::End) => {
            Err(Fault::new(format!("cannot kill {key}: this member lacks the right `end`")))
        }
        KeyRequest::Kill(key) => {
            node.keyed::<InMemory>(&key).kill();
            node.keyed::<InJournal>(&key).kill();
            Ok("null".into())
        }
        KeyRequest::Switch(class) => {
            let begun = switch::begin(node, &class).await;
            begun.map_err(|why| Fault::new(format!("cannot use {class}: {why}")))?;
            Ok("null".into())
        }
    }
}

impl<const IS_IN_JOURNAL: bool> Kind for PythonKey<IS_IN_JOURNAL> {
    const NAME: &'static str =
        if IS_IN_JOURNAL { "mobula.code.keyed-journal" } else { "mobula.code.keyed" };
}

impl<const IS_IN_JOURNAL: bool> Actor for PythonKey<IS_IN_JOURNAL> {
    type Args = String;
    type Msg = KeyMsg;
    const IS_BOXED: bool = true;
    /// The process says which calls have changed the state.
    const STORING: Storing = Storing::MarkedChanges;

    /// A key begins with the name of its class.
    fn shown_as(key: &String) -> Option<&str> {
        key.split('/').next()?.rsplit("<locals>.").next()
    }

    async fn start(key: String, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let state = ctx.take_restored().unwrap_or_default();
        Ok(Self { key, state, broken_lines: BrokenLines::default() })
    }

    async fn handle(&mut self, message: KeyMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        if IS_IN_JOURNAL && self.state.is_empty() && !matches!(message, KeyMsg::Record(..)) {
            Box::pin(self.adopt(ctx)).await?;
        }
        let had_state = !self.state.is_empty();
        match message {
            KeyMsg::Call(job, assignment) => self.admit(job, assignment, None, ctx).await?,
            KeyMsg::CallOnce(job, call, once) => self.admit(job, call, Some(once), ctx).await?,
            KeyMsg::Expire => (self.state, self.broken_lines) = Default::default(),
            KeyMsg::Busy => {}
            KeyMsg::Read(reply) => {
                // A crash would lose the latest changes. Without an answer, the other key asks again.
                if let Ok(contents) = Box::pin(self.contents(ctx)).await {
                    reply.send(contents);
                }
            }
            KeyMsg::Adopt(reply) => ctx.reply_when_stored(reply, ()),
            KeyMsg::Forget(reply) => {
                (self.state, self.broken_lines) = Default::default();
                ctx.reply_when_stored(reply, ());
            }
            KeyMsg::Record(mut classes, reply) => {
                classes.merge(Classes::read(&self.state)?);
                self.state = serde_json::to_vec(&classes)?.into();
                ctx.reply_when_stored(reply, classes);
            }
        }
        if IS_IN_JOURNAL && had_state && self.state.is_empty() {
            // Otherwise the next start would adopt the state again (PT-2).
            Box::pin(self.ask_memory(&Node::of(ctx)?, KeyMsg::Forget)).await?;
        }
        // A key without an instance is deleted, so that it is neither listed nor kept in memory.
        if self.state.is_empty() && self.broken_lines.is_empty() {
            ctx.stop();
        } else if self.state.is_empty() {
            ctx.remind(EXPIRY, BROKEN_LINE_TIMEOUT, KeyMsg::Expire)?;
        }
        Ok(())
    }

    /// The broken lines are no part of the checkpoint, so the next host does not return the calls in them.
    async fn stop_with_context(self, _: &Exit, ctx: &mut Context<Self>) {
        let moves = |node: Node| !switch::hosts::<Self>(&node).owns(shard_of(&self.key));
        if !self.broken_lines.is_empty() && Node::of(ctx).is_ok_and(moves) {
            tracing::warn!(
                target: "mobula::tasks", key = self.key,
                "a key moves after a call has lacked an argument whose node died, so later calls may overtake that \
                 call: if their order matters, wait for such a call before you make the next"
            );
        }
    }

    fn checkpoint(&self) -> Option<Result<Bytes, Fault>> {
        Some(Ok(self.state.clone()))
    }
}

impl<const IS_IN_JOURNAL: bool> PythonKey<IS_IN_JOURNAL> {
    /// Runs a call, unless it belongs in the journal, has to be sent again, or has an answer already.
    async fn admit(
        &mut self,
        job: ActorRef<JobMsg>,
        call: Assignment,
        once: Option<Box<RequestId>>,
        ctx: &mut Context<Self>,
    ) -> Result<(), Fault> {
        if !IS_IN_JOURNAL && let Some(class) = switch::class_of(&Node::of(ctx)?, &self.key).await? {
            call.reply.send(Report::failed(TaskError::rejected(&class, HAS_SWITCHED)));
            return Ok(());
        }
        if self.broken_lines.contains(call.id) {
            call.reply.send(Report::Returned);
            return Ok(());
        }
        let Some(once) = once else { return self.call(job, call, None, ctx).await };
        match Box::pin(answers::find(ctx, &once)).await {
            Ok(None) => return self.call(job, call, Some(once), ctx).await,
            Ok(Some(answer)) => {
                let finished = Finished::new(Ok(Value::inline(answer.into_vec())), Duration::ZERO);
                ctx.reply_when_stored(call.reply, Report::Finished(finished));
            }
            Err(why) => call.reply.send(Report::failed(TaskError::Encoding(why.to_string()))),
        }
        Ok(())
    }

    async fn call(
        &mut self,
        job: ActorRef<JobMsg>,
        Assignment { id, mut inputs, reply }: Assignment,
        once: Option<Box<RequestId>>,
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
        let is_stored = change.is_stored || once.is_some();
        let state = async {
            let state = state_in(&change).await?;
            if let Some(once) = once {
                let answer = answer_in(&finished).await?;
                answers::keep(ctx, *once, answer.into(), KEEP_ANSWERS)
                    .map_err(|why| TaskError::Encoding(format!("the call was undone: {why}")))?;
            }
            Ok(state)
        };
        match Box::pin(state).await {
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
        if is_stored {
            begin_change(ctx);
            ctx.checkpoint_now();
        }
        change.publications.into_iter().for_each(Publication::send);
        reply.send(Report::Finished(finished));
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

/// Returns a result in the form in which it is stored for the repeats of its call.
async fn answer_in(finished: &Finished) -> Result<Vec<u8>, TaskError> {
    let result = finished.result.as_ref().map_err(Clone::clone)?;
    if !result.tokens.is_empty() {
        let why = "the call was undone: a stored answer cannot contain references, so return their values";
        return Err(TaskError::Encoding(why.into()));
    }
    Ok(result.read().await?.to_vec())
}

/// Runs a call in the process of its job. A call that did not begin there is repeated here, so that no later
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
        // Later calls would overtake a call that went back to its caller. This fails only on a node that stops.
        _ => owner.placer.lease_here(&plan).await.map_err(|_| Box::new(Report::Returned)),
    }
}
