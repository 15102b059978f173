//! Subscribers that sleep, move, or lose their node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{StreamExt, stream};
use mobula::prelude::*;
use mobula::testing::{Cluster, Program, eventually};
use mobula::topics::Missed;

use super::{Reader, ReaderMsg, flawless, follow, interrupted, news, publish, reaches};
use crate::changes::keys_settle;

fn program(idle: Duration) -> Program {
    Program::new(move |node| node.host::<Reader>().host_keyed_with_idle::<Reader>(idle))
}

fn keyed(node: &Node, count: usize) -> Vec<ActorRef<ReaderMsg>> {
    (0..count).map(|key| node.keyed::<Reader>(key.to_string())).collect()
}

async fn for_all(readers: &[ActorRef<ReaderMsg>], act: impl AsyncFn(&ActorRef<ReaderMsg>)) {
    stream::iter(readers).for_each_concurrent(64, |reader| act(reader)).await;
}

async fn all_sleep(hosts: &[Node]) {
    eventually(async || hosts.iter().all(|it| it.keyed_status::<Reader>().unwrap().running == 0))
        .await;
}

/// The resident memory of this process; 0 where that is not known.
fn resident_bytes() -> usize {
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    pages.split(' ').nth(1).map_or(0, |pages| pages.parse::<usize>().unwrap() * 4_096)
}

/// TP-1. With `MOBULA_TEST_SUBSCRIBERS=100000`, run alone and with `--release`, it also measures their memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn through_a_join_and_a_drain_all_subscribers_get_every_message_once_and_in_order() {
    let wanted = std::env::var("MOBULA_TEST_SUBSCRIBERS").ok().map(|it| it.parse().unwrap());
    let (cluster, program) = (Cluster::new(), program(Duration::from_secs(3_600)));
    let client = cluster.add(&Program::new(|node| node)).await;
    let mut hosts = Vec::new();
    for _ in 0..3 {
        hosts.push(cluster.add(&program).await);
    }
    keys_settle::<Reader>(&hosts).await;
    let spec = (0..24).fold(Supervisor::spec(Strategy::OneForOne), |spec, number| {
        spec.child(number.to_string(), Reader::spec(String::new()).anywhere())
    });
    let tree = client.supervise(spec).await.unwrap();
    let mut readers = keyed(&client, wanted.unwrap_or(200));
    readers.extend((0..24).map(|number| tree.child(&number.to_string()).unwrap()));

    for_all(&readers, async |reader| follow(reader, false).await).await;
    let before = resident_bytes();
    for_all(&readers, async |reader| follow(reader, true).await).await;
    let bytes = resident_bytes().saturating_sub(before) / readers.len();
    // With fewer, what a node needs once would count.
    assert!(readers.len() < 100_000 || bytes <= 200, "a subscription takes {bytes} bytes");

    let is_done = AtomicBool::new(false);
    let keep_publishing = async |publisher: usize, node: &Node| {
        let (topic, mut count) = (news(node), 0);
        while !is_done.load(Ordering::SeqCst) {
            publish(&topic, publisher, count..count + 1).await;
            count += 1;
            // The pace only keeps the number of deliveries within what two cores can do.
            tokio::time::sleep(Duration::from_micros(25) * readers.len() as u32).await;
        }
        count
    };
    let change = async {
        let mut staying = vec![hosts[1].clone(), hosts[2].clone(), cluster.add(&program).await];
        staying.push(hosts[0].clone());
        keys_settle::<Reader>(&staying).await;
        cluster.drain(&hosts[0]).await;
        is_done.store(true, Ordering::SeqCst);
    };
    let (first, second, ()) =
        tokio::join!(keep_publishing(0, &client), keep_publishing(1, &hosts[1]), change);
    let next = [first, second];
    for_all(&readers, async |reader| assert_eq!(reaches(reader, next).await.1, flawless(next)))
        .await;
    let lost = client.extension_tables().await.into_iter().find(|it| it.title == "Dead letters");
    assert!(!format!("{lost:?}").contains("the topic"), "{lost:?}");
    println!("{} subscribers of {bytes} bytes have got {next:?} messages", readers.len());
}

/// KS-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_wakes_keyed_subscribers_also_after_they_have_moved_in_their_sleep() {
    let (cluster, program) = (Cluster::new(), program(Duration::from_millis(40)));
    let first = cluster.add(&program).await;
    let readers = keyed(&first, 16);
    for_all(&readers, async |reader| follow(reader, true).await).await;
    readers[0].call(ReaderMsg::End).await.unwrap();
    all_sleep(std::slice::from_ref(&first)).await;
    let second = cluster.replace(&first, &program).await;
    all_sleep(std::slice::from_ref(&second)).await;
    publish(&news(&second), 0, 0..3).await;
    // No call has woken them.
    eventually(async || second.keyed_status::<Reader>().unwrap().running > 0).await;
    let readers = keyed(&second, 16);
    for_all(&readers[1..], async |it| assert_eq!(reaches(it, [3, 0]).await.1, flawless([3, 0])))
        .await;
    assert_eq!(reaches(&readers[0], [0, 0]).await.1, flawless([0, 0]));
    assert_eq!(second.keyed_status::<Reader>().unwrap().copies, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keyed_subscriber_that_has_crashed_is_told_so() {
    let cluster = Cluster::new();
    let node = cluster.add(&program(mobula::testing::PATIENCE)).await;
    let reader = keyed(&node, 1).remove(0);
    follow(&reader, true).await;
    reader.send(ReaderMsg::Panic).await.unwrap();
    publish(&news(&node), 0, 0..3).await;
    eventually(async || reaches(&reader, [3, 0]).await.1 == interrupted([3, 0])).await;
}

/// KS-1, TP-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sleeping_subscribers_of_a_dead_node_subscribe_again_and_are_told_of_the_gap() {
    let (cluster, program) = (Cluster::new(), program(Duration::from_millis(40)));
    let hosts = [cluster.add(&program).await, cluster.add(&program).await];
    keys_settle::<Reader>(&hosts).await;
    let (readers, mut was_lost) = (keyed(&hosts[0], 24), Vec::new());
    for reader in &readers {
        follow(reader, true).await;
        was_lost.push(reaches(reader, [0, 0]).await.0 == hosts[1].id());
    }
    all_sleep(&hosts).await;
    cluster.kill(&hosts[1]);
    eventually(async || {
        let tables = hosts[0].extension_tables().await;
        let topics = tables.iter().find(|table| table.title == "Topics");
        topics.is_some_and(|table| table.rows[0][1] == 24_u64.into())
    })
    .await;
    publish(&news(&hosts[0]), 0, 0..1).await;
    assert!(was_lost.contains(&true));
    for (reader, was_lost) in readers.iter().zip(was_lost) {
        let missed = Vec::from_iter(was_lost.then_some(Missed::Interrupted));
        assert_eq!(reaches(reader, [1, 0]).await.1.missed, missed);
    }
}
