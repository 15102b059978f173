//! A member that offers to share work for which it lacks the right is given none, so the work goes on.

use mobula::cluster::{Rights, Verb};
use mobula::durable::{Durable, Journal};
use mobula::prelude::*;
use mobula::streams::{Source, Streams};
use mobula::testing::{Cluster, all_see, eventually};
use mobula_node::keys::Directory;
use tempfile::NamedTempFile;

use crate::shop::Total;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_runs_without_a_member_that_may_not_start() {
    let (cluster, sales) = (Cluster::new(), NamedTempFile::new().unwrap());
    let streams = || {
        let totals = Source::json_lines(&sales).follow().by::<Total>(|cents| cents.to_string());
        Streams::new().stream("totals", totals)
    };
    let client = cluster.member_with_rights(Rights::of([Verb::Message, Verb::Find, Verb::Locate]));
    let client = client.streams(streams()).start().await.unwrap();
    let member = || cluster.member().streams(streams()).join(client.addresses());
    let durable = Durable::new(Journal::memory().await.unwrap());
    let coordinator = member().durable(durable).start().await.unwrap();
    eventually(async || hosts(&coordinator, "stream:totals") == 2).await;
    // The plan that includes this member is made in view of the client too.
    let _other = member().start().await.unwrap();
    eventually(async || hosts(&coordinator, "stream:totals") == 3).await;

    std::fs::write(&sales, "1\n2\n3\n").unwrap();
    let stream = coordinator.stream("totals");
    eventually(async || stream.status().await.is_ok_and(|it| it.nodes == 2 && it.records == 3))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_the_right_code_gets_no_share_of_the_checkpoints_of_langgraph() {
    let (cluster, [maps, other]) = (Cluster::new(), ["durable:mobula.map", "durable:other"]);
    let trusted = cluster.member().label(maps).label(other).start().await.unwrap();
    let limited = cluster.member_with_rights(Rights::of(Verb::ALL).kinds(["other"]));
    let limited = limited.label(maps).label(other).join(trusted.addresses()).start().await.unwrap();
    all_see(&[trusted.clone(), limited.clone()], 2).await;
    eventually(async || hosts(&trusted, other) == 2).await;
    assert_eq!(hosts(&trusted, maps), 1);
}

fn hosts(node: &Node, label: &str) -> usize {
    Directory::of(node, label).view().hosts.len()
}
