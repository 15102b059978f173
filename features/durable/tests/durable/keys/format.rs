//! The stored format of keys, their reminders, their subscriptions and their answers.

use std::path::Path;
use std::time::Duration;

use mobula_durable::Journal;
use mobula_keyed::{CallOnce, KeyedNode, list};
use mobula_node::Node;

use super::purse::{Purse, PurseMethods, add, add_once, inspect, note_later, reminders};
use super::{IN_JOURNAL, IN_MEMORY, SHORT, all_sleep, host, with_purses};
use crate::journals::restored;
use crate::support::{Database, eventually, member};

/// What a fixture has must not expire.
const CENTURY: Duration = Duration::from_hours(100 * 365 * 24);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_of_the_first_format_continue() {
    verify(&restored("keys-1.sqlite").journal().await).await;
}

/// With `MOBULA_NEW_FIXTURE=keys-N`, this also writes the fixture of a new format.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_continue_from_a_backup() {
    let (original, backup) = (Database::sqlite(), Database::sqlite());
    let journal = original.journal().await;
    fill(&journal).await;
    journal.backup(&backup.location).await.unwrap();
    if let Ok(name) = std::env::var("MOBULA_NEW_FIXTURE") {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
        journal.backup(folder.join(format!("{name}.sqlite"))).await.unwrap();
    }
    verify(&backup.journal().await).await;
}

async fn close(node: &Node) -> u64 {
    node.keyed::<Purse>("closed").close().call_once("close").await.unwrap()
}

async fn fill(journal: &Journal) {
    let node = host(journal, IN_JOURNAL.idle(SHORT).keep_answers(CENTURY)).await;
    for key in ["anna", "closed", "listener"] {
        add_once(&node, key, "first", 7).await.unwrap();
    }
    close(&node).await;
    note_later(&node, "anna", "much later", CENTURY).await;
    note_later(&node, "ben", "soon", Duration::from_secs(1)).await;
    all_sleep(&node).await;
    node.stop().await;
}

async fn verify(journal: &Journal) {
    assert!(with_purses(member(), Some(journal), IN_MEMORY).start().await.is_err());
    let node = host(journal, IN_JOURNAL).await;
    eventually(async || inspect(&node, "ben").await.unwrap().notes == ["soon"]).await;
    eventually(async || {
        node.topic::<String>("news").unwrap().publish("news".into()).await.unwrap();
        !inspect(&node, "listener").await.unwrap().notes.is_empty()
    })
    .await;
    assert_eq!(list::<Purse>(&node).await.unwrap(), ["anna", "ben", "listener"]);
    assert_eq!(reminders(&node, "anna").await, ["much later"]);
    assert_eq!((add_once(&node, "anna", "first", 7).await, close(&node).await), (Ok(7), 7));
    assert_eq!((add(&node, "anna", 1).await, add(&node, "closed", 1).await), (Ok(8), Ok(1)));
}
