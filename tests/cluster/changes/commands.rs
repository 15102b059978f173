//! `mobula inspect`, `mobula retry`, `mobula retained` and `mobula retire`.

use mobula::cluster::Identity;
use mobula::prelude::*;
use mobula::testing::{Cluster, Program, eventually};
use serde_json::json;

use super::PATIENCE;
use super::giving_up::{BookMsg, book, has_given_up, program, read, set_away, store, tree};
use super::key_options::{Session, SessionMethods};

/// Runs `mobula` against a cluster, with `flags` behind those for the cluster. Returns its exit code and output.
async fn mobula(cluster: &Cluster, subcommand: &str, flags: &[&str]) -> (i32, String) {
    let (folder, identity) = (tempfile::tempdir().unwrap(), Identity::generate());
    let (key, certificate) = (folder.path().join("key"), folder.path().join("certificate"));
    identity.save(&key).unwrap();
    let admitted = cluster.key().admit(identity.peer_key(), PATIENCE);
    std::fs::write(&certificate, admitted.to_text()).unwrap();
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_mobula"));
    command.args([subcommand, "--address", &cluster.nodes()[0].addresses()[0]]);
    command.arg("--key").arg(key).arg("--certificate").arg(certificate).args(flags);
    let output = command.output().await.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inspect_shows_the_present_state_of_a_child_or_a_key() {
    let cluster = Cluster::new();
    let node = cluster.add(&program("for an inspection", &["cash"])).await;
    cluster.add(&Program::new(|node| node.host_keyed::<Session>())).await;
    store(&book(&node, "cash").await, 41).await;
    for key in ["ben", "anna", "anna"] {
        node.keyed::<Session>(key).visit_quickly().timeout(PATIENCE).await.unwrap();
    }
    let inspect = async |flags: &[&str]| mobula(&cluster, "inspect", flags).await;
    let state = async |flags: &[&str]| {
        let (_, text) = inspect(flags).await;
        text.parse::<serde_json::Value>().unwrap_or_else(|_| panic!("{text}"))
    };
    assert_eq!(state(&["--tree", "books", "cash"]).await, json!([41]));
    let anna = json!({ "key": "anna", "visits": 2 });
    assert_eq!(state(&["--keyed", "test.session", "anna"]).await, anna);
    assert_eq!(inspect(&["--keyed", "test.session"]).await, (0, "anna\nben\n".into()));
    node.keyed::<Session>("ben").close_tomorrow().timeout(PATIENCE).await.unwrap();
    let mut reminders = state(&["--keyed", "test.session", "ben", "--reminders"]).await;
    assert!((86_000..=86_400).contains(&reminders[0]["due_in_s"].take().as_u64().unwrap()));
    let close = json!({ "name": "close", "due_in_s": null, "period_s": null, "failures": 0 });
    assert_eq!(reminders, json!([close]));

    let (code, text) = inspect(&["--keyed", "test.session", "cleo"]).await;
    assert!(code == 1 && text.contains("it is not running"), "{text}");
    let (code, text) = inspect(&["--tree", "books", "cahs"]).await;
    assert!(code == 1 && text.contains("has a child \"cahs\""), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_starts_a_tree_that_has_given_up() {
    let (cluster, database) = (Cluster::new(), "away until a retry");
    let node = cluster.add(&program(database, &["cash"])).await;
    assert_eq!(mobula(&cluster, "retry", &["books"]).await, (0, "books is not paused\n".into()));
    let (code, text) = mobula(&cluster, "retry", &["boks"]).await;
    assert!(code == 1 && text.contains("found no tree \"boks\""), "{text}");

    set_away(database, true);
    book(&node, "cash").await.send(BookMsg::Panic).await.unwrap();
    has_given_up(&node).await;
    // The tree also tries again by itself, and is not paused for that moment.
    let has_retried = (0, "books starts its children again\n".to_owned());
    eventually(async || mobula(&cluster, "retry", &["books"]).await == has_retried).await;
}

/// RZ-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_lists_and_deletes_the_state_of_a_removed_child() {
    let (cluster, database) = (Cluster::new(), "beside removed children");
    let node = cluster.add(&program(database, &["cash", "fax", "telex"])).await;
    for id in ["fax", "telex"] {
        store(&book(&node, id).await, 41).await;
    }
    assert_eq!(mobula(&cluster, "retained", &[]).await, (0, "nothing is retained\n".into()));

    node.supervise(tree(database, &["cash"])).await.unwrap_err();
    eventually(async || node.retained_states().await.unwrap().len() == 2).await;
    let (code, text) = mobula(&cluster, "retained", &[]).await;
    assert!(code == 0 && text.contains("books  telex  test.book"), "{text}");
    let (code, text) = mobula(&cluster, "retained", &["--delete", "books", "cash"]).await;
    assert!(code == 1 && text.contains("retains no child \"cash\""), "{text}");
    assert_eq!(mobula(&cluster, "retained", &["--delete", "books", "telex"]).await.0, 0);
    let (_, json) = mobula(&cluster, "retained", &["--json"]).await;
    let listed = json.parse::<serde_json::Value>().unwrap()["retained"].take();
    assert!(listed[0]["child"] == "fax" && listed[1].is_null(), "{listed}");

    node.supervise(tree(database, &["cash", "fax", "telex"])).await.unwrap_err();
    assert!(read(&book(&node, "telex").await).await.is_empty());
    assert_eq!(read(&book(&node, "fax").await).await, [41]);
    assert_eq!(node.retained_states().await, Ok(Vec::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_shows_a_lost_majority_and_retire_restores_it() {
    let cluster = Cluster::new();
    let named = |name: &'static str| Program::new(move |node| node.label(format!("node={name}")));
    let first = cluster.add(&named("shop-1")).await;
    let dead = [cluster.add(&named("shop-2")).await, cluster.add(&named("shop-3")).await];
    let status = async || mobula(&cluster, "status", &[]).await.1;
    let is_healthy = |text: String| text.contains("can bear 1 more loss: 3 of 3 members answer");
    eventually(async || is_healthy(status().await)).await;

    dead.iter().for_each(|node| cluster.kill(node));
    eventually(async || first.majority().dead.len() == 2).await;
    let text = status().await;
    assert!(text.contains("the majority is lost: 1 of 3 members answer"), "{text}");
    let listed = text.lines().find(|line| line.contains("`mobula retire`")).unwrap();
    assert!(listed.contains("shop-2") && listed.contains("shop-3"), "{text}");
    assert!(first.extension_tables().await.iter().any(|table| table.title == "Majority"));

    let (code, text) = mobula(&cluster, "retire", &["shop-2", "shop-1"]).await;
    assert!(code == 1 && text.starts_with("shop-2 is retired\n"), "{text}");
    assert!(text.contains("no dead member \"shop-1\""), "{text}");
    assert_eq!(mobula(&cluster, "retire", &["shop-3"]).await, (0, "shop-3 is retired\n".into()));
    let (_, text) = mobula(&cluster, "status", &["--json"]).await;
    let majority = json!({ "counted": 1, "reachable": 1, "spare": 0, "dead": [] });
    assert_eq!(text.parse::<serde_json::Value>().unwrap()["majority"], majority);
    assert!(first.extension_tables().await.iter().all(|table| table.title != "Majority"));
}
