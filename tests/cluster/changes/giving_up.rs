//! No failure of a child, and no deploy, erases the state of a tree on the cluster.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{StreamExt, stream};
use mobula::node::TreeLine;
use mobula::prelude::*;
use mobula::supervision::SuperviseError;
use mobula::testing::{Cluster, Program, Schedule, eventually, in_time};

use super::PATIENCE;
use super::reminders::{Alarm, AlarmMethods, rings};

/// The databases that are away. Each test has its own.
static AWAY: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

#[derive(Serialize, Deserialize)]
pub enum BookMsg {
    /// Answers once the entry is stored.
    Store(u32, Reply<()>),
    Panic,
    Read(Reply<Vec<u32>>),
}
protocol!(BookMsg = "test.book/1");

/// It starts only while its database is there.
#[derive(Default, Serialize, Deserialize)]
pub struct Book(Vec<u32>);
kind!(Book = "test.book");

impl Actor for Book {
    type Args = String;
    type Msg = BookMsg;

    async fn start(database: String, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        if AWAY.lock().unwrap().contains(&database) {
            return Err(Fault::new("the database is away"));
        }
        Ok(ctx.restored()?.unwrap_or_default())
    }

    async fn handle(&mut self, msg: BookMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            BookMsg::Store(entry, reply) => {
                self.0.push(entry);
                ctx.reply_when_stored(reply, ());
            }
            // This skips the hook, which would print a backtrace.
            BookMsg::Panic => std::panic::resume_unwind(Box::new("as planned")),
            BookMsg::Read(reply) => reply.send(self.0.clone()),
        }
        Ok(())
    }

    fn saved_state(&self) -> Option<&impl Wire> {
        Some(self)
    }
}

pub fn set_away(database: &str, is_away: bool) {
    let mut away = AWAY.lock().unwrap();
    away.remove(database);
    away.extend(is_away.then(|| database.to_owned()));
}

/// Returns a tree that gives up at its first failure.
pub fn tree(database: &str, children: &[&str]) -> SupervisorSpec {
    let tree = Supervisor::spec(Strategy::OneForOne).named("books").on_cluster();
    let tree = tree.intensity(0, Duration::from_secs(5));
    children.iter().fold(tree, |tree, id| tree.child(*id, Book::spec(database.into()).anywhere()))
}

pub fn program(database: &str, children: &[&str]) -> Program {
    Program::new(|node| node.host::<Book>().host_keyed::<Alarm>())
        .with_tree(tree(database, children))
}

/// Starts three nodes, and a client that stays through all changes.
async fn start(program: &Program) -> (Cluster, Node) {
    let cluster = Cluster::new();
    for _ in 0..3 {
        cluster.add(program).await;
    }
    let seeds = cluster.nodes().into_iter().flat_map(|node| node.addresses());
    let client = cluster.member().visitor().join(seeds).start().await.unwrap();
    let books = client.cluster_tree("books");
    eventually(async || books.status().await.is_ok_and(|status| status.replicas >= 3)).await;
    (cluster, client)
}

pub async fn book(node: &Node, id: &str) -> ActorRef<BookMsg> {
    eventually(async || node.cluster_tree("books").child(id).await.ok().flatten()).await
}

pub async fn store(book: &ActorRef<BookMsg>, entry: u32) {
    book.call(|reply| BookMsg::Store(entry, reply)).timeout(PATIENCE).await.unwrap();
}

pub async fn read(book: &ActorRef<BookMsg>) -> Vec<u32> {
    eventually(async || book.call(BookMsg::Read).await).await
}

pub async fn has_given_up(node: &Node) {
    let books = node.cluster_tree("books");
    let is_paused = |lines: &[TreeLine]| lines[0].state == TreeLine::GIVEN_UP;
    eventually(async || books.status().await.is_ok_and(|status| is_paused(&status.lines))).await;
}

