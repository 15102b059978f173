//! What children do to themselves and to the wire, and that their node continues.

use std::collections::BTreeMap;
use std::process::{Child, Stdio};
use std::time::Duration;

use mobula::prelude::*;
use mobula::process::{InProcess, Program};
use test_support::{ChildGuard, this_test};
use tokio::sync::oneshot;

use crate::processes::{Deed, Hand, HandMsg, hands, is_there, kill, signal};
use crate::support::{PATIENCE, eventually};

/// How the present run of `actor` ends, watched from now on.
pub fn end<M: Send + 'static>(actor: &ActorRef<M>) -> impl Future<Output = Exit> + Send + use<M> {
    let (told, ended) = oneshot::channel();
    actor.on_down(Box::new(|down| drop(told.send(down.exit))));
    async { tokio::time::timeout(PATIENCE, ended).await.expect("it does not end").unwrap() }
}

/// PX-1, PX-2.
#[tokio::test(flavor = "multi_thread")]
async fn every_way_to_die_is_an_exit_and_the_node_stays_up() {
    let node = Node::local();
    let strict = || hands().hung_after(Duration::ZERO).message_timeout(Duration::from_millis(500));
    let small = Demand::default().memory(256 << 20);
    let ways = [
        (Deed::Fail, Exit::Failed(Fault::new("as told"))),
        (Deed::Panic, Exit::Panicked("as told".into())),
        (Deed::Abort, Exit::Signalled(6)),
        (Deed::Exit(3), Exit::Exited(3)),
        (Deed::Overflow, Exit::Signalled(6)),
        (Deed::Allocate(10 << 30), Exit::OutOfMemory),
        (Deed::Stop, Exit::Normal),
    ];
    let deaths = ways.map(|(deed, exit)| {
        let (node, spec) = (node.clone(), Hand::spec(1).process_of(hands()).needs(small.clone()));
        tokio::spawn(async move {
            let hand = node.spawn(spec).await.unwrap();
            let ended = end(&hand);
            // What waits for an answer hears that it may have run.
            let never = hand.call(HandMsg::Never).timeout(PATIENCE);
            let (ended, never, ()) = tokio::join!(ended, never, async {
                hand.cast(HandMsg::Do(deed)).unwrap();
            });
            assert_eq!(ended, exit, "{deed:?}");
            assert!(matches!(never, Err(CallError::Unknown(_))), "{deed:?}: {never:?}");
        })
    });
    for death in deaths {
        death.await.unwrap();
    }

    let spins = node.spawn(Hand::spec(1).process_of(strict())).await.unwrap();
    let ended = end(&spins);
    spins.cast(HandMsg::Do(Deed::Spin)).unwrap();
    assert!(matches!(ended.await, Exit::Hung(500..)));
    let stands = node.spawn(Hand::spec(1).process_of(strict())).await.unwrap();
    let pid = stands.call(HandMsg::Pid).await.unwrap();
    let ended = end(&stands);
    signal(pid, rustix::process::Signal::STOP);
    assert_eq!(ended.await, Exit::Hung(1_000));
    let alive = node.spawn(Hand::spec(1).process_of(hands())).await.unwrap();
    assert_eq!(alive.call(HandMsg::Get).await, Ok(1));
    node.stop().await;
}

/// PX-2.
#[tokio::test(flavor = "multi_thread")]
async fn programs_that_do_not_speak_the_wire_are_refused_with_a_reason() {
    let node = Node::local();
    let says =
        |frames: &str| Program::new("sh").arg("-c").arg(format!("printf '{frames}' >&3; sleep 60"));
    let hello = |first: u8, last: u8| {
        let body =
            format!(r"\204\245first\{first:03o}\244last\{last:03o}\250features\000\246credit\001");
        format!(r"\040\000\000\000\001\000\000\000\000\000\000\000\000{body}")
    };
    let empty = |kind: u8| format!(r"\000\000\000\000\{kind:03o}\000\000\000\000\000\000\000\000");
    let cases = [
        (
            Program::new("/no/such/program"),
            "failed to start: cannot start /no/such/program: No such file",
        ),
        (Program::new("sh").arg("-c").arg("exit 3"), "ended with code 3"),
        (Program::new("true"), "ended with code 0"),
        (says("this is no frame at all"), "exceeds the limit of 16842752"),
        (says(&hello(2, 3)), "protocol versions 2 to 3, but this node 1 to 1"),
        (says(&empty(77)), "a frame of kind 77 is not allowed here"),
        (says(&empty(1)), "cannot decode a frame of kind 1"),
        (says(&(hello(1, 1) + &empty(9).replace(r"\011\000", r"\011\005"))), "the reference 5"),
        (says(&(hello(1, 1) + &empty(11))), "cannot decode a frame of kind 11"),
    ];
    for (program, said) in cases {
        let start = node.spawn(program.spec::<HandMsg, _>(1_i64).start_timeout(PATIENCE)).await;
        let error = start.unwrap_err().to_string();
        assert!(error.contains(said), "{said:?}: {error}");
    }
    let silent = Program::new("sleep").arg("60").spec::<HandMsg, _>(1_i64);
    let late = node.spawn(silent.start_timeout(Duration::from_millis(50))).await;
    assert_eq!(late.unwrap_err(), SpawnError::Deadline { timeout_ms: 50 });
    let faulty = node.spawn(Hand::spec(i64::MIN).process_of(hands())).await;
    assert!(faulty.unwrap_err().to_string().ends_with("not today"));
    node.stop().await;
}

