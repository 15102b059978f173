//! A stream on nodes that come and go.

use mobula_durable::{Durable, DurableBuilder};
use mobula_node::testing::{Cluster, in_time};
use mobula_streams::{StreamState, StreamsNode};

use crate::bank::{Expected, bank, records};
use crate::memory::{MemoryTable, Topic};
use crate::support::{NAME, assert_reason, journal, start_on, status_when};

#[tokio::test(flavor = "multi_thread")]
async fn nodes_join_and_leave_while_events_flow() {
    let (topic, out, folder) =
        (Topic::new(4), MemoryTable::new("out"), tempfile::tempdir().unwrap());
    let all: Vec<_> = (0..4).map(|seed| records(seed, 3_000)).collect();
    let fill =
        |count| topic.0.lock().partitions = all.iter().map(|it| it[..count].to_vec()).collect();
    let (cluster, stream) = (Cluster::new(), || bank(topic.source()).write(out.sink()));
    let first = start_on(cluster.member(), stream()).await;
    assert_reason(&first, StreamState::Waiting, &["none of its nodes has a journal"]).await;
    let member = || cluster.member().join(first.addresses());
    let keeper =
        start_on(member().durable(Durable::new(journal(folder.path()).await)), stream()).await;
    fill(1_000);
    let third = start_on(member(), stream()).await;
    // A node with another chain of steps gets no work.
    let other = start_on(member(), stream().filter(|_| false)).await;
    status_when(&other, |status| status.nodes == 3).await;
    fill(2_000);
    status_when(&third, |status| status.records > 6_000).await;
    first.stop().await;
    status_when(&third, |status| status.nodes == 2).await;
    fill(3_000);
    topic.close();
    assert_eq!(in_time(third.stream(NAME).finished()).await.unwrap().records, 12_000);
    Expected::of(&all).check(&out.rows());
    tokio::join!(keeper.stop(), third.stop(), other.stop());
}

/// CT-3.
#[cfg(feature = "postgres")]
#[tokio::test(flavor = "multi_thread")]
async fn a_deploy_replaces_the_coordinator_without_repeating_a_call() {
    use mobula_streams::{Effect, Sink};

    use crate::support::{Total, sales, totals};

    let Some(server) = test_support::Postgres::for_test() else { return };
    let (url, cluster, topic) = (server.database(), Cluster::new(), Topic::new(1));
    let (sender, mut sums) = tokio::sync::mpsc::unbounded_channel();
    let start = async |seeds: Vec<String>| {
        let (journal, sender) =
            (mobula_durable::Journal::open(&url).await.unwrap(), sender.clone());
        let sink = Sink::call(move |effects: Vec<Effect<i64>>| {
            effects.iter().for_each(|effect| sender.send(effect.value).unwrap());
            async { Ok(()) }
        });
        let stream =
            totals(sales(&topic)).write(sink).checkpoint_interval(std::time::Duration::MAX);
        start_on(cluster.member().join(seeds).durable(Durable::new(journal)), stream).await
    };
    let old = start(Vec::new()).await;
    topic.push(0, [(1, "a", 1), (2, "a", 2)]);
    assert_eq!(in_time(sums.recv()).await, Some(1));
    let new = start(old.addresses()).await;
    status_when(&new, |status| status.nodes == 2).await;
    topic.push(0, [(3, "a", 4)]);
    assert_eq!(in_time(sums.recv()).await, Some(3));
    old.shut_down(std::time::Duration::from_secs(60)).await;
    topic.close();
    assert_eq!(in_time(sums.recv()).await, Some(7));
    assert_eq!(new.stream(NAME).read::<Total>("a").await.unwrap().unwrap().state.sum, 7);
    new.stop().await;
}

/// CT-5.
#[cfg(feature = "postgres")]
#[tokio::test(flavor = "multi_thread")]
async fn reads_are_answered_although_a_source_is_slow_to_open_nodes_change() {
    use mobula_node::testing::eventually;

    use crate::support::{Total, sales, totals};

    let Some(server) = test_support::Postgres::for_test() else { return };
    let (url, cluster, topic) = (server.database(), Cluster::new(), Topic::new(1));
    let start = async |seeds: Vec<String>| {
        let journal = mobula_durable::Journal::open(&url).await.unwrap();
        let member = cluster.member().join(seeds).durable(Durable::new(journal));
        start_on(member, totals(sales(&topic))).await
    };
    let delay_start = || {
        let mut log = topic.0.lock();
        (log.delays_opening, log.openings) = (true, 0);
    };
    let read_during_start = async |node: &mobula_node::Node| {
        eventually(async || topic.0.lock().openings > 0).await;
        for key in 0..8 {
            let found = node.stream(NAME).read::<Total>(&key.to_string()).await.unwrap();
            assert_eq!(found.unwrap().state.sum, key);
        }
        topic.0.lock().delays_opening = false;
    };
    let old = start(Vec::new()).await;
    topic.push(0, (0..9).map(|key| (key, key.to_string(), key)));
    status_when(&old, |status| status.watermark == Some(7)).await;

    delay_start();
    let new = start(old.addresses()).await;
    read_during_start(&new).await;
    status_when(&new, |status| status.nodes == 2 && status.state == StreamState::Running).await;

    delay_start();
    tokio::join!(old.shut_down(std::time::Duration::from_secs(60)), read_during_start(&new));
    status_when(&new, |status| status.nodes == 1 && status.state == StreamState::Running).await;
    new.stop().await;
}
