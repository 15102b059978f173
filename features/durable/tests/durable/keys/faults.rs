//! A key in the journal never starts empty or forks, whatever happens to its checkpoint, its database or the network.

use std::time::Duration;

use futures::future::join_all;
use mobula_actors::{CallError, Lost, Why};
use mobula_durable::{DurableBuilder, Journal};
use mobula_keyed::{CallOnce, CallOnceError, KeyedBuilder, KeyedNode, delete};
use mobula_node::Node;
use mobula_node::testing::Cluster;
use serde::{Deserialize, Serialize};

use super::purse::{Purse, PurseMethods, add, add_once};
use super::{IN_JOURNAL, KIND, SHORT, all_sleep, host, program, settle};
use crate::proxy::Proxy;
use crate::support::{Database, PATIENCE, eventually, member, quick, server};

on_both_databases!(a_damaged_checkpoint_rejects_calls_until_its_key_is_erased);

/// A release that cannot read the checkpoints of a [`Purse`].
#[derive(Serialize, Deserialize)]
struct Wallet {
    currency: String,
}

#[mobula_macros::actor(kind = "test.purse")]
impl Wallet {
    fn new(_key: String) -> Self {
        Self { currency: "EUR".into() }
    }

    #[stored]
    pub fn currency(&mut self) -> String {
        self.currency.clone()
    }
}

fn is_denied_for_good<T>(result: &Result<T, CallError>) -> bool {
    matches!(result, Err(CallError::Rejected(why @ Why::Denied(_))) if !why.is_denied_for_now())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_checkpoint_that_a_release_cannot_read_rejects_calls_until_a_rollback_or_a_deletion() {
    let journal = Journal::memory().await.unwrap();
    let node = host(&journal, IN_JOURNAL).await;
    for key in ["anna", "ben"] {
        add(&node, key, 1).await.unwrap();
    }
    node.stop().await;

    let builder = member().host_keyed_with::<Wallet>(IN_JOURNAL).durable(quick(journal.clone()));
    let node = builder.start().await.unwrap();
    let refused = node.keyed::<Wallet>("anna").currency().timeout(PATIENCE).await;
    assert!(is_denied_for_good(&refused), "{refused:?}");
    assert!(refused.unwrap_err().to_string().contains("currency"));
    assert_eq!(delete::<Wallet>(&node, "ben").await, Ok(true));
    assert_eq!(node.keyed::<Wallet>("ben").currency().timeout(PATIENCE).await, Ok("EUR".into()));
    node.stop().await;
    assert_eq!(add(&host(&journal, IN_JOURNAL).await, "anna", 1).await, Ok(2));
}

async fn a_damaged_checkpoint_rejects_calls_until_its_key_is_erased(database: &Database) {
    let journal = database.journal().await;
    let node = host(&journal, IN_JOURNAL.idle(SHORT)).await;
    add(&node, "anna", 1).await.unwrap();
    all_sleep(&node).await;
    node.stop().await;
    database.query("UPDATE mobula_record SET body = substr(body, 1, length(body) - 1) RETURNING 1");

    let node = host(&journal, IN_JOURNAL).await;
    let refused = add(&node, "anna", 1).await;
    assert!(is_denied_for_good(&refused), "{refused:?}");
    assert_eq!(add(&node, "ben", 1).await, Ok(1));
    assert_eq!(journal.erase(KIND, "anna").await, Ok(true));
    assert_eq!(add(&node, "anna", 5).await, Ok(5));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_the_database_is_away_calls_wait_or_learn_the_reason_and_nothing_answered_is_lost() {
    let Some(server) = server() else { return };
    let journal = Journal::open(server.database()).await.unwrap();
    let node = host(&journal, IN_JOURNAL.idle(SHORT)).await;
    add(&node, "sleeping", 1).await.unwrap();
    all_sleep(&node).await;
    node.stop().await;
    let node = host(&journal, IN_JOURNAL).await;
    for key in ["awake", "called once"] {
        add(&node, key, 1).await.unwrap();
    }

    server.run("pg_ctl stop -m immediate", &[]);
    let ask = async |key| node.keyed::<Purse>(key).add(0).timeout(Duration::from_secs(1)).await;
    let outage = async {
        assert_eq!(ask("awake").await, Err(CallError::Unknown(Lost::Deadline)));
        for key in ["awake", "sleeping", "new"] {
            eventually(async || waits_for_the_journal(ask(key).await.unwrap_err().into())).await;
        }
        let purse = node.keyed::<Purse>("called once");
        let call = || purse.add(100).call_once("first").timeout(Duration::from_secs(2));
        eventually(async || waits_for_the_journal(call().await.unwrap_err())).await;
        server.start();
    };
    assert_eq!(tokio::join!(add(&node, "sleeping", 10), outage).0, Ok(11));
    assert_eq!(add(&node, "awake", 10).await, Ok(11));
    let later = add_once(&node, "called once", "second", 10).await;
    assert_eq!(later, Ok(11), "a rejected call does not run when the database is back");
}

fn waits_for_the_journal(error: CallOnceError) -> Result<(), CallOnceError> {
    let is_for_now =
        matches!(&error, CallOnceError::Call(CallError::Rejected(why)) if why.is_denied_for_now());
    if is_for_now && error.to_string().contains("journal") { Ok(()) } else { Err(error) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_whose_confirmation_is_lost_counts_once() {
    let Some(database) = Database::postgres() else { return };
    let proxy = Proxy::to(&database).await;
    let node = host(&Journal::open(&proxy.location).await.unwrap(), IN_JOURNAL).await;
    for cents in 1..=3 {
        proxy.lose_an_answer();
        assert_eq!(add_once(&node, "anna", &cents.to_string(), 1).await, Ok(cents));
    }
    assert_eq!(add(&host(&database.journal().await, IN_JOURNAL).await, "anna", 1).await, Ok(4));
}

/// KD-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sides_of_a_partition_write_one_history() {
    sides_write_one_history(&Journal::memory().await.unwrap()).await;
    let Some(database) = Database::postgres() else { return };
    sides_write_one_history(&database.journal().await).await;
}

async fn sides_write_one_history(journal: &Journal) {
    let (cluster, program) = (Cluster::new(), program(Some(journal), IN_JOURNAL));
    let sides = [cluster.add(&program).await, cluster.add(&program).await];
    settle(&sides).await;
    assert_eq!(add_once(&sides[0], "anna", "before", 1).await, Ok(1));
    cluster.partition(&sides[..1]);
    settle(&sides[..1]).await;
    settle(&sides[1..]).await;

    // Each side in turn has an actor whose state is outdated.
    for (cents, side) in (2..6).zip(sides.iter().cycle()) {
        assert_eq!(eventually(async || add(side, "anna", 1).await).await, cents);
    }
    let race = async |side: &Node| {
        let mut totals = Vec::new();
        for id in 0..10 {
            totals.push(add_once(side, "anna", &id.to_string(), 1).await.unwrap());
        }
        totals
    };
    let totals = join_all(sides.iter().map(race)).await;
    assert_eq!(totals, vec![Vec::from_iter(6..16); 2], "both sides have sent the same requests");
}
