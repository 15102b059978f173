//! Actors that are Python classes. Without a `python3` these tests are skipped.

use std::process::Command;
use std::time::Duration;

use mobula::actors::{Inspection, Wire};
use mobula::prelude::*;
use mobula::process::{Process, Program};
use mobula::supervision::Strategy;
use test_support::has_python;

use crate::crashes::end;
use crate::processes::kill;
use crate::support::{PATIENCE, cluster};

#[derive(Serialize, Deserialize)]
enum ScholarMsg {
    Add(i64),
    Get(Reply<i64>),
    Process(Reply<u32>),
    Leave(i32),
    Compute(f64, Reply<()>),
    Withdraw {
        amount: i64,
        left: Reply<Result<i64, Refusal>>,
    },
    Fail(Reply<()>),
    Count {
        to: u32,
        items: StreamSender<u32>,
    },
    Ask(ActorRef<Self>, Reply<i64>),
    AskPlainly(ActorRef<Self>, Reply<i64>),
    HandOn {
        to: ActorRef<Self>,
        reply: Reply<i64>,
    },
    Myself(Reply<ActorRef<Self>>),
    Turned(Payload, Reply<Payload>),
    Wait(Reply<()>),
    /// Waits that have begun, and those that were cancelled.
    Waited(Reply<(u32, u32)>),
    Unheard(Reply<()>),
}
protocol!(ScholarMsg = "test.scholar/1");

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Refusal {
    Short(i64),
}

/// The script of that name, if there is a Python to run it.
fn script(name: &str) -> Option<Program> {
    if !has_python() {
        return None;
    }
    let root = env!("CARGO_MANIFEST_DIR");
    let script = Program::python(format!("{root}/tests/cluster/{name}.py"));
    Some(script.env("PYTHONPATH", format!("{root}/python")))
}

