//! An actor that keeps references to all shards of a tree on the cluster, and calls them on request.

use std::time::Duration;

use futures::future::try_join_all;
use mobula::actors::Retry;
use mobula::prelude::*;

use crate::crew::FRONT;
use crate::echo::{Echo, EchoMsg};

pub const TREE: &str = "shards";
pub const SHARDS: usize = 64;
const PAUSE: Duration = Duration::from_millis(5);
/// Calls that were on their way to a dying node are repeated.
const RETRY: Retry = Retry::retries(399).backoff(PAUSE, PAUSE).idempotent();

pub struct Caller(Vec<ActorRef<EchoMsg>>);
kind!(Caller = "recover.caller");

#[derive(Serialize, Deserialize)]
pub enum CallerMsg {
    /// Starts the tree on the node of this actor.
    StartTree(Reply<()>),
    /// Starts a caller with the same references on another node.
    CopyTo(NodeId, Reply<ActorRef<Self>>),
    CallAll(Reply<Result<(), String>>),
}
protocol!(CallerMsg = "recover.caller/1");

impl Actor for Caller {
    type Args = Vec<ActorRef<EchoMsg>>;
    type Msg = CallerMsg;

    async fn start(shards: Self::Args, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(shards))
    }

    async fn handle(&mut self, msg: CallerMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            CallerMsg::StartTree(reply) => {
                Node::of(ctx)?.supervise(tree()).await?;
                reply.send(());
            }
            CallerMsg::CopyTo(node, reply) => {
                reply.send(Node::of(ctx)?.spawn(Self::spec(self.0.clone()).on(node)).await?);
            }
            CallerMsg::CallAll(reply) => {
                let calls = self.0.iter().map(|shard| RETRY.run(|| shard.call(EchoMsg::Ask)));
                reply.send(try_join_all(calls).await.map(drop).map_err(|why| why.to_string()));
            }
        }
        Ok(())
    }
}

fn tree() -> SupervisorSpec {
    // The front node does not host callers, so this child keeps it out of the council.
    let mut spec =
        Supervisor::spec(Strategy::OneForOne).child("caller", Caller::spec(Vec::new()).anywhere());
    for number in 0..SHARDS {
        let demand = Demand::default().spread("shard").without_label(FRONT);
        spec = spec.child(number.to_string(), Echo::spec(()).needs(demand).anywhere());
    }
    spec.named(TREE).on_cluster()
}
