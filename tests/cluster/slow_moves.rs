//! A drain loses nothing if a sender, the network or the next root of a tree is slow.

use std::time::Duration;

use futures::future::join_all;
use mobula::node::limits::SUCCESSION_TIMEOUT;
use mobula::node::{Drained, Standing};
use mobula::prelude::*;
use mobula::supervision::SupervisorSpec;
use mobula::testing::{Cluster, Program, SimulatedCluster, Simulation, eventually};
use mobula_node::extension::engine;
use tokio::time::sleep;

use crate::puppet::{GateMsg, Make, Msg, Puppet, notes, shut_in};
use crate::support::PATIENCE;

/// FW-3.
#[test]
fn a_move_waits_for_the_casts_of_a_sender_that_stalls() {
    simulate(async |cluster| {
        // It is too short for a connection to count as broken.
        const STALL: Duration = Duration::from_millis(1_500);
        let (home, sender) = (add(cluster, "spare").await, add(cluster, "spare").await);
        let host = add(cluster, "puppets").await;
        let tree = Supervisor::spec(Strategy::OneForOne).child("child", movable());
        let tree = home.supervise(tree).await.unwrap();
        add(cluster, "puppets").await;
        home.register("child", &tree.child::<Msg>("child").unwrap()).await.unwrap();
        let child: ActorRef<Msg> = eventually(async || sender.lookup("child").await).await;
        assert_eq!(notes(&child).await, [0; 0]);

        cluster.pause(&sender);
        child.cast(Msg::Note(1)).unwrap();
        let stall = async {
            sleep(STALL).await;
            cluster.heal();
        };
        let (drained, ()) = tokio::join!(host.drain(PATIENCE), stall);

        assert_eq!(drained, Drained { moved: 1, left: 0 });
        assert_eq!(notes(&child).await, [1]);
    });
}

/// FW-4, RE-3.
#[test]
fn a_mailbox_that_travels_for_long_arrives_whole_although_the_root_leaves_meanwhile() {
    simulate(async |cluster| {
        // Each call is a batch with a round trip of its own, so they take longer than a reservation lasts.
        const CALLS: u8 = 14;
        const DELAY: Duration = Duration::from_millis(250);
        for label in ["spare", "puppets", "puppets", "puppets", "puppets"] {
            add(cluster, label).await;
        }
        let nodes = cluster.nodes();
        let root = &nodes[0];
        let tree = root.supervise(tree_on_cluster().child("child", movable())).await.unwrap();
        let place = tree.children().await[0].node;
        let host = nodes.iter().find(|node| node.id() == place).unwrap();
        let caller = nodes[1..].iter().find(|node| node.id() != place).unwrap();
        let child: ActorRef<Msg> =
            caller.cluster_tree("slow").child("child").await.unwrap().unwrap();
        let gate = shut_in(caller, &child).await;

        let calls = (0..CALLS).map(async |number| {
            let payload = Payload(vec![number; 50 << 10].into());
            let echo = child.call(|reply| Msg::Echo(payload, reply)).timeout(PATIENCE).await;
            echo.map(|payload| payload.0[0])
        });
        let changes = async {
            let waiting = || engine(host).exported(child.id()).map(|it| it.control().backlog());
            eventually(async || waiting() == Some(CALLS.into())).await;
            // Each packet is delayed at both of its ends.
            let slow_down = |node| cluster.slow_down(std::slice::from_ref(node), DELAY / 2);
            let _slow = Vec::from_iter(nodes.iter().map(slow_down));
            let root_leaves = async {
                gate.send(GateMsg::Open).await.unwrap();
                eventually(async || waiting().is_none()).await;
                root.shut_down(PATIENCE).await;
            };
            tokio::join!(host.drain(PATIENCE), root_leaves);
        };
        let (answers, ()) = tokio::join!(join_all(calls), changes);

        assert_eq!(answers, Vec::from_iter((0..CALLS).map(Ok)));
    });
}

