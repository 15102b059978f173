//! A member that guesses the actors of a real driver. `tests/cluster/code` has all other paths to running code.

use std::path::Path;

use bytes::Bytes;
use mobula::actors::id::ActorId;
use mobula::cluster::{Rights, Verb};
use mobula::extension::{carrier, engine};
use mobula::prelude::*;
use mobula::testing::PATIENCE;
use mobula_actors::carrier::Address;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::interop::Nodes;

/// The messages of a driver's job, as all releases send them.
#[derive(Serialize, Deserialize)]
enum JobMsg {
    Setup(Reply<Unread>),
    Output(Bytes, Reply<()>),
    Environment(Reply<Unread>),
    Ask(Bytes, Reply<Unread>),
}
protocol!(JobMsg = "mobula.tasks.job/1");

/// An answer of unknown shape, which therefore fits every other.
#[derive(Debug, Serialize)]
struct Unread;

#[tokio::test(flavor = "multi_thread")]
async fn only_a_member_with_the_right_to_code_reaches_a_driver() {
    let Some(nodes) = Nodes::start().await else { return };
    let mut program = nodes.program("use_cluster");
    let mut lines = BufReader::new(program.stdout.take().unwrap()).lines();
    assert_eq!(lines.next_line().await.unwrap().as_deref(), Some("ready"));
    let driver = nodes.host.members().into_iter().find(|member| member.is_visitor()).unwrap().node;
    // The driver's node has numbered this actor, and its job before it.
    let known = nodes.host.actors().find(|actor| actor.kind == "Cart").unwrap().id;
    let folder = tempfile::tempdir().unwrap();
    let [forbidden, permitted] = ["forbidden", "permitted"].map(|name| folder.path().join(name));

    let limited = nodes.member(Rights::of([Verb::Message]), 3).await;
    let mut denied = Vec::new();
    for number in 1..known.number {
        let actor = ActorId { number, ..known };
        let ask = |reply| JobMsg::Ask(pickle_that_creates(&forbidden), reply);
        let answer = job(&limited, driver, actor).call(ask).timeout(PATIENCE).await;
        assert!(!forbidden.exists(), "the driver has unpickled the question");
        denied.extend(is_denied(answer).then_some(actor));
    }
    let [actor] = denied[..] else { panic!("one job was expected: {denied:?}") };
    let found = job(&limited, driver, actor);
    assert!(is_denied(found.call(JobMsg::Setup).timeout(PATIENCE).await));
    assert!(is_denied(found.call(JobMsg::Environment).timeout(PATIENCE).await));
    assert!(is_denied(found.call(|it| JobMsg::Output("text".into(), it)).timeout(PATIENCE).await));

    let rights = Rights::of([Verb::Message, Verb::Start]).kinds([Rights::CODE]);
    let member = nodes.member(rights, 4).await;
    let ask = |reply| JobMsg::Ask(pickle_that_creates(&permitted), reply);
    let answer = job(&member, driver, actor).call(ask).timeout(PATIENCE).await;
    assert!(permitted.exists() && !forbidden.exists(), "{answer:?}");

    drop(program.stdin.take());
    assert!(program.wait().await.unwrap().success());
    nodes.stop().await;
}

fn job(from: &Node, node: NodeId, actor: ActorId) -> ActorRef<JobMsg> {
    let address = Address { actor, epoch: Epoch(1), node, home: node };
    ActorRef::at(engine(from), carrier(from).unwrap(), address)
}

/// Returns a pickle of the question `("module", os.mkdir(folder))`.
fn pickle_that_creates(folder: &Path) -> Bytes {
    format!("(Vmodule\ncos\nmkdir\n(V{}\ntRt.", folder.display()).into()
}

fn is_denied<T>(answer: Result<T, CallError>) -> bool {
    matches!(answer, Err(CallError::Rejected(Why::Denied(why))) if why.contains("may not send code"))
}

impl<'de> Deserialize<'de> for Unread {
    fn deserialize<D: serde::Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        Err(serde::de::Error::custom("the answer is not read"))
    }
}
