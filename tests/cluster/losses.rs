//! References and trees when one node after the other is lost.

use std::time::Duration;

use futures::future::join_all;
use mobula::net::{Allowlist, Identity};
use mobula::prelude::*;
use mobula::supervision::SuperviseError;

use crate::puppet::{Gate, GateMsg, Make, Msg, Puppet};
use crate::support::{PATIENCE, all_see, cluster, eventually, member, members, sees};

/// Enough that each node has some.
const CHILDREN: usize = 12;

fn children(mut spec: SupervisorSpec) -> SupervisorSpec {
    for number in 0..CHILDREN {
        let demand = Demand::default().spread("child");
        let child = Puppet::spec(Make::Plain).needs(demand).anywhere();
        spec = spec.child(number.to_string(), child);
    }
    spec
}

/// Calls all with the default deadline, and again only if a call has reached the dying node.
async fn all_answer(references: &[ActorRef<Msg>]) {
    let call = async |child: &ActorRef<Msg>| loop {
        match child.call(Msg::Notes).await {
            Err(
                CallError::Unknown(Lost::Disconnected)
                | CallError::Rejected(Why::Moving | Why::Unreachable),
            ) => {}
            answer => return answer,
        }
    };
    let called = join_all(references.iter().map(call)).await;
    let failed: Vec<_> = called.into_iter().filter_map(Result::err).collect();
    assert!(failed.is_empty(), "{failed:?}");
}

/// References as the actors themselves give them, received on `node`.
async fn given_to(node: &Node, tree: &Tree, round: u32) -> Vec<ActorRef<Msg>> {
    let mut given = Vec::new();
    for number in 0..CHILDREN {
        let name = format!("child {number} in round {round}");
        let child = tree.child::<Msg>(&number.to_string()).unwrap();
        node.register(&name, &child).await.unwrap();
        let found: ActorRef<Msg> = node.lookup(&name).await.unwrap();
        given.push(found.call(Msg::Me).timeout(PATIENCE).await.unwrap());
    }
    given
}

/// An actor that runs for another node names that one as its home.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reference_that_an_actor_gave_finds_its_next_run_on_another_node() {
    let mut nodes = cluster(3, |_, builder| builder.host::<Puppet>()).await;
    let tree = nodes[0].supervise(children(Supervisor::spec(Strategy::OneForOne))).await.unwrap();
    let given = given_to(&nodes[2], &tree, 0).await;
    let lost = nodes[1].id();
    assert!(tree.children().await.iter().any(|child| child.node == lost));
    drop(nodes.remove(1));
    let dead = |all: &[Member]| {
        all.iter().any(|member| Some(member.node) == lost && member.standing == Standing::Gone)
    };
    assert!(nodes[1].until(PATIENCE, dead).await);
    all_answer(&given).await;
}

/// The nodes of a cluster, which are lost and started again.
struct Changing {
    keys: Vec<Identity>,
    list: Allowlist,
    nodes: Vec<Node>,
}

impl Changing {
    async fn start(n: usize) -> Self {
        let (keys, list) = members(n);
        let mut changing = Self { keys, list, nodes: Vec::new() };
        for number in 0..n {
            changing.add(number).await;
        }
        all_see(&changing.nodes, n).await;
        changing
    }

    async fn add(&mut self, number: usize) {
        let seed = self.nodes.first();
        let builder = member(self.keys[number].clone(), &self.list, seed).host::<Puppet>();
        self.nodes.push(builder.start().await.unwrap());
    }

    /// Takes the node out on which the root of the tree runs, when its tree can lose a node.
    async fn take_root(&mut self, name: &str) -> Node {
        let root = async {
            let mut looks = tokio::time::interval(Duration::from_millis(1));
            loop {
                looks.tick().await;
                for (at, node) in self.nodes.iter().enumerate() {
                    if node.tree(name).await.is_some_and(|tree| tree.copies() >= 3) {
                        return at;
                    }
                }
            }
        };
        let at = tokio::time::timeout(PATIENCE, root).await.expect("the tree is safe again");
        self.nodes.remove(at)
    }

    async fn start_again(&mut self, lost: NodeId) {
        let number = self.keys.iter().position(|key| key.peer_key() == lost.key).unwrap();
        self.add(number).await;
    }
}

