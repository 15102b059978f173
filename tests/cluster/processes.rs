//! Actors in child processes of this test's program.

use std::time::Duration;

use mobula::actors::{Inspection, StreamError};
use mobula::prelude::*;
use mobula::process::{self, Hosted, InProcess, Process, Program};
use mobula::supervision::Strategy;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{PATIENCE, cluster, eventually};

/// It does in its process what it is told.
pub struct Hand {
    n: i64,
    kept: Vec<Reply<()>>,
    /// What it has seen of others.
    ends: Vec<Exit>,
}

#[derive(Serialize, Deserialize)]
pub enum HandMsg {
    Add(i64),
    Get(Reply<i64>),
    Pid(Reply<u32>),
    /// Asks another one, and answers with what that said and one more.
    Ask(ActorRef<Self>, Reply<Result<i64, CallError>>),
    /// Has another one answer.
    HandOn {
        to: ActorRef<Self>,
        reply: Reply<i64>,
    },
    Myself(Reply<ActorRef<Self>>),
    Turned(Payload, Reply<Payload>),
    Ignore(Payload, String, Option<Reply<()>>),
    Count {
        to: u32,
        items: StreamSender<u32>,
    },
    Watch(ActorRef<Self>, Reply<()>),
    Ends(Reply<Vec<Exit>>),
    Keep(Reply<()>),
    /// It is never answered.
    Never(Reply<()>),
    Do(Deed),
    #[serde(skip)]
    Ended(Down),
}
protocol!(HandMsg = "test.hand/1");
kind!(Hand = "test.hand");

/// What ends a process.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Deed {
    Fail,
    Panic,
    Abort,
    Exit(i32),
    Overflow,
    Allocate(u64),
    Spin,
    Stop,
}

impl Actor for Hand {
    type Args = i64;
    type Msg = HandMsg;

    async fn start(n: i64, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        match n {
            i64::MIN => Err(Fault::new("not today")),
            n => Ok(Self { n: ctx.restored()?.unwrap_or(n), kept: Vec::new(), ends: Vec::new() }),
        }
    }

    async fn handle(&mut self, msg: HandMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            HandMsg::Add(n) => self.n += n,
            HandMsg::Get(reply) => reply.send(self.n),
            HandMsg::Pid(reply) => reply.send(std::process::id()),
            HandMsg::Ask(other, reply) => reply.send(other.call(HandMsg::Get).await.map(|n| n + 1)),
            HandMsg::HandOn { to, reply } => to.send(HandMsg::Get(reply)).await?,
            HandMsg::Myself(reply) => reply.send(ctx.me()),
            HandMsg::Turned(payload, reply) => {
                reply.send(Payload(payload.0.iter().rev().copied().collect()));
            }
            HandMsg::Ignore(..) => {}
            HandMsg::Count { to, mut items } => {
                for n in 0..to {
                    items.send(n).await.map_err(|unsent| Fault::new(unsent.to_string()))?;
                }
                items.finish();
            }
            HandMsg::Watch(other, reply) => {
                ctx.monitor(&other, HandMsg::Ended);
                reply.send(());
            }
            HandMsg::Ended(down) => self.ends.push(down.exit),
            HandMsg::Ends(reply) => reply.send(self.ends.clone()),
            HandMsg::Keep(reply) => {
                ctx.checkpoint_now();
                reply.send(());
            }
            HandMsg::Never(reply) => self.kept.push(reply),
            HandMsg::Do(deed) => return deed.done(ctx),
        }
        Ok(())
    }

    fn checkpoint(&self) -> Option<Result<bytes::Bytes, Fault>> {
        Some(Ok(postcard::to_vec(&self.n).unwrap().into()))
    }
}

impl Deed {
    fn done(self, ctx: &mut Context<Hand>) -> Result<(), Fault> {
        match self {
            Self::Fail => return Err(Fault::new("as told")),
            Self::Panic => panic!("as told"),
            Self::Abort => std::process::abort(),
            Self::Exit(code) => std::process::exit(code),
            Self::Overflow => drop(overflow(&[0; 4_096])),
            Self::Allocate(bytes) => {
                let many = vec![1_u8; bytes as usize];
                assert_eq!(std::hint::black_box(many)[0], 1);
            }
            Self::Spin => loop {
                std::hint::spin_loop();
            },
            Self::Stop => ctx.stop(),
        }
        Ok(())
    }
}

