//! Work that an actor has accepted and cannot do at once: it waits for a condition, for a start, or for its next chunk.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use mobula::prelude::*;
use mobula::testing::{Cluster, Program, eventually, in_time};

use super::{PATIENCE, keys_settle};

const CHUNKS: u32 = 100;

/// What the next start of each key does instead of succeeding.
static NEXT_START: Mutex<BTreeMap<String, Mishap>> = Mutex::new(BTreeMap::new());

enum Mishap {
    Fails,
    Hangs,
}

/// Serde writes this, and cannot read it.
#[derive(Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Place {
    Host { address: IpAddr },
}

#[derive(Default, Serialize, Deserialize)]
struct Worker {
    key: String,
    is_open: bool,
    done: u32,
    place: Option<Place>,
}

#[mobula::actor(kind = "test.worker")]
impl Worker {
    fn new(key: String) -> Self {
        Self { key, ..Self::default() }
    }

    #[on_start]
    async fn connect(&mut self) -> Result<(), Fault> {
        let mishap = NEXT_START.lock().unwrap().remove(&self.key);
        match mishap {
            Some(Mishap::Fails) => Err(Fault::new("the database is away")),
            Some(Mishap::Hangs) => std::future::pending().await,
            None => Ok(()),
        }
    }

    pub fn begin(&mut self, ctx: &mut Context<Self>) -> Option<NodeId> {
        assert!(ctx.me().cast(WorkerMsg::Chunk).is_ok());
        Node::of(ctx).unwrap().id()
    }

    #[internal]
    async fn chunk(&mut self, ctx: &mut Context<Self>) {
        tokio::time::sleep(Duration::from_millis(10)).await;
        self.done += 1;
        assert!(self.done == CHUNKS || ctx.me().cast(WorkerMsg::Chunk).is_ok());
    }

    #[stored]
    pub fn open(&mut self) {
        self.is_open = true;
    }

    #[one_way]
    #[when(self.is_open)]
    pub fn work(&mut self) {
        self.done += 1;
    }

    #[stored]
    pub fn work_later(&mut self, ctx: &mut Context<Self>) -> Result<(), Fault> {
        Ok(ctx.remind("work", Duration::ZERO, WorkerMsg::Work {})?)
    }

    #[stored]
    pub fn settle(&mut self) {
        self.place = Some(Place::Host { address: IpAddr::from([127, 0, 0, 1]) });
    }

    pub fn done(&self) -> u32 {
        self.done
    }

    pub fn host(&self, ctx: &mut Context<Self>) -> Option<NodeId> {
        Node::of(ctx).unwrap().id()
    }

    pub fn fail(&self) -> Result<(), Fault> {
        Err(Fault::new("as planned"))
    }
}

/// Returns a cluster of two hosts, and a node that only calls.
async fn hosts_and_client() -> (Cluster, Node) {
    let cluster = Cluster::new();
    let program = Program::new(|builder| builder.host_keyed::<Worker>().host::<Worker>());
    keys_settle::<Worker>(&[cluster.add(&program).await, cluster.add(&program).await]).await;
    let client = cluster.add(&Program::new(|builder| builder)).await;
    (cluster, client)
}

fn node_of(cluster: &Cluster, id: Option<NodeId>) -> Node {
    cluster.nodes().into_iter().find(|node| node.id() == id).unwrap()
}

async fn has_done(worker: &WorkerRef, count: u32) {
    eventually(async || worker.done().await == Ok(count)).await;
}

/// DP-4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_sends_itself_its_chunks_ends_before_it_moves() {
    for is_keyed in [true, false] {
        let (cluster, client) = hosts_and_client().await;
        let worker = match is_keyed {
            true => client.keyed::<Worker>("chunks"),
            false => client.supervised(Worker::spec("chunks".into())).anywhere().await.unwrap(),
        };
        let host = worker.begin().timeout(PATIENCE).await.unwrap();
        cluster.drain(&node_of(&cluster, host)).await;
        has_done(&worker, CHUNKS).await;
    }
}

/// KU-4, SA-3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_that_wait_for_a_condition_outlast_a_failed_start_on_the_next_node() {
    let (cluster, client) = hosts_and_client().await;
    let worker = client.keyed::<Worker>("waiting");
    for _ in 0..500 {
        worker.work().send().await.unwrap();
    }
    let host = worker.host().timeout(PATIENCE).await.unwrap();
    NEXT_START.lock().unwrap().insert("waiting".into(), Mishap::Fails);
    cluster.drain(&node_of(&cluster, host)).await;
    eventually(async || worker.open().await.is_ok()).await;
    has_done(&worker, 500).await;
}

/// KM-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reminder_that_waits_for_a_condition_outlives_its_node() {
    let (cluster, client) = hosts_and_client().await;
    let worker = client.keyed::<Worker>("reminded");
    worker.work_later().timeout(PATIENCE).await.unwrap().unwrap();
    // This only makes it likely that the reminder has come.
    for _ in 0..20 {
        worker.done().timeout(PATIENCE).await.unwrap();
    }
    cluster.kill(&node_of(&cluster, worker.host().timeout(PATIENCE).await.unwrap()));
    eventually(async || worker.open().await.is_ok()).await;
    has_done(&worker, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_whose_first_start_hangs_can_be_killed() {
    let node = Cluster::new().member().host_keyed::<Worker>().start().await.unwrap();
    NEXT_START.lock().unwrap().insert("hanging".into(), Mishap::Hangs);
    let worker = node.keyed::<Worker>("hanging");
    let kill = async {
        eventually(async || !NEXT_START.lock().unwrap().contains_key("hanging")).await;
        worker.kill();
    };
    let (refused, ()) = tokio::join!(worker.done().timeout(PATIENCE).into_future(), kill);
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("killed"), "{refused}");
    has_done(&worker, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_that_could_not_be_read_again_does_not_replace_the_last_checkpoint() {
    let node = Cluster::new().member().host_keyed::<Worker>().start().await.unwrap();
    let worker = node.keyed::<Worker>("unreadable");
    worker.open().timeout(PATIENCE).await.unwrap();
    assert!(matches!(worker.settle().timeout(PATIENCE).await, Err(CallError::Unknown(_))));
    worker.fail().timeout(PATIENCE).await.unwrap().unwrap_err();
    worker.work().send().await.unwrap();
    has_done(&worker, 1).await;
}

#[tokio::test]
async fn a_healthy_sibling_that_is_restarted_keeps_its_latest_changes() {
    let node = Node::local();
    let child = |name: &str| Worker::spec(name.into());
    let spec = Supervisor::spec(Strategy::OneForAll).child("a", child("a")).child("b", child("b"));
    let tree = node.supervise(spec).await.unwrap();
    let [healthy, failing]: [WorkerRef; 2] = ["a", "b"].map(|id| tree.child(id).unwrap());
    healthy.open().await.unwrap();
    healthy.work().send().await.unwrap();
    has_done(&healthy, 1).await;
    failing.fail().await.unwrap().unwrap_err();
    in_time(failing.done().timeout(PATIENCE).into_future()).await.unwrap();
    assert_eq!(healthy.done().await, Ok(1));
}
