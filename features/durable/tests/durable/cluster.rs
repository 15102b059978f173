//! Several nodes with one journal.

use futures::future::join_all;
use mobula_actors::CallError;
use mobula_durable::log::{Log, LogError};
use mobula_durable::{Durable, DurableBuilder, DurableNode, Entity, Journal};
use mobula_node::Node;

use crate::bank::{Account, balance, bank, deposit};
use crate::shop::{Order, shop};
use crate::support::{Database, PATIENCE, eventually, incident, member, start};
use crate::workflows::open_order;

/// Nodes that do not know each other behave like the sides of a partition.
async fn an_old_run_cannot_write(journal: Journal) {
    let old = start(bank(Durable::new(journal.clone()))).await;
    let new = start(bank(Durable::new(journal.clone()))).await;
    assert_eq!((deposit(&old, "anna", 1).await, balance(&new, "anna").await), (Ok(1), Ok(1)));
    assert!(matches!(deposit(&old, "anna", 100).await, Err(CallError::Unknown(_))));
    incident(&journal, "fenced").await;
    let race = async |node: &Node| {
        let mut balances = Vec::new();
        for _ in 0..40 {
            balances.extend(deposit(node, "anna", 1).await);
        }
        balances
    };
    let mut balances =
        [join_all([race(&old), race(&new)]).await.concat(), race(&new).await].concat();
    balances.sort_unstable();
    assert!(
        balances.len() >= 39 && balances.iter().zip(2..).all(|(got, wanted)| *got == wanted),
        "{balances:?}"
    );
}

#[tokio::test]
async fn the_sides_of_a_partition_write_one_history() {
    an_old_run_cannot_write(Journal::memory().await.unwrap()).await;
    let Some(database) = Database::postgres() else { return };
    an_old_run_cannot_write(database.journal().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entities_and_workflows_continue_after_a_join_a_death_and_a_drain() {
    let Some(database) = Database::postgres() else { return };
    let (client, journal) = (member().start().await.unwrap(), database.journal().await);
    let host = async || {
        let durable = shop(bank(Durable::new(database.journal().await)));
        member().join(client.addresses()).durable(durable).start().await.unwrap()
    };
    let keys = Vec::from_iter((0..24).map(|n| n.to_string()));
    let first = host().await;
    join_all(keys.iter().map(|key| open_order(&client, &journal, key))).await;
    join_all(keys.iter().map(async |key| deposit(&client, key, 5).await.unwrap())).await;
    let (second, _third) = (host().await, host().await);
    let intact = async || {
        join_all(keys.iter().map(|key| balance(&client, key)))
            .await
            .iter()
            .all(|cents| *cents == Ok(5))
    };
    eventually(intact).await;
    drop(first);
    eventually(intact).await;
    second.drain(PATIENCE).await;
    second.stop().await;
    eventually(intact).await;
    for order in keys.iter().map(|key| client.workflow::<Order>(key)) {
        order.signal("tip", 1).await.unwrap();
        assert_eq!(order.result().await, Ok(21));
    }
}

#[tokio::test]
async fn a_node_with_another_journal_is_refused() {
    let durable = async || bank(Durable::new(Journal::memory().await.unwrap()));
    let first = start(durable().await).await;
    let refused = member().join(first.addresses()).durable(durable().await).start().await;
    assert!(refused.unwrap_err().to_string().contains("uses another journal"));
}

/// The commits of known runs do not look at the rows of their actors.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_a_group_of_commits_only_those_of_actors_that_were_taken_are_refused() {
    let Some(database) = Database::postgres() else { return };
    let (old, new) = (database.node(bank).await, database.node(bank).await);
    let keys = Vec::from_iter((0..60).map(|key| key.to_string()));
    let deposit_all = async |node, keys: &[String]| {
        Vec::from_iter(
            join_all(keys.iter().map(|key| deposit(node, key, 1)))
                .await
                .into_iter()
                .map(Result::ok),
        )
    };
    for cents in 1..=2 {
        assert_eq!(deposit_all(&old, &keys[..50]).await, [Some(cents); 50]);
    }
    assert_eq!(balance(&new, "0").await, Ok(2));
    assert_eq!(database.journal().await.erase(Account::KIND, "1").await, Ok(true));
    let expected = [&[None; 2][..], &[Some(3); 48], &[Some(1); 10]].concat();
    assert_eq!(deposit_all(&old, &keys).await, expected);
    assert_eq!(database.query("SELECT count(*) FROM mobula_record"), 2 + 3 * 48 + 10);
}

/// Pods that start before they can find each other are in this position.
#[tokio::test]
async fn a_log_whose_records_another_node_has_replaced_is_fenced_and_not_damaged() {
    let Some(database) = Database::postgres() else { return };
    let (first, second) = (database.node(|it| it).await, database.node(|it| it).await);
    let mut earlier = Log::claim(&first.downgrade(), "test.log", "a").await.unwrap();
    earlier.append(&1_u8).await.unwrap();
    let mut later = Log::claim(&second.downgrade(), "test.log", "a").await.unwrap();
    later.replace(&2_u8).await.unwrap();
    assert!(matches!(earlier.records::<u8>().await, Err(LogError::Fenced)));
    assert_eq!(later.records::<u8>().await.unwrap(), [2]);
}
