//! Objects that processes hold, and put, and actors that they lend.

use bytes::Bytes;
use futures::FutureExt;
use mobula::prelude::*;
use mobula::process::{self, Hosted, InProcess, Program};
use mobula::store::Store;

use crate::crashes::end;
use crate::processes::kill;
use crate::support::{PATIENCE, cluster, eventually};

const MIB: usize = 1 << 20;

/// Holds objects, in its process.
struct Holder(Vec<ObjectRef>);

#[derive(Serialize, Deserialize)]
enum Msg {
    Hold(ObjectRef),
    /// What it holds, and holds no longer.
    Back(Reply<Vec<ObjectRef>>),
    /// What [`sum`] says of its bytes.
    Read(ObjectRef, Reply<Result<(usize, u64), ObjectError>>),
    /// Puts a [`pattern`] of this size.
    Put(usize, Reply<Result<ObjectRef, ObjectError>>),
    Pid(Reply<u32>),
    /// Starts another one beside it.
    Another(Reply<ActorRef<Self>>),
    End,
}
protocol!(Msg = "test.holder/1");
kind!(Holder = "test.holder");

impl Actor for Holder {
    type Args = ();
    type Msg = Msg;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(Vec::new()))
    }

    async fn handle(&mut self, msg: Msg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            Msg::Hold(object) => self.0.push(object),
            Msg::Back(reply) => reply.send(std::mem::take(&mut self.0)),
            Msg::Read(object, reply) => reply.send(object.get().await.map(|all| sum(&all))),
            Msg::Put(bytes, reply) => {
                let store = Store::of(ctx.engine()).ok_or_else(|| Fault::new("no store"))?;
                reply.send(store.put(pattern(bytes)).await);
            }
            Msg::Pid(reply) => reply.send(std::process::id()),
            Msg::Another(reply) => reply.send(ctx.spawn(Self::spec(())).await?),
            Msg::End => ctx.stop(),
        }
        Ok(())
    }
}

/// What this test's program does in a child process.
#[test]
fn is_a_holder_when_started_as_one() {
    process::serve(&[Hosted::of::<Holder>()]);
}

fn holders() -> Program {
    let name = "holdings::is_a_holder_when_started_as_one";
    Program::this().args(["--exact", name, "--nocapture"])
}

/// Bytes of which no two places can be mistaken for each other.
fn pattern(bytes: usize) -> Bytes {
    (0..bytes).map(|at| (at / 239 + at * 5) as u8).collect::<Vec<_>>().into()
}

/// The size, and a number that says where each byte stands.
fn sum(bytes: &[u8]) -> (usize, u64) {
    let add = |sum: u64, byte: &u8| sum.wrapping_mul(31).wrapping_add((*byte).into());
    (bytes.len(), bytes.iter().fold(7, add))
}

fn objects(node: &Node) -> usize {
    node.store().usage().objects
}

/// PX-6. The process is on the first node, and who speaks with it on the second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_of_other_nodes_come_to_a_process_and_what_it_puts_outlives_it() {
    let build = |i, builder: mobula::node::NodeBuilder| match i {
        0 => builder.host_process::<Holder>(holders()),
        _ => builder,
    };
    let nodes = cluster(2, build).await;
    let apart = Holder::spec(()).process_of(holders()).on(nodes[0].id().unwrap());
    let holder = nodes[1].spawn(apart).await.unwrap();
    let mut put = Vec::new();
    for size in [0, 10, 70_000, 5 * MIB + 3] {
        let object = nodes[1].put(pattern(size)).await.unwrap();
        let read = holder.call(|reply| Msg::Read(object.clone(), reply)).timeout(PATIENCE).await;
        assert_eq!(read, Ok(Ok(sum(&pattern(size)))));
        let object = holder.call(|reply| Msg::Put(size + 1, reply)).timeout(PATIENCE).await;
        put.push((object.unwrap().unwrap(), size + 1));
    }
    let ended = end(&holder);
    kill(holder.call(Msg::Pid).await.unwrap());
    assert_eq!(ended.await, Exit::Signalled(9));
    for (object, size) in &put {
        assert_eq!(object.id().owner, nodes[0].id().unwrap());
        assert!(object.get().timeout(PATIENCE).await.unwrap() == pattern(*size), "{size} bytes");
    }
    drop(put);
    eventually("nothing is left", || nodes.iter().all(|node| objects(node) == 0)).await;
}

