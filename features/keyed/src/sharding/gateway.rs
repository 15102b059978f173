//! The address that receives the messages for all keys of a kind on one node.
//!
//! It has no queue, so no key can hold up another.

use std::sync::Arc;
use std::time::Instant;

use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{
    Actor, ActorRef, Context, Engine, Exit, Fault, Inlet, Protocol, SpawnError, Why, wire,
};
use mobula_node::NodeBuilder;
use mobula_node::extension::{self, Prepare};
use mobula_node::keys::{call_once_gateway, check_key, gateway_id, offer};

use super::Inbox;
use super::activations::Activations;
use super::reference::Addressed;
use crate::once::{Request, Waiting};

/// The capacity from which other nodes derive how many messages they may have on their way.
const CAPACITY: usize = 65_536;

/// Makes a node a host of the kind of `activations`.
pub fn host<M: Protocol>(builder: NodeBuilder, activations: &Arc<Activations<M>>) -> NodeBuilder {
    extension::prepare(offer(builder, activations.label()), Gateways(activations.clone(), None))
}

/// Like [`host`], with a second address for the requests of `call_once`.
pub(crate) fn host_with_call_once<M: Protocol>(
    builder: NodeBuilder,
    activations: &Arc<Activations<M>>,
) -> NodeBuilder {
    let export: ExportMore<M> = |engine, id, actor, activations| {
        engine.export_inlet(call_once_gateway(id), actor, OnceGateway(activations));
    };
    // The table of rights could not see a message of Mobula's own inside a request.
    let gateways = Gateways(activations.clone(), M::LISTED_AS.is_none().then_some(export));
    extension::prepare(offer(builder, activations.label()), gateways)
}

/// Only the kinds that have the second address are compiled with it.
type ExportMore<M> = fn(&Engine, ActorId, &ActorRef<!>, Arc<Activations<M>>);

struct Gateways<M>(Arc<Activations<M>>, Option<ExportMore<M>>);

struct Gateway<M>(Arc<Activations<M>>);

struct OnceGateway<M>(Arc<Activations<M>>);

impl<M: Protocol> Prepare for Gateways<M> {
    fn prepare<'a>(
        &'a self,
        engine: &'a Engine,
        node: NodeId,
    ) -> BoxFuture<'a, Result<(), SpawnError>> {
        Box::pin(async move {
            let id = gateway_id(self.0.label(), node);
            if engine.exported(id).is_some() {
                return Err(SpawnError::Refused(format!("{} was added twice", self.0.label())));
            }
            self.0.report_to(engine);
            let actor = engine.spawn(Gateway::spec(self.0.clone()).mailbox(CAPACITY)).await?;
            engine.export_inlet(id, &actor, Gateway(self.0.clone()));
            self.1.inspect(|export| export(engine, id, &actor, self.0.clone()));
            Ok(())
        })
    }
}

impl<M: Protocol> Inlet for Gateway<M> {
    type Msg = Addressed<M>;

    fn take(&self, from: NodeId, addressed: Addressed<M>, deadline: Option<Instant>) {
        if let Some((key, message)) = self.0.admit(addressed) {
            self.0.push_from(from, &key, message, deadline);
        }
    }
}

impl<M: Protocol> Inlet for OnceGateway<M> {
    type Msg = Addressed<Request<M>>;

    fn take(&self, _: NodeId, addressed: Self::Msg, deadline: Option<Instant>) {
        if let (Some((key, request)), Some(deadline)) = (self.0.admit(addressed), deadline) {
            let push = |inbox: &Inbox<M>| inbox.push_call_once(Waiting { request, deadline });
            wire::discarding(|| Why::Unreachable, || self.0.with_inbox(&key, push));
        }
    }
}

impl<M> Activations<M> {
    fn admit<T>(&self, Addressed { backup, key, message }: Addressed<T>) -> Option<(String, T)> {
        if let Some(host) = backup {
            self.mentions.note(host);
        }
        if check_key(&key).is_err() {
            wire::discarding(|| Why::Incompatible("invalid key".into()), || drop(message));
            return None;
        }
        Some((key, message))
    }
}

/// As an actor, it only ends the keys when its node ends.
impl<M: Protocol> Actor for Gateway<M> {
    type Args = Arc<Activations<M>>;
    type Msg = !;

    async fn start(activations: Self::Args, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(activations))
    }

    async fn handle(&mut self, message: !, _: &mut Context<Self>) -> Result<(), Fault> {
        match message {}
    }

    async fn stop(self, _: &Exit) {
        self.0.close();
    }
}

impl<M> std::fmt::Debug for Gateways<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Gateway").field(&self.0).finish()
    }
}
