//! Gangs under a supervisor.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mobula_actors::demand::Demand;
use mobula_actors::id::NodeId;
use mobula_actors::{Actor, ActorRef, Context, Fault, Reply, Spec, kind, protocol};
use mobula_decisions::placement::Layout;
use mobula_node::{Gang, GangMsg, Node};
use mobula_supervision::{Strategy, Supervisor, Tree};
use serde::{Deserialize, Serialize};

use crate::support::*;

struct Rank;
kind!(Rank = "test.rank");

#[derive(Debug, Serialize, Deserialize)]
enum RankMsg {
    Locate(Reply<NodeId>),
    Finish,
}
protocol!(RankMsg = "test.rank/1");

impl Actor for Rank {
    type Args = ();
    type Msg = RankMsg;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self)
    }

    async fn handle(&mut self, message: RankMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match message {
            RankMsg::Locate(reply) => reply.send(id(&Node::of(ctx)?)),
            RankMsg::Finish => ctx.stop(),
        }
        Ok(())
    }
}

/// A gang with the size `sizes[n]` at its nth placement, and the number of placements.
fn gang(sizes: &'static [usize]) -> (Spec<Gang<Rank>>, impl Fn() -> usize) {
    let placements = Arc::new(AtomicUsize::new(0));
    let counted = placements.clone();
    let rank = |_| Rank::spec(()).needs(Demand::cpu(1.0)).anywhere().placement_timeout(PATIENCE);
    let specs = move || (0..sizes[counted.fetch_add(1, Ordering::SeqCst)]).map(rank).collect();
    (Gang::of(Layout::StrictPack, specs), move || placements.load(Ordering::SeqCst))
}

async fn supervise(node: &Node, gang: Spec<Gang<Rank>>) -> Tree {
    node.supervise(Supervisor::spec(Strategy::OneForOne).child("gang", gang)).await.unwrap()
}

async fn members(tree: &Tree) -> Vec<ActorRef<RankMsg>> {
    tree.child("gang").unwrap().call(GangMsg::Members).timeout(PATIENCE).await.unwrap()
}

#[tokio::test]
async fn a_gang_moves_as_a_whole_when_its_node_dies() {
    let mut nodes = Vec::from(cluster_with([0, 2, 2], |node| node.host::<Rank>()).await);
    let (gang, placements) = gang(&[2; 8]);
    let tree = supervise(&nodes[0], gang).await;
    let victim = members(&tree).await[0].call(RankMsg::Locate).timeout(PATIENCE).await.unwrap();
    nodes.retain(|node| id(node) != victim);
    eventually(async || placements() > 1).await;
    let moved: [_; 2] = members(&tree).await.try_into().unwrap();
    for member in moved {
        assert_eq!(member.call(RankMsg::Locate).timeout(PATIENCE).await, Ok(id(&nodes[1])));
    }
    tree.stop(PATIENCE).await;
    eventually(async || is_idle(&nodes[1])).await;
}

#[tokio::test]
async fn one_failure_ends_all_members_and_the_restart_waits_until_the_gang_fits() {
    let [home, _host] = cluster_with([0, 3], |node| node.host::<Rank>()).await;
    let (gang, placements) = gang(&[2, 9, 9, 3]);
    let tree = supervise(&home, gang).await;
    let first = members(&tree).await;
    first[0].kill();
    eventually(async || placements() > 1).await;
    assert_eq!(members(&tree).await.len(), 3);
    first[1].call(RankMsg::Locate).timeout(PATIENCE).await.unwrap_err();
}

#[tokio::test]
async fn a_gang_ends_normally_with_its_last_member() {
    let [node] = cluster_with([2], |node| node.host::<Rank>()).await;
    let gang = node.spawn(gang(&[2]).0).await.unwrap();
    let (ended, exit) = tokio::sync::oneshot::channel();
    gang.on_down(Box::new(|down| drop(ended.send(down.exit))));
    for member in gang.call(GangMsg::Members).timeout(PATIENCE).await.unwrap() {
        member.call(RankMsg::Locate).timeout(PATIENCE).await.unwrap();
        member.send(RankMsg::Finish).await.unwrap();
        member.call(RankMsg::Locate).timeout(PATIENCE).await.unwrap_err();
    }
    assert_eq!(exit.await, Ok(mobula_actors::Exit::Normal));
}