/// PX-6.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_ends_when_its_process_lets_go_or_is_killed() {
    let node = Node::local();
    let holder = node.spawn(Holder::spec(()).process_of(holders())).await.unwrap();
    let held = async || {
        let object = node.put(pattern(MIB)).await.unwrap();
        for _ in 0..2 {
            holder.cast(Msg::Hold(object.clone())).unwrap();
        }
        drop(object);
        let pid = holder.call(Msg::Pid).timeout(PATIENCE).await.unwrap();
        assert_eq!(objects(&node), 1, "it is held there");
        pid
    };
    held().await;
    let mut back = holder.call(Msg::Back).timeout(PATIENCE).await.unwrap();
    assert_eq!(back.pop().as_ref(), back.first());
    assert_eq!(back[0].get().await.unwrap(), pattern(MIB));
    drop(back);
    eventually("the process has let go", || objects(&node) == 0).await;
    kill(held().await);
    eventually("its run has let go", || objects(&node) == 0).await;
    node.stop().await;
}

/// PX-6: an answer that comes when nobody waits for it any more holds nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_in_an_answer_that_comes_too_late_is_let_go() {
    let node = Node::local();
    let holder = node.spawn(Holder::spec(()).process_of(holders())).await.unwrap();
    for bytes in [10, MIB] {
        let call = holder.call(|reply| Msg::Put(bytes, reply)).timeout(PATIENCE);
        // Polled once: it is sent, and given up before its answer can be there.
        assert!(call.now_or_never().is_none());
        holder.call(Msg::Pid).timeout(PATIENCE).await.unwrap();
        eventually("it is let go", || objects(&node) == 0).await;
    }
    node.stop().await;
}

/// PX-7.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_actor_that_a_process_has_lent_is_reached_until_it_ends() {
    let node = Node::local();
    let holder = node.spawn(Holder::spec(()).process_of(holders())).await.unwrap();
    let other = holder.call(Msg::Another).timeout(PATIENCE).await.unwrap();
    let pid = holder.call(Msg::Pid).await.unwrap();
    assert_eq!(other.call(Msg::Pid).timeout(PATIENCE).await, Ok(pid));
    let ended = end(&other);
    other.cast(Msg::End).unwrap();
    assert_eq!(ended.await, Exit::Normal);
    assert_eq!(other.call(Msg::Pid).await, Err(CallError::Rejected(Why::Stopped)));
    assert_eq!(holder.call(Msg::Pid).await, Ok(pid));
    node.stop().await;
}

/// PX-3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_that_names_what_it_was_not_given_is_killed() {
    let node = Node::local();
    let _others = node.put(pattern(10)).await.unwrap();
    let frame = |kind: u8, number: u8, body: &[u8]| {
        [&[body.len() as u8, 0, 0, 0, kind, number, 0, 0, 0, 0, 0, 0, 0], body].concat()
    };
    // `{"Hold": [[[key, 1], 1], 10, the receiver's object 1]}`.
    let forged = [
        b"\x81\xa4Hold\x93\x92\x92\xc4\x20".as_slice(),
        &[0; 32],
        b"\x01\x01\x0a\xd7\x06\x01\0\0\0\0\0\0\0",
    ];
    let ended = b"\x82\xa4exit\xa6Normal\xaarestarting\xc2";
    let cases = [
        (frame(20, 1, &[]), "the object 1, which it does not hold"),
        (frame(4, 0, &forged.concat()), "the object 1, which it does not hold"),
        (frame(10, 0, ended), "the reference 0, which it never received"),
    ];
    for (bytes, said) in cases {
        let text: String = bytes.iter().map(|byte| format!("\\{byte:03o}")).collect();
        let program = Program::new("sh").arg("-c").arg(format!("printf '{text}' >&3; sleep 60"));
        let error = node.spawn(program.spec::<Msg, _>(())).await.unwrap_err().to_string();
        assert!(error.contains(said), "{error}");
    }
    node.stop().await;
}
