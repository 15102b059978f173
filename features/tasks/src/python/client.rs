//! Serves the requests that drivers and workers have in common.

mod actors;
mod channels;
mod topics;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::{ActorRef, DEADLINE_MAX, Fault};
use mobula_environments::DriverState;
use mobula_node::Node;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use self::channels::Channel;
use self::topics::OpenTopics;
use super::frames::{Frame, Kind, Notice};
use super::job::Jobs;
use super::options;
use super::outbox::{Loaded, Outbox};
use super::requests::{Feature, status};
use crate::actors::python::address::Address;
use crate::error::TaskError;
use crate::owner::Owner;
use crate::owner::caller::Caller;
use crate::owner::cell::Source;
use crate::owner::handle::{Handle, Input, read};
use crate::owner::offer::UnsentOffer;
use crate::owner::placing::Plan;
use crate::protocol::{CancelMode, JobMsg, Referent};
use crate::value::{Data, Value};

/// One Python process. Dropping it cancels the tasks that no other process refers to.
pub(super) struct Client {
    owner: Arc<Owner>,
    pub(super) outbox: Arc<Outbox>,
    jobs: Jobs,
    plans: HashMap<u64, Result<Arc<Plan>, TaskError>>,
    callers: HashMap<u64, Caller>,
    /// The handles of declared actors, which follow their names.
    declared: HashMap<u64, Address>,
    channels: HashMap<u64, Channel>,
    /// The offer that goes with the next task of the plan with this id.
    offer: Option<(u64, UnsentOffer)>,
    requests: JoinSet<()>,
    /// The tasks that this process has cancelled, and the actors that it has killed.
    cancelled: HashSet<u64>,
    /// The requests to other features, and what they keep.
    features: HashMap<u64, AbortHandle>,
    state: DriverState,
    topics: OpenTopics,
}

impl Client {
    pub(super) fn new(outbox: Arc<Outbox>, job: ActorRef<JobMsg>) -> Self {
        let (plans, callers, channels, offer, requests, cancelled, features, state, topics) =
            Default::default();
        let (owner, jobs) = (outbox.owner.clone(), Jobs::new(job));
        Self {
            owner,
            outbox,
            jobs,
            plans,
            callers,
            declared: HashMap::new(),
            channels,
            offer,
            requests,
            cancelled,
            features,
            state,
            topics,
        }
    }

    pub(super) fn handle(&mut self, frame: Frame) {
        while self.requests.try_join_next().is_some() {}
        let id = frame.id;
        if let Err(error) = self.try_handle(frame) {
            self.outbox.answer(id, Err(error));
        }
    }

    /// The data of a frame, with tokens for what it refers to.
    pub(super) fn value(&self, frame: &Frame) -> Result<Value, TaskError> {
        let tokens = frame.references.iter().map(|id| self.owner.export(&self.get(*id)?));
        Ok(Value { data: frame.data.clone()?, tokens: tokens.collect::<Result<_, _>>()? })
    }

