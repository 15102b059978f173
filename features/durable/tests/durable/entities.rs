//! Entities, feeds and sinks on one node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use mobula_actors::{CallError, Fault, Why};
use mobula_durable::{DurableNode, Effect, Entity, Feed, FeedError, Status};
use tokio::sync::Semaphore;

use crate::bank::{Account, AccountMsg, balance, bank, deposit, pay};
use crate::support::{Database, eventually, listed, status};

on_both_databases!(
    answered_changes_survive_and_a_failed_handler_leaves_nothing,
    snapshots_replace_old_records_and_a_damaged_one_is_skipped,
    a_damaged_record_stops_only_its_entity,
    a_slow_sink_slows_down_the_feed,
    a_timer_outlives_its_node_and_replaces_its_namesake,
    a_message_that_keeps_failing_is_set_aside_until_it_is_retried,
    a_feed_has_each_effect_once_and_a_sink_retries_with_the_same_key,
);

/// DE-1, DE-2.
async fn answered_changes_survive_and_a_failed_handler_leaves_nothing(database: &Database) {
    let node = database.node(bank).await;
    try_join_all((0..300).map(|_| deposit(&node, "Änna'; --", 1))).await.unwrap();
    assert!(node.entity::<Account>("Änna'; --").call(AccountMsg::Panic).await.is_err());
    assert_eq!(pay(&node, "Änna'; --", "ben", 100).await, Ok(200));
    drop(node);
    let node = database.node(bank).await;
    assert_eq!(balance(&node, "Änna'; --").await, Ok(200));
    eventually(async || balance(&node, "ben").await == Ok(100)).await;
}

async fn snapshots_replace_old_records_and_a_damaged_one_is_skipped(database: &Database) {
    let node = database.node(bank).await;
    for _ in 0..7 {
        deposit(&node, "anna", 500).await.unwrap();
    }
    node.stop().await;
    assert_eq!(database.query("SELECT count(*) FROM mobula_snapshot"), 2);
    assert_eq!(database.query("SELECT min(sequence) FROM mobula_record"), 4);
    database.query(
        "UPDATE mobula_snapshot SET body = substr(body, 1, 9) WHERE sequence = 6 RETURNING 1",
    );
    let node = database.node(bank).await;
    assert_eq!(balance(&node, "anna").await, Ok(3_500));
    node.erase::<Account>("anna").await.unwrap();
    assert_eq!(balance(&node, "anna").await, Ok(0));
    assert_eq!(
        database
            .query("SELECT count(*) + (SELECT count(*) FROM mobula_record) FROM mobula_snapshot"),
        0
    );
}

async fn a_damaged_record_stops_only_its_entity(database: &Database) {
    let node = database.node(bank).await;
    for key in ["anna", "anna", "anna", "ben"] {
        deposit(&node, key, 1).await.unwrap();
    }
    node.stop().await;
    database
        .query("UPDATE mobula_record SET body = substr(body, 1, 9) WHERE sequence = 2 RETURNING 1");
    let node = database.quick_node(bank).await;
    assert!(matches!(balance(&node, "anna").await, Err(CallError::Rejected(Why::Denied(_)))));
    assert_eq!(balance(&node, "ben").await, Ok(1));
    let stuck = listed(&database.journal().await, Status::Stuck).await;
    assert_eq!(stuck.reason, "record 2 cannot be read: its checksum is wrong");
    node.erase::<Account>("anna").await.unwrap();
    assert_eq!(balance(&node, "anna").await, Ok(0));
    // DE-5: an operator erases an entity that is in memory, and that is only read.
    assert!(database.journal().await.erase(Account::KIND, "ben").await.unwrap());
    eventually(async || balance(&node, "ben").await == Ok(0)).await;
}

