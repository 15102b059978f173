//! Whole records, and compacted topics as tables.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use mobula_actors::Fault;
use mobula_connectors::Input;
use mobula_durable::{Durable, DurableBuilder, Journal};
use mobula_node::testing::{PATIENCE, eventually};
use mobula_node::{Node, StatusValue};
use mobula_streams::{
    Kafka, KafkaRecord, StreamActor, StreamContext, StreamState, Streams, StreamsBuilder,
    StreamsNode,
};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer};
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

use crate::kafka::Topic;
use crate::{begin, open, read, texts};

#[derive(Serialize, Deserialize)]
enum Event {
    Row(Option<String>),
    Payment,
}

#[derive(Default, Serialize, Deserialize)]
struct User(Option<String>);

impl StreamActor for User {
    const KIND: &'static str = "user";
    type In = (String, Event);
    type Out = String;

    fn handle(
        &mut self,
        (user, event): Self::In,
        ctx: &mut StreamContext<Self>,
    ) -> Result<(), Fault> {
        match event {
            Event::Row(tier) => self.0 = tier,
            Event::Payment => ctx.emit(format!("{user}: {}", self.0.as_deref().unwrap_or("none"))),
        }
        Ok(())
    }
}

fn text(bytes: Option<Vec<u8>>) -> Option<String> {
    bytes.map(|bytes| String::from_utf8(bytes).unwrap())
}

fn now() -> i64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis() as i64
}