#[expect(unconditional_recursion, reason = "it is to use up the stack")]
fn overflow(below: &[u8; 4_096]) -> [u8; 4_096] {
    let above = std::hint::black_box(*below);
    std::hint::black_box(overflow(&above))
}

/// What this test's program does in a child process.
#[test]
fn is_a_child_when_started_as_one() {
    process::serve(&[Hosted::of::<Hand>(), Hosted::of::<crate::methods::Account>()]);
}

pub fn hands() -> Program {
    Program::this().args(["--exact", "processes::is_a_child_when_started_as_one", "--nocapture"])
}

pub fn kill(pid: u32) {
    signal(pid, Signal::KILL);
}

pub fn signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid as i32).unwrap(), signal).unwrap();
}

/// PX-4.
#[tokio::test(flavor = "multi_thread")]
async fn a_killed_process_is_started_again_and_its_mailbox_goes_on() {
    let node = Node::local();
    let spec = Supervisor::spec(Strategy::OneForOne).intensity(3, PATIENCE);
    let tree = node.supervise(spec.child("hand", Hand::spec(5).process_of(hands()))).await.unwrap();
    let hand = tree.child::<HandMsg>("hand").unwrap();
    hand.cast(HandMsg::Add(2)).unwrap();
    assert_eq!(hand.call(HandMsg::Get).await, Ok(7));
    let first = hand.call(HandMsg::Pid).await.unwrap();
    assert_ne!(first, std::process::id());
    kill(first);
    let second = loop {
        match hand.call(HandMsg::Pid).await {
            Ok(pid) => break pid,
            // It had left for the process, or waited for it to take more.
            Err(CallError::Unknown(_) | CallError::Rejected(Why::Restarted)) => {}
            Err(error) => panic!("{error}"),
        }
    };
    assert_ne!(first, second);
    assert_eq!(hand.call(HandMsg::Get).await, Ok(5));
    let seen: Inspection = hand.inspect().unwrap();
    assert_eq!((seen.restarts, seen.last_exit), (1, Some(Exit::Signalled(9))));
    node.stop().await;
    eventually("the process ends with its node", || !is_there(second)).await;
}

pub fn is_there(pid: u32) -> bool {
    std::path::Path::new(&format!("/proc/{pid}")).exists()
}

