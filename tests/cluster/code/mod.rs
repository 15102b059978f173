//! Tries each of the [`paths`] to running code, with the right `code` and without it.
//!
//! The node guards them by the names of protocols and kinds, so stand-ins with these names take the place of
//! Python here. `tests/python/rights.rs` tries a real driver and a real actor.

mod paths;

use std::fmt::Debug;

use mobula::actors::{Kind, Protocol};
use mobula::cluster::{NodeBuilder, Rights, Verb};
use mobula::prelude::*;
use mobula::testing::{Cluster, PATIENCE, all_see, eventually};
use mobula_actors::spawner::Hosted;

use self::paths::{KINDS, LEASE, PROTOCOLS};
use crate::support::ROOMY;

/// The kind of a task in Rust, which needs no right to code.
const PLAIN_KIND: &str = "test.plain";
/// The number of a protocol that needs no right to code.
const PLAIN: usize = PROTOCOLS.len();

/// A message of the protocol with this number.
#[derive(Serialize, Deserialize)]
enum Message<const NUMBER: usize> {
    Note,
    Notes(Reply<u32>),
}

/// Counts its notes.
struct Receiver<const NUMBER: usize>(u32);

#[derive(Serialize, Deserialize)]
enum LeaseMsg {
    Locate(Reply<Option<NodeId>>),
}

/// A lease of the kind that its argument names.
struct Lease;

/// CR-1
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_code_protocol_passes_only_between_members_with_the_right() {
    let nodes = start([Rights::all(), with_code(), without_code()], |_, node| node).await;
    macro_rules! try_protocols {
        ($($number:literal)*) => {
            assert_eq!([$($number),*].len(), PROTOCOLS.len());
            $(try_protocol::<$number>(&nodes).await;)*
        };
    }
    try_protocols!(0 1 2 3 4 5 6 7 8 9 10 11 12 13);
}

async fn try_protocol<const NUMBER: usize>([full, permitted, limited]: &[Node; 3]) {
    let call = async |from: &Node, to: &Node| {
        let (actor, name) = (to.spawn(Receiver::<NUMBER>::spec(())).await.unwrap(), unique_name());
        to.register(&name, &actor).await.unwrap();
        let found = eventually(async || from.lookup::<Message<NUMBER>>(&name).await).await;
        found.call(Message::Notes).timeout(PATIENCE).await
    };
    assert_eq!(call(permitted, full).await, Ok(0), "{}", PROTOCOLS[NUMBER]);
    assert_eq!(call(full, permitted).await, Ok(0), "{}", PROTOCOLS[NUMBER]);
    assert_says(call(limited, full).await, "this node may not send code");
    assert_says(call(full, limited).await, "so it is not given any");
}

/// CR-1
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_code_protocol_is_not_passed_along_the_tree_of_a_large_group() {
    let mut rights = [(); 10].map(|()| Rights::all());
    rights[9] = without_code();
    let nodes = start(rights, |_, node| node).await;
    let (limited, others) = nodes.split_last().unwrap();
    let mut receivers = Vec::new();
    for node in others {
        let code = node.spawn(Receiver::<0>::spec(())).await.unwrap();
        let plain = node.spawn(Receiver::<PLAIN>::spec(())).await.unwrap();
        node.group("code").unwrap().join(&code).unwrap();
        node.group("plain").unwrap().join(&plain).unwrap();
        receivers.push((code, plain));
    }
    let code = limited.group::<Message<0>>("code").unwrap();
    let plain = limited.group::<Message<PLAIN>>("plain").unwrap();
    eventually(async || (code.members().len(), plain.members().len()) == (9, 9)).await;
    assert_eq!(code.cast_all(|| Message::Note), [], "the tree was not used");
    assert_eq!(plain.cast_all(|| Message::Note), []);
    for (code, plain) in receivers {
        eventually(async || plain.call(Message::Notes).await == Ok(1)).await;
        assert_eq!(code.call(Message::Notes).timeout(PATIENCE).await, Ok(0));
    }
}

/// CR-1, CR-2
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_member_with_the_right_starts_a_code_kind_or_uses_its_lease() {
    let [host, permitted, limited] =
        start([Rights::all(), with_code(), without_code()], host_all).await;
    let there = |kind: &str| Lease::spec(kind.to_owned()).on(host.id().unwrap());
    let call_from_limited = async |kind| {
        let (lease, name) = (permitted.spawn(there(kind)).await.unwrap(), unique_name());
        assert_eq!(lease.call(LeaseMsg::Locate).timeout(PATIENCE).await, Ok(host.id()));
        permitted.register(&name, &lease).await.unwrap();
        let found = eventually(async || limited.lookup::<LeaseMsg>(&name).await).await;
        found.call(LeaseMsg::Locate).timeout(PATIENCE).await
    };
    for kind in KINDS {
        assert_says(limited.spawn(there(kind)).await, kind);
        assert_says(call_from_limited(kind).await, "this node may not send code");
    }
    limited.spawn(there(PLAIN_KIND)).await.unwrap();
    assert_eq!(call_from_limited(PLAIN_KIND).await, Ok(host.id()));
}

