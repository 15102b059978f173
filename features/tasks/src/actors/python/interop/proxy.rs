//! The actor that stands for a Python actor in a Rust program.

use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::carrier::{BoxFuture, Carrier};
use mobula_actors::demand::Demand;
use mobula_actors::wire::{self, Outgoing, Payloads};
use mobula_actors::{
    Actor, ActorRef, CallError, Context, Engine, Exit, Fault, Lost, Protocol, SpawnBoxed, Why,
    interchange,
};
use mobula_net::Rights;
use mobula_node::Node;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::exchange::{Exchange, Outcome};
use super::{InteropError, refused};
use crate::actors::python::detached;
use crate::background::Background;
use crate::error::TaskError;
use crate::host::Role;
use crate::limits::ACTOR_CALLS_MAX;
use crate::owner::Owner;
use crate::owner::caller::{Caller, Farewell};
use crate::owner::cell::Source;
use crate::owner::handle::{self, Input, read};
use crate::owner::placing::{Class, Plan};
use crate::protocol::{REJOIN_PAUSE, exit_of};
use crate::python::pickle;
use crate::value::Value;

/// The first byte of a result, if an answer follows. Otherwise a `CallError` does.
const ANSWER: u8 = 0;

type Encode<'a> = dyn Fn(&Arc<dyn Carrier>) -> Result<Outgoing, Why> + 'a;

struct Proxy<M>(Link, PhantomData<fn(M)>);

/// The part of a proxy that is the same for all message types.
struct Link {
    owner: Arc<Owner>,
    actor: handle::Handle,
    caller: Caller,
    plan: Arc<Plan>,
    /// Further messages wait in the mailbox, so that their senders slow down.
    room: Arc<Semaphore>,
    watcher: Option<Background>,
}

pub(super) async fn start<M: Protocol>(
    node: &Node,
    owner: Arc<Owner>,
    name: &str,
) -> Result<ActorRef<M>, InteropError> {
    let link = Link::connect(owner, name).await?;
    node.spawn(Proxy::<M>::spec(link)).await.map_err(refused)
}

impl<M: Protocol> Actor for Proxy<M> {
    type Args = Link;
    type Msg = M;
    const IS_BOXED: bool = true;

    async fn start(mut link: Link, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        link.watch(Box::new(ctx.ender()));
        Ok(Self(link, PhantomData))
    }

    async fn handle(&mut self, message: M, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let turn = self.0.room.clone().acquire_owned().await?;
        self.0.send(ctx.engine(), turn, &|carrier| wire::pass_on(carrier, &message));
        // Its replies are still here only if it could not be encoded.
        wire::discarding(not_plain, || drop(message));
        Ok(())
    }
}

impl Link {
    fn connect(owner: Arc<Owner>, name: &str) -> BoxFuture<'_, Result<Self, InteropError>> {
        Box::pin(async move {
            let actor = find(&owner, name).await.map_err(refused)?;
            let actor = actor.ok_or_else(|| InteropError::NotFound(name.into()))?;
            let class = Class {
                kind: Rights::CODE,
                job: None,
                node: None,
                preferred: None,
                demand: Demand::default(),
            };
            let plan = Arc::new(Plan {
                name: name.into(),
                class: Arc::new(class),
                role: Role::Actor,
                job: None,
                retries: 0,
                depth: 0,
                concurrency: 1,
                is_unordered: false,
                stats: owner.stats.of(name),
            });
            let farewell = Arc::new(Farewell::Retired.into());
            let caller = Caller::new(owner.clone(), actor.clone(), plan.clone(), farewell);
            let room = Arc::new(Semaphore::new(ACTOR_CALLS_MAX));
            Ok(Self { owner, actor, caller, plan, room, watcher: None })
        })
    }

    /// Ends the proxy once the Python actor has ended for good.
    fn watch(&mut self, end: Box<dyn Fn(Exit) + Send>) {
        let (owner, actor) = (self.owner.clone(), self.actor.clone());
        self.watcher = Some(Background::spawn(async move {
            let error = loop {
                match owner.join(&actor).await {
                    Ok(run) => drop(exit_of(&run.actor).await),
                    Err(error) => break error,
                }
                tokio::time::sleep(REJOIN_PAUSE).await;
            };
            end(Exit::ShutdownWith(error.to_string()));
        }));
    }

    fn send(&self, engine: &Engine, turn: OwnedSemaphorePermit, encode: &Encode<'_>) {
        let (here, name) = (self.owner.here(), self.plan.name.clone());
        let exchange = Exchange::to_python(engine, here);
        let (encoded, caller) = (encode(&exchange.carrier()), exchange.take_caller());
        let mut message = match encoded {
            Ok(message) => message,
            Err(why) => {
                tracing::warn!(target: "mobula::python", actor = %name, %why, "a message failed");
                return;
            }
        };
        message.sent();
        let request = Value::inline(pickle::call("rust", "request", &message.head));
        let input = Input::new(handle::Handle::Local(Source::ready(Ok(request))));
        let result = self.caller.call(&self.owner, self.plan.clone(), vec![input]);
        Handle::current().spawn_boxed(async move {
            let result = read(|stale| result.resolve(stale)).await.map(|(_, bytes)| bytes);
            drop(turn);
            match (outcome_of(result, &name), caller) {
                (Ok(answer), Some(caller)) => {
                    caller.answer(&exchange.carrier(), here, &answer, Payloads::new());
                }
                (Err(error), Some(caller)) => caller.fail(error),
                (Err(why), None) => {
                    tracing::warn!(target: "mobula::python", actor = %name, %why, "a message failed");
                }
                (Ok(_), None) => {}
            }
        });
    }
}

/// As in `mobula.lookup`, an actor whose own name has a slash comes before the child of a supervisor.
async fn find(owner: &Arc<Owner>, name: &str) -> Result<Option<handle::Handle>, Fault> {
    let as_child = name.rsplit_once('/').map(|(parent, child)| (parent, Some(child)));
    for (name, child) in [(name, None)].into_iter().chain(as_child) {
        if let Some(token) = owner.find(name, child).await? {
            return Ok(Some(owner.import(&token)));
        }
        if let Some(address) = detached::find(owner, name, child).await? {
            return Ok(Some(handle::Handle::Local(address.attach(owner.clone()))));
        }
    }
    Ok(None)
}

fn outcome_of(result: Result<Bytes, TaskError>, name: &str) -> Outcome {
    let undecodable = |why: String| CallError::Unknown(Lost::Undecodable(why));
    match result {
        Ok(result) => match result.split_first() {
            Some((&ANSWER, answer)) => Ok(answer.to_vec()),
            Some((_, error)) => Err(interchange::read(error).unwrap_or_else(undecodable)),
            None => Err(undecodable("it is empty".into())),
        },
        Err(TaskError::Full) => Err(CallError::Rejected(Why::TooManyCalls)),
        Err(why) => {
            tracing::warn!(target: "mobula::python", actor = name, %why, "a message got no answer");
            Err(CallError::Unknown(Lost::Dropped))
        }
    }
}

fn not_plain() -> Why {
    Why::Incompatible("a message to Python can have only plain values and one reply".into())
}
