//! A simulated cluster finds a bug that tests on a healthy network miss: a transfer that is retried without an id.
//!
//! ```sh
//! cargo run --example transfers --features keyed,simulation               # prints the failure and its timeline
//! cargo run --example transfers --features keyed,simulation -- --mended   # passes all seeds
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use mobula::actors::Retry;
use mobula::prelude::*;
use mobula::testing::{Disturbance, Program, SimulatedCluster, Simulation};

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: i64,
    booked: BTreeSet<u64>,
}

#[mobula::actor(kind = "bank.account")]
impl Account {
    fn new(_owner: String) -> Self {
        Self::default()
    }

    /// Without an id, the account cannot tell a repeated call from a new one.
    pub fn book(&mut self, id: Option<u64>, amount: i64) {
        if id.is_none_or(|id| self.booked.insert(id)) {
            self.balance += amount;
        }
    }

    pub fn balance(&self) -> i64 {
        self.balance
    }
}

async fn transfer(node: &Node, id: Option<u64>) -> Result<(), CallError> {
    for (owner, amount) in [("anna", -10), ("ben", 10)] {
        let account = node.keyed::<Account>(owner);
        Retry::retries(10).idempotent().run(|| account.book(id, amount)).await?;
    }
    Ok(())
}

async fn transfers_keep_the_total(cluster: &SimulatedCluster, has_ids: bool) {
    for _ in 0..3 {
        cluster.add(&Program::new(|node| node.host_keyed::<Account>())).await;
    }
    let transfers = async {
        for id in 0..200 {
            transfer(&cluster.any_node(), has_ids.then_some(id)).await.unwrap();
        }
    };
    let faults = [Disturbance::LostConnection, Disturbance::SlowLink];
    tokio::join!(transfers, cluster.disturb(&faults, Duration::from_secs(10)));

    let balance = async |owner| cluster.any_node().keyed::<Account>(owner).balance().await.unwrap();
    assert_eq!(balance("anna").await + balance("ben").await, 0, "money has appeared or vanished");
}

fn main() {
    let has_ids = std::env::args().any(|argument| argument == "--mended");
    let test =
        async move |cluster: &SimulatedCluster| transfers_keep_the_total(cluster, has_ids).await;
    match Simulation::new().find_failure(test) {
        Some(failure) => println!("{failure}"),
        None => println!("all seeds have passed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_without_an_id_books_twice() {
        let failure = Simulation::new()
            .find_failure(async |cluster| transfers_keep_the_total(cluster, false).await)
            .unwrap();
        assert!(failure.timeline.contains("money has appeared or vanished"), "{failure}");
    }

    #[test]
    fn a_retry_with_an_id_books_once() {
        Simulation::new()
            .seeds(0..20)
            .run(async |cluster| transfers_keep_the_total(cluster, true).await);
    }
}
