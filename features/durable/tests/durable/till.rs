//! The supervised actor of the tests. The fixtures contain a tree of them.

use std::time::Duration;

use bytes::Bytes;
use mobula_actors::{Actor, ActorRef, CallError, Context, Fault, Reply, kind, protocol};
use mobula_durable::{Durable, DurableBuilder, DurableTrees, Journal};
use mobula_node::{Node, NodeBuilder};
use mobula_supervision::{Strategy, Supervisor, SupervisorSpec, Tree};
use serde::{Deserialize, Serialize};

use crate::support::{PATIENCE, member};

#[derive(Serialize, Deserialize)]
pub(crate) enum TillMsg {
    /// Answered once the total is stored.
    Add(u64, Reply<u64>),
    /// Answered at once.
    Tip(u64, Reply<u64>),
    Fail,
}
protocol!(TillMsg = "test.till/1");

/// Its checkpoint has one byte for each cent.
pub(crate) struct Till(u64);
kind!(Till = "test.till");

impl Actor for Till {
    type Args = u64;
    type Msg = TillMsg;

    async fn start(float: u64, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(ctx.take_restored().map_or(float, |state| state.len() as u64)))
    }

    async fn handle(&mut self, msg: TillMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            TillMsg::Add(cents, reply) => {
                self.0 += cents;
                ctx.reply_when_stored(reply, self.0);
            }
            TillMsg::Tip(cents, reply) => {
                self.0 += cents;
                reply.send(self.0);
            }
            TillMsg::Fail => return Err(Fault::new("as planned")),
        }
        Ok(())
    }

    fn checkpoint(&self) -> Option<Result<Bytes, Fault>> {
        Some(Ok(vec![0; self.0 as usize].into()))
    }
}

/// Allows two restarts in ten thousand years.
pub(crate) fn spec() -> SupervisorSpec {
    let back = Supervisor::spec(Strategy::OneForOne).child("safe", Till::spec(100));
    let spec = Supervisor::spec(Strategy::OneForOne).named("store");
    let spec = spec.intensity(2, Duration::from_hours(24 * 3_650_000));
    spec.child("front", Till::spec(0).anywhere()).supervisor("back", back)
}

pub(crate) fn host(builder: NodeBuilder, journal: Journal) -> NodeBuilder {
    builder.host::<Till>().durable(Durable::new(journal))
}

pub(crate) async fn open(journal: Journal) -> (Node, Tree) {
    let node = host(member(), journal).start().await.unwrap();
    let tree = node.supervise_durable(spec()).await.unwrap().unwrap();
    (node, tree)
}

pub(crate) async fn try_add(till: &ActorRef<TillMsg>, cents: u64) -> Result<u64, CallError> {
    till.call(|reply| TillMsg::Add(cents, reply)).timeout(PATIENCE).await
}

pub(crate) async fn add(tree: &Tree, path: &str, cents: u64) -> u64 {
    try_add(&tree.child(path).unwrap(), cents).await.unwrap()
}

/// Makes `front` fail, and returns whether it is restarted.
pub(crate) async fn survives_a_fault(tree: &Tree) -> bool {
    let front = tree.child("front").unwrap();
    front.send(TillMsg::Fail).await.unwrap();
    try_add(&front, 0).await.is_ok()
}
