//! The address that receives the messages for all keys of a kind on one node.
//!
//! It has no queue, so no key can hold up another.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Instant;

use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::NodeId;
use mobula_actors::{Actor, Context, Engine, Exit, Fault, Inlet, Protocol, SpawnError, Why, wire};
use mobula_node::NodeBuilder;
use mobula_node::extension::{self, Prepare};
use mobula_node::keys::{check_key, gateway_id, offer};

use super::activations::Activations;
use super::reference::Addressed;

/// The capacity from which other nodes derive how many messages they may have on their way.
const CAPACITY: usize = 65_536;

/// Makes a node a host of the kind of `activations`.
pub fn host<M: Protocol>(builder: NodeBuilder, activations: &Arc<Activations<M>>) -> NodeBuilder {
    extension::prepare(offer(builder, activations.label()), Gateway(activations.clone()))
}

struct Gateway<M>(Arc<Activations<M>>);

impl<M: Protocol> Prepare for Gateway<M> {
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
            let actor = engine.spawn(Self::spec(self.0.clone()).mailbox(CAPACITY)).await?;
            engine.export_inlet(id, &actor, Self(self.0.clone()));
            Ok(())
        })
    }
}

impl<M: Protocol> Inlet for Gateway<M> {
    type Msg = Addressed<M>;

    fn take(&self, from: NodeId, addressed: Addressed<M>, deadline: Option<Instant>) {
        let Addressed { backup, key, message } = addressed;
        if let Some(host) = backup {
            self.0.mentions.note(host);
        }
        match check_key(&key) {
            Ok(()) => self.0.push_from(from, &key, message, deadline),
            Err(_) => {
                wire::discarding(|| Why::Incompatible("invalid key".into()), || drop(message))
            }
        }
    }
}

/// As an actor, it only ends the keys when its node ends.
impl<M: Protocol> Actor for Gateway<M> {
    type Args = Arc<Activations<M>>;
    type Msg = Infallible;

    async fn start(activations: Self::Args, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(activations))
    }

    async fn handle(&mut self, message: Infallible, _: &mut Context<Self>) -> Result<(), Fault> {
        match message {}
    }

    async fn stop(self, _: &Exit) {
        self.0.close();
    }
}

impl<M> std::fmt::Debug for Gateway<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Gateway").field(&self.0).finish()
    }
}
