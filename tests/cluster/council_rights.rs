//! A council has only members that could continue its tree.

use mobula::cluster::{Rights, Verb};
use mobula::prelude::*;
use mobula::testing::{Cluster, PATIENCE, all_see, eventually};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Votes(u64);

#[mobula::actor(kind = "test.votes")]
impl Votes {
    #[stored]
    pub fn count(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_may_not_start_actors_is_no_member_of_a_council() {
    let cluster = Cluster::new();
    let mut nodes = cluster.start(2, |_, node| node.host::<Votes>()).await;
    let rights = Rights::of([Verb::Checkpoint, Verb::Locate, Verb::Message]);
    let worker = cluster.member_with_rights(rights).host::<Votes>().join(nodes[0].addresses());
    nodes.push(worker.start().await.unwrap());
    all_see(&nodes, 3).await;
    eventually(async || nodes.iter().all(|node| node.connections().len() == 2)).await;

    nodes[0].supervised(Votes::default()).on_cluster("votes").await.unwrap();
    let tree = nodes[0].tree("votes").await.unwrap();
    eventually(async || tree.copies() == 2).await;
    let votes = nodes[1].supervised(Votes::default()).on_cluster("votes").await.unwrap();
    assert_eq!(votes.count().timeout(PATIENCE).await, Ok(1));
    assert_eq!(tree.copies(), 2);

    nodes[0].shut_down(PATIENCE).await;
    assert_eq!(votes.count().timeout(PATIENCE).await, Ok(2));
}
