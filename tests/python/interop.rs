//! Calls between Rust and Python actors. `interop.py` has the Python programs.

use std::fmt::Debug;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;

use mobula::cluster::{Capacity, Rights, Verb};
use mobula::prelude::*;
use mobula::tasks::{InteropError, Tasks};
use mobula::testing::{Cluster, PATIENCE, all_see, eventually};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/python/interop.py");

#[derive(Serialize, Deserialize)]
enum CartMsg {
    Add(String, Reply<usize>),
    AddMany { item: String, count: u32 },
    Items(Reply<Vec<String>>),
    Remove(String, Reply<Result<usize, String>>),
    Reverse(Payload, Reply<Payload>),
    Divide(i64, i64, Reply<f64>),
    Unsendable(Reply<f64>),
    Crash(Reply<()>),
    Leave,
    Missing(Reply<()>),
    Clear(u8, Reply<()>),
    Notify(ActorRef<Self>, Reply<()>),
}
protocol!(CartMsg = "test.cart/1");

#[derive(Serialize, Deserialize)]
enum LedgerMsg {
    Book(i64, Reply<Result<i64, String>>),
    Note(u32),
    Notes(Reply<Vec<u32>>),
    Transfer { answer: Reply<String>, to: String, memo: Option<String> },
    Reverse(Payload, Reply<Payload>),
    Host(Host, Reply<u8>),
    Crash(Reply<()>),
    Close,
}
protocol!(LedgerMsg = "test.ledger/1");

/// It accepts only certain texts, so the shape of its message ends before the reply.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "String")]
struct Host(Ipv4Addr);

#[derive(Serialize, Deserialize)]
struct Count(Reply<u8>);
protocol!(Count = "test.count/1");

#[derive(Default)]
struct Ledger {
    balance: i64,
    notes: Vec<u32>,
}
kind!(Ledger = "test.ledger");

#[derive(Clone, Default, Serialize, Deserialize)]
struct Shelf {
    items: Vec<String>,
}

#[mobula::actor(kind = "test.shelf")]
impl Shelf {
    #[stored]
    pub fn add_item(&mut self, item: &str, count: Option<usize>) {
        self.items.extend(std::iter::repeat_n(item.to_owned(), count.unwrap_or(1)));
    }

    pub fn take(&mut self) -> Result<String, String> {
        self.items.pop().ok_or_else(|| "empty".into())
    }
}

/// A node that runs Python, and the node of a Rust program that has none.
pub(super) struct Nodes {
    cluster: Cluster,
    pub(super) host: Node,
    node: Node,
    folder: TempDir,
    python: &'static Path,
}

/// PR-2, and PR-1 for this direction.
#[tokio::test(flavor = "multi_thread")]
async fn rust_calls_python_actors() {
    let Some(nodes) = Nodes::start().await else { return };
    let mut program = nodes.program("start_actors");
    let mut lines = BufReader::new(program.stdout.take().unwrap()).lines();
    assert_eq!(lines.next_line().await.unwrap().as_deref(), Some("ready"));

    let cart = nodes.node.python("cart").await.unwrap();
    values_and_errors_arrive(&cart).await;
    misfits_are_rejected(&cart).await;
    order_and_state_survive_a_crash(&cart).await;
    names_lead_to_their_actors(&nodes).await;
    let limited = nodes.without_code(3).await;
    for name in ["cart", "alone"] {
        assert_says(&limited.python::<CartMsg>(name).await, "may not send code");
    }

    cart.cast(CartMsg::Leave).unwrap();
    let stopped = Err(CallError::Rejected(Why::Stopped));
    eventually(async || cart.call(CartMsg::Items).await == stopped).await;

    let detached = nodes.node.python("lasting/till").await.unwrap();
    drop(program.stdin.take());
    assert!(program.wait().await.unwrap().success());
    assert!(detached.call(CartMsg::Crash).timeout(PATIENCE).await.is_err());
    assert_eq!(items(&detached).await, ["lasting till"]);
    nodes.stop().await;
}

