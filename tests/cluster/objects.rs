//! Objects that are put on one node and read on another.

use bytes::Bytes;
use futures::FutureExt;
use mobula::node::{NodeBuilder, Standing};
use mobula::prelude::*;
use mobula::store::StoreUsage;
use test_support::skip_because;

use crate::process::Process;
use crate::puppet::{Make, Msg, Puppet, puppet, sum};
use crate::support::{PATIENCE, all_see, cluster, eventually, member, members};

const MIB: usize = 1 << 20;

/// Bytes of which no two places can be mistaken for each other.
fn pattern(bytes: usize) -> Bytes {
    (0..bytes).map(|at| (at / 241 + at * 3) as u8).collect::<Vec<_>>().into()
}

/// Has a puppet hold these objects and no others.
async fn hold(puppet: &ActorRef<Msg>, objects: &[&ObjectRef]) {
    let objects = objects.iter().map(|object| (*object).clone()).collect();
    puppet.call(|done| Msg::Hold(objects, done)).timeout(PATIENCE).await.unwrap();
}

async fn read(puppet: &ActorRef<Msg>) -> Vec<Result<(u64, u64), String>> {
    puppet.call(Msg::Read).timeout(PATIENCE).await.unwrap()
}

fn objects(node: &Node) -> usize {
    node.store().usage().objects
}

/// LE-1, LE-2: in far less time than a lease, pulled or read in place.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_is_read_elsewhere_and_ends_when_nobody_anywhere_holds_it() {
    for config in [StoreConfig::default(), StoreConfig::default().private()] {
        let build = |_, builder: NodeBuilder| builder.host::<Puppet>().store(config.clone());
        let nodes = cluster(2, build).await;
        let reader = puppet(&nodes[0], &nodes[1]).await;
        let sizes = [0, 10, 70_000, 5 * MIB + 3];
        let mut put = Vec::new();
        for size in sizes {
            put.push(nodes[0].put(pattern(size)).await.unwrap());
        }
        hold(&reader, &put.iter().collect::<Vec<_>>()).await;
        drop(put);
        eventually("its node has said that it holds them", || {
            let seen = nodes[0].store().objects();
            seen.len() == 4 && seen.iter().all(|object| object.leases.len() == 1)
        })
        .await;
        // The first message to a node is encoded a second time, with names, and must count once.
        let on_way = Vec::from_iter(nodes[0].store().objects().iter().map(|object| object.on_way));
        assert_eq!(on_way, [0; 4]);
        for _ in 0..2 {
            for (size, read) in sizes.into_iter().zip(read(&reader).await) {
                assert_eq!(read, Ok((size as u64, sum(&pattern(size)))));
            }
        }
        let is_copied = nodes[1].store().usage().memory_bytes > 5 * MIB as u64;
        assert_eq!(is_copied, config.is_private() || mobula_platform::is_portable());
        hold(&reader, &[]).await;
        let empty = |usage: StoreUsage| usage.objects == 0 && usage.memory_bytes == 0;
        eventually("nothing is left", || nodes.iter().all(|node| empty(node.store().usage())))
            .await;
        assert!(nodes.iter().all(|node| node.counts().violations == 0));
    }
}

/// OI-1, OI-2, NB-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_on_the_same_host_are_read_without_waiting_and_outlast_their_references() {
    if mobula_platform::is_portable() {
        return skip_because("only Linux shares objects between the nodes of a host");
    }
    let nodes = cluster(2, |_, builder| builder.host::<Puppet>()).await;
    let owner = puppet(&nodes[0], &nodes[1]).await;
    let put = async |bytes| {
        owner.call(|reply| Msg::Put(bytes, 0, reply)).timeout(PATIENCE).await.unwrap()
    };
    let first = put(MIB as u32).await.get().await.unwrap();
    let second = put(MIB as u32).await.get().into_future().now_or_never().unwrap().unwrap();
    eventually("the references are gone", || objects(&nodes[1]) == 0).await;
    drop(nodes[1].put(pattern(MIB)).await.unwrap());
    assert!(first == second && second != pattern(MIB));
    assert_eq!(nodes[1].store().usage().memory_bytes, 2 * MIB as u64);
    drop((first, second));
    eventually("all is free", || nodes[1].store().usage().memory_bytes == 0).await;
}