/// Set in a process that is a node with children.
const PART: &str = "MOBULA_TEST_PART";
/// How many children die in the test, unless `MOBULA_DEATHS` says otherwise.
const DEATHS: usize = 40;

/// PX-1. `MOBULA_DEATHS=1000` has a thousand of them.
#[test]
fn children_that_are_killed_leave_nothing_behind() {
    if std::env::var_os(PART).is_some() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        return runtime.block_on(die_again_and_again());
    }
    assert!(this_test().env(PART, "deaths").status().unwrap().success());
}

async fn die_again_and_again() {
    let deaths = std::env::var("MOBULA_DEATHS").ok().and_then(|text| text.parse().ok());
    let node = Node::local();
    // The first makes what stays: the thread that starts processes, sockets of the runtime.
    die(&node).await;
    die_together(&node).await;
    let before = possessions();
    for _ in 0..deaths.unwrap_or(DEATHS) {
        die(&node).await;
        die_together(&node).await;
    }
    assert_eq!(possessions(), before);
    println!("{before:?}");
}

/// A child that has shared memory with its node, both ways, is killed at work.
async fn die(node: &Node) {
    let hand = node.spawn(Hand::spec(1).process_of(hands())).await.unwrap();
    let payload = Payload(vec![1; 100_000].into());
    hand.call(|reply| HandMsg::Turned(payload, reply)).await.unwrap();
    let mut never = hand.call(HandMsg::Never);
    let pid = tokio::select! {
        biased;
        _ = &mut never => panic!("it was answered"),
        pid = hand.call(HandMsg::Pid) => pid.unwrap(),
    };
    let ended = end(&hand);
    kill(pid);
    assert_eq!(ended.await, Exit::Signalled(9));
    assert_eq!(never.await, Err(CallError::Unknown(Lost::Disconnected)));
}

/// Of three who share a process one is killed, and then the process.
async fn die_together(node: &Node) {
    let spec = || Hand::spec(1).process_of(hands().shared("a"));
    let first = node.spawn(spec()).await.unwrap();
    let others = [node.spawn(spec()).await.unwrap(), node.spawn(spec()).await.unwrap()];
    let pid = first.call(HandMsg::Pid).await.unwrap();
    let ended = end(&first);
    first.kill();
    assert_eq!(ended.await, Exit::Killed);
    let ends = others.each_ref().map(end);
    kill(pid);
    for ended in ends {
        assert_eq!(ended.await, Exit::Signalled(9));
    }
}

/// Descriptors by what they are, and children, of this process.
fn possessions() -> BTreeMap<String, usize> {
    let mut all = BTreeMap::new();
    for entry in std::fs::read_dir("/proc/self/fd").unwrap().flatten() {
        // The one that reads the folder is closed by now.
        let Ok(what) = std::fs::read_link(entry.path()) else { continue };
        let what = what.to_string_lossy().split(':').next().unwrap_or_default().to_owned();
        *all.entry(what).or_default() += 1;
    }
    let mine = format!(" {} ", std::process::id());
    let stats =
        std::fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path().join("stat"));
    let is_mine =
        |stat: String| stat.rsplit(')').next().is_some_and(|rest| rest[2..].starts_with(&mine));
    let children = stats
        .filter_map(|stat| std::fs::read_to_string(stat).ok())
        .filter(|stat| is_mine(stat.clone()));
    all.insert("children".into(), children.count());
    all
}

/// PX-5.
#[tokio::test(flavor = "multi_thread")]
async fn a_child_dies_with_its_node() {
    if std::env::var_os(PART).is_some() {
        let node = Node::local();
        let hand = node.spawn(Hand::spec(1).process_of(hands())).await.unwrap();
        println!("\nchild {}", hand.call(HandMsg::Pid).await.unwrap());
        return std::future::pending().await;
    }
    let mut node = ChildGuard::spawn(this_test().env(PART, "node").stdout(Stdio::piped()));
    let pid = child_of(&mut node);
    // A child that stands still can do nothing about it.
    signal(pid, rustix::process::Signal::STOP);
    node.end();
    eventually("the child is gone", || !is_there(pid)).await;
}

fn child_of(node: &mut Child) -> u32 {
    use std::io::{BufRead, BufReader};

    let lines = BufReader::new(node.stdout.take().unwrap()).lines();
    let mut pids =
        lines.map_while(Result::ok).filter_map(|line| line.strip_prefix("child ")?.parse().ok());
    pids.next().unwrap()
}
