//! Hosts that differ in the option, and keys that move between hosts.

use futures::future::join_all;
use mobula_actors::CallError;
use mobula_durable::Journal;
use mobula_keyed::KeyedNode;
use mobula_node::testing::Cluster;

use super::purse::{Purse, PurseMethods, add, add_once, contents, note_later, reminders};
use super::{
    DAY, IN_JOURNAL, IN_MEMORY, SHORT, all_sleep, have_switched, host, program, settle, share,
    with_purses,
};
use crate::support::{Database, eventually, member};

const KEYS: u64 = 24;

#[tokio::test]
async fn a_host_with_the_option_and_no_journal_does_not_start() {
    let error = with_purses(member(), None, IN_JOURNAL).start().await.unwrap_err().to_string();
    assert!(error.contains("test.purse") && error.contains("journal"), "{error}");
}

#[tokio::test]
async fn without_the_option_a_kind_leaves_the_journal_of_its_node_alone() {
    let database = Database::sqlite();
    let node = host(&database.journal().await, IN_MEMORY).await;
    assert_eq!(add_once(&node, "anna", "first", 1).await, Ok(1));
    assert!(!share(&node).is_in_journal);
    node.stop().await;
    assert_eq!(database.query("SELECT count(*) FROM mobula_actor"), 0);
    assert_eq!(add(&host(&database.journal().await, IN_MEMORY).await, "anna", 5).await, Ok(5));
}

/// KW-2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kind_switches_when_its_last_host_without_the_option_leaves_and_keeps_its_sleeping_keys()
{
    let (cluster, journal) = (Cluster::new(), Journal::memory().await.unwrap());
    let old = cluster.add(&program(Some(&journal), IN_MEMORY.idle(SHORT))).await;
    for key in 0..KEYS {
        add_once(&old, key, "first", key).await.unwrap();
        note_later(&old, &key.to_string(), "tomorrow", DAY).await;
    }
    all_sleep(&old).await;
    let program = program(Some(&journal), IN_JOURNAL);
    let new = cluster.add(&program).await;
    settle(&cluster.nodes()).await;
    assert!(!share(&old).is_in_journal && !share(&new).is_in_journal);
    // A rollback is still possible.
    host(&journal, IN_MEMORY).await.stop().await;

    cluster.drain(&old).await;
    have_switched(&cluster.nodes()).await;
    cluster.kill(&new);
    let node = cluster.add(&program).await;
    for key in 0..KEYS {
        assert_eq!(reminders(&node, &key.to_string()).await, ["tomorrow"]);
        assert_eq!(add(&node, key, 100).await, Ok(key + 100));
        assert_eq!(add_once(&node, key, "first", key).await, Ok(key));
    }
}

#[tokio::test]
async fn a_host_without_the_option_does_not_start_on_a_journal_that_has_its_kind() {
    let database = Database::sqlite();
    let node = host(&database.journal().await, IN_JOURNAL).await;
    add(&node, "anna", 1).await.unwrap();
    node.stop().await;
    let rollback = with_purses(member(), Some(&database.journal().await), IN_MEMORY);
    let error = rollback.start().await.unwrap_err().to_string();
    assert!(error.contains("test.purse") && error.contains("journal"), "{error}");
}

/// KW-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_without_the_option_that_meets_switched_hosts_serves_no_key() {
    let (cluster, journal) = (Cluster::new(), Journal::memory().await.unwrap());
    let switched = cluster.add(&program(Some(&journal), IN_JOURNAL)).await;
    for key in 0..KEYS {
        add(&switched, key, 1).await.unwrap();
    }
    let stranger = cluster.add(&program(None, IN_MEMORY)).await;
    eventually(async || !stranger.is_ready()).await;
    for node in [&switched, &stranger] {
        for answer in join_all((0..KEYS).map(|key| add(node, key, 0))).await {
            let names_the_journal = |why: &dyn ToString| why.to_string().contains("journal");
            let is_refused =
                matches!(&answer, Err(CallError::Rejected(why)) if names_the_journal(why));
            assert!(answer == Ok(1) || is_refused, "{answer:?}");
        }
    }
    assert!(switched.is_ready() && !stranger.is_ready());

    cluster.drain(&stranger).await;
    for key in 0..KEYS {
        assert_eq!(add(&switched, key, 1).await, Ok(2));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_keep_their_order_through_the_switch_a_join_and_a_drain() {
    let (cluster, journal) = (Cluster::new(), Journal::memory().await.unwrap());
    let old = cluster.add(&program(None, IN_MEMORY)).await;
    let client = cluster.member().join(old.addresses()).start().await.unwrap();
    let program = program(Some(&journal), IN_JOURNAL);
    let is_over = std::cell::Cell::new(false);
    let changes = async {
        let first = cluster.replace(&old, &program).await;
        have_switched(&cluster.nodes()).await;
        cluster.replace(&first, &program).await;
        is_over.set(true);
    };
    let write = async |key: u64| {
        let (purse, mut sent) = (client.keyed::<Purse>(key.to_string()), Vec::new());
        while !is_over.get() {
            sent.push(sent.len().to_string());
            purse.note(sent.last().unwrap().clone()).send().await.unwrap();
            // Every tenth message is a call, so that the keys keep up.
            if sent.len() % 10 == 0 {
                add(&client, key, 1).await.unwrap();
            }
            tokio::time::sleep(SHORT / 20).await;
        }
        let found = contents(&client, key).await;
        assert_eq!((found.cents as usize, &found.notes), (sent.len() / 10, &sent));
    };
    tokio::join!(changes, join_all((0..6).map(write)));
}
