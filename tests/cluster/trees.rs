//! Trees that outlive the process they were started in.

use mobula::node::Standing;
use mobula::prelude::*;
use mobula::supervision::SuperviseError;

use crate::process::Process;
use crate::puppet::{Gate, Make, Msg, Puppet, notes};
use crate::support::{PATIENCE, all_see, cluster, member, members};

async fn place_of(child: &ActorRef<Msg>) -> (u32, Epoch) {
    child.call(Msg::Where).timeout(PATIENCE).await.unwrap()
}

/// OP-1, OP-2, HE-2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tree_whose_node_comes_back_adopts_the_children_that_it_has_and_ends_the_others() {
    let (keys, list) = members(3);
    let first = member(keys[0].clone(), &list, None).host::<Puppet>().start().await.unwrap();
    let second = member(keys[1].clone(), &list, Some(&first)).host::<Puppet>();
    let nodes = [first, second.start().await.unwrap()];
    all_see(&nodes, 2).await;
    let mut root = Process::with_tree(keys[2].clone(), &keys, &nodes[0], "kept,left").await;
    let kept: ActorRef<Msg> = nodes[0].lookup("kept").await.unwrap();
    let left: ActorRef<Msg> = nodes[1].lookup("left").await.unwrap();
    for child in [&kept, &left] {
        child.call(|reply| Msg::NoteAsk(1, reply)).timeout(PATIENCE).await.unwrap();
    }
    let (_, epoch) = place_of(&kept).await;
    root.kill();
    let gone = |all: &[mobula::node::Member]| {
        all.iter().any(|member| member.node == root.id && member.standing == Standing::Gone)
    };
    assert!(nodes[0].until(PATIENCE, gone).await);
    assert_eq!(notes(&kept).await, [1], "it continues without its supervisor");

    let _again = Process::with_tree(keys[2].clone(), &keys, &nodes[1], "kept,new").await;
    let found: ActorRef<Msg> = nodes[1].lookup("kept").await.unwrap();
    assert_eq!((found.id(), place_of(&found).await.1), (kept.id(), epoch));
    assert_eq!(notes(&found).await, [1]);
    let ended = async { while left.call(Msg::Notes).timeout(PATIENCE).await.is_ok() {} };
    tokio::time::timeout(PATIENCE, ended).await.unwrap();
    // It has a supervisor again.
    kept.send(Msg::Panic).await.unwrap();
    assert!(place_of(&kept).await.1 > epoch);
}

/// Where the cluster has the root of the tree, which cannot be started a second time.
async fn root_of(node: &Node) -> NodeId {
    let spec = Supervisor::spec(Strategy::OneForOne).named("tree").on_cluster();
    match node.supervise(spec).await {
        Err(SuperviseError::Exists { node, .. }) => node,
        other => panic!("{other:?}"),
    }
}

/// Asks until the child answers: between two homes nobody knows where it is.
async fn found(child: &ActorRef<Msg>) -> Vec<u64> {
    let asked = async {
        loop {
            match child.call(Msg::Notes).timeout(PATIENCE).await {
                Ok(notes) => return notes,
                Err(CallError::Rejected(_) | CallError::Unknown(Lost::Disconnected)) => {
                    tokio::task::yield_now().await;
                }
                Err(other) => panic!("{other}"),
            }
        }
    };
    tokio::time::timeout(PATIENCE, asked).await.unwrap()
}

/// RE-1, RE-2, FO-1: the process of the root is killed, then the node of the next root leaves.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tree_on_the_cluster_outlives_the_nodes_of_its_roots() {
    let (keys, list) = members(5);
    let mut nodes: Vec<Node> = Vec::new();
    for key in &keys[..4] {
        let builder = member(key.clone(), &list, nodes.first()).host::<Puppet>();
        nodes.push(builder.start().await.unwrap());
    }
    all_see(&nodes, 4).await;
    let mut first = Process::with_tree(keys[4].clone(), &keys, &nodes[0], "+kept,root").await;
    // Each node has references of its own, which end with it.
    let mut references: Vec<[ActorRef<Msg>; 2]> = Vec::new();
    for node in &nodes {
        references.push([node.lookup("kept").await.unwrap(), node.lookup("root").await.unwrap()]);
    }
    let [kept, moved] = references[0].clone();
    assert_eq!(place_of(&moved).await.0, first.pid());
    assert_eq!(root_of(&nodes[0]).await, first.id);
    for child in [&kept, &moved] {
        child.call(|reply| Msg::NoteAsk(1, reply)).timeout(PATIENCE).await.unwrap();
        child.call(Msg::Save).timeout(PATIENCE).await.unwrap();
        while child.call(Msg::Stored).timeout(PATIENCE).await.unwrap() == 0 {}
    }
    let (_, epoch) = place_of(&kept).await;

    first.kill();
    assert_eq!(found(&moved).await, [1], "it starts from its checkpoint");
    assert_eq!(notes(&kept).await, [1]);
    assert_eq!(place_of(&kept).await.1, epoch, "it continues");
    assert!(place_of(&moved).await.1 > epoch);

    let second = root_of(&nodes[3]).await;
    assert_ne!(second, first.id);
    // No checkpoint is made of this but that of a node that takes leave.
    for child in [&kept, &moved] {
        child.call(|reply| Msg::NoteAsk(2, reply)).timeout(PATIENCE).await.unwrap();
    }
    let at = nodes.iter().position(|node| node.id() == Some(second)).unwrap();
    nodes.remove(at).stop().await;
    references.remove(at);
    let [kept, moved] = &references[0];
    for child in [kept, moved] {
        assert_eq!(found(child).await, [1, 2]);
    }
    // They may have gone on before anybody took the tree over.
    let taken_over = async { while root_of(&nodes[0]).await == second {} };
    tokio::time::timeout(PATIENCE, taken_over).await.unwrap();
    // They are supervised.
    let (_, epoch) = place_of(kept).await;
    kept.send(Msg::Panic).await.unwrap();
    assert_eq!(found(kept).await[0], 1);
    assert!(place_of(kept).await.1 > epoch);
}

