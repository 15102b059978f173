//! `mobula flows` and `mobula journal` on an encrypted journal with keys.

use std::io::Write;

use mobula::durable::{Durable, Journal};
use mobula::keyed::KeyedOptions;
use mobula::node::NodeError;
use mobula::prelude::*;
use mobula::testing::{PATIENCE, eventually};
use tempfile::TempDir;

use crate::first::{Cart, CartMethods};
use crate::{in_journal, mobula, outcome, switched};

/// A folder with journals and their key.
struct Folder(TempDir);

impl Folder {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut key = tempfile::NamedTempFile::new_in(&folder).unwrap();
        key.write_all("7a".repeat(32).as_bytes()).unwrap();
        key.persist(folder.path().join("key")).unwrap();
        Self(folder)
    }

    async fn try_host(&self, file: &str, options: KeyedOptions) -> Result<Node, NodeError> {
        let encrypted = Journal::options().key_file(self.0.path().join("key"));
        let durable = Durable::new(encrypted.open(self.0.path().join(file)).await.unwrap());
        Node::builder().durable(durable).host_keyed_with::<Cart>(options).start().await
    }

    async fn host(&self, file: &str) -> Node {
        let node = self.try_host(file, in_journal()).await.unwrap();
        switched::<Cart>(&node).await;
        node
    }

    /// Returns what a command on `shop.db` prints, which must end with `code`.
    async fn run(&self, line: &str, code: i32) -> String {
        let mut command = mobula();
        command.args(line.split(' ')).args(["--journal", "shop.db", "--journal-key", "key"]);
        let (exit, text) = outcome(command.current_dir(&self.0)).await;
        assert_eq!(exit, code, "{line}: {text}");
        text
    }
}

async fn add(node: &Node, customer: &str, request: &str) -> usize {
    let cart = node.keyed::<Cart>(customer);
    cart.add("marmalade").call_once(request).timeout(PATIENCE).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_not_shown_as_workflows_entities_or_a_backlog() {
    let folder = Folder::new();
    let node = folder.host("shop.db").await;
    let views = async || {
        let mut views = Vec::new();
        for line in ["flows", "flows --json", "flows list"] {
            views.push(folder.run(line, 0).await);
        }
        views
    };
    let without_keys = views().await;
    add(&node, "anna", "1").await;
    assert_eq!(views().await, without_keys);
    assert!(folder.run("flows show anna", 1).await.contains("no workflow has the id"));
    assert!(folder.run("flows --kind keyed:test.cart skip anna", 1).await.contains("no message"));
    assert!(node.extension_details("anna").await.is_empty());
    node.stop().await;
    assert_eq!(views().await, without_keys);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_and_a_copy_have_the_state_the_reminders_the_answers_and_the_switch() {
    let folder = Folder::new();
    let node = folder.host("shop.db").await;
    assert_eq!((add(&node, "anna", "1").await, add(&node, "anna", "2").await), (1, 2));
    folder.run("journal backup backup.db", 0).await;
    assert_eq!(add(&node, "anna", "3").await, 3);
    node.stop().await;
    drop(node);
    let backup = std::fs::read(folder.0.path().join("backup.db")).unwrap();
    let backup = String::from_utf8_lossy(&backup);
    assert!(backup.contains("keyed:test.cart") && !backup.contains("marmalade"));

    folder.run("journal restore backup.db", 0).await;
    folder.run("journal copy copy.db", 0).await;
    for file in ["shop.db", "copy.db"] {
        let refusal = folder.try_host(file, KeyedOptions::new()).await.map(drop).unwrap_err();
        assert!(refusal.to_string().contains("test.cart"), "{file}: {refusal}");
        let node = folder.host(file).await;
        assert_eq!(mobula::keyed::reminders::<Cart>(&node, "anna").await.unwrap().len(), 1);
        assert_eq!((add(&node, "anna", "1").await, add(&node, "anna", "4").await), (1, 3));
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_erases_a_key_that_is_awake_with_its_answers() {
    let folder = Folder::new();
    let node = folder.host("shop.db").await;
    for (customer, request) in [("anna", "1"), ("anna", "2"), ("ben", "1")] {
        add(&node, customer, request).await;
    }
    let hint = folder.run("journal erase test.cart anna", 1).await;
    assert!(hint.contains("keyed:test.cart"), "{hint}");
    folder.run("journal erase keyed:test.cart anna", 0).await;
    // The node drops the key from its memory without a further call.
    eventually(async || node.keyed_status::<Cart>().is_some_and(|it| it.running <= 1)).await;
    assert_eq!(mobula::keyed::reminders::<Cart>(&node, "anna").await.unwrap().len(), 0);
    assert_eq!(add(&node, "anna", "2").await, 1);
    assert_eq!(add(&node, "ben", "2").await, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_erases_the_answers_that_outlive_a_deleted_key() {
    let folder = Folder::new();
    let node = folder.host("shop.db").await;
    assert_eq!((add(&node, "anna", "1").await, add(&node, "anna", "2").await), (1, 2));
    mobula::keyed::delete::<Cart>(&node, "anna").await.unwrap();
    node.stop().await;
    drop(node);
    folder.run("journal erase keyed:test.cart anna", 0).await;
    folder.run("journal erase keyed:test.cart anna", 1).await;
    assert_eq!(add(&folder.host("shop.db").await, "anna", "2").await, 1);
}
