//! Actors that share a child process.

use std::time::Duration;

use futures::future::join_all;
use mobula::placement::Device;
use mobula::prelude::*;
use mobula::process::{InProcess, Program};
use mobula::supervision::Strategy;
use rustix::process::Signal;

use crate::crashes::end;
use crate::processes::{Deed, Hand, HandMsg, hands, is_there, signal};
use crate::support::{PATIENCE, cluster, eventually};

async fn sharer(node: &Node, program: Program, n: i64) -> ActorRef<HandMsg> {
    node.spawn(Hand::spec(n).process_of(program)).await.unwrap()
}

async fn pid(hand: &ActorRef<HandMsg>) -> u32 {
    hand.call(HandMsg::Pid).timeout(PATIENCE).await.unwrap()
}

/// PX-8.
#[tokio::test(flavor = "multi_thread")]
async fn actors_of_one_group_and_device_are_in_one_process_and_answer_side_by_side() {
    let node = Node::local();
    let starts = (0..4).map(|n| sharer(&node, hands().shared("a"), n));
    let hands_of_a = join_all(starts).await;
    let shared = pid(&hands_of_a[0]).await;
    for (n, hand) in hands_of_a.iter().enumerate() {
        assert_eq!((pid(hand).await, hand.call(HandMsg::Get).await), (shared, Ok(n as i64)));
    }
    let [first, second, busy, _] = &hands_of_a[..] else { unreachable!() };
    // One keeps its thread, one waits, and one answers it.
    busy.cast(HandMsg::Do(Deed::Spin)).unwrap();
    let asked = first.call(|reply| HandMsg::Ask(second.clone(), reply)).await;
    assert_eq!(asked, Ok(Ok(2)));
    let other_group = sharer(&node, hands().shared("b"), 0).await;
    let other_program = sharer(&node, hands().env("N", "1").shared("a"), 0).await;
    let alone = sharer(&node, hands(), 0).await;
    let pids = [shared, pid(&other_group).await, pid(&other_program).await, pid(&alone).await];
    assert_eq!(pids.iter().collect::<std::collections::BTreeSet<_>>().len(), 4, "{pids:?}");
    node.stop().await;
}

/// PX-8.
#[tokio::test(flavor = "multi_thread")]
async fn actors_on_two_devices_share_no_process() {
    let nodes = cluster(1, |_, builder| builder.device(Device::cpu(90)).device(Device::cpu(90)));
    let node = &nodes.await[0];
    // Three fit on each.
    let starts = (0..6).map(|n| {
        let spec = Hand::spec(n).needs(Demand::device(0.3).vram(30));
        node.spawn(spec.process_of(hands().shared("a")))
    });
    let hands = join_all(starts).await;
    let pids = join_all(hands.iter().map(|hand| pid(hand.as_ref().unwrap()))).await;
    let of_first = pids.iter().filter(|pid| **pid == pids[0]).count();
    let others: Vec<_> = pids.iter().filter(|pid| **pid != pids[0]).collect();
    assert_eq!((of_first, others.len()), (3, 3), "{pids:?}");
    assert!(others.iter().all(|pid| *pid == others[0]), "{pids:?}");
    node.stop().await;
}

/// PX-1, PX-2.
#[tokio::test(flavor = "multi_thread")]
async fn an_actor_that_ends_leaves_the_others_and_the_last_one_takes_the_process() {
    let node = Node::local();
    let stays = sharer(&node, hands().shared("a"), 1).await;
    let shared = pid(&stays).await;
    let ways = [
        (Deed::Fail, Exit::Failed(Fault::new("as told"))),
        (Deed::Panic, Exit::Panicked("as told".into())),
        (Deed::Stop, Exit::Normal),
    ];
    for (deed, exit) in ways {
        let ends = sharer(&node, hands().shared("a"), 2).await;
        assert_eq!(pid(&ends).await, shared);
        let ended = end(&ends);
        ends.cast(HandMsg::Do(deed)).unwrap();
        assert_eq!(ended.await, exit, "{deed:?}");
    }
    // One that is killed while it waits, and one that does not come to life.
    let killed = sharer(&node, hands().shared("a"), 3).await;
    let ended = end(&killed);
    killed.kill();
    assert_eq!(ended.await, Exit::Killed);
    let faulty = node.spawn(Hand::spec(i64::MIN).process_of(hands().shared("a"))).await;
    assert!(faulty.unwrap_err().to_string().ends_with("not today"));

    assert_eq!((pid(&stays).await, stays.call(HandMsg::Get).await), (shared, Ok(1)));
    let ended = end(&stays);
    stays.stop();
    assert_eq!(ended.await, Exit::Shutdown);
    assert!(!is_there(shared), "it was not waited for");
    node.stop().await;
}

/// PX-8: whoever comes as the last one leaves gets this process or the next.
#[tokio::test(flavor = "multi_thread")]
async fn an_actor_that_comes_as_the_last_one_leaves_is_served() {
    let node = Node::local();
    let mut last = sharer(&node, hands().shared("a"), 0).await;
    for n in 1..30 {
        if n % 2 == 0 {
            last.stop()
        } else {
            last.kill()
        }
        // Before, while and after the process notices.
        for _ in 0..n % 10 {
            tokio::task::yield_now().await;
        }
        last = sharer(&node, hands().shared("a"), n).await;
        assert_eq!(last.call(HandMsg::Get).await, Ok(n));
    }
    node.stop().await;
}

