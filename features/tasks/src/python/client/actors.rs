//! The requests of a Python process that start, find, watch and end actors.

use std::sync::Arc;

use mobula_resources::store::Secret;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::{Client, name_in, refused, unknown_id};
use crate::actors::python::address::Address;
use crate::actors::python::blueprint::{Rules, Wanted};
use crate::actors::python::detached::{self, Detached};
use crate::actors::python::monitor::monitor;
use crate::actors::python::starting::Unawaited;
use crate::actors::python::{attached, keyed};
use crate::error::TaskError;
use crate::owner::Owner;
use crate::owner::cell::Source;
use crate::owner::handle::{Handle, read};
use crate::owner::names::Named;
use crate::protocol::{Ending, LeaseMsg, Referent, exit_of};
use crate::python::frames::Frame;
use crate::python::outbox::Loaded;

/// A supervisor with its children. The numbers in it are ids of the process.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Spawn {
    rules: Rules,
    children: Vec<Child>,
    /// The name, the setup of its workers, and its pickled handle.
    detached: Option<(String, u64, u64)>,
    /// Whether a detached one is answered without waiting for room and constructors.
    #[serde(default)]
    is_unawaited: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Child {
    id: String,
    secret: Secret,
    /// The id that the actor gets, unless its start is awaited.
    number: u64,
    plan: u64,
    inputs: Vec<u64>,
    /// What the list of all actors says about it.
    #[serde(default)]
    facts: serde_json::Value,
}

/// The part of an address that only a declared actor has.
#[derive(Deserialize)]
struct Declared {
    terms: Option<IgnoredAny>,
}

impl Client {
    /// Only a detached supervisor is answered: with an empty value if its name is taken.
    pub(super) fn spawn(&mut self, frame: &Frame) -> Result<(), TaskError> {
        let Spawn { rules, children, detached, is_unawaited } = json_in(frame)?;
        let wanted: Result<Vec<_>, _> = children.iter().map(|child| self.wanted(child)).collect();
        let owner = self.owner.clone();
        let Some((name, setup, handle)) = detached else {
            let sources = match wanted {
                Ok(wanted) => attached::start(owner, rules, wanted),
                Err(error) => vec![Source::ready(Err(error)); children.len()],
            };
            for (child, source) in children.iter().zip(sources) {
                self.owner.directory.insert(&child.secret, &source);
                self.owner.directory.list(&child.secret, &child.facts, &source);
                self.insert(child.number, source);
            }
            return Ok(());
        };
        let detached =
            Detached { name: name.clone(), setup: self.get(setup)?, handle: self.get(handle)? };
        if is_unawaited {
            self.spawn_unawaited(
                frame.id,
                &children,
                Unawaited::new(owner, detached, rules, wanted?),
                name,
            );
            return Ok(());
        }
        self.reply(frame.id, async move {
            let is_free = owner.lookup(&name).await.map_err(refused)?.is_none();
            let has_started = is_free && detached.start(owner, rules, wanted?).await?;
            Ok(Loaded::new(if has_started { name } else { String::new() }))
        });
        Ok(())
    }

    /// Declares the demand of a plan for the running actor with the name in the data.
    pub(super) fn declare_demand(&mut self, frame: &Frame, plan: u64) -> Result<(), TaskError> {
        let (node, name, plan) = (self.node()?, name_in(frame)?, self.plan(plan)?);
        self.reply(frame.id, async move {
            detached::declare_demand(&node, &name, &plan.class.demand).await.map_err(refused)?;
            Ok(Loaded::new(name))
        });
        Ok(())
    }

    /// Answers with an empty value if the name is taken. With the argument 1, the name is weak.
    pub(super) fn name(
        &mut self,
        frame: &Frame,
        handle: u64,
        actors: &[u64],
    ) -> Result<(), TaskError> {
        let local = |id: &u64| match self.get(*id)? {
            Handle::Local(source) => Ok(source),
            Handle::Remote(_) => Err(unknown_id()),
        };
        let (handle, actors) =
            (local(&handle)?, actors.iter().map(local).collect::<Result<_, _>>()?);
        let (name, children): (String, _) = json_in(frame)?;
        let (owner, job, is_weak) = (self.owner.clone(), self.jobs.own(), frame.argument == 1);
        self.reply(frame.id, async move {
            let (handle, _) = read(|stale| handle.resolve(stale)).await?;
            let named = Named { actors, children, handle, is_weak };
            let end_of_job = Box::pin(async move { drop(exit_of(&job).await) });
            let is_registered = !detached::exists(&owner, &name).await
                && owner.register(name.clone(), named, end_of_job).await.map_err(refused)?;
            Ok(Loaded::new(if is_registered { name } else { String::new() }))
        });
        Ok(())
    }

