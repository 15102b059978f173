//! What a key in the journal keeps, and the ways in which it is seen and deleted.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::{CallError, Context, Fault, Why};
use mobula_durable::Journal;
use mobula_keyed::{CallOnce, KeyedBuilder, KeyedNode, delete, list};
use mobula_node::Node;
use mobula_node::keys::shard_of;
use mobula_node::testing::{Cluster, Program};
use mobula_node::topics::Topic;

use super::purse::{Purse, PurseMethods, add, add_once, contents, inspect, note_later, reminders};
use super::{
    DAY, IN_JOURNAL, IN_MEMORY, KIND, SHORT, all_sleep, host, program, share, with_purses,
};
use crate::support::{Database, PATIENCE, eventually};

on_both_databases!(
    a_full_stop_keeps_keys_and_reminders_and_starts_the_keys_that_were_awake,
    a_key_that_sleeps_is_woken_by_its_topic_also_after_a_full_stop,
    keys_that_sleep_leave_memory_and_are_listed_and_inspected_without_waking,
    an_expiry_that_is_added_later_deletes_the_keys_that_sleep_and_have_no_reminder,
    a_deleted_key_and_its_reminders_stay_deleted,
    an_actor_that_stops_while_it_starts_refuses_a_new_key_and_deletes_an_old_one,
    a_running_key_that_is_erased_starts_anew_without_its_reminders_and_answers,
    earlier_checkpoints_do_not_pile_up,
);

fn rows(database: &Database, table: &str) -> i64 {
    database.query(&format!("SELECT count(*) FROM {table}"))
}

async fn listed(node: &Node) -> Vec<String> {
    list::<Purse>(node).await.unwrap()
}

async fn a_full_stop_keeps_keys_and_reminders_and_starts_the_keys_that_were_awake(
    database: &Database,
) {
    let (cluster, journal) = (Cluster::new(), database.journal().await);
    let node = cluster.add(&program(Some(&journal), IN_JOURNAL.idle(SHORT))).await;
    add(&node, "sleeping", 1).await.unwrap();
    note_later(&node, "sleeping", "tomorrow", DAY).await;
    all_sleep(&node).await;
    cluster.drain(&node).await;

    let program = program(Some(&journal), IN_JOURNAL);
    let node = cluster.add(&program).await;
    add(&node, "awake", 2).await.unwrap();
    note_later(&node, "reminded", "soon", Duration::from_secs(1)).await;
    cluster.kill(&node);

    let node = cluster.add(&program).await;
    eventually(async || inspect(&node, "reminded").await.unwrap().notes == ["soon"]).await;
    eventually(async || share(&node).running == 2).await;
    assert_eq!(reminders(&node, "sleeping").await, ["tomorrow"]);
    assert_eq!((add(&node, "sleeping", 10).await, add(&node, "awake", 10).await), (Ok(11), Ok(12)));
}

/// KS-1.
async fn a_key_that_sleeps_is_woken_by_its_topic_also_after_a_full_stop(database: &Database) {
    let cluster = Cluster::new();
    let program = program(Some(&database.journal().await), IN_JOURNAL.idle(SHORT));
    // A new node has to start the key before it has its subscription, so the first messages can miss it.
    let hears = async |node: &Node, text: &str| {
        eventually(async || {
            node.topic::<String>("news").unwrap().publish(text.into()).await.unwrap();
            inspect(node, "listener").await.unwrap().notes.contains(&text.into())
        })
        .await;
        all_sleep(node).await;
    };
    let node = cluster.add(&program).await;
    add(&node, "listener", 1).await.unwrap();
    all_sleep(&node).await;
    hears(&node, "before").await;
    cluster.kill(&node);

    let node = cluster.add(&program).await;
    hears(&node, "after").await;
    hears(&node, "after another sleep").await;
    assert_eq!(listed(&node).await, ["listener"]);
}

/// Passes the news on to a purse. It has no state.
struct Messenger;

#[mobula_macros::actor(kind = "test.messenger")]
impl Messenger {
    fn new(_key: String) -> Self {
        Self
    }

    #[on_start]
    async fn subscribe(&mut self, ctx: &mut Context<Self>) -> Result<(), Fault> {
        Ok(Topic::of(ctx, "news")?.subscribe_with(ctx, MessengerMsg::OnNews).await?)
    }