/// The process of the root is stopped. A new root takes its place, and the old one gives in when
/// it wakes: this is what nobody can prevent, that both act in between.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_root_that_was_silent_ends_when_it_wakes() {
    let (keys, list) = members(4);
    let mut nodes: Vec<Node> = Vec::new();
    for key in &keys[..3] {
        let builder = member(key.clone(), &list, nodes.first()).host::<Puppet>();
        nodes.push(builder.start().await.unwrap());
    }
    all_see(&nodes, 3).await;
    let first = Process::with_tree(keys[3].clone(), &keys, &nodes[0], "+kept,root").await;
    let kept: ActorRef<Msg> = nodes[0].lookup("kept").await.unwrap();
    let moved: ActorRef<Msg> = nodes[1].lookup("root").await.unwrap();
    assert_eq!(place_of(&moved).await.0, first.pid());
    first.freeze();
    found(&moved).await;
    let places = [place_of(&kept).await, place_of(&moved).await];
    assert_ne!(places[1].0, first.pid());
    let root = root_of(&nodes[0]).await;
    assert_ne!(root, first.id);
    first.thaw();
    let _woken = first.fenced().await;
    for _ in 0..100 {
        assert_eq!([place_of(&kept).await, place_of(&moved).await], places);
    }
    assert_eq!(root_of(&nodes[2]).await, root);
}

/// What does not fit is said before anything is started, and a tree that was stopped leaves its name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tree_on_the_cluster_says_what_cannot_leave_its_node_and_ends_when_it_is_stopped() {
    let nodes = cluster(3, |_, builder| builder.host::<Puppet>()).await;
    let spec = || Supervisor::spec(Strategy::OneForOne).on_cluster();
    let child = || Puppet::spec(Make::Plain).anywhere();
    let refused = [
        (spec().child("a", child()), "add `.named(..)`"),
        (spec().named("tree").child("a", Gate::spec(())), "add `.anywhere()` to its spec"),
        (spec().named("tree").supervisor("a", spec()), "start it as a separate tree"),
        (spec().named("tree").only_if(|| true), "`only_if`"),
    ];
    for (spec, text) in refused {
        let why = nodes[0].supervise(spec).await.unwrap_err().to_string();
        assert!(why.contains(text), "{why}");
    }
    let tree = nodes[1].supervise(spec().named("tree").child("a", child())).await.unwrap();
    assert_eq!(root_of(&nodes[0]).await, nodes[1].id().unwrap());
    tree.stop(PATIENCE).await;
    // Its council hears of that.
    let again = async {
        while let Err(why) = nodes[2].supervise(spec().named("tree")).await {
            assert!(matches!(why, SuperviseError::Exists { .. }), "{why}");
        }
    };
    tokio::time::timeout(PATIENCE, again).await.unwrap();
}

/// OW-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exclusive_actor_runs_on_a_node_that_is_alone_and_is_refused_by_a_cluster() {
    let exclusive = || Puppet::spec(Make::Plain).exclusive();
    let (keys, list) = members(2);
    let first = member(keys[0].clone(), &list, None).host::<Puppet>().start().await.unwrap();
    assert!(notes(&first.spawn(exclusive()).await.unwrap()).await.is_empty());
    let second = member(keys[1].clone(), &list, Some(&first)).host::<Puppet>();
    let nodes = [first, second.start().await.unwrap()];
    all_see(&nodes, 2).await;
    for spec in [exclusive(), exclusive().anywhere()] {
        let why = nodes[1].spawn(spec).await.unwrap_err().to_string();
        assert!(why.contains("needs an ownership authority"), "{why}");
    }
}
