//! A model in the middle of a stream, and its state over HTTP.

use mobula_actors::{Actor, Context, Fault, Reply, protocol};
use mobula_node::Node;
use mobula_node::testing::in_time;
use mobula_serve::{Http, Service};
use mobula_streams::{StreamState, StreamsNode};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::memory::{MemoryTable, Topic};
use crate::support::{NAME, assert_reason, sales, start, totals};

#[derive(Serialize, Deserialize)]
struct Double(Vec<i64>, Reply<Vec<i64>>);
protocol!(Double = "test.double/1");

/// Drops its second request and those with a negative number, and has no answer for 0.
struct Model(u32);

impl Actor for Model {
    type Args = ();
    type Msg = Double;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(0))
    }

    async fn handle(
        &mut self,
        Double(numbers, reply): Double,
        _: &mut Context<Self>,
    ) -> Result<(), Fault> {
        assert!(numbers.len() <= 256);
        self.0 += 1;
        if self.0 != 2 && numbers.iter().all(|it| *it >= 0) {
            reply.send(numbers.iter().filter(|it| **it != 0).map(|it| 2 * it).collect());
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_waits_for_its_model_and_keeps_the_order() {
    let (out, folder) = (MemoryTable::new("out"), tempfile::tempdir().unwrap());
    let topic = Topic::of((0..3_000).map(|time| (time, "a", 1)));
    let node =
        start(folder.path(), totals(sales(&topic)).ask("model", Double).write(out.sink())).await;
    assert_reason(&node, StreamState::Waiting, &["service:model"]).await;
    let _model = Service::new("model", Model::spec(())).start(&node).await.unwrap();
    in_time(node.stream(NAME).finished()).await.unwrap();
    assert_eq!(out.rows::<i64>(), Vec::from_iter((2..=6_000).step_by(2)));

    let error = Topic::of([0]).source().ask("model", Double).run(&node).await.unwrap_err();
    assert!(error.to_string().contains("gave 0 answers for 1 events"), "{error}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_of_a_key_is_read_over_http_and_the_stream_is_in_the_dashboard() {
    let (topic, folder) = (Topic::of([(1, "é/x", 2), (9, "é/x", 3)]), tempfile::tempdir().unwrap());
    let node = start(folder.path(), totals(sales(&topic))).await;
    in_time(node.stream(NAME).finished()).await.unwrap();
    let get = async |path| get(&node, path).await;
    let found = get("/test/total/%C3%A9/x").await;
    assert!(found.contains("event-time: 9\r") && found.ends_with(r#"{"sum":5}"#), "{found}");
    assert!(get("/test/total/b").await.starts_with("HTTP/1.1 404"));
    assert!(get("/test/cart/b").await.contains("no stage"));
    let table =
        node.extension_tables().await.into_iter().find(|table| table.title == "Streams").unwrap();
    assert_eq!(table.rows[0][..4], ["test".into(), "finished".into(), 2_u64.into(), 0_u64.into()]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_that_the_model_cannot_take_is_named_and_can_be_skipped() {
    let (out, folder) = (MemoryTable::new("out"), tempfile::tempdir().unwrap());
    let numbers = Topic::of([1, 2, -3, 4]).source().time(|_| 0);
    let node = start(folder.path(), numbers.ask("model", Double).write(out.sink())).await;
    let _model = Service::new("model", Model::spec(())).start(&node).await.unwrap();
    assert_reason(
        &node,
        StreamState::Stuck,
        &["at topic, partition 0, offset 2", "answers other events", "skip"],
    )
    .await;
    node.stream(NAME).skip().await.unwrap();
    assert_eq!(out.at_least::<i64>(3).await, [2, 4, 8]);
    node.stop().await;
}

/// Returns the whole answer of the stream's routes.
pub(crate) async fn get(node: &Node, path: &str) -> String {
    let routes = Http::new().merge(node.stream(NAME).routes());
    let server = routes.listen("127.0.0.1:0").start().await.unwrap();
    let (mut socket, mut answer) =
        (TcpStream::connect(server.address()).await.unwrap(), String::new());
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await.unwrap();
    socket.read_to_string(&mut answer).await.unwrap();
    answer
}