/// Asks until this is the answer. What was with a process that ended is refused or lost.
async fn until<T: Wire + PartialEq>(
    scholar: &ActorRef<ScholarMsg>,
    question: fn(Reply<T>) -> ScholarMsg,
    answer: T,
) {
    let asked = async { while scholar.call(question).await.ok().as_ref() != Some(&answer) {} };
    tokio::time::timeout(PATIENCE, asked).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_python_class_is_an_actor() {
    let Some(program) = script("scholar") else { return };
    let node = Node::local();
    let scholar = node.spawn(program.clone().spec::<ScholarMsg, i64>(5)).await.unwrap();
    let other = node.spawn(program.spec::<ScholarMsg, i64>(7)).await.unwrap();
    scholar.cast(ScholarMsg::Add(2)).unwrap();
    assert_eq!(scholar.call(ScholarMsg::Get).await, Ok(7));

    let withdraw = |amount| move |left| ScholarMsg::Withdraw { amount, left };
    assert_eq!(scholar.call(withdraw(3)).await, Ok(Ok(4)));
    assert_eq!(scholar.call(withdraw(9)).await, Ok(Err(Refusal::Short(5))));
    let Err(CallError::Rejected(why)) = scholar.call(ScholarMsg::Unheard).await else {
        panic!("it has no such method")
    };
    assert!(why.to_string().contains("Scholar has no method for Unheard"), "{why}");

    assert_eq!(scholar.call(|reply| ScholarMsg::Ask(other.clone(), reply)).await, Ok(8));
    assert_eq!(other.call(|reply| ScholarMsg::AskPlainly(scholar.clone(), reply)).await, Ok(5));
    assert_eq!(scholar.call(ScholarMsg::Myself).await.unwrap(), scholar);
    for bytes in [10, 100_000, 3_000_000, 100_000] {
        let sent: Vec<u8> = (0..bytes).map(|n: u32| n as u8).collect();
        let payload = Payload(sent.clone().into());
        let back = scholar.call(|reply| ScholarMsg::Turned(payload, reply)).await.unwrap();
        assert!(back.0.iter().rev().eq(&sent), "{bytes} bytes");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_generator_is_a_stream_and_a_caller_that_goes_cancels() {
    let Some(program) = script("scholar") else { return };
    let node = Node::local();
    let scholar = node.spawn(program.spec::<ScholarMsg, i64>(5)).await.unwrap();
    let mut items = scholar.stream(|items| ScholarMsg::Count { to: 100, items });
    for n in 0..100 {
        assert_eq!(items.next().await, Some(Ok(n)));
    }
    assert_eq!(items.next().await, None);
    let mut abandoned = scholar.stream(|items| ScholarMsg::Count { to: u32::MAX, items });
    assert_eq!(abandoned.next().await, Some(Ok(0)));
    drop(abandoned);
    let wait = tokio::spawn(scholar.call(ScholarMsg::Wait).into_future());
    until(&scholar, ScholarMsg::Waited, (1, 0)).await;
    wait.abort();
    until(&scholar, ScholarMsg::Waited, (1, 1)).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exception_is_a_fault_with_its_traceback_and_the_next_run_has_the_state() {
    let Some(program) = script("scholar") else { return };
    let node = Node::local();
    let spec = Supervisor::spec(Strategy::OneForOne).intensity(3, PATIENCE);
    let spec = spec.child("scholar", program.spec::<ScholarMsg, i64>(5));
    let tree = node.supervise(spec).await.unwrap();
    let scholar = tree.child::<ScholarMsg>("scholar").unwrap();
    assert!(matches!(scholar.call(ScholarMsg::Fail).await, Err(CallError::Unknown(_))));
    until(&scholar, ScholarMsg::Get, 5).await;
    let seen: Inspection = scholar.inspect().unwrap();
    let said = seen.last_exit.unwrap().to_string();
    assert!(said.contains("return self.nothing_like_that"), "{said}");
    assert!(said.contains("AttributeError: 'Scholar' object has no attribute"), "{said}");
    kill(scholar.call(ScholarMsg::Process).await.unwrap());
    until(&scholar, ScholarMsg::Get, 5).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn code_that_computes_and_lets_no_thread_speak_is_not_hung() {
    let Some(program) = script("scholar") else { return };
    let node = Node::local();
    let program = program.hung_after(Duration::from_secs(2));
    let scholar = node.spawn(program.spec::<ScholarMsg, i64>(5)).await.unwrap();
    let computed = scholar.call(|reply| ScholarMsg::Compute(4.0, reply)).timeout(PATIENCE);
    assert_eq!(computed.await, Ok(()));
    node.stop().await;
}

/// Runs itself once more, as the child of a program that ignores the signal.
#[tokio::test(flavor = "multi_thread")]
async fn exits_are_known_to_a_node_whose_parent_ignores_sigchld() {
    const IGNORED: &str = "TEST_SIGCHLD_IS_IGNORED";
    const IGNORE: &str = "import os, signal, sys\n\
                          signal.signal(signal.SIGCHLD, signal.SIG_IGN)\n\
                          os.execv(sys.argv[1], sys.argv[1:])";
    let Some(program) = script("scholar") else { return };
    if std::env::var_os(IGNORED).is_none() {
        let name = "python::exits_are_known_to_a_node_whose_parent_ignores_sigchld";
        let mut again = Command::new("python3");
        again.args(["-c", IGNORE]).arg(std::env::current_exe().unwrap()).args(["--exact", name]);
        let done = again.env(IGNORED, "1").output().unwrap();
        let said = String::from_utf8_lossy(&done.stdout);
        assert!(done.status.success() && said.contains("1 passed"), "{said}");
        return;
    }
    let node = Node::local();
    let scholar = || node.spawn(program.clone().spec::<ScholarMsg, i64>(5));
    let (leaves, dies) = (scholar().await.unwrap(), scholar().await.unwrap());
    let ends = (end(&leaves), end(&dies));
    leaves.cast(ScholarMsg::Leave(7)).unwrap();
    kill(dies.call(ScholarMsg::Process).await.unwrap());
    assert_eq!((ends.0.await, ends.1.await), (Exit::Exited(7), Exit::Signalled(9)));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_that_cannot_start_says_why() {
    let Some(program) = script("scholar") else { return };
    let node = Node::local();
    let said = node.spawn(program.spec::<ScholarMsg, i64>(-1)).await.unwrap_err().to_string();
    assert!(said.contains("ValueError: less than nothing"), "{said}");
    let missing = script("not_there").unwrap().spec::<ScholarMsg, ()>(());
    let said = node.spawn(missing).await.unwrap_err().to_string();
    assert!(said.contains("No such file or directory"), "{said}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_nodes_start_python_actors_by_name_and_call_them() {
    let Some(program) = script("scholar") else { return };
    let nodes = cluster(2, |i, builder| match i {
        0 => builder,
        _ => builder.host_program::<ScholarMsg, i64>("test.scholar", program.clone()),
    })
    .await;
    let spec = Process::<ScholarMsg, i64>::hosted("test.scholar", 7).anywhere();
    let there = nodes[0].spawn(spec).await.unwrap();
    assert_eq!(there.call(ScholarMsg::Get).await, Ok(7));
    let here = nodes[0].spawn(program.spec::<ScholarMsg, i64>(1)).await.unwrap();
    assert_eq!(there.call(|reply| ScholarMsg::Ask(here.clone(), reply)).await, Ok(2));
    let hand_on = |reply| ScholarMsg::HandOn { to: here.clone(), reply };
    assert_eq!(there.call(hand_on).await, Ok(1));
    for node in nodes {
        node.stop().await;
    }
}