    pub(super) fn attach(&mut self, frame: &Frame) -> Result<(), TaskError> {
        let (address, owner) = (json_in::<Address>(frame)?, self.owner.clone());
        if json_in::<Declared>(frame)?.terms.is_some() {
            self.declared.insert(frame.id, address.clone());
            self.insert(frame.id, address.attach_to_name(owner));
        } else {
            self.insert(frame.id, address.attach(owner));
        }
        Ok(())
    }

    /// Looks for a declared actor again if it has ended, since its nodes start it anew.
    pub(super) fn attach_again(&mut self, id: u64) {
        let Some(address) = self.declared.get(&id).cloned() else { return };
        if matches!(self.get(id), Ok(Handle::Local(source)) if source.has_ended()) {
            self.callers.remove(&id);
            self.cancelled.remove(&id);
            self.insert(id, address.attach_to_name(self.owner.clone()));
        }
    }

    pub(super) fn own_actor(&mut self, id: u64) -> Result<(), TaskError> {
        let &(creator, secret) = self.outbox.creator.get().ok_or_else(unknown_id)?;
        let outbox = self.outbox.clone();
        self.reply(id, async move {
            let actor = outbox.owner.source_on(creator, &secret).await;
            let gone =
                || TaskError::ActorDied("it is ending, or its creator is out of reach".into());
            outbox.handles.lock().insert(id, actor.ok_or_else(gone)?);
            Ok(Loaded::new(""))
        });
        Ok(())
    }

    pub(super) fn kill_detached(&mut self, frame: &Frame) -> Result<(), TaskError> {
        let (address, owner) = (json_in::<Address>(frame)?, self.owner.clone());
        let is_declared = json_in::<Declared>(frame)?.terms.is_some();
        self.reply(frame.id, async move {
            let address = if is_declared { address.renewed(&owner).await } else { address };
            address.kill(&owner).await.map(|()| Loaded::new(""))
        });
        Ok(())
    }

    /// Answers once the run has ended, so that later calls reach the next one.
    pub(super) fn crash(&mut self, id: u64, actor: Handle) {
        let owner = self.owner.clone();
        self.reply(id, async move {
            if let Ok((_, Referent::Supervised(supervised))) = owner.resolve(&actor, 0).await {
                let down = monitor(&owner, &actor).await;
                if supervised
                    .actor
                    .send(LeaseMsg::End(supervised.secret, Ending::Crash))
                    .await
                    .is_ok()
                {
                    down.await;
                }
            }
            Ok(Loaded::new(""))
        });
    }

    pub(super) fn route_keys(&mut self, frame: &Frame) {
        let job =
            self.plan(frame.argument).and_then(|plan| plan.job.clone().ok_or_else(unknown_id));
        let router = job.map(|job| keyed::router(self.owner.clone(), job));
        self.insert(frame.id, router.unwrap_or_else(|error| Source::ready(Err(error))));
    }

    pub(super) fn monitor(&mut self, frame: &Frame, actor: Handle) {
        let (id, owner, outbox) = (frame.id, self.owner.clone(), self.outbox.clone());
        let source = Source::spawn(|result| async move {
            let down = monitor(&owner, &actor).await;
            // A monitor does not keep its actor alive.
            drop(actor);
            outbox.answer(id, Ok(Loaded::new("")));
            drop(outbox);
            result.publish(Ok(Referent::Value(down.await)));
        });
        self.insert(frame.argument, source);
    }

    fn spawn_unawaited(
        &mut self,
        id: u64,
        children: &[Child],
        supervisor: Unawaited,
        name: String,
    ) {
        for (child, source) in children.iter().zip(&supervisor.actors) {
            self.owner.directory.list(&child.secret, &child.facts, supervisor.start());
            self.insert(child.number, source.clone());
        }
        self.reply(id, async move {
            let has_begun = supervisor.begin().await.map_err(refused)?;
            Ok(Loaded::new(if has_begun { name } else { String::new() }))
        });
    }

    fn wanted(&self, child: &Child) -> Result<Wanted, TaskError> {
        Ok(Wanted {
            id: child.id.clone(),
            secret: child.secret,
            plan: self.plan(child.plan)?,
            inputs: child.inputs.iter().map(|id| self.get(*id)).collect::<Result<_, _>>()?,
        })
    }
}

/// Returns an empty value for an unknown name.
pub(super) async fn lookup(owner: Arc<Owner>, name: String) -> Result<Loaded, TaskError> {
    let handle = match owner.lookup(&name).await.map_err(refused)? {
        Some(handle) => Some(handle),
        None => detached::lookup(&owner, &name).await.map_err(refused)?,
    };
    match handle {
        Some(handle) => Ok(Loaded::load(&owner.store, handle).await?),
        None => Ok(Loaded::new("")),
    }
}

fn json_in<T: DeserializeOwned>(frame: &Frame) -> Result<T, TaskError> {
    let parsed = serde_json::from_slice(frame.inline()?);
    parsed.map_err(|why| TaskError::Encoding(format!("invalid request: {why}")))
}