    #[subscriber]
    async fn on_news(&mut self, ctx: &mut Context<Self>, text: String) -> Result<(), Fault> {
        Ok(Node::of(ctx)?.keyed::<Purse>("anna").note(text).send().await?)
    }

    pub fn wake(&self) {}
}

/// KS-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_without_a_state_keeps_its_subscription_through_a_full_stop() {
    let (cluster, journal) = (Cluster::new(), Journal::memory().await.unwrap());
    let program = Program::new(move |node| {
        let node = node.host_keyed_with::<Messenger>(IN_JOURNAL.idle(SHORT));
        with_purses(node, Some(&journal), IN_MEMORY)
    });
    let node = cluster.add(&program).await;
    node.keyed::<Messenger>("hermes").wake().timeout(PATIENCE).await.unwrap();
    eventually(async || node.keyed_status::<Messenger>().unwrap().running == 0).await;
    cluster.kill(&node);

    let node = cluster.add(&program).await;
    eventually(async || {
        node.topic::<String>("news").unwrap().publish("news".into()).await.unwrap();
        !contents(&node, "anna").await.notes.is_empty()
    })
    .await;
}

/// KD-3.
async fn keys_that_sleep_leave_memory_and_are_listed_and_inspected_without_waking(
    database: &Database,
) {
    let journal = database.journal().await;
    let node = host(&journal, IN_JOURNAL.idle(SHORT)).await;
    // One shard has more keys than a page.
    let crowd = (0..).map(|number: u32| number.to_string()).filter(|key| shard_of(key) == 7);
    let mut keys = Vec::from_iter(crowd.take(1_100).chain(["anna", "Ben", "ä"].map(String::from)));
    assert!(
        join_all(keys.iter().map(|key| add(&node, key, 5))).await.iter().all(|it| *it == Ok(5))
    );
    note_later(&node, "anna", "tomorrow", DAY).await;
    // Only the checkpoint with which it goes to sleep has this change.
    node.keyed::<Purse>("anna").add_quickly(1).timeout(PATIENCE).await.unwrap();
    all_sleep(&node).await;
    eventually(async || share(&node).keys + share(&node).copies == 0).await;
    node.stop().await;

    // A key that woke would now stay awake.
    let node = host(&journal, IN_JOURNAL).await;
    keys.sort();
    assert_eq!(listed(&node).await, keys);
    assert_eq!(inspect(&node, "anna").await.unwrap().cents, 6);
    assert_eq!(inspect(&node, "nobody").await, None);
    assert_eq!(reminders(&node, "anna").await, ["tomorrow"]);
    assert_eq!((share(&node).running, listed(&node).await), (0, keys));
}

