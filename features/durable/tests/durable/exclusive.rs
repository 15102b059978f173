//! Exclusive actors, seen from outside: each run connects to the test and echoes what it is sent.

use mobula_actors::{Actor, Context, Fault, kind, protocol};
use mobula_durable::{Durable, DurableBuilder, DurableTrees, Journal};
use mobula_node::{Node, NodeBuilder};
use mobula_supervision::{Strategy, Supervisor, SupervisorSpec};
use serde::{Deserialize, Serialize};
use test_support::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::proxy::Proxy;
use crate::support::{Database, PATIENCE, eventually, in_time, incident, meet, member, quick};
use crate::victim::{self, Victim};

const VICTIM: &str = "exclusive::a_node_that_is_cut_off_or_paused_never_acts_beside_its_successor";

#[derive(Serialize, Deserialize)]
struct Serve;
protocol!(Serve = "test.echo/1");

struct Echo(TcpStream);
kind!(Echo = "test.echo");

impl Actor for Echo {
    type Args = u16;
    type Msg = Serve;

    async fn start(port: u16, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        ctx.me().notify(Serve);
        Ok(Self(TcpStream::connect(("127.0.0.1", port)).await?))
    }

    async fn handle(&mut self, _: Serve, _: &mut Context<Self>) -> Result<(), Fault> {
        loop {
            let byte = self.0.read_u8().await?;
            self.0.write_u8(byte).await?;
        }
    }
}

fn spec(listener: &TcpListener) -> SupervisorSpec {
    let echo = Echo::spec(listener.local_addr().unwrap().port()).exclusive().anywhere();
    let echo = echo.placement_timeout(PATIENCE).shutdown_brutal();
    Supervisor::spec(Strategy::OneForOne).named("devices").child("echo", echo)
}

async fn next_run(listener: &TcpListener) -> TcpStream {
    in_time(listener.accept()).await.unwrap().0
}

async fn answers(run: &mut TcpStream) -> bool {
    run.write_u8(1).await.is_ok() && in_time(run.read_u8()).await.is_ok()
}

async fn host(location: &str, seed: &Node, new: fn(Journal) -> Durable) -> NodeBuilder {
    let durable = new(Journal::open(location).await.unwrap());
    member().join(seed.addresses()).host::<Echo>().durable(durable)
}

/// Starts the actor on the only host, and then adds a second one. Returns that and the first run.
async fn begin(database: &Database, home: &Node) -> (Node, TcpListener, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    meet(home, 2).await;
    eventually(async || home.supervise(spec(&listener)).await.is_ok()).await;
    let mut first = next_run(&listener).await;
    assert!(answers(&mut first).await);
    let spare = host(&database.location, home, quick).await.start().await.unwrap();
    meet(&spare, 3).await;
    (spare, listener, first)
}

/// Each case waits for a lease, so they run together.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_cut_off_or_paused_never_acts_beside_its_successor() {
    if let Some((builder, _)) = victim::builder().await {
        let _node = builder.host::<Echo>().start().await.unwrap();
        return tokio::time::sleep(3 * PATIENCE).await;
    }
    let [Some(a), Some(b), Some(c)] = [(); 3].map(|()| Database::postgres()) else { return };
    tokio::join!(
        Box::pin(cut_from_the_journal(&a, quick)),
        Box::pin(in_the_minority(&b)),
        Box::pin(paused(&c))
    );
}

/// The successor has a short lease itself, but waits for the whole of the victim's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_of_the_default_duration_is_respected_by_a_node_with_a_shorter_one() {
    let Some(database) = Database::postgres() else { return };
    Box::pin(cut_from_the_journal(&database, Durable::new)).await;
}

async fn cut_from_the_journal(database: &Database, of_victim: fn(Journal) -> Durable) {
    let (home, proxy) = (database.quick_node(|durable| durable).await, Proxy::to(database).await);
    let _victim = host(&proxy.location, &home, of_victim).await.start().await.unwrap();
    let (_spare, listener, mut first) = begin(database, &home).await;
    proxy.cut();
    let mut second = next_run(&listener).await;
    assert_eq!((answers(&mut first).await, answers(&mut second).await), (false, true));
    proxy.heal();
    incident(&database.journal().await, "lease lost").await;
}

/// The victim still reaches the journal, but the only thread of its connections is blocked.
async fn in_the_minority(database: &Database) {
    let network =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let (network, home) = (network.unwrap(), database.quick_node(|durable| durable).await);
    let victim = host(&database.location, &home, quick).await.network_on(network.handle().clone());
    let _victim = victim.start().await.unwrap();
    let (_spare, listener, mut first) = begin(database, &home).await;
    let (_cut, healed) = std::sync::mpsc::channel::<()>();
    network.spawn(async move { healed.recv() });
    let mut second = next_run(&listener).await;
    assert_eq!((answers(&mut first).await, answers(&mut second).await), (false, true));
    incident(&database.journal().await, "lease lost").await;
    network.shutdown_background();
}

async fn paused(database: &Database) {
    let home = database.quick_node(|durable| durable).await;
    let victim = Victim::start(VICTIM, database, &home.addresses());
    let (_spare, listener, mut first) = begin(database, &home).await;
    victim.process.signal(Signal::STOP);
    let mut second = next_run(&listener).await;
    first.write_u8(1).await.unwrap();
    victim.process.signal(Signal::CONT);
    assert_eq!((in_time(first.read_u8()).await.is_ok(), answers(&mut second).await), (false, true));
    incident(&database.journal().await, "lease lost").await;
}

/// Nodes that do not know each other behave like the sides of a partition.
#[tokio::test]
async fn two_roots_of_a_tree_never_both_run_its_exclusive_child() {
    let (journal, listener) =
        (Journal::memory().await.unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let root = async || {
        let builder = member().host::<Echo>().durable(quick(journal.clone()));
        let node = builder.start().await.unwrap();
        node.supervise_durable(spec(&listener)).await.unwrap();
        (node, next_run(&listener).await)
    };
    let ((_old, mut first), _new) = (root().await, root().await);
    assert!(!answers(&mut first).await);
    incident(&journal, "fenced").await;
}