/// CR-2
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_offer_of_a_member_without_the_right_is_ignored() {
    let hosts = |number, node| if number == 0 { node } else { host_all(number, node) };
    let [driver, permitted, limited] =
        start([Rights::all(), with_code(), without_code()], hosts).await;
    let offer = driver.members().into_iter().find(|member| Some(member.node) == limited.id());
    assert_eq!(offer.unwrap().kinds, [PLAIN_KIND]);
    for kind in KINDS {
        let spec = || Lease::spec(kind.to_owned());
        let lease = driver.spawn(spec().anywhere()).await.unwrap();
        assert_eq!(lease.call(LeaseMsg::Locate).timeout(PATIENCE).await, Ok(permitted.id()));
        assert_says(driver.spawn(spec().on(limited.id().unwrap())).await, "--kinds code");
    }
    permitted.stop().await;
    eventually(async || driver.connections().len() == 1).await;
    assert_says(driver.spawn(Lease::spec("code".into()).anywhere()).await, "--kinds code");
}

/// CR-2: the node that takes a tree over would start its children with its own rights.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tree_with_code_is_stored_only_by_and_for_members_with_the_right() {
    let nodes = start([Rights::all(), with_code(), with_code(), without_code()], host_all).await;
    let copies = async |founder: &Node, kind: &str| {
        let child = Lease::spec(kind.to_owned()).on(founder.id().unwrap());
        let spec = Supervisor::spec(Strategy::OneForOne).named(unique_name()).on_cluster();
        founder.supervise(spec.child("child", child)).await.unwrap().copies()
    };
    assert_eq!(copies(&nodes[3], "mobula.code.actor").await, 1);
    assert!(copies(&nodes[3], PLAIN_KIND).await > 1);
    assert!((2..=3).contains(&copies(&nodes[0], "mobula.code.actor").await));
}

/// All verbs, for all kinds of these tests.
fn with_code() -> Rights {
    Rights::of(Verb::ALL).kinds([PLAIN_KIND, Rights::CODE])
}

/// The same, but for the right to code.
fn without_code() -> Rights {
    Rights::of(Verb::ALL).kinds([PLAIN_KIND])
}

async fn start<const N: usize>(
    rights: [Rights; N],
    configure: impl Fn(usize, NodeBuilder) -> NodeBuilder,
) -> [Node; N] {
    let (cluster, mut nodes) = (Cluster::new(), Vec::<Node>::new());
    for (number, rights) in rights.into_iter().enumerate() {
        let seeds = nodes.first().into_iter().flat_map(Node::addresses);
        let builder = cluster.member_with_rights(rights).capacity(ROOMY).join(seeds);
        nodes.push(configure(number, builder).start().await.unwrap());
    }
    all_see(&nodes, N).await;
    eventually(async || nodes.iter().all(|node| node.connections().len() == N - 1)).await;
    nodes.try_into().unwrap()
}

fn host_all(_: usize, builder: NodeBuilder) -> NodeBuilder {
    let kinds = KINDS.into_iter().chain([PLAIN_KIND]);
    kinds
        .map(|kind| Hosted::named::<Lease>(kind, |args| args))
        .fold(builder, NodeBuilder::host_kind)
}

fn unique_name() -> String {
    format!("name-{}", fastrand::u64(..))
}

#[track_caller]
fn assert_says<T: Debug, E: ToString + Debug>(result: Result<T, E>, text: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(text), "{error:?} lacks {text:?}");
}

impl<const NUMBER: usize> Protocol for Message<NUMBER> {
    const NAME: &'static str =
        if NUMBER == PLAIN { "test.plain/1" } else { PROTOCOLS[NUMBER % PLAIN] };
}

impl<const NUMBER: usize> Actor for Receiver<NUMBER> {
    type Args = ();
    type Msg = Message<NUMBER>;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(0))
    }

    async fn handle(&mut self, message: Self::Msg, _: &mut Context<Self>) -> Result<(), Fault> {
        match message {
            Message::Note => self.0 += 1,
            Message::Notes(reply) => reply.send(self.0),
        }
        Ok(())
    }
}

impl Protocol for LeaseMsg {
    const NAME: &'static str = LEASE;
}

impl Kind for Lease {
    const NAME: &'static str = PLAIN_KIND;

    fn kind(name: &String) -> &'static str {
        KINDS.into_iter().find(|kind| kind == name).unwrap_or(PLAIN_KIND)
    }
}

impl Actor for Lease {
    type Args = String;
    type Msg = LeaseMsg;

    async fn start(_: String, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self)
    }

    async fn handle(
        &mut self,
        LeaseMsg::Locate(reply): LeaseMsg,
        ctx: &mut Context<Self>,
    ) -> Result<(), Fault> {
        reply.send(Node::of(ctx)?.id());
        Ok(())
    }
}