/// PR-2, and PR-1 for this direction.
#[tokio::test(flavor = "multi_thread")]
async fn python_calls_rust_actors() {
    let Some(nodes) = Nodes::start().await else { return };
    let node = &nodes.node;
    let spec = Ledger::spec(String::new()).transient().mailbox(4);
    let tree = node.supervise(Supervisor::spec(Strategy::OneForOne).child("ledger", spec)).await;
    let ledger: ActorRef<LedgerMsg> = tree.as_ref().unwrap().child("ledger").unwrap();
    node.expose("ledger", &ledger).await.unwrap();
    assert_eq!(node.expose("ledger", &ledger).await, Err(InteropError::Taken("ledger".into())));
    assert_says(&node.python::<LedgerMsg>("ledger").await.unwrap_err(), "exposed Rust actor");
    node.expose("anna", &node.keyed::<Ledger>("anna")).await.unwrap();
    node.expose("shelf", &node.supervised(Shelf::default()).await.unwrap()).await.unwrap();
    let limited = nodes.without_code(2).await;
    let untrusted = limited.spawn(Ledger::spec(String::new())).await.unwrap();
    limited.expose("untrusted", &untrusted).await.unwrap();

    let mut program = nodes.program("call_ledger");
    assert!(program.wait().await.unwrap().success());

    // The program has stopped the ledger, which frees its name.
    let next = node.spawn(Ledger::spec(String::new())).await.unwrap();
    node.expose("ledger", &next).await.unwrap();
    nodes.stop().await;
}

async fn values_and_errors_arrive(cart: &ActorRef<CartMsg>) {
    assert_eq!(cart.call(|it| CartMsg::Add("tea".into(), it)).timeout(PATIENCE).await, Ok(2));
    let remove = |item: &str| cart.call(|it| CartMsg::Remove(item.into(), it)).timeout(PATIENCE);
    assert_eq!(remove("tea").await, Ok(Ok(1)));
    assert_eq!(remove("tea").await, Ok(Err("no tea".into())));

    let large = Vec::from_iter((0..3_000_000_u32).map(|number| number as u8));
    let reversed = cart.call(|it| CartMsg::Reverse(Payload(large.clone().into()), it));
    assert!(reversed.timeout(PATIENCE).await.unwrap().0.iter().eq(large.iter().rev()));

    let raised = cart.call(|it| CartMsg::Divide(1, 0, it)).timeout(PATIENCE).await.unwrap_err();
    assert!(matches!(raised, CallError::Unknown(_)));
    assert_says(&raised, "Cart.divide raised ZeroDivisionError");
    let unsendable = cart.call(CartMsg::Unsendable).timeout(PATIENCE).await.unwrap_err();
    assert!(matches!(unsendable, CallError::Unknown(_)));
    assert_says(&unsendable, "complex cannot be sent");
}

async fn misfits_are_rejected(cart: &ActorRef<CartMsg>) {
    for (call, reason) in [
        (cart.call(CartMsg::Missing), "Cart has no method for Missing"),
        (cart.call(|it| CartMsg::Clear(1, it)), "`clear` takes nothing, and not 1 arguments"),
        (cart.call(|it| CartMsg::Notify(cart.clone(), it)), "only plain values"),
    ] {
        let error = call.timeout(PATIENCE).await.unwrap_err();
        assert!(matches!(error, CallError::Rejected(Why::Incompatible(_))), "{error}");
        assert_says(&error, reason);
    }
}

async fn order_and_state_survive_a_crash(cart: &ActorRef<CartMsg>) {
    let mut expected = items(cart).await;
    let crash = cart.call(CartMsg::Crash).timeout(PATIENCE);
    let fill = async {
        for item in (0..50).map(|number| number.to_string()) {
            expected.extend([item.clone(), item.clone()]);
            cart.send(CartMsg::AddMany { item, count: 2 }).await.unwrap();
        }
    };
    assert_eq!(tokio::join!(crash, fill).0, Err(CallError::Unknown(Lost::Dropped)));
    assert_eq!(items(cart).await, expected);
}