async fn a_timer_outlives_its_node_and_replaces_its_namesake(database: &Database) {
    let (node, week) = (database.node(bank).await, Duration::from_hours(7 * 24));
    for (name, delay, cents) in
        [("rent", week, 100), ("rent", week, 10), ("soon", Duration::from_millis(50), 1)]
    {
        node.entity::<Account>("anna")
            .send(AccountMsg::Schedule(name.into(), delay, cents))
            .await
            .unwrap();
    }
    eventually(async || balance(&node, "anna").await == Ok(1)).await;
    drop(node);
    // The week passes.
    database.query("UPDATE mobula_message SET due_at = 1 WHERE timer = 'rent' RETURNING 1");
    let node = database.node(bank).await;
    eventually(async || {
        database.query("SELECT count(*) FROM mobula_message WHERE name = 'anna'") == 0
    })
    .await;
    assert_eq!(balance(&node, "anna").await, Ok(11));
}

async fn a_message_that_keeps_failing_is_set_aside_until_it_is_retried(database: &Database) {
    let (node, journal) = (database.node(bank).await, database.journal().await);
    pay(&node, "anna", "ben", -5).await.unwrap();
    assert_eq!(listed(&journal, Status::Stuck).await.reason, "messages set aside (1): overdrawn");
    assert_eq!(deposit(&node, "ben", 7).await, Ok(7));
    node.stop().await;
    journal.retry(Account::KIND, "ben").await.unwrap();
    let node = database.node(bank).await;
    eventually(async || balance(&node, "ben").await == Ok(2)).await;
}

/// DE-4.
async fn a_feed_has_each_effect_once_and_a_sink_retries_with_the_same_key(database: &Database) {
    let items = |cents: [i64; 3]| {
        (0..).zip(cents).map(|(offset, cents)| (offset, "anna".into(), AccountMsg::Credit(cents)))
    };
    let (node, journal) = (database.node(bank).await, database.journal().await);
    let mut feed = Feed::<Account>::open(&node, &journal, "credits").await.unwrap();
    assert!(matches!(feed.send(items([1, 2, -9])).await, Err(FeedError::Item { offset: 2, .. })));
    drop(node);

    let ((sender, mut receipts), is_up) =
        (tokio::sync::mpsc::unbounded_channel(), AtomicBool::new(false));
    let deliver = move |receipt: Effect<i64>| {
        sender.send((receipt.value, receipt.key)).unwrap();
        std::future::ready(if is_up.swap(true, Ordering::SeqCst) {
            Ok(())
        } else {
            Err(Fault::new("down"))
        })
    };
    let node = database.node(|durable| bank(durable).sink("receipts", deliver)).await;
    let mut feed = Feed::<Account>::open(&node, &journal, "credits").await.unwrap();
    assert_eq!(feed.position(), 0);
    feed.send(items([1, 2, 4])).await.unwrap();
    assert_eq!(balance(&node, "anna").await, Ok(7));
    assert_eq!(Feed::<Account>::open(&node, &journal, "credits").await.unwrap().position(), 3);
    eventually(async || journal.overview(1).await.unwrap().backlog.is_empty()).await;
    let (cents, keys): (Vec<_>, Vec<_>) = std::iter::from_fn(|| receipts.try_recv().ok()).unzip();
    assert_eq!(cents, [1, 1, 2, 4]);
    assert!(keys[0] == keys[1] && keys[1] != keys[2]);
}

async fn a_slow_sink_slows_down_the_feed(database: &Database) {
    let gate = Arc::new(Semaphore::new(0));
    let closed = gate.clone();
    let deliver = move |_: Effect<i64>| {
        let opened = closed.clone().acquire_owned();
        async { Ok(opened.await.map(drop)?) }
    };
    let node =
        database.node(|durable| bank(durable).sink("receipts", deliver).sink_backlog(3)).await;
    let mut feed =
        Feed::<Account>::open(&node, &database.journal().await, "credits").await.unwrap();
    let item = |offset| [(offset, "anna".into(), AccountMsg::Credit(1))];
    for offset in 0..3 {
        feed.send(item(offset)).await.unwrap();
    }
    let before = status(&node).await;
    let open = async {
        eventually(async || status(&node).await.requests > before.requests + 6).await;
        assert_eq!(status(&node).await.commits, before.commits);
        gate.add_permits(1);
    };
    tokio::join!(feed.send(item(3)), open).0.unwrap();
    assert_eq!(balance(&node, "anna").await, Ok(4));
}