/// NB-3: the owner plays a node of another host.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_is_pulled_to_a_host_once() {
    if mobula_platform::is_portable() {
        return skip_because("only Linux shares objects between the nodes of a host");
    }
    let build = |i, builder: NodeBuilder| match i {
        0 => builder.store(StoreConfig::default().private()),
        _ => builder.host::<Puppet>(),
    };
    let nodes = cluster(3, build).await;
    let object = nodes[0].put(pattern(5 * MIB)).await.unwrap();
    let readers = [puppet(&nodes[0], &nodes[1]).await, puppet(&nodes[0], &nodes[2]).await];
    for reader in &readers {
        hold(reader, &[&object]).await;
    }
    let (one, other) = tokio::join!(read(&readers[0]), read(&readers[1]));
    assert!(one == other && one == [Ok((5 * MIB as u64, sum(&pattern(5 * MIB))))], "{one:?}");
    let copies = nodes[1..].iter().filter(|node| node.store().usage().memory_bytes > MIB as u64);
    assert_eq!(copies.count(), 1);
}

/// NB-1: the memory of its owner is free when its process is gone, and not before.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_that_is_killed_gives_back_what_it_saw() {
    let (keys, list) = members(2);
    let node = member(keys[0].clone(), &list, None).start().await.unwrap();
    let mut process = Process::start(keys[1].clone(), &keys, &node).await;
    all_see(std::slice::from_ref(&node), 2).await;
    let reader = node.spawn(Puppet::spec(Make::Plain).on(process.id)).await.unwrap();
    let object = node.put(pattern(5 * MIB)).await.unwrap();
    hold(&reader, &[&object]).await;
    drop(object);
    assert_eq!(read(&reader).await, [Ok((5 * MIB as u64, sum(&pattern(5 * MIB))))]);
    assert!(node.store().usage().memory_bytes >= 5 * MIB as u64);
    process.kill();
    eventually("all is free", || node.store().usage().memory_bytes == 0).await;
    assert_eq!(objects(&node), 0);
}

/// A reference that goes round comes back to the node that has the object.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_actor_puts_an_object_and_its_reference_travels() {
    let nodes = cluster(3, |_, builder| builder.host::<Puppet>()).await;
    let (first, second) = (puppet(&nodes[0], &nodes[1]).await, puppet(&nodes[0], &nodes[2]).await);
    let object = first.call(|reply| Msg::Put(3 * MIB as u32, 0, reply)).timeout(PATIENCE).await;
    let object = object.unwrap();
    assert_eq!(object.id().owner, nodes[1].id().unwrap());
    for puppet in [&second, &first] {
        hold(puppet, &[&object]).await;
        assert_eq!(read(puppet).await, [Ok((3 * MIB as u64, 3 * MIB as u64))]);
    }
    assert_eq!(objects(&nodes[1]), 1);
    assert_eq!(object.get().await.unwrap()[5], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_with_a_copy_outlive_their_owner_and_the_others_say_whose_they_were() {
    let (keys, list) = members(4);
    let mut nodes = Vec::new();
    for key in &keys[..2] {
        let builder = member(key.clone(), &list, nodes.first()).host::<Puppet>();
        nodes.push(builder.start().await.unwrap());
    }
    let mut owner = Process::start(keys[2].clone(), &keys, &nodes[0]).await;
    all_see(&nodes, 3).await;
    let there = nodes[0].spawn(Puppet::spec(Make::Plain).on(owner.id)).await.unwrap();
    let mut puts = Vec::new();
    for copies in [0, 1] {
        let put = |reply| Msg::Put(2 * MIB as u32, copies, reply);
        puts.push(there.call(put).timeout(PATIENCE).await.unwrap());
    }
    let [single, copied] = puts.try_into().unwrap();
    // All that its owner could say to the others has been said.
    eventually("its copy is known", || nodes.iter().any(|node| objects(node) == 2)).await;
    owner.kill();
    let gone = |node: &Node| {
        node.members().iter().any(|m| m.node == owner.id && m.standing == Standing::Gone)
    };
    eventually("its death is known", || nodes.iter().all(gone)).await;
    let lost = single.get().timeout(PATIENCE).await.unwrap_err();
    assert!(matches!(lost, ObjectError::OwnerDied { .. }), "{lost}");
    assert!(lost.to_string().contains(&owner.id.to_string()), "{lost}");
    assert_eq!(copied.get().timeout(PATIENCE).await.unwrap().len(), 2 * MIB);
    let reader = puppet(&nodes[0], &nodes[1]).await;
    hold(&reader, &[&copied]).await;
    assert_eq!(read(&reader).await, [Ok((2 * MIB as u64, 2 * MIB as u64))]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_few_nodes_for_copies_are_named_and_nothing_is_kept() {
    let nodes = cluster(2, |_, builder| builder).await;
    let refused = nodes[0].put(pattern(MIB)).copies(2).timeout(PATIENCE).await.unwrap_err();
    assert!(matches!(refused, ObjectError::Copies { wanted: 2, made: 1, .. }), "{refused}");
    eventually("nothing is kept", || nodes.iter().all(|node| objects(node) == 0)).await;
}
