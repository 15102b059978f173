//! The listing and the expiry of keys, and hosts in a minority.

use std::time::Duration;

use futures::future::join_all;
use mobula::actors::OnPartition;
use mobula::keyed::{KeyedOptions, delete, list};
use mobula::prelude::*;
use mobula::testing::{Cluster, Program, eventually};

use super::{PATIENCE, keys_settle};

#[derive(Serialize, Deserialize)]
pub struct Session {
    key: String,
    visits: u32,
}

#[mobula::actor(kind = "test.session")]
impl Session {
    fn new(key: String) -> Self {
        Self { key, visits: 0 }
    }

    #[stored]
    pub fn visit(&mut self) -> u32 {
        self.visit_quickly()
    }

    pub fn visit_quickly(&mut self) -> u32 {
        self.visits += 1;
        self.visits
    }

    #[stored]
    pub fn close_tomorrow(&mut self, ctx: &mut Context<Self>) {
        ctx.remind("close", Duration::from_hours(24), SessionMsg::Close {}).unwrap();
    }

    #[one_way]
    pub fn close(&mut self, ctx: &mut Context<Self>) {
        ctx.stop();
    }
}

const SHORT: Duration = Duration::from_millis(20);

async fn start(options: KeyedOptions, hosts: usize) -> (Cluster, Vec<Node>) {
    let (cluster, program) = (Cluster::new(), program(options));
    for _ in 0..hosts {
        cluster.add(&program).await;
    }
    let nodes = cluster.nodes();
    keys_settle::<Session>(&nodes).await;
    (cluster, nodes)
}

fn program(options: KeyedOptions) -> Program {
    Program::new(move |node| node.host_keyed_with::<Session>(options))
}

async fn visit(node: &Node, key: impl ToString) -> Result<u32, CallError> {
    node.keyed::<Session>(key.to_string()).visit().timeout(PATIENCE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_keys_are_listed_but_those_that_were_deleted() {
    let (_cluster, nodes) = start(KeyedOptions::new(), 2).await;
    // One shard has more keys than a page.
    let in_one_shard = |key: &String| mobula::extension::keys::shard_of(key) == 7;
    let crowd = (0..).map(|number: u32| number.to_string()).filter(in_one_shard).take(1_100);
    let mut keys = Vec::from_iter(crowd.chain(["anna", "closed"].map(String::from)));
    assert!(join_all(keys.iter().map(|key| visit(&nodes[0], key))).await.iter().all(Result::is_ok));
    nodes[0].keyed::<Session>("not stored").visit_quickly().await.unwrap();
    nodes[0].keyed::<Session>("closed").close().send().await.unwrap();

    *keys.last_mut().unwrap() = "not stored".into();
    keys.sort();
    eventually(async || list::<Session>(&nodes[1]).await.unwrap() == keys).await;
}

/// KG-2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_that_sleep_expire_on_their_next_owner_unless_they_have_a_reminder() {
    let (cluster, nodes) = start(KeyedOptions::new().idle(SHORT), 1).await;
    for key in ["anna", "ben", "cleo"] {
        visit(&nodes[0], key).await.unwrap();
    }
    nodes[0].keyed::<Session>("ben").close_tomorrow().await.unwrap();

    let options = KeyedOptions::new().idle(SHORT).expire_after(SHORT);
    let node = cluster.replace(&nodes[0], &program(options)).await;
    eventually(async || list::<Session>(&node).await == Ok(vec!["ben".into()])).await;
    assert_eq!((visit(&node, "anna").await, visit(&node, "ben").await), (Ok(1), Ok(2)));
    assert_eq!(delete::<Session>(&node, "ben").await, Ok(true));
    eventually(async || list::<Session>(&node).await == Ok(Vec::new())).await;
}

/// KG-2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_has_not_slept_does_not_expire_when_its_node_dies() {
    let (cluster, nodes) = start(KeyedOptions::new().expire_after(Duration::ZERO), 2).await;
    for key in 0..20 {
        visit(&nodes[0], key).await.unwrap();
    }
    cluster.kill(&nodes[1]);
    eventually(async || nodes[0].keyed_status::<Session>().is_some_and(|it| it.running == 20))
        .await;
    for key in 0..20 {
        assert_eq!(visit(&nodes[0], key).await, Ok(2));
    }
}

/// KJ-1, KU-4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_minority_of_a_partition_serves_no_key() {
    let (cluster, nodes) = start(KeyedOptions::new().on_partition(OnPartition::Wait), 3).await;
    let (alone, majority) = (&nodes[0], &nodes[1]);
    for key in 0..30 {
        visit(majority, key).await.unwrap();
    }
    cluster.partition(std::slice::from_ref(alone));
    keys_settle::<Session>(&nodes[1..]).await;
    eventually(async || {
        alone.keyed_status::<Session>().is_some_and(|it| it.hosts + it.running == 1)
    })
    .await;
    for key in 0..30 {
        assert_eq!(visit(majority, key).await, Ok(2));
        let error = visit(alone, key).await.unwrap_err();
        assert!(error.to_string().contains("reaches no majority"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_without_a_majority_keeps_its_keys_and_casts_until_another_joins() {
    let options = KeyedOptions::new().on_partition(OnPartition::Wait);
    let (cluster, nodes) = start(options, 2).await;
    for key in 0..10 {
        visit(&nodes[0], key).await.unwrap();
    }
    cluster.kill(&nodes[1]);
    eventually(async || {
        nodes[0].keyed_status::<Session>().is_some_and(|it| it.hosts + it.running == 1)
    })
    .await;
    for key in 0..10 {
        nodes[0].keyed::<Session>(key.to_string()).visit().send().timeout(PATIENCE).await.unwrap();
    }
    let next = cluster.add(&program(options)).await;
    keys_settle::<Session>(&[nodes[0].clone(), next]).await;
    for key in 0..10 {
        assert_eq!(visit(&nodes[0], key).await, Ok(3));
    }
}