/// RE-1, RE-2: roots are lost one after the other, as soon as the replicas permit it. Every second one
/// is shut down gracefully.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tree_outlives_its_roots_as_soon_as_it_has_its_replicas_again() {
    let mut changing = Changing::start(3).await;
    let spec = children(Supervisor::spec(Strategy::OneForOne)).named("tree").on_cluster();
    changing.nodes[0].supervise(spec).await.unwrap();
    for round in 0..6 {
        let root = changing.take_root("tree").await;
        let tree = root.tree("tree").await.unwrap();
        let given = given_to(&changing.nodes[0], &tree, round).await;
        let lost = root.id().unwrap();
        if round % 2 == 0 {
            drop((root, tree));
        } else {
            root.stop().await;
        }
        all_answer(&given).await;
        changing.start_again(lost).await;
    }
}

/// Two of five nodes die at almost the same time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tree_outlives_two_roots_that_die_one_after_the_other() {
    let mut changing = Changing::start(5).await;
    let spec = children(Supervisor::spec(Strategy::OneForOne)).named("tree").on_cluster();
    let tree = changing.nodes[0].supervise(spec).await.unwrap();
    eventually("all five store the tree", || tree.copies() == 5).await;
    let given = given_to(&changing.nodes[4], &tree, 0).await;
    drop(tree);
    drop(changing.nodes.remove(0));
    tokio::time::sleep(Duration::from_millis(100)).await;
    drop(changing.nodes.remove(0));
    all_answer(&given).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_dies_during_a_take_over_does_not_disturb_children_elsewhere() {
    let (mut keys, list) = members(5);
    let mut node = |label, seed: Option<&Node>| {
        member(keys.remove(0), &list, seed).host::<Puppet>().label(label).start()
    };
    let seed = node("steady", None).await.unwrap();
    let second = node("steady", Some(&seed)).await.unwrap();
    let root = node("shaky", Some(&seed)).await.unwrap();
    assert!(sees(&root, 3).await);
    let gate = seed.spawn(Gate::spec(())).await.unwrap();
    gate.send(GateMsg::Open).await.unwrap();
    seed.register("gate", &gate).await.unwrap();
    let late = Make::Late(root.lookup("gate").await.unwrap());
    let away = |make, label| Puppet::spec(make).needs(Demand::default().without_label(label));
    let spec = Supervisor::spec(Strategy::OneForOne)
        .child("bystander", away(Make::Plain, "shaky").anywhere())
        .child("late", away(late, "steady").anywhere());
    root.supervise(spec.named("tree").on_cluster()).await.unwrap();
    let tree = seed.cluster_tree("tree");
    let children = [tree.child("bystander").await, tree.child("late").await]
        .map(|child| child.unwrap().unwrap());

    let next_host = node("shaky", Some(&seed)).await.unwrap();
    assert!(sees(&seed, 4).await && sees(&second, 4).await);
    gate.send(GateMsg::Shut).await.unwrap();
    drop(root);
    gate.call(|pid| GateMsg::Starting { known: 0, pid }).timeout(PATIENCE).await.unwrap();
    let _last_host = node("shaky", Some(&seed)).await.unwrap();
    assert!(sees(&seed, 4).await && sees(&second, 4).await);
    drop(next_host);
    gate.send(GateMsg::Open).await.unwrap();
    all_answer(&children).await;
    assert_eq!(children[0].call(Msg::Where).await.unwrap().1, Epoch(1));
}

/// CL-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_simultaneous_starts_of_a_tree_one_succeeds_and_all_find_it() {
    let nodes = cluster(3, |_, builder| builder.host::<Puppet>()).await;
    for round in 0..20 {
        let name = format!("tree {round}");
        let starts = nodes.iter().chain(&nodes).map(async |node| {
            let child = Puppet::spec(Make::Plain).anywhere();
            let spec = Supervisor::spec(Strategy::OneForOne).child("only", child);
            let started = node.supervise(spec.named(&name).on_cluster()).await;
            assert!(node.cluster_tree(&name).child::<Msg>("only").await.unwrap().is_some());
            started
        });
        let started = join_all(starts).await;
        let trees = started.iter().filter(|tree| tree.is_ok()).count();
        assert_eq!(trees, 1, "{started:?}");
        let others = started.into_iter().filter_map(Result::err);
        assert!(others.into_iter().all(|why| matches!(why, SuperviseError::Exists { .. })));
    }
}
