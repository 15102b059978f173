//! Keys that are stuck, flooded or unable to start.

use std::time::Duration;

use mobula::keyed::limits::WAITING_MAX;
use mobula::prelude::*;
use mobula::testing::{Cluster, Program, eventually};

use super::PATIENCE;

#[derive(Serialize, Deserialize)]
struct Driver {
    pings: Vec<u32>,
}

#[mobula::actor(kind = "test.driver")]
impl Driver {
    fn new(_key: String) -> Self {
        Self { pings: Vec::new() }
    }

    #[one_way]
    pub async fn hang(&mut self) {
        std::future::pending::<()>().await;
    }

    #[one_way]
    pub fn ping(&mut self, number: u32) {
        self.pings.push(number);
    }

    #[stored]
    pub fn pings(&self) -> Vec<u32> {
        self.pings.clone()
    }
}

/// It cannot read the checkpoints of `Driver`.
#[derive(Serialize, Deserialize)]
struct NextDriver {
    city: String,
}

#[mobula::actor(kind = "test.driver")]
impl NextDriver {
    fn new(_key: String) -> Self {
        Self { city: String::new() }
    }

    #[one_way]
    pub fn ping(&mut self, _number: u32) {}

    pub fn pings(&self) -> Vec<u32> {
        Vec::new()
    }
}

/// KQ-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stuck_key_holds_up_only_its_own_senders_and_keeps_its_messages_when_it_is_killed() {
    let cluster = Cluster::new();
    let host = cluster.add(&Program::new(|node| node.host_keyed::<Driver>())).await;
    let client = cluster.add(&Program::new(|node| node)).await;
    for (node, key) in [(&host, "near"), (&client, "far")] {
        let (stuck, mut accepted) = (node.keyed::<Driver>(key), 0);
        stuck.pings().timeout(PATIENCE).await.unwrap();
        stuck.hang().send().await.unwrap();
        let mut offer = async || {
            let sent = stuck.ping(accepted).send().timeout(Duration::from_millis(500)).await;
            accepted += u32::from(sent.is_ok());
            sent.is_err_and(|refused| refused.why == Why::Full) && accepted as usize >= WAITING_MAX
        };
        while !offer().await {}
        assert_eq!(node.keyed::<Driver>("healthy").pings().timeout(PATIENCE).await, Ok(Vec::new()));

        stuck.kill();
        assert_eq!(stuck.pings().timeout(PATIENCE).await, Ok(Vec::from_iter(0..accepted)));
    }
}

/// KU-4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_with_an_unreadable_checkpoint_tells_its_callers_and_keeps_its_casts_for_a_rollback()
{
    let (cluster, good) = (Cluster::new(), Program::new(|node| node.host_keyed::<Driver>()));
    let (client, first) = (cluster.add(&Program::new(|node| node)).await, cluster.add(&good).await);
    let drivers = ["anna", "ben"].map(|key| client.keyed::<Driver>(key));
    for driver in &drivers {
        driver.ping(0).send().timeout(PATIENCE).await.unwrap();
        driver.pings().timeout(PATIENCE).await.unwrap();
    }

    let bad = cluster.replace(&first, &Program::new(|node| node.host_keyed::<NextDriver>())).await;
    for driver in &drivers {
        driver.ping(1).send().timeout(PATIENCE).await.unwrap();
        let error = driver.pings().timeout(PATIENCE).await.unwrap_err();
        assert!(error.to_string().contains("missing field `city`"), "{error}");
    }
    eventually(async || mobula::keyed::delete::<Driver>(&client, "ben").await == Ok(true)).await;
    assert_eq!(drivers[1].pings().timeout(PATIENCE).await, Ok(Vec::new()));

    cluster.replace(&bad, &good).await;
    assert_eq!(drivers[0].pings().timeout(PATIENCE).await, Ok(vec![0, 1]));
}
