//! `mobula check`, with the tests here as the new programs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use mobula::durable::Journal;
use mobula::prelude::*;
use mobula::testing::{Cluster, PATIENCE, eventually};

use crate::first::{self, CartMethods};
use crate::{durable, in_journal, mobula, outcome, switched, with_aliases, without_aliases};

/// Name the version that a test is when `mobula check` runs it, and its journal.
const VERSION: &str = "TEST_VERSION";
const JOURNAL: &str = "TEST_JOURNAL";

struct Till;

#[mobula::actor(kind = "test.till")]
impl Till {
    fn new(_name: String) -> Self {
        Self
    }

    pub fn open(&self) {}
}

/// Returns whether `mobula check` has run this test, which is then over.
async fn is_the_new_program() -> bool {
    let Ok(version) = std::env::var(VERSION) else { return false };
    let node = Node::builder().host::<Till>();
    let mut node = match &*version {
        "in memory" => node.host_keyed::<first::Cart>(),
        "only the till" => node,
        "first" => node.host_keyed_with::<first::Cart>(in_journal()),
        "with aliases" => node.host_keyed_with::<with_aliases::Cart>(in_journal()),
        _ => node.host_keyed_with::<without_aliases::Cart>(in_journal()),
    };
    if let Some(file) = std::env::var_os(JOURNAL).map(PathBuf::from) {
        node = node.durable(durable(&file).await);
    }
    node.start().await.is_ok()
}

/// Returns the exit code and the output of the check of a version.
async fn check(
    cluster: &Cluster,
    node: &Node,
    version: &str,
    journal: Option<&Path>,
) -> (i32, String) {
    let (folder, identity) = (tempfile::tempdir().unwrap(), Identity::generate());
    let (key, certificate) = (folder.path().join("key"), folder.path().join("certificate"));
    identity.save(&key).unwrap();
    std::fs::write(&certificate, cluster.key().admit(identity.peer_key(), PATIENCE).to_text())
        .unwrap();
    let (test, mut command) = (test_support::this_test(), mobula());
    command.args(["check", "--address", &node.addresses()[0]]);
    command.env(VERSION, version).envs(journal.map(|file| (JOURNAL, file)));
    command.arg("--key").arg(key).arg("--certificate").arg(certificate);
    outcome(command.arg("--").arg(test.get_program()).args(test.get_args())).await
}

async fn host<A: mobula::actors::Kind<Args = String>>(cluster: &Cluster, file: &Path) -> Node {
    let options = in_journal().idle(Duration::from_millis(100));
    let node = cluster.member().durable(durable(file).await).host_keyed_with::<A>(options);
    let node = node.host::<Till>().start().await.unwrap();
    switched::<A>(&node).await;
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_option_can_be_added_but_not_taken_back() {
    if is_the_new_program().await {
        return;
    }
    let (cluster, folder) = (Cluster::new(), tempfile::tempdir().unwrap());
    let file = folder.path().join("journal.db");
    let node = cluster.member().host_keyed::<first::Cart>().start().await.unwrap();
    assert_eq!(check(&cluster, &node, "first", Some(&file)).await, (0, String::new()));
    assert_eq!(check(&cluster, &node, "in memory", Some(&file)).await, (0, String::new()));
    node.stop().await;

    let is_refused = |(code, text): (i32, String)| {
        let is_named = text.starts_with("refused: keyed test.cart: it has switched to the journal");
        assert!(code == 1 && is_named && text.lines().count() == 1, "{text}");
    };
    let node = host::<first::Cart>(&cluster, &file).await;
    node.keyed::<first::Cart>("anna").add("tea").await.unwrap();
    assert_eq!(check(&cluster, &node, "first", Some(&file)).await, (0, String::new()));
    is_refused(check(&cluster, &node, "in memory", None).await);
    is_refused(check(&cluster, &node, "in memory", Some(&file)).await);
    // Like this program, one of 0.5.0 knows no kinds in a journal.
    let (_, text) = check(&cluster, &node, "only the till", None).await;
    assert!(text.contains("lost: state of keyed test.cart in the journal"), "{text}");
    node.stop().await;

    // Only the journal knows of the switch now.
    let node = cluster.member().start().await.unwrap();
    is_refused(check(&cluster, &node, "in memory", Some(&file)).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_reads_what_an_earlier_version_has_stored_for_a_key_that_sleeps_in_the_journal() {
    if is_the_new_program().await {
        return;
    }
    let (cluster, folder) = (Cluster::new(), tempfile::tempdir().unwrap());
    let file = folder.path().join("journal.db");
    let node = host::<first::Cart>(&cluster, &file).await;
    node.keyed::<first::Cart>("anna").add("secret").await.unwrap();
    let is_asleep = async || node.keyed_status::<first::Cart>().is_some_and(|it| it.running == 0);
    eventually(is_asleep).await;
    node.stop().await;

    let node = host::<with_aliases::Cart>(&cluster, &file).await;
    let (code, text) = check(&cluster, &node, "with aliases", Some(&file)).await;
    assert!(code == 0 && !text.contains("older"), "{text}");
    let (code, text) = check(&cluster, &node, "without aliases", Some(&file)).await;
    let lines = Vec::from_iter(text.lines());
    assert!(code == 1 && lines.len() == 2 && !text.contains("secret"), "{text}");
    assert!(lines[0].starts_with("refused: older checkpoints of keyed test.cart"), "{text}");
    assert!(lines[1].starts_with("refused: older reminders of keyed test.cart"), "{text}");

    // The key now stores both in their present forms.
    let anna = node.keyed::<with_aliases::Cart>("anna");
    with_aliases::CartMethods::add(&anna, "tea").await.unwrap();
    assert_eq!(check(&cluster, &node, "without aliases", Some(&file)).await, (0, String::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_key_is_unchecked_and_is_not_taken_for_a_workflow() {
    if is_the_new_program().await {
        return;
    }
    let (cluster, folder) = (Cluster::new(), tempfile::tempdir().unwrap());
    let file = folder.path().join("journal.db");
    let node = host::<first::Cart>(&cluster, &file).await;
    node.keyed::<first::Cart>("anna").add("marmalade").await.unwrap();
    let is_asleep = async || node.keyed_status::<first::Cart>().is_some_and(|it| it.running == 0);
    eventually(is_asleep).await;
    let damaged = folder.path().join("damaged.db");
    Journal::open(&file).await.unwrap().backup(&damaged).await.unwrap();
    node.stop().await;
    let mut bytes = std::fs::read(&damaged).unwrap();
    while let Some(at) = bytes.windows(9).position(|it| it == b"marmalade") {
        bytes[at] = b'M';
    }
    std::fs::write(&damaged, bytes).unwrap();

    let node = host::<first::Cart>(&cluster, &damaged).await;
    node.keyed::<first::Cart>("anna").add("tea").await.unwrap_err();
    let (code, text) = check(&cluster, &node, "first", Some(&damaged)).await;
    let is_unchecked = text.starts_with("unchecked: older checkpoints of keyed test.cart");
    assert!(code == 0 && is_unchecked && text.lines().count() == 1, "{text}");
    let (_, text) = outcome(mobula().arg("flows").arg("--journal").arg(&damaged)).await;
    assert!(text.contains("keyed:test.cart") && text.contains("or erase it"), "{text}");
}