/// RE-4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_that_waits_for_the_end_of_its_tree_can_start_it_again() {
    let node = Cluster::new().member().host::<Book>().start().await.unwrap();
    let database = "of a program that waits";
    let child = || Book::spec("always there".into()).anywhere();
    let spec = || tree(database, &["cash"]).child("job", child().temporary());
    let first = node.supervise(spec()).await.unwrap();
    let cash = first.child("cash").unwrap();
    store(&cash, 7).await;
    store(&first.spawn("added", child()).await.unwrap(), 8).await;

    set_away(database, true);
    let (exit, sent) = tokio::join!(in_time(first.wait()), cash.send(BookMsg::Panic));
    assert_eq!((exit, sent.is_ok()), (Exit::MaxIntensity, true));
    let is_there = |started| matches!(started, Err(SuperviseError::Exists { .. }));
    assert!(is_there(node.supervise(tree(database, &[])).await));
    let error = node.supervise(spec()).await.unwrap_err();
    assert!(matches!(error, SuperviseError::GaveUp(Exit::MaxIntensity)), "{error}");

    set_away(database, false);
    // However late the program starts it again, it gets the tree, and only once.
    assert_eq!(read(&cash).await, [7]);
    let second = node.supervise(spec()).await.unwrap();
    assert_eq!(read(&second.child("cash").unwrap()).await, [7]);
    assert!(read(&second.child("job").unwrap()).await.is_empty());
    assert_eq!(read(&second.spawn("added", child()).await.unwrap()).await, [8]);
    assert!(is_there(node.supervise(spec()).await));
}

