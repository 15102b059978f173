//! A database that is down, slow, read-only or outdated, and a clock that goes back.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use mobula_durable::{Durable, DurableBuilder, DurableNode, Journal};
use mobula_node::Node;

use crate::bank::{Account, AccountMsg, balance, bank, deposit};
use crate::proxy::Proxy;
use crate::support::{Database, eventually, incident, member, server, start, status};

async fn reports(node: &Node, text: &str) {
    eventually(async || status(node).await.problem.is_some_and(|problem| problem.contains(text)))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_wait_for_a_database_that_is_down_and_a_stale_replica_is_noticed_without_a_write() {
    let Some(server) = server() else { return };
    let journal = Journal::open(server.database()).await.unwrap();
    let node = start(bank(Durable::new(journal.clone()))).await;
    deposit(&node, "anna", 1).await.unwrap();
    server.run("pg_ctl stop -m fast && cp -a data replica", &[]);
    let restart = async {
        reports(&node, "PostgreSQL").await;
        server.start();
    };
    assert_eq!(tokio::join!(deposit(&node, "anna", 10), restart).0, Ok(11));
    assert!(journal.overview(0).await.unwrap().incidents.is_empty());

    server.run("pg_ctl stop -m fast && rm -r data && mv replica data", &[]);
    server.start();
    eventually(async || balance(&node, "anna").await == Ok(1)).await;
    incident(&journal, "lost commits").await;
}

#[tokio::test]
async fn a_commit_never_follows_one_that_was_lost() {
    for database in [Database::sqlite()].into_iter().chain(Database::postgres()) {
        let node = database.node(bank).await;
        for cents in [1, 10] {
            deposit(&node, "anna", cents).await.unwrap();
        }
        database.query("DELETE FROM mobula_record WHERE sequence = 2 RETURNING 1");
        assert!(deposit(&node, "anna", 100).await.is_err());
        assert_eq!(balance(&node, "anna").await, Ok(1));
        incident(&database.journal().await, "lost commits").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_only_database_is_refused_at_the_start_and_waited_for_later() {
    let Some(database) = Database::postgres() else { return };
    let node = database.node(bank).await;
    let set_read_only = |value| {
        database.query(&format!(
            "SET TRANSACTION READ WRITE;
             ALTER DATABASE {} SET default_transaction_read_only = {value}; COMMIT;
             SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity
             WHERE datname = current_database() AND pid <> pg_backend_pid()",
            database.name_and_socket().0
        ))
    };
    set_read_only("on");
    let refusal = Journal::open(&database.location).await.unwrap_err().to_string();
    assert!(refusal.contains("does not allow writes"), "{refusal}");
    let repair = async {
        reports(&node, "does not allow writes").await;
        set_read_only("off");
    };
    assert_eq!(tokio::join!(deposit(&node, "anna", 1), repair).0, Ok(1));
}

#[tokio::test]
async fn a_slow_database_is_reported_and_delays_the_reply() {
    let Some(database) = Database::postgres() else { return };
    let proxy = Proxy::to(&database).await;
    let node = start(bank(Durable::new(Journal::open(&proxy.location).await.unwrap()))).await;
    proxy.cut();
    let heal = async {
        eventually(async || {
            status(&node).await.warning.is_some_and(|text| text.starts_with("slow"))
        })
        .await;
        proxy.heal();
    };
    assert_eq!(tokio::join!(deposit(&node, "anna", 1), heal).0, Ok(1));
}

#[tokio::test]
async fn a_commit_whose_answer_is_lost_takes_effect_once() {
    let Some(database) = Database::postgres() else { return };
    let proxy = Proxy::to(&database).await;
    let node = start(bank(Durable::new(Journal::open(&proxy.location).await.unwrap()))).await;
    deposit(&node, "anna", 5).await.unwrap();
    proxy.lose_an_answer();
    node.entity::<Account>("anna").send(AccountMsg::Credit(1)).await.unwrap();
    assert_eq!(balance(&node, "anna").await, Ok(6));
    assert_eq!(database.query("SELECT count(*) FROM mobula_message"), 1);
}

#[tokio::test]
async fn an_old_backup_is_refused_until_it_is_accepted() {
    let (database, backup) = (Database::sqlite(), Database::sqlite());
    let node = database.node(bank).await;
    deposit(&node, "anna", 1).await.unwrap();
    database.journal().await.backup(&backup.location).await.unwrap();
    deposit(&node, "anna", 10).await.unwrap();
    node.stop().await;
    let restored = async || {
        let durable = bank(Durable::new(backup.journal().await));
        let witness = format!("{}.witness", database.location);
        member().durable(durable.witness_file(witness)).start().await
    };
    let refusal = restored().await.unwrap_err().to_string();
    assert!(refusal.contains("older than") && refusal.contains("journal accept"), "{refusal}");
    backup.journal().await.accept().await.unwrap();
    assert_eq!(balance(&restored().await.unwrap(), "anna").await, Ok(1));
}

#[tokio::test]
async fn a_node_without_a_witness_file_does_not_hide_a_restore_from_the_others() {
    let (journal, folder) = (Journal::memory().await.unwrap(), tempfile::tempdir().unwrap());
    let file = folder.path().join("witness");
    let durable = || bank(Durable::new(journal.clone()));
    start(durable().witness_file(&file)).await.stop().await;
    // The node has seen a later journal than this one.
    let text = std::fs::read_to_string(&file).unwrap();
    let (id, time) = text.trim().rsplit_once(' ').unwrap();
    let seen = time.parse::<u64>().unwrap() + 100;
    std::fs::write(&file, format!("{id} {seen}")).unwrap();
    eventually(async || SystemTime::now() > SystemTime::UNIX_EPOCH + Duration::from_millis(seen))
        .await;
    start(durable()).await.stop().await;
    let refusal = member().durable(durable().witness_file(&file)).start().await.unwrap_err();
    assert!(refusal.to_string().contains("older than"), "{refusal}");
}

#[tokio::test]
async fn a_clock_that_is_set_back_is_reported_and_delays_only_timers() {
    static MINUTES: AtomicU64 = AtomicU64::new(60);
    let clock = || SystemTime::now() + Duration::from_mins(MINUTES.load(Ordering::SeqCst));
    let journal = Journal::memory().await.unwrap();
    let host = async || start(bank(Durable::new(journal.clone())).clock(clock)).await;
    let old = host().await;
    let timer = AccountMsg::Schedule("rent".into(), Duration::from_mins(30), 100);
    old.entity::<Account>("anna").send(timer).await.unwrap();
    assert_eq!(deposit(&old, "anna", 1).await, Ok(1));
    MINUTES.store(0, Ordering::SeqCst);
    incident(&journal, "clock set back").await;
    let new = host().await;
    assert_eq!(deposit(&new, "anna", 1).await, Ok(2));
    assert!(
        deposit(&old, "anna", 10).await.is_err(),
        "the run with the later time is the older one"
    );
    old.stop().await;
    MINUTES.store(90, Ordering::SeqCst);
    eventually(async || balance(&new, "anna").await == Ok(102)).await;
}

#[tokio::test]
async fn a_transaction_that_fails_halfway_is_repeated_as_a_whole() {
    let database = Database::sqlite();
    let node = database.node(bank).await;
    let connection = rusqlite::Connection::open(&database.location).unwrap();
    connection.execute_batch("CREATE TRIGGER fault BEFORE INSERT ON mobula_message BEGIN SELECT RAISE(FAIL, 'disk full'); END").unwrap();
    let repair = async {
        reports(&node, "disk full").await;
        assert_eq!(database.query("SELECT count(*) FROM mobula_record"), 0);
        connection.execute_batch("DROP TRIGGER fault").unwrap();
    };
    assert_eq!(tokio::join!(crate::bank::pay(&node, "anna", "ben", 3), repair).0, Ok(-3));
    eventually(async || balance(&node, "ben").await == Ok(3)).await;
}