    fn try_handle(&mut self, frame: Frame) -> Result<(), TaskError> {
        let id = frame.id;
        match (frame.kind, frame.inputs.as_slice()) {
            (Kind::Plan, _) => self.define(&frame),
            (Kind::Put, _) => drop(self.create(&frame)),
            (Kind::Submit | Kind::Call, _) => {
                let result = self.create(&frame);
                self.watch(id, result);
            }
            (Kind::Offer, &[actor, term_ms]) => self.offer(&frame, actor, term_ms)?,
            (Kind::OfferForTasks, &[code, term_ms]) => {
                self.offer_for_tasks(&frame, code, term_ms)?
            }
            (Kind::HandOver, &[channel, is_sent]) => {
                self.hand_over(&frame, channel, is_sent == 1)?
            }
            (Kind::Closed, _) => self.close_channel(&frame)?,
            (Kind::Release, ids) => ids.iter().for_each(|id| self.release(*id)),
            (Kind::Cancel, _) => {
                self.owner.cancel(&self.get(id)?, CancelMode(frame.argument as u8));
                self.cancelled.insert(id);
            }
            (Kind::Watch, _) => self.watch(id, self.get(id)?),
            (Kind::Fetch, &[result]) => {
                self.reply(id, fetch(self.owner.clone(), self.get(result)?));
            }
            (Kind::Part, &[whole]) => {
                self.insert(id, self.owner.part(self.get(whole)?, frame.argument as usize));
            }
            (Kind::Spawn, &[plan]) => self.declare_demand(&frame, plan)?,
            (Kind::Spawn, _) => self.spawn(&frame)?,
            (Kind::Attach, _) => self.attach(&frame)?,
            (Kind::KillDetached, _) => self.kill_detached(&frame)?,
            (Kind::Crash, &[actor]) => self.crash(id, self.get(actor)?),
            (Kind::Keys, _) => self.route_keys(&frame),
            (Kind::Monitor, &[actor]) => self.monitor(&frame, self.get(actor)?),
            (Kind::Name, [handle, actors @ ..]) => self.name(&frame, *handle, actors)?,
            (Kind::Lookup, _) => {
                drop(self.reply(id, actors::lookup(self.owner.clone(), name_in(&frame)?)))
            }
            (Kind::Status, _) => self.outbox.answer(id, Ok(status(&self.node()?, &self.owner))),
            (Kind::Environment, _) => self.define_environment(&frame)?,
            (Kind::Feature, code) => self.ask_feature(&frame, code)?,
            (Kind::Drain, _) => self.hold_drain(id),
            (Kind::OwnActor, _) => self.own_actor(id)?,
            (Kind::Topic, _) => self.use_topic(&frame)?,
            (Kind::Ask, _) => {
                self.reply(id, ask(self.owner.clone(), self.jobs.own(), frame.inline()?.clone()));
            }
            (kind, _) => return Err(TaskError::Encoding(format!("unexpected request {kind:?}"))),
        }
        Ok(())
    }

    fn define(&mut self, frame: &Frame) {
        let plan = frame.inline().and_then(|json| options::plan(&self.owner, &self.jobs, json));
        self.plans.insert(frame.id, plan.map(Arc::new));
    }

    fn define_environment(&mut self, frame: &Frame) -> Result<(), TaskError> {
        let (jobs, node, json) = (self.jobs.clone(), self.node()?, frame.inline()?.clone());
        let id = if frame.argument == 1 { 0 } else { frame.id };
        self.reply(frame.id, async move {
            let defined = jobs.define(&node, id, &json).await;
            defined.map(Loaded::new).map_err(|why| TaskError::Environment(why.to_string()))
        });
        Ok(())
    }

    fn ask_feature(&mut self, frame: &Frame, code: &[u64]) -> Result<(), TaskError> {
        let feature = Feature {
            data: frame.data.clone()?.into(),
            code: code.iter().map(|id| self.get(*id)).collect::<Result<_, _>>()?,
            job: self.jobs.get(frame.argument)?.0,
            state: self.state.clone(),
        };
        let answer = feature.serve(self.node()?, self.owner.clone());
        let request =
            self.reply(frame.id, async { answer.await.map(Loaded::new).map_err(refused) });
        self.features.insert(frame.id, request);
        Ok(())
    }

    fn hold_drain(&mut self, id: u64) {
        let (outbox, mut deadline) = (self.outbox.clone(), self.owner.drain_deadline.subscribe());
        let hold = self.requests.spawn(async move {
            if let Ok(Some(end)) = deadline.wait_for(Option::is_some).await.map(|end| *end) {
                let left = end.saturating_duration_since(Instant::now());
                outbox.answer(id, Ok(Loaded::new(left.as_secs_f64().to_string())));
            }
            // The drain waits for the receiver, which lasts until this is aborted.
            std::future::pending().await
        });
        self.features.insert(id, hold);
    }

    fn create(&mut self, frame: &Frame) -> Handle {
        let source = self.start(frame).unwrap_or_else(|error| Source::ready(Err(error)));
        self.insert(frame.id, source.clone());
        Handle::Local(source)
    }

    fn insert(&self, id: u64, source: Arc<Source>) {
        self.outbox.handles.lock().insert(id, Handle::Local(source));
    }

    fn plan(&self, id: u64) -> Result<Arc<Plan>, TaskError> {
        self.plans.get(&id).ok_or_else(unknown_id)?.clone()
    }

