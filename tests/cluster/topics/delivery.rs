//! What subscribers get while they stay where they are.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use mobula::cluster::{Rights, Verb};
use mobula::node::StatusValue;
use mobula::prelude::*;
use mobula::testing::{Cluster, PATIENCE, Program, eventually, in_time};
use mobula::topics::{Missed, TopicError, TopicStream};

use super::{Line, NEWS, Reader, ReaderMsg, flawless, follow, interrupted, news, publish, reaches};
use crate::relay::Relay;

/// Room for no more than the stream and the log of its node.
const BEYOND_ALL_BUFFERS: u32 = 5_000;

async fn supervised(node: &Node) -> ActorRef<ReaderMsg> {
    let spec =
        Supervisor::spec(Strategy::OneForOne).child("it", Reader::spec(String::new()).mailbox(8));
    let reader = node.supervise(spec).await.unwrap().child("it").unwrap();
    follow(&reader, true).await;
    reader
}

async fn expect(lines: &mut TopicStream<Line>, numbers: std::ops::Range<u32>) {
    for number in numbers {
        assert_eq!(in_time(lines.next()).await, Some(Ok(Line(0, number))));
    }
}

/// TP-1: nothing waits between subscribing and publishing, and the mailboxes are small.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscribers_on_all_nodes_get_the_messages_of_each_publisher_once_and_in_order() {
    let nodes = Cluster::new().start(3, |_, node| node).await;
    let topics = Vec::from_iter(nodes.iter().map(news));
    let readers = [supervised(&nodes[0]).await, supervised(&nodes[2]).await];
    tokio::join!(publish(&topics[0], 0, 0..2_500), publish(&topics[1], 1, 0..2_500));
    for reader in &readers {
        assert_eq!(reaches(reader, [2_500; 2]).await.1, flawless([2_500; 2]));
    }
}

/// TP-2, TP-4: the node of the subscribers decodes the message once, and not on the thread of its network.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_is_encoded_once_and_decoded_once_on_each_node() {
    static CODED: [AtomicU32; 2] = [const { AtomicU32::new(0) }; 2];

    #[derive(Clone, Serialize, Deserialize)]
    #[serde(from = "u8", into = "u8")]
    struct Counted;

    impl From<Counted> for u8 {
        fn from(_: Counted) -> Self {
            CODED[0].fetch_add(1, Ordering::SeqCst);
            77
        }
    }

    impl From<u8> for Counted {
        fn from(byte: u8) -> Self {
            assert_ne!(std::thread::current().name(), Some("mobula-system"));
            CODED[1].fetch_add(u32::from(byte == 77), Ordering::SeqCst);
            Self
        }
    }

    let nodes = Cluster::new().start(2, |_, node| node).await;
    let mut streams = Vec::new();
    for _ in 0..50 {
        streams.push(nodes[1].topic::<Counted>(NEWS).unwrap().stream().await.unwrap());
    }
    nodes[0].topic(NEWS).unwrap().publish(Counted).await.unwrap();
    for stream in &mut streams {
        assert!(in_time(stream.next()).await.unwrap().is_ok());
    }
    assert_eq!(CODED.each_ref().map(|count| count.load(Ordering::SeqCst)), [1, 1]);
}

/// TP-3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_publisher_waits_for_a_slow_subscriber_and_is_told_its_node() {
    let nodes = Cluster::new().start(2, |_, node| node).await;
    let (topic, mut lines) = (news(&nodes[0]), news(&nodes[1]).stream().await.unwrap());
    let mut count = 0;
    let refused = loop {
        match topic.publish(Line(0, count)).timeout(Duration::from_millis(100)).await {
            Ok(()) => count += 1,
            Err(refused) if count >= 2_048 && matches!(refused.why, TopicError::Full(_)) => {
                break refused;
            }
            Err(_) => {}
        }
        assert!(count < BEYOND_ALL_BUFFERS);
    };
    assert_eq!((refused.message, refused.why), (Line(0, count), TopicError::Full(nodes[1].id())));
    let row = nodes[1].extension_tables().await.remove(0).rows.remove(0);
    assert_eq!(row[..2], [NEWS.into(), 1_u64.into()]);
    assert!(matches!(row.last(), Some(StatusValue::Warning(_))), "{row:?}");
    let all = count + BEYOND_ALL_BUFFERS;
    tokio::join!(publish(&topic, 0, count..all), expect(&mut lines, 0..all));
    drop(lines);
    publish(&topic, 0, 0..BEYOND_ALL_BUFFERS).await;
}