async fn an_expiry_that_is_added_later_deletes_the_keys_that_sleep_and_have_no_reminder(
    database: &Database,
) {
    let (journal, options) = (database.journal().await, IN_JOURNAL.idle(SHORT));
    let node = host(&journal, options).await;
    for key in ["anna", "ben"] {
        add(&node, key, 1).await.unwrap();
    }
    note_later(&node, "ben", "tomorrow", DAY).await;
    all_sleep(&node).await;
    node.stop().await;

    let node = host(&journal, options.expire_after(SHORT)).await;
    add(&node, "cleo", 1).await.unwrap();
    eventually(async || listed(&node).await == ["ben"]).await;
    eventually(async || rows(database, "mobula_actor WHERE name IN ('anna', 'cleo')") == 0).await;
    assert_eq!((add(&node, "anna", 1).await, add(&node, "ben", 1).await), (Ok(1), Ok(2)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_has_not_slept_does_not_expire_in_a_full_stop() {
    let (cluster, journal) = (Cluster::new(), Journal::memory().await.unwrap());
    let program = program(Some(&journal), IN_JOURNAL.expire_after(Duration::ZERO));
    let node = cluster.add(&program).await;
    add(&node, "anna", 1).await.unwrap();
    cluster.kill(&node);
    let node = cluster.add(&program).await;
    eventually(async || share(&node).running == 1).await;
    assert_eq!(add(&node, "anna", 1).await, Ok(2));
}

async fn a_deleted_key_and_its_reminders_stay_deleted(database: &Database) {
    let (cluster, keys) = (Cluster::new(), ["sleeping", "awake", "closed"]);
    let journal = database.journal().await;
    let node = cluster.add(&program(Some(&journal), IN_JOURNAL.idle(SHORT))).await;
    for key in keys {
        add(&node, key, 1).await.unwrap();
        note_later(&node, key, "tomorrow", DAY).await;
    }
    all_sleep(&node).await;
    cluster.drain(&node).await;

    let program = program(Some(&journal), IN_JOURNAL);
    let node = cluster.add(&program).await;
    add(&node, "awake", 1).await.unwrap();
    for (key, had_state) in
        [("sleeping", true), ("sleeping", false), ("awake", true), ("nobody", false)]
    {
        assert_eq!(delete::<Purse>(&node, key).await, Ok(had_state), "{key}");
    }
    assert_eq!(node.keyed::<Purse>("closed").close().timeout(PATIENCE).await, Ok(1));
    cluster.kill(&node);

    let node = cluster.add(&program).await;
    assert_eq!(listed(&node).await, [""; 0]);
    for key in keys {
        assert_eq!((reminders(&node, key).await.len(), add(&node, key, 5).await), (0, Ok(5)));
    }
}

async fn an_actor_that_stops_while_it_starts_refuses_a_new_key_and_deletes_an_old_one(
    database: &Database,
) {
    let node = host(&database.journal().await, IN_JOURNAL.idle(SHORT)).await;
    let why = Why::Denied("the actor has refused its key".into());
    assert_eq!(add(&node, "unknown", 1).await, Err(CallError::Rejected(why)));
    eventually(async || rows(database, "mobula_actor WHERE name = 'unknown'") == 0).await;

    add(&node, "anna", 1).await.unwrap();
    node.keyed::<Purse>("anna").cancel().timeout(PATIENCE).await.unwrap();
    all_sleep(&node).await;
    assert_eq!(add(&node, "anna", 5).await, Ok(5));
}

async fn a_running_key_that_is_erased_starts_anew_without_its_reminders_and_answers(
    database: &Database,
) {
    let node = host(&database.journal().await, IN_JOURNAL).await;
    assert_eq!(add_once(&node, "anna", "first", 5).await, Ok(5));
    note_later(&node, "anna", "tomorrow", DAY).await;
    assert_eq!(database.journal().await.erase(KIND, "anna").await, Ok(true));
    assert_eq!(["mobula_record", "mobula_answer"].map(|table| rows(database, table)), [0, 0]);

    assert_eq!(add_once(&node, "anna", "second", 1).await, Ok(1));
    assert_eq!(add_once(&node, "anna", "first", 5).await, Ok(6));
    assert_eq!(reminders(&node, "anna").await, [""; 0]);
}

async fn earlier_checkpoints_do_not_pile_up(database: &Database) {
    let node = host(&database.journal().await, IN_JOURNAL).await;
    for cents in 1..=200 {
        assert_eq!(add(&node, "anna", 1).await, Ok(cents));
    }
    assert!(rows(database, "mobula_record") < 100);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_continues_and_encryption_hides_states_reminders_and_answers() {
    let key = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/sample-key.txt");
    for (options, is_plain) in
        [(Journal::options(), true), (Journal::options().key_file(key), false)]
    {
        let (original, backup) = (Database::sqlite(), Database::sqlite());
        let journal = options.open(&original.location).await.unwrap();
        let node = host(&journal, IN_JOURNAL).await;
        node.keyed::<Purse>("anna").note("in the state".into()).send().await.unwrap();
        note_later(&node, "anna", "in a reminder", DAY).await;
        let receipt = async |node: &Node| {
            let anna = node.keyed::<Purse>("anna");
            anna.add_with_receipt(7, 12).call_once("first").await.unwrap()
        };
        let answer = receipt(&node).await;
        journal.backup(&backup.location).await.unwrap();
        let bytes = std::fs::read(&backup.location).unwrap();
        for text in ["in the state", "in a reminder", &answer] {
            let is_readable = bytes.windows(text.len()).any(|it| it == text.as_bytes());
            assert_eq!(is_readable, is_plain, "{text}");
        }

        let node = host(&options.open(&backup.location).await.unwrap(), IN_JOURNAL).await;
        assert_eq!((receipt(&node).await, contents(&node, "anna").await.cents), (answer, 7));
        assert_eq!(reminders(&node, "anna").await, ["in a reminder"]);
    }
}
