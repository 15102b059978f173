//! The actor that makes a Rust actor look like a Python actor.

use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::carrier::{BoxFuture, Carrier, Monitor};
use mobula_actors::interchange::{self, AnyRef};
use mobula_actors::wire::{self, Payloads, Schema};
use mobula_actors::{
    Actor, ActorRef, CallError, Context, DEADLINE_MAX, Engine, Exit, Fault, Protocol, Reply,
    SpawnBoxed, Why,
};
use mobula_node::{Node, extension};
use mobula_resources::store::{Secret, secret};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::exchange::{Exchange, Outcome};
use super::variants::variants;
use super::{InteropError, refused};
use crate::actors::python::detached;
use crate::error::TaskError;
use crate::owner::Owner;
use crate::owner::cell::{Publisher, Source};
use crate::owner::handle;
use crate::owner::names::Named;
use crate::owner::placing::StopOnDrop;
use crate::protocol::{
    Assignment, Finished, Joined, LeaseMsg, REJOIN_PAUSE, Referent, Report, Supervised, exit_of,
};
use crate::python::pickle;
use crate::value::{Data, Value};

/// The reason for a refusal can quote an argument of any size.
const REASON_BYTES_MAX: usize = 4_000;

type Sending<'a> = BoxFuture<'a, Result<(), Why>>;

/// An actor whose message type is erased.
trait Target: Send + Sync {
    /// Decodes a message, and waits for room in the mailbox.
    fn deliver<'a>(&'a self, carrier: &'a Arc<dyn Carrier>, message: &'a [u8]) -> Sending<'a>;
    /// Returns the actor; `None` for a key or a group, which no monitor can watch.
    fn single(&self, carrier: &Arc<dyn Carrier>) -> Option<&dyn AnyRef>;
}

struct Exposed {
    owner: Arc<Owner>,
    target: Arc<dyn Target>,
    /// Only a lookup reveals it, whereas the ids of actors can be guessed (PR-1).
    secret: Secret,
}

pub(super) fn start<'a, M: Protocol>(
    node: &'a Node,
    owner: Arc<Owner>,
    name: &'a str,
    actor: &ActorRef<M>,
) -> BoxFuture<'a, Result<(), InteropError>> {
    publish(node, owner, name, Schema::of::<M>(), Arc::new(actor.clone()))
}

fn publish<'a>(
    node: &'a Node,
    owner: Arc<Owner>,
    name: &'a str,
    schema: &'static Schema,
    target: Arc<dyn Target>,
) -> BoxFuture<'a, Result<(), InteropError>> {
    Box::pin(async move {
        let engine = extension::engine(node);
        let variants = variants(&schema.shape(engine)).ok_or_else(|| {
            refused(format!(
                "cannot expose {name:?}: the messages of {} are no enum",
                schema.name()
            ))
        })?;
        let description = interchange::write(&(name, variants), Vec::new()).map_err(refused)?;
        let secret = secret().map_err(refused)?;
        let exposed = Exposed { owner: owner.clone(), target: target.clone(), secret };
        let exposed = StopOnDrop(node.spawn(Exposed::spec(exposed)).await.map_err(refused)?);
        let carrier = Exchange::to_python(engine, owner.here()).carrier();
        let source = Source::spawn(|location| async move {
            let actor = Supervised { actor: exposed.0.clone(), secret };
            tokio::select! {
                () = announce(Arc::new(actor), &location) => {}
                _ = exit_of(&exposed.0) => location.publish(Err(TaskError::Stopped)),
                exit = end_of(target.single(&carrier)) => {
                    location.publish(Err(TaskError::ActorDied(exit.to_string())));
                }
            }
            drop(exposed);
        });
        let token = owner.export(&handle::Handle::Local(source.clone())).map_err(refused)?;
        let data = Data::Inline(pickle::call("rust", "handle", &description));
        let handle = Value { data, tokens: vec![token] };
        let named = Named { actors: vec![source], children: Vec::new(), handle, is_weak: false };
        let is_registered = !detached::exists(&owner, name).await
            && owner
                .register(name.into(), named, Box::pin(std::future::pending()))
                .await
                .map_err(refused)?;
        if is_registered { Ok(()) } else { Err(InteropError::Taken(name.into())) }
    })
}

/// Tells callers where the actor is, and again whenever one has lost its connection.
async fn announce(actor: Arc<Supervised>, location: &Publisher) {
    loop {
        location.publish(Ok(Referent::Supervised(actor.clone())));
        location.lost().await;
    }
}