/// DR-4.
#[test]
fn a_drain_and_a_checkpoint_wait_for_a_take_over_that_first_restarts_a_slow_child() {
    simulate(async |cluster| {
        let (root, host) = (add(cluster, "models").await, add(cluster, "puppets").await);
        add(cluster, "spare").await;
        let tree = tree_on_cluster()
            .child("model", Model::spec(()).needs(Demand::default().label("models")).anywhere())
            .child("child", movable());
        let _tree = root.supervise(tree).await.unwrap();
        let caller = add(cluster, "models").await;
        add(cluster, "puppets").await;
        let child: ActorRef<Msg> =
            caller.cluster_tree("slow").child("child").await.unwrap().unwrap();
        child.call(|reply| Msg::NoteStored(1, reply)).timeout(PATIENCE).await.unwrap();

        cluster.kill(&root);
        sees_gone(&host, &root).await;
        let stored = child.call(|reply| Msg::NoteStored(2, reply)).timeout(PATIENCE);
        let (stored, drained) = tokio::join!(stored, host.drain(PATIENCE));

        assert_eq!((stored, drained), (Ok(()), Drained { moved: 1, left: 0 }));
        assert_eq!(notes(&child).await, [1, 2]);
    });
}

/// RB-3.
#[test]
fn a_call_waits_for_a_slow_election_after_the_root_has_died() {
    simulate(async |cluster| {
        let (root, caller) = (add(cluster, "puppets").await, add(cluster, "spare").await);
        let tree = root.supervise(tree_on_cluster().child("child", movable())).await.unwrap();
        // The child will restart here, and the caller will have to ask the next root where it is.
        let voter = add(cluster, "puppets").await;
        let child: ActorRef<Msg> =
            caller.cluster_tree("slow").child("child").await.unwrap().unwrap();
        child.call(|reply| Msg::NoteStored(1, reply)).timeout(PATIENCE).await.unwrap();
        eventually(async || tree.copies() == 3).await;
        // This answer follows the announcement that the root can be replaced.
        caller.cluster_tree("slow").status().await.unwrap();

        cluster.pause(&voter);
        cluster.kill(&root);
        sees_gone(&caller, &root).await;
        let stall = async {
            sleep(SUCCESSION_TIMEOUT.mul_f64(1.1)).await;
            cluster.heal();
        };
        let (answer, ()) = tokio::join!(child.call(Msg::Notes).timeout(PATIENCE), stall);

        assert_eq!(answer, Ok(vec![1]));
    });
}

/// An actor whose restarts take longer than anything waits for a successor that has not announced itself.
struct Model;
kind!(Model = "test.model");

impl Actor for Model {
    type Args = ();
    type Msg = Msg;

    async fn start((): (), ctx: &mut Context<Self>) -> Result<Self, Fault> {
        if ctx.epoch() > Epoch(1) {
            sleep(Duration::from_secs(11)).await;
        }
        Ok(Self)
    }

    async fn handle(&mut self, _: Msg, _: &mut Context<Self>) -> Result<(), Fault> {
        Ok(())
    }
}

fn simulate(test: impl AsyncFnOnce(&SimulatedCluster) + Send + 'static) {
    Simulation::new().seeds(0..4).repeat_first(0).run(test);
}

fn movable() -> Spec<Puppet> {
    Puppet::spec(Make::Plain).needs(Demand::default().label("puppets")).anywhere()
}

fn tree_on_cluster() -> SupervisorSpec {
    Supervisor::spec(Strategy::OneForOne).named("slow").on_cluster()
}

async fn add(cluster: &Cluster, label: &'static str) -> Node {
    cluster.add(&Program::new(move |node| node.host::<Puppet>().host::<Model>().label(label))).await
}

async fn sees_gone(observer: &Node, node: &Node) {
    let is_gone = |it: &Member| Some(it.node) == node.id() && it.standing == Standing::Gone;
    assert!(observer.until(PATIENCE, |members| members.iter().any(is_gone)).await);
}