/// PX-3, IX-1.
#[tokio::test(flavor = "multi_thread")]
async fn references_replies_streams_and_payloads_go_in_and_out() {
    let node = Node::local();
    let here = node.spawn(Hand::spec(1)).await.unwrap();
    let there = node.spawn(Hand::spec(10).process_of(hands())).await.unwrap();
    let other = node.spawn(Hand::spec(20).process_of(hands())).await.unwrap();
    for (asked, said) in [(&here, 2), (&other, 21)] {
        let answer = there.call(|reply| HandMsg::Ask(asked.clone(), reply)).await;
        assert_eq!(answer, Ok(Ok(said)));
        let answer = there.call(|reply| HandMsg::HandOn { to: asked.clone(), reply }).await;
        assert_eq!(answer, Ok(said - 1));
    }
    let answer = here.call(|reply| HandMsg::Ask(there.clone(), reply)).await;
    assert_eq!(answer, Ok(Ok(11)));
    let myself = there.call(HandMsg::Myself).await.unwrap();
    assert_eq!(myself, there);
    assert_eq!(myself.call(HandMsg::Get).await, Ok(10));

    for bytes in [10, 100_000, 3_000_000, 100_000] {
        let sent: Vec<u8> = (0..bytes).map(|n: u32| n as u8).collect();
        let payload = Payload(sent.clone().into());
        let back = there.call(|reply| HandMsg::Turned(payload, reply)).await.unwrap();
        assert!(back.0.iter().rev().eq(&sent), "{bytes} bytes");
    }
    let mut items = there.stream(|items| HandMsg::Count { to: 100, items });
    for n in 0..100 {
        assert_eq!(items.next().await, Some(Ok(n)));
    }
    assert_eq!(items.next().await, None::<Result<u32, StreamError>>);

    there.call(|reply| HandMsg::Watch(here.clone(), reply)).await.unwrap();
    here.stop();
    let ends = loop {
        match there.call(HandMsg::Ends).await.unwrap() {
            ends if ends.is_empty() => tokio::task::yield_now().await,
            ends => break ends,
        }
    };
    assert_eq!(ends, [Exit::Shutdown]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(target_os = "linux")]
async fn a_message_that_is_too_large_for_a_process_is_reported_and_frees_its_shared_memory() {
    let node = Node::local();
    let hand = node.spawn(Hand::spec(1).process_of(hands())).await.unwrap();
    let too_large =
        |reply| HandMsg::Ignore(Payload(vec![7; 100_000].into()), "x".repeat(17 << 20), reply);
    let mut files = Vec::new();
    for _ in 0..2 {
        hand.cast(too_large(None)).unwrap();
        let refused = hand.call(|reply| too_large(Some(reply))).timeout(PATIENCE).await;
        assert!(matches!(refused, Err(CallError::Rejected(Why::TooLarge { .. }))), "{refused:?}");
        let pid = hand.call(HandMsg::Pid).await.unwrap();
        files.push(std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count());
    }
    let dead_letters = mobula::extension::engine(&node).dead_letters_count();
    assert_eq!((files[1], dead_letters), (files[0], 4));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_that_was_handed_over_is_what_the_next_process_starts_from() {
    let node = Node::local();
    let spec = Supervisor::spec(Strategy::OneForOne).intensity(3, PATIENCE);
    let tree = node.supervise(spec.child("hand", Hand::spec(5).process_of(hands()))).await.unwrap();
    let hand = tree.child::<HandMsg>("hand").unwrap();
    hand.cast(HandMsg::Add(37)).unwrap();
    hand.call(HandMsg::Keep).await.unwrap();
    // The state leaves after the message in hand, and before the next answer.
    hand.call(HandMsg::Get).await.unwrap();
    hand.cast(HandMsg::Do(Deed::Abort)).unwrap();
    let value = loop {
        if let Ok(value) = hand.call(HandMsg::Get).await {
            break value;
        }
    };
    assert_eq!(value, 42);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_nodes_start_and_reach_a_hosted_process() {
    let nodes = cluster(2, |i, builder| match i {
        0 => builder,
        _ => builder
            .host_program::<HandMsg, i64>("test.program", hands())
            .host_process::<Hand>(hands()),
    })
    .await;
    let here = nodes[0].spawn(Hand::spec(1)).await.unwrap();
    let hand = nodes[0].spawn(Hand::spec(7).process_of(hands()).anywhere()).await.unwrap();
    assert_eq!(hand.call(HandMsg::Get).await, Ok(7));
    let answer = hand.call(|reply| HandMsg::Ask(here.clone(), reply)).await;
    assert_eq!(answer, Ok(Ok(2)));
    let answer = hand.call(|reply| HandMsg::HandOn { to: here.clone(), reply }).await;
    assert_eq!(answer, Ok(1));
    let mut items = hand.stream(|items| HandMsg::Count { to: 40, items });
    for n in 0..40 {
        assert_eq!(items.next().await, Some(Ok(n)));
    }
    // That program has no actor of such a name.
    let refused =
        nodes[0].spawn(Process::<HandMsg, i64>::hosted("test.program", 1).anywhere()).await;
    let said = refused.unwrap_err().to_string();
    assert!(said.contains("cannot run actors of kind \"test.program\""), "{said}");
    for node in nodes {
        node.stop().await;
    }
}

/// Its time is over before the process takes it.
#[tokio::test(flavor = "multi_thread")]
async fn a_caller_of_a_process_waits_no_longer_than_its_deadline() {
    let node = Node::local();
    let hand = node.spawn(Hand::spec(1).process_of(hands())).await.unwrap();
    hand.cast(HandMsg::Do(Deed::Spin)).unwrap();
    let answer = hand.call(HandMsg::Get).timeout(Duration::from_millis(100)).await;
    assert_eq!(answer, Err(CallError::Unknown(Lost::Deadline)));
    hand.kill();
    node.stop().await;
}

/// A program that forgets to serve runs as its own child, which must not start another one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_that_does_not_serve_starts_no_others() {
    let name = "processes::a_process_that_does_not_serve_starts_no_others";
    let program = Program::this().args(["--exact", name, "--nocapture"]);
    let node = Node::local();
    let why = node.spawn(Hand::spec(5).process_of(program)).await.unwrap_err().to_string();
    if std::env::var_os("MOBULA_FD").is_some() {
        assert!(why.contains("must call `mobula::process::serve` first"), "{why}");
    } else {
        assert!(why.contains("ended with code 0"), "{why}");
    }
    node.stop().await;
}