/// Waits until the actor is known to have ended for good.
async fn end_of(actor: Option<&dyn AnyRef>) -> Exit {
    while let Some(actor) = actor {
        let (sender, receiver) = oneshot::channel();
        let watcher = Arc::new(());
        let monitor = Monitor::new(move |down| drop(sender.send(down)));
        actor.monitor(Monitor { watcher: Some(Arc::downgrade(&watcher)), ..monitor });
        match receiver.await {
            Ok(down) if down.restarting => sleep(REJOIN_PAUSE).await,
            Ok(down) if !matches!(down.exit, Exit::Denied(_)) => return down.exit,
            _ => break,
        }
    }
    std::future::pending().await
}

impl<M: Protocol> Target for ActorRef<M> {
    fn deliver<'a>(&'a self, carrier: &'a Arc<dyn Carrier>, message: &'a [u8]) -> Sending<'a> {
        Box::pin(async move {
            let message = wire::decode::<M>(carrier, carrier.node(), message, Payloads::new());
            let sent = self.send(message.map_err(incompatible)?).timeout(DEADLINE_MAX).await;
            sent.map_err(|rejected| rejected.why)
        })
    }

    fn single(&self, carrier: &Arc<dyn Carrier>) -> Option<&dyn AnyRef> {
        // Asking for the address of a local actor would let other nodes reach it.
        (self.inbound().is_some() || self.address(carrier).is_some()).then_some(self)
    }
}

impl Actor for Exposed {
    type Args = Self;
    type Msg = LeaseMsg;
    const IS_BOXED: bool = true;

    async fn start(exposed: Self, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(exposed)
    }

    async fn handle(&mut self, message: LeaseMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let here = self.owner.here();
        match message {
            LeaseMsg::Join(secret, reply) if secret == self.secret => {
                reply.send(Joined::Run(here, secret).into());
            }
            LeaseMsg::Join(_, reply) => reply.send(Joined::Stranger.into()),
            LeaseMsg::Run(secret, Assignment { inputs, reply, .. }) if secret == self.secret => {
                self.run(&ctx.engine().clone(), inputs, reply).await;
            }
            LeaseMsg::Run(_, assignment) => assignment.reply.send(Report::Returned),
            LeaseMsg::Locate(reply) => reply.send(here),
            LeaseMsg::Cancel(..) | LeaseMsg::CancelWith(..) | LeaseMsg::End(..) => {}
        }
        Ok(())
    }
}

impl Exposed {
    /// Returns once later messages cannot overtake this one.
    async fn run(&self, engine: &Engine, inputs: Vec<Value>, reply: Reply<Report>) {
        let Some(input) = inputs.first() else {
            return reply.send(Report::failed(TaskError::Encoding("a call is empty".into())));
        };
        let message = match input.read().await {
            Ok(message) => message,
            Err(error) => return reply.send(Report::unreadable(0, error)),
        };
        let began = Instant::now();
        let (carrier, answer) = Exchange::from_python(engine, self.owner.here());
        let sent = self.target.deliver(&carrier, &message).await;
        // Only a reply keeps the exchange, so that of a cast ends without an answer.
        drop(carrier);
        let owner = self.owner.clone();
        Handle::current().spawn_boxed(async move {
            let outcome = match sent {
                Ok(()) => answer.await.ok(),
                Err(why) => Some(Err(CallError::Rejected(why))),
            };
            let result = match pickled(outcome) {
                Ok(answer) => Value::store(&owner.store, answer).await,
                Err(error) => Err(TaskError::Raised(error)),
            };
            reply.send(Report::Finished(Finished::new(result, began.elapsed())));
        });
    }
}

fn incompatible(mut why: String) -> Why {
    why.truncate(why.floor_char_boundary(REASON_BYTES_MAX));
    Why::Incompatible(why)
}

/// Returns the pickle of a value, or that of an exception.
fn pickled(outcome: Option<Outcome>) -> Result<Bytes, Bytes> {
    const NONE: &[u8] = b"N.";
    match outcome {
        None => Ok(Bytes::from_static(NONE)),
        Some(Ok(answer)) => Ok(pickle::call("rust", "answer", &answer)),
        Some(Err(error)) => {
            let error = interchange::write(&(error.to_string(), error), Vec::new());
            Err(pickle::call("rust", "failure", &error.unwrap_or_default()))
        }
    }
}