    fn start(&mut self, frame: &Frame) -> Result<Arc<Source>, TaskError> {
        let data = Source::ready(Ok(self.value(frame)?));
        if frame.kind == Kind::Put {
            return Ok(data);
        }
        let plan = self.plan(frame.argument)?;
        match (frame.kind, frame.inputs.as_slice()) {
            (Kind::Call, [id, ids @ ..]) => {
                let inputs = self.inputs(data, ids)?;
                Ok(self.caller(*id, &plan)?.call(&self.owner, plan, inputs))
            }
            (_, ids) => {
                let offer = self.offer.take_if(|(of_plan, _)| *of_plan == frame.argument);
                Ok(self.owner.submit_with(plan, self.inputs(data, ids)?, offer.map(|it| it.1)))
            }
        }
    }

    fn caller(&mut self, id: u64, plan: &Arc<Plan>) -> Result<Caller, TaskError> {
        self.attach_again(id);
        let actor = self.get(id)?;
        // A killed actor takes a moment to end, in which it would still answer.
        if self.cancelled.contains(&id) || actor.is_cancelled() {
            return Err(TaskError::killed());
        }
        let new =
            || Caller::new(self.owner.clone(), actor, plan.clone(), self.outbox.farewell.clone());
        Ok(self.callers.entry(id).or_insert_with(new).clone())
    }

    fn inputs(&self, data: Arc<Source>, ids: &[u64]) -> Result<Vec<Input>, TaskError> {
        let handles =
            [Ok(Handle::Local(data))].into_iter().chain(ids.iter().map(|id| self.get(*id)));
        handles.map(|handle| handle.map(Input::new)).collect()
    }

    /// Reports the end of a task. The task keeps running even if the process drops its reference.
    fn watch(&mut self, id: u64, result: Handle) {
        let outbox = self.outbox.clone();
        self.requests.spawn(async move {
            let resolved = tokio::select! {
                biased;
                resolved = outbox.owner.resolve(&result, 0) => resolved,
                // This wait must not keep an actor alive whose constructor always crashes (TA-4).
                cause = result.crashed_here() => {
                    Err(TaskError::ActorDied(format!("its first start has crashed: {cause}")))
                }
            };
            match resolved {
                Ok((_, Referent::Value(Value { data: Data::Inline(bytes), tokens })))
                    if tokens.is_empty() =>
                {
                    outbox.answer(id, Ok(Loaded::new(bytes)));
                }
                Ok(_) => outbox.send(Notice::Ready, id, []),
                Err(error) => outbox.answer(id, Err(error)),
            }
        });
    }

    fn reply<F>(&mut self, id: u64, answer: F) -> AbortHandle
    where
        F: Future<Output = Result<Loaded, TaskError>> + Send + 'static,
    {
        let outbox = self.outbox.clone();
        self.requests.spawn(async move { outbox.answer(id, answer.await) })
    }

    fn release(&mut self, id: u64) {
        self.outbox.handles.lock().remove(&id);
        self.outbox.loans.lock().remove(&id);
        if self.callers.remove(&id).is_some() {
            self.end_channels_to(id);
        }
        self.channels.remove(&id);
        self.cancelled.remove(&id);
        self.declared.remove(&id);
        self.plans.remove(&id);
        self.jobs.release(id);
        self.topics.release(id);
        self.features.remove(&id).iter().for_each(AbortHandle::abort);
    }

    fn get(&self, id: u64) -> Result<Handle, TaskError> {
        self.outbox.handles.lock().get(&id).cloned().ok_or_else(unknown_id)
    }

    fn node(&self) -> Result<Node, TaskError> {
        self.owner.node.upgrade().ok_or(TaskError::Stopped)
    }
}

async fn fetch(owner: Arc<Owner>, result: Handle) -> Result<Loaded, TaskError> {
    let (value, _pinned) = read(|stale| owner.resolve(&result, stale)).await?;
    Ok(Loaded::load(&owner.store, value).await?)
}

async fn ask(
    owner: Arc<Owner>,
    job: ActorRef<JobMsg>,
    question: Bytes,
) -> Result<Loaded, TaskError> {
    let answer = job.call(|reply| JobMsg::Ask(question, reply)).timeout(DEADLINE_MAX).await;
    Ok(Loaded::load(&owner.store, answer.map_err(|why| refused(why.into()))??).await?)
}

fn name_in(frame: &Frame) -> Result<String, TaskError> {
    Ok(String::from_utf8_lossy(frame.inline()?).into_owned())
}

fn refused(why: Fault) -> TaskError {
    TaskError::Encoding(why.to_string())
}

fn unknown_id() -> TaskError {
    TaskError::Encoding("the reference does not belong to this node".into())
}