/// RE-4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tree_whose_children_cannot_start_outlives_its_root_with_their_references() {
    let database = "away during a kill";
    let (cluster, client) = start(&program(database, &["cash", "loans"])).await;
    let (cash, loans) = (book(&client, "cash").await, book(&client, "loans").await);
    store(&cash, 1).await;
    store(&loans, 2).await;

    set_away(database, true);
    cash.send(BookMsg::Panic).await.unwrap();
    has_given_up(&client).await;
    cluster.kill(&cluster.nodes()[0]);
    has_given_up(&client).await;
    set_away(database, false);
    assert_eq!((read(&cash).await, read(&loans).await), (vec![1], vec![2]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_added_child_keeps_its_state_however_often_it_fails_to_start() {
    let database = "of an added child";
    let (cluster, client) = start(&program("always there", &["cash"])).await;
    let tree = async || {
        let root = client.cluster_tree("books").status().await.unwrap().root;
        let node = cluster.nodes().into_iter().find(|node| node.id() == Some(root)).unwrap();
        (node.tree("books").await.unwrap(), node)
    };
    let added = Book::spec(database.into()).anywhere();
    store(&tree().await.0.spawn("added", added).await.unwrap(), 8).await;

    set_away(database, true);
    book(&client, "added").await.send(BookMsg::Panic).await.unwrap();
    has_given_up(&client).await;
    cluster.replace(&tree().await.1, &program("always there", &["cash"])).await;
    tree().await.0.restart("added").await.unwrap_err();
    set_away(database, false);
    cluster.replace(&tree().await.1, &program("always there", &["cash"])).await;
    assert_eq!(read(&book(&client, "added").await).await, [8]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_drain_of_a_root_ends_its_longest_pause() {
    let database = "away until a drain";
    let (cluster, client) = start(&program(database, &["cash"])).await;
    let (cash, root) = (book(&client, "cash").await, cluster.nodes().remove(0));
    store(&cash, 1).await;
    set_away(database, true);
    cash.send(BookMsg::Panic).await.unwrap();
    // The pauses double, and the next one would outlast the wait below.
    for _ in 0..5 {
        eventually(async || client.cluster_tree("books").retry().await == Ok(true)).await;
    }
    has_given_up(&client).await;

    set_away(database, false);
    root.drain(Duration::ZERO).await;
    let limit = mobula::supervision::limits::PAUSE_MAX * 3 / 4;
    assert_eq!(cash.call(BookMsg::Read).timeout(limit).await, Ok(vec![1]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_spec_mends_a_tree_that_has_given_up() {
    let (cluster, client) = start(&program("gone for good", &["cash"])).await;
    let cash = book(&client, "cash").await;
    store(&cash, 1).await;

    set_away("gone for good", true);
    cash.send(BookMsg::Panic).await.unwrap();
    has_given_up(&client).await;
    for node in cluster.nodes() {
        cluster.replace(&node, &program("its successor", &["cash"])).await;
    }
    assert_eq!(read(&cash).await, [1]);
}

/// RE-4, RZ-1, KG-1. `MOBULA_SEEDS=0..200` runs more seeds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn panics_failing_starts_and_removed_children_lose_nothing_that_was_stored() {
    stream::iter(Schedule::seeds(0..2)).for_each_concurrent(6, run).await;
}

async fn run(seed: u64) {
    let (schedule, database) = (Schedule::planned(seed), format!("of seed {seed}"));
    let (old, new) = (program(&database, &["cash", "fax"]), program(&database, &["cash"]));
    let (cluster, client) = start(&old).await;
    let cash = book(&client, "cash").await;
    store(&book(&client, "fax").await, 41).await;
    let alarms = set_alarms(&client, seed).await;

    let is_over = AtomicBool::new(false);
    let changes = async {
        for step in schedule.steps() {
            cluster.apply(step, &old, &new).await;
        }
        is_over.store(true, Ordering::SeqCst);
    };
    let ((), stored) = tokio::join!(changes, store_and_disturb(&cash, &database, seed, &is_over));

    let kept = read(&cash).await;
    assert!(kept.is_sorted_by(|one, next| one < next), "seed {seed}: {kept:?}");
    assert!(stored.iter().all(|entry| kept.contains(entry)), "seed {seed}: {stored:?}, {kept:?}");
    assert_eq!(read(&book(&client, "fax").await).await, [41], "seed {seed}");
    eventually(async || alarms.iter().all(|key| rings(key) > 0)).await;
    assert!(alarms.iter().all(|key| rings(key) == 1), "seed {seed}");
}

/// Sets timers and reminders that are due during the changes, and returns their keys.
async fn set_alarms(client: &Node, seed: u64) -> Vec<String> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let keys = Vec::from_iter((0..12).map(|number| format!("{number} of seed {seed}")));
    for key in &keys {
        let (alarm, delay) = (client.keyed::<Alarm>(key), Duration::from_millis(rng.u64(..3_000)));
        if rng.bool() {
            alarm.set_timer(delay).timeout(PATIENCE).await.unwrap();
        } else {
            assert_eq!(alarm.set_reminder("once", delay).timeout(PATIENCE).await, Ok(true));
        }
    }
    keys
}

/// Stores entries between panics and outages of the database, and returns those that were acknowledged.
async fn store_and_disturb(
    book: &ActorRef<BookMsg>,
    database: &str,
    seed: u64,
    is_over: &AtomicBool,
) -> Vec<u32> {
    let (mut rng, mut stored) = (fastrand::Rng::with_seed(seed), Vec::new());
    for entry in 0.. {
        if is_over.load(Ordering::SeqCst) && !stored.is_empty() {
            break;
        }
        if rng.u8(..40) == 0 {
            set_away(database, rng.bool());
            // A child that is moving refuses this, which is one disturbance less.
            let _ = book.cast(BookMsg::Panic);
            tokio::time::sleep(Duration::from_millis(rng.u64(..1_500))).await;
            set_away(database, false);
        }
        let answer = book.call(|reply| BookMsg::Store(entry, reply)).await;
        stored.extend(answer.is_ok().then_some(entry));
        tokio::time::sleep(Duration::from_millis(rng.u64(..20))).await;
    }
    stored
}