/// Archives and checkpoints have this form, so it must not change.
#[tokio::test]
async fn a_whole_record_has_its_key_headers_and_time_in_a_stable_form() {
    let topic = Topic::on_test_broker(1);
    let headers = [("h", Some(&b"1"[..])), ("none", None), ("h", Some(b"\xff"))];
    let headers = headers.into_iter().map(|(key, value)| Header { key, value });
    let record = BaseRecord::to("events").key(b"\x00\xfe").payload("{\"é\": 1}").timestamp(7);
    let producer = topic.producer();
    producer.send(record.headers(headers.fold(OwnedHeaders::new(), OwnedHeaders::insert))).unwrap();
    producer.flush(PATIENCE).unwrap();
    topic.send_rows(8, &[("gone", None)]);

    let records = read(&mut *open(&topic.input().records(), None).await, 0, 2).await;
    let stored = [
        r#"{"key":{"base64":"AP4="},"value":"{\"é\": 1}","headers":[["h","1"],["none",null],["h",{"base64":"/w=="}]],"time":7,"partition":0,"offset":0}"#,
        r#"{"key":"gone","value":null,"headers":[],"time":8,"partition":0,"offset":1}"#,
    ];
    assert_eq!(texts(&records), stored);
    let [first, tombstone] = stored.map(|it| KafkaRecord::parse(it.as_bytes()).unwrap());
    assert_eq!((first.header("h"), first.header("none")), (Some(&b"\xff"[..]), None));
    assert_eq!((first.key, first.time), (Some(vec![0, 0xfe]), Some(7)));
    assert_eq!((tombstone.value, tombstone.offset), (None, 1));
    assert!(KafkaRecord::parse(br#"{"key": "a bare value"}"#).is_err());
}

#[tokio::test]
async fn the_first_rows_of_a_table_keep_the_time_0_through_compaction_and_a_restart() {
    let topic = Topic::on_test_broker(1);
    topic.send_rows(5, &[("a", Some("1")), ("b", Some("1")), ("a", Some("2")), ("b", None)]);
    let mut table = topic.input().table();
    let positions = table.first_positions("test").await.unwrap();
    topic.send_rows(6, &[("c", Some("1"))]);
    topic.broker().compact("events", 0);
    let mut reader = open(&table, Some(&positions[0].1)).await;
    let rows = read(&mut *reader, 0, 2).await;
    assert_eq!(reader.take_warnings(), [""; 0]);
    let rows: Vec<_> = rows.iter().map(|row| (row.offset, row.time)).collect();
    assert_eq!(rows, [(2, Some(0)), (4, Some(6))]);
    assert_eq!(read(&mut *begin(&table).await, 0, 2).await[1].time, Some(0));
    assert!(table.set("start", "end").unwrap_err().contains("needs all its rows"));
}

#[tokio::test]
async fn a_table_warns_of_rows_that_were_compacted_before_it_has_read_them() {
    let topic = Topic::on_test_broker(1);
    let table = topic.input().table();
    let positions = table.first_positions("test").await.unwrap();
    topic.send_rows(5, &[("a", Some("1")), ("a", Some("2"))]);
    topic.send_rows(6, &[("b", Some("1"))]);
    topic.broker().compact("events", 0);
    let mut reader = open(&table, Some(&positions[0].1)).await;
    read(&mut *reader, 0, 2).await;
    assert!(reader.take_warnings()[0].contains("compaction has removed rows"));

    let producer = topic.begin_transaction("rows");
    topic.send_with(&producer, [(0, "before a marker")]);
    producer.commit_transaction(PATIENCE).unwrap();
    topic.send([(0, "after it")]);
    read(&mut *reader, 0, 2).await;
    assert_eq!(reader.take_warnings(), [""; 0]);
}

/// Returns the topics of the users, the payments and the results.
fn topics() -> [Topic; 3] {
    let users = Topic::on_test_broker(1);
    let [payments, out] = ["payments", "out"].map(|name| {
        users.broker().create_topic(name, 1);
        Topic { servers: users.servers.clone(), name: name.into(), broker: None }
    });
    [users, payments, out]
}

/// Starts a stream that takes no checkpoint, and so repeats everything after a crash.
async fn start(users: &Topic, folder: &Path) -> Node {
    let kafka = Kafka::new(&users.servers);
    let key = |record: &KafkaRecord| text(record.key.clone()).unwrap();
    let stream = kafka
        .records("payments", move |record| Ok((key(&record), Event::Payment)))
        .merge(kafka.table("events", move |row| Ok((key(&row), Event::Row(text(row.value))))))
        .by::<User>(|(user, _)| user.clone())
        .write(kafka.sink("out"))
        .checkpoint_interval(Duration::from_secs(3_600));
    let journal = Journal::open(folder.join("journal.db").to_str().unwrap()).await.unwrap();
    let builder = Node::builder().durable(Durable::new(journal));
    builder.streams(Streams::new().stream("tiers", stream)).start().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_looked_up_in_a_table_from_which_tombstones_delete() {
    let ([users, payments, out], folder) = (topics(), tempfile::tempdir().unwrap());
    // The rows are newer than the payments that need them.
    payments.send_rows(now() - 5_000, &[("ann", Some("")), ("bob", Some(""))]);
    users.send_rows(now(), &[("ann", Some("gold")), ("bob", Some("gold")), ("bob", None)]);
    let _node = start(&users, folder.path()).await;
    assert_eq!(texts(&out.read(2).await), [r#""ann: gold""#, r#""bob: none""#]);

    users.send_rows(now(), &[("ann", None), ("bob", Some("silver"))]);
    payments.send_rows(now(), &[("ann", Some("")), ("bob", Some(""))]);
    assert_eq!(texts(&out.read(4).await)[2..], [r#""ann: none""#, r#""bob: silver""#]);
}

#[test]
fn a_table_that_is_compacted_before_its_repetition_is_read_again_on_request() {
    let ([users, payments, out], folder) = (topics(), tempfile::tempdir().unwrap());
    users.send_rows(now(), &[("ann", Some("silver")), ("ann", Some("gold"))]);
    users.send_rows(now(), &[("bob", Some("gold"))]);
    payments.send_rows(now(), &[("ann", Some(""))]);
    let crashing = Runtime::new().unwrap();
    let node = crashing.block_on(start(&users, folder.path()));
    crashing.block_on(out.read(1));
    drop((crashing, node));

    users.broker().compact("events", 0);
    Runtime::new().unwrap().block_on(async {
        let node = start(&users, folder.path()).await;
        let stream = node.stream("tiers");
        eventually(async || stream.status().await.is_ok_and(|it| it.state == StreamState::Stuck))
            .await;
        let problems = node.extension_details("tiers").await.remove(0);
        let is_explained =
            matches!(&problems.rows[0][0], StatusValue::Warning(it) if it.starts_with("it is stuck: "));
        assert!(is_explained, "{problems:?}");
        stream.accept().await.unwrap();
        assert_eq!(texts(&out.read(2).await), [r#""ann: gold""#; 2]);
    });
}
