//! The actor that receives the messages for all keys of a kind on one node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::NodeId;
use mobula_actors::{Actor, Context, Engine, Fault, Protocol, SpawnError, Why, wire};
use mobula_node::NodeBuilder;
use mobula_node::extension::{self, Prepare};
use mobula_node::keys::{check_key, gateway_id, offer};

use super::activations::Activations;
use super::reference::Addressed;

/// The capacity of a gateway. Senders are slowed down long before it is reached.
const MAILBOX_MESSAGES: usize = 65_536;
/// The pause before a cast is offered to a full inbox again.
const FULL_PAUSE: Duration = Duration::from_millis(1);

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
            let gateway =
                engine.spawn(Self::spec(self.0.clone()).mailbox(MAILBOX_MESSAGES)).await?;
            engine.export_as(id, &gateway);
            Ok(())
        })
    }
}

impl<M: Protocol> Actor for Gateway<M> {
    type Args = Arc<Activations<M>>;
    type Msg = Addressed<M>;

    async fn start(activations: Self::Args, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(activations))
    }

    async fn handle(
        &mut self,
        addressed: Addressed<M>,
        ctx: &mut Context<Self>,
    ) -> Result<(), Fault> {
        let Addressed { backup, key, mut message } = addressed;
        if let Some(host) = backup {
            self.0.mentions.note(host);
        }
        let deadline = ctx.take_rest().map(|rest| Instant::now() + rest);
        if check_key(&key).is_err() {
            wire::discarding(|| Why::Incompatible("invalid key".into()), || drop(message));
            return Ok(());
        }
        while let Err(refused) = self.0.push(&key, message, deadline) {
            if deadline.is_some() {
                wire::discarding(|| Why::Full, || drop(refused));
                break;
            }
            // The sender of a cast cannot be told, so the cast waits and holds up later messages.
            message = refused;
            tokio::time::sleep(FULL_PAUSE).await;
        }
        Ok(())
    }

    async fn stop(self, _: &mobula_actors::Exit) {
        self.0.close();
    }
}

impl<M> std::fmt::Debug for Gateway<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Gateway").field(&self.0).finish()
    }
}