/// PX-1: each hears it once, and with its reason.
#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_shared_process_is_that_of_all_runs_in_it() {
    let node = Node::local();
    let small = Demand::default().memory(256 << 20);
    let strict = hands().hung_after(Duration::ZERO).message_timeout(Duration::from_millis(500));
    let ways = [
        (Deed::Abort, "signal 6"),
        (Deed::Exit(3), "code 3"),
        (Deed::Allocate(10 << 30), "ran out of memory"),
        (Deed::Spin, "did not respond"),
    ];
    for (deed, told) in ways {
        let program = if matches!(deed, Deed::Spin) { strict.clone() } else { hands() };
        let spec = |n| Hand::spec(n).process_of(program.clone().shared("a")).needs(small.clone());
        let hands = [node.spawn(spec(1)).await.unwrap(), node.spawn(spec(2)).await.unwrap()];
        let shared = pid(&hands[0]).await;
        let ends = hands.each_ref().map(end);
        hands[0].cast(HandMsg::Do(deed)).unwrap();
        for exit in join_all(ends).await {
            assert!(exit.to_string().contains(told), "{deed:?}: {exit}");
        }
        assert!(!is_there(shared));
    }
    node.stop().await;
}

/// PX-1, PX-8.
#[tokio::test(flavor = "multi_thread")]
async fn supervisors_start_all_actors_of_a_killed_process_again_in_one_new_one() {
    let node = Node::local();
    let program = || hands().hung_after(Duration::ZERO).shared("a");
    let names = ["a", "b", "c"];
    let mut spec = Supervisor::spec(Strategy::OneForOne).intensity(10, PATIENCE);
    for name in names {
        spec = spec.child(name, Hand::spec(5).process_of(program()));
    }
    let tree = node.supervise(spec).await.unwrap();
    let hands = names.map(|name| tree.child::<HandMsg>(name).unwrap());
    for (restarts, way) in [(1, Signal::KILL), (2, Signal::STOP)] {
        let first = pid(&hands[0]).await;
        let ends = hands.each_ref().map(end);
        signal(first, way);
        for exit in join_all(ends).await {
            assert!(matches!(exit, Exit::Signalled(9) | Exit::Hung(1_000)), "{exit}");
        }
        let next = join_all(hands.iter().map(pid)).await;
        assert!(next.iter().all(|pid| *pid == next[0] && *pid != first), "{first}: {next:?}");
        for hand in &hands {
            assert_eq!(hand.inspect().unwrap().restarts, restarts);
        }
    }
    node.stop().await;
}

/// PX-2: the node cannot take back what an actor does not release.
#[tokio::test(flavor = "multi_thread")]
async fn a_killed_actor_that_does_not_yield_takes_the_shared_process_along() {
    let node = Node::local();
    let spins = sharer(&node, hands().shared("a"), 1).await;
    let other = sharer(&node, hands().shared("a"), 2).await;
    let shared = pid(&spins).await;
    let (killed, ended) = (end(&spins), end(&other));
    spins.cast(HandMsg::Do(Deed::Spin)).unwrap();
    // It has begun when its process says so: nothing of it is answered any more.
    let late = spins.call(HandMsg::Get).timeout(Duration::from_millis(200)).await;
    assert_eq!(late, Err(CallError::Unknown(Lost::Deadline)));
    assert_eq!(other.call(HandMsg::Get).await, Ok(2));
    spins.kill();
    assert_eq!((killed.await, ended.await), (Exit::Killed, Exit::Hung(3_000)));
    assert!(!is_there(shared));
    node.stop().await;
}

/// Lives twice in one process, and then says to its node what is no frame.
const ROGUE: &str = r#"
import socket, time

def frame(kind, body=b""):
    return len(body).to_bytes(4, "little") + bytes([kind]) + bytes(8) + body

HELLO = b"\x84\xa5first\x01\xa4last\x01\xa8features\x00\xa6credit\x09"
door = socket.socket(fileno=3)

def take():
    member = socket.socket(fileno=socket.recv_fds(door, 13, 1)[1][0])
    member.sendall(frame(1, HELLO) + frame(3))
    return member

first, second = take(), take()
heard = b""
while b"Add" not in heard:
    heard += first.recv(1000)
first.sendall(frame(77))
time.sleep(60)
"#;

/// PX-1, PX-2.
#[tokio::test(flavor = "multi_thread")]
async fn a_broken_protocol_ends_all_runs_in_the_process() {
    if !test_support::has_python() {
        return;
    }
    let node = Node::local();
    let rogue = || Program::new("python3").arg("-c").arg(ROGUE).shared("a");
    let first = node.spawn(rogue().spec::<HandMsg, _>(1_i64)).await.unwrap();
    let second = node.spawn(rogue().spec::<HandMsg, _>(2_i64)).await.unwrap();
    let ends = [end(&first), end(&second)];
    first.cast(HandMsg::Add(1)).unwrap();
    for exit in join_all(ends).await {
        assert!(exit.to_string().contains("a frame of kind 77"), "{exit}");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_that_does_not_serve_cannot_be_shared_and_the_error_says_why() {
    let node = Node::local();
    for program in [Program::new("true"), Program::new("sh").arg("-c").arg("echo what; exit 3")] {
        let start = node.spawn(program.shared("a").spec::<HandMsg, _>(1_i64)).await;
        let error = start.unwrap_err().to_string();
        assert!(error.contains("a shared program must call `mobula::process::serve`"), "{error}");
    }
    node.stop().await;
}

/// PX-5.
#[tokio::test(flavor = "multi_thread")]
async fn a_shared_process_ends_with_its_node() {
    let node = Node::local();
    let first = sharer(&node, hands().shared("a"), 1).await;
    let second = sharer(&node, hands().shared("a"), 2).await;
    let shared = pid(&first).await;
    assert_eq!(pid(&second).await, shared);
    node.stop().await;
    eventually("the process ends with its node", || !is_there(shared)).await;
}