async fn names_lead_to_their_actors(Nodes { node, host, .. }: &Nodes) {
    for name in ["shop/till", "shop/stock", "lasting/till", "lasting/stock", "alone", "async"] {
        for node in [node, host] {
            assert_eq!(items(&node.python(name).await.unwrap()).await, [name.replace('/', " ")]);
        }
    }
    for name in ["nobody", "shop/nobody", "lasting/nobody"] {
        let error = node.python::<CartMsg>(name).await.unwrap_err();
        assert_eq!(error, InteropError::NotFound(name.into()));
    }
    for name in ["shop", "lasting"] {
        assert_says(&node.python::<CartMsg>(name).await.unwrap_err(), "has several actors");
    }
    let count = node.python::<Count>("alone").await.unwrap();
    assert_says(&count.call(Count).timeout(PATIENCE).await, "variants of an enum");
    assert_says(&node.expose("count", &count).await, "no enum");
}

async fn items(cart: &ActorRef<CartMsg>) -> Vec<String> {
    cart.call(CartMsg::Items).timeout(PATIENCE).await.unwrap()
}

#[track_caller]
fn assert_says(error: &impl Debug, text: &str) {
    assert!(format!("{error:?}").contains(text), "{error:?}");
}

impl Nodes {
    pub(super) async fn start() -> Option<Self> {
        let (python, cluster) = (super::python()?, Cluster::new());
        let capacity = Capacity { cpu_milli: 16_000, actors: 100, ..Capacity::default() };
        let nodes = cluster.start(2, |number, node| match number {
            0 => node.capacity(capacity.clone()).tasks(Tasks::new().python(python)),
            _ => node.tasks(Tasks::new()).host_keyed::<Ledger>(),
        });
        let [host, node] = nodes.await.try_into().unwrap();
        Some(Self { cluster, host, node, folder: TempDir::new().unwrap(), python })
    }

    /// Adds a node that has all rights but that to send code, and waits until it sees the `others`.
    async fn without_code(&self, others: usize) -> Node {
        self.member(Rights::of(Verb::ALL).kinds(["other"]), others).await
    }

    /// Adds a node that has these rights, and waits until it sees the `others`.
    pub(super) async fn member(&self, rights: Rights, others: usize) -> Node {
        let builder = self.cluster.member_with_rights(rights).join(self.host.addresses());
        let node = builder.tasks(Tasks::new()).start().await.unwrap();
        all_see(std::slice::from_ref(&node), others + 1).await;
        node
    }

    /// Starts a function of `interop.py` as a program that joins the cluster.
    pub(super) fn program(&self, function: &str) -> Child {
        let (identity, folder) = (Identity::generate(), self.folder.path());
        let certificate = self.cluster.key().admit(identity.peer_key(), 10 * PATIENCE);
        identity.save(folder.join("key")).unwrap();
        std::fs::write(folder.join("certificate"), certificate.to_text()).unwrap();
        let mut command = Command::new(self.python);
        command.args([PROGRAM, function, &self.host.addresses()[0]]).current_dir(folder);
        command.env("MOBULA_BINARY", env!("CARGO_BIN_EXE_mobula"));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap()
    }

    pub(super) async fn stop(self) {
        self.node.stop().await;
        self.host.stop().await;
    }
}

impl TryFrom<String> for Host {
    type Error = std::net::AddrParseError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

impl Actor for Ledger {
    type Args = String;
    type Msg = LedgerMsg;

    async fn start(_: String, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self::default())
    }

    async fn handle(&mut self, message: LedgerMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match message {
            LedgerMsg::Book(amount, reply) if self.balance + amount < 0 => {
                reply.send(Err("overdrawn".into()));
            }
            LedgerMsg::Book(amount, reply) => {
                self.balance += amount;
                reply.send(Ok(self.balance));
            }
            LedgerMsg::Note(note) => self.notes.push(note),
            LedgerMsg::Notes(reply) => reply.send(self.notes.clone()),
            LedgerMsg::Transfer { answer, to, memo } => answer.send(format!("{to} {memo:?}")),
            LedgerMsg::Reverse(bytes, reply) => {
                reply.send(Payload(bytes.0.iter().rev().copied().collect()));
            }
            LedgerMsg::Host(host, reply) => reply.send(host.0.octets()[3]),
            LedgerMsg::Crash(_reply) => return Err(Fault::new("it was asked to crash")),
            LedgerMsg::Close => ctx.stop(),
        }
        Ok(())
    }
}