/// TP-3.
#[tokio::test]
async fn a_subscriber_that_may_skip_delays_nobody_and_is_told_the_number() {
    let node = Node::local();
    let (topic, mut dead_letters) = (news(&node), node.dead_letters());
    let mut slow = topic.stream().when_slow(Slow::Skip).await.unwrap();
    let mut quick = topic.stream().await.unwrap();
    tokio::join!(
        publish(&topic, 0, 0..BEYOND_ALL_BUFFERS),
        expect(&mut quick, 0..BEYOND_ALL_BUFFERS)
    );
    expect(&mut slow, 0..1_024).await;
    let Some(Err(Missed::TooSlow(skipped))) = in_time(slow.next()).await else { panic!("no gap") };
    expect(&mut slow, 1_024 + skipped as u32..BEYOND_ALL_BUFFERS).await;
    let letter = dead_letters.next().await.unwrap().to_string();
    assert!(letter.contains(r#"the topic "news""#) && letter.contains("too slow"), "{letter}");
}

#[tokio::test]
async fn a_subscription_survives_a_crash_with_one_notice_and_ends_when_asked() {
    let node = Node::local();
    let (topic, reader) = (news(&node), supervised(&node).await);
    publish(&topic, 0, 0..100).await;
    reader.send(ReaderMsg::Panic).timeout(PATIENCE).await.unwrap();
    publish(&topic, 0, 100..200).await;
    eventually(async || reaches(&reader, [200, 0]).await.1 == interrupted([200, 0])).await;
    follow(&reader, true).await;
    follow(&reader, false).await;
    publish(&topic, 1, 0..1).await;
    follow(&reader, true).await;
    publish(&topic, 0, 200..201).await;
    assert_eq!(reaches(&reader, [201, 0]).await.1, interrupted([201, 0]));
}

#[tokio::test]
async fn another_version_of_the_type_is_read_by_its_names_and_another_type_is_reported() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Old {
        text: String,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct New {
        #[serde(default)]
        likes: u32,
        text: String,
    }

    let node = Node::local();
    let reader = supervised(&node).await;
    let mut new = node.topic::<New>(NEWS).unwrap().stream().await.unwrap();
    node.topic(NEWS).unwrap().publish(Old { text: "hi".into() }).await.unwrap();
    publish(&news(&node), 0, 0..1).await;
    assert_eq!(in_time(new.next()).await, Some(Ok(New { likes: 0, text: "hi".into() })));
    assert!(matches!(in_time(new.next()).await, Some(Err(Missed::Unreadable(_)))));
    assert!(matches!(reaches(&reader, [1, 0]).await.1.missed[..], [Missed::Unreadable(_)]));
}

#[tokio::test]
async fn what_a_topic_cannot_take_is_refused_and_streams_end_with_their_node() {
    let node = Node::local();
    for name in ["", &"n".repeat(241)] {
        assert_eq!(node.topic::<Line>(name).unwrap_err(), TopicError::Name(name.into()));
    }
    let topic = node.topic::<String>(NEWS).unwrap();
    let mut lines = topic.stream().await.unwrap();
    let refused = topic.publish("x".repeat(1 << 20)).await.unwrap_err();
    assert!(matches!(refused.why, TopicError::TooLarge { max: 524_288, .. }), "{refused}");
    topic.publish("last".into()).await.unwrap();
    node.shut_down(PATIENCE).await;
    assert_eq!(in_time(lines.next()).await, Some(Ok("last".into())));
    assert_eq!(in_time(lines.next()).await, None);
    assert_eq!(topic.publish(String::new()).await.unwrap_err().why, TopicError::NoNode);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_the_rights_can_neither_subscribe_nor_publish() {
    let cluster = Cluster::new();
    let first = cluster.add(&Program::new(|node| node)).await;
    let _lines = news(&first).stream().await.unwrap();
    let limited = cluster.member_with_rights(Rights::of([Verb::Find])).join(first.addresses());
    let limited = limited.start().await.unwrap();
    let topic = news(&limited);
    publish(&topic, 0, 0..1).await;
    assert!(matches!(topic.flush().await, Err(TopicError::Refused(_, Why::Denied(_)))));
    assert!(matches!(topic.stream().await, Err(TopicError::Refused(_, Why::Denied(_)))));
}

/// TP-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_death_of_a_node_is_told_after_what_it_has_flushed_and_nobody_waits_for_it() {
    let (cluster, program) = (Cluster::new(), Program::new(|node| node));
    let (first, second) = (cluster.add(&program).await, cluster.add(&program).await);
    let mut lines = news(&first).stream().await.unwrap();
    let _unread = news(&second).stream().await.unwrap();
    // The stream has no room for the last ones, which are still in the log at the death.
    publish(&news(&second), 0, 0..1_500).await;
    news(&second).flush().await.unwrap();
    let mut watcher = news(&first).stream().await.unwrap();
    cluster.kill(&second);
    assert_eq!(in_time(watcher.next()).await, Some(Err(Missed::Interrupted)));
    drop(watcher);
    expect(&mut lines, 0..1_500).await;
    assert_eq!(in_time(lines.next()).await, Some(Err(Missed::Interrupted)));
    let topic = news(&first);
    tokio::join!(
        publish(&topic, 0, 0..BEYOND_ALL_BUFFERS),
        expect(&mut lines, 0..BEYOND_ALL_BUFFERS)
    );
}

/// TP-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_that_breaks_neither_loses_nor_repeats_messages() {
    let (cluster, wire) = (Cluster::new(), Relay::start(1).await);
    let first = cluster.member().announce(wire.address()).start().await.unwrap();
    wire.leads_to(&first.addresses()[1]);
    let second = cluster.member().join([first.addresses()[0].clone()]).start().await.unwrap();
    let (topic, mut lines) = (news(&second), news(&first).stream().await.unwrap());
    let publishing = async {
        for round in 0..3 {
            publish(&topic, 0, round * 1_000..round * 1_000 + 1_000).await;
            wire.reset();
        }
    };
    tokio::join!(publishing, expect(&mut lines, 0..3_000));
}
