//! Nodes and a small actor for the tests.

use std::path::Path;
use std::time::Duration;

use mobula_actors::Fault;
use mobula_durable::{Durable, DurableBuilder, Journal};
use mobula_node::testing::{eventually, in_time};
use mobula_node::{Node, NodeBuilder};
use mobula_streams::{
    Millis, Source, Stream, StreamActor, StreamContext, StreamError, StreamState, StreamStatus,
    Streams, StreamsBuilder, StreamsNode,
};
use serde::{Deserialize, Serialize};

use crate::memory::Topic;

pub(crate) const NAME: &str = "test";

/// A time, a key and an amount.
pub(crate) type Sale = (Millis, String, i64);

/// Adds amounts up, and panics at a negative one.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Total {
    pub(crate) sum: i64,
}

impl StreamActor for Total {
    const KIND: &'static str = "total";
    type In = Sale;
    type Out = i64;

    fn handle(&mut self, (.., amount): Sale, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        self.sum += amount;
        assert!(amount >= 0, "no refunds");
        ctx.emit(self.sum);
        Ok(())
    }
}

pub(crate) fn sales(topic: &Topic) -> Source<Sale> {
    topic.source().time(|sale: &Sale| sale.0).disorder(Duration::ZERO).idle_after(Duration::MAX)
}

pub(crate) fn totals(sales: Source<Sale>) -> Stream<i64> {
    sales.by::<Total>(|sale| sale.1.clone())
}

pub(crate) async fn run<T: mobula_actors::Wire>(
    stream: Stream<T>,
) -> Result<StreamStatus, StreamError> {
    in_time(stream.run(&Node::local())).await
}

pub(crate) async fn journal(folder: &Path) -> Journal {
    Journal::open(folder.join("journal.db")).await.unwrap()
}

/// Starts a single node with the journal in a folder.
pub(crate) async fn start<T>(folder: &Path, stream: Stream<T>) -> Node {
    start_on(Node::builder().durable(Durable::new(journal(folder).await)), stream).await
}

pub(crate) async fn start_on<T>(builder: NodeBuilder, stream: Stream<T>) -> Node {
    builder.streams(Streams::new().stream(NAME, stream)).start().await.unwrap()
}

/// Runs a stream with a journal to the end of its input.
pub(crate) async fn finish<T>(folder: &Path, stream: Stream<T>) -> StreamStatus {
    let node = start(folder, stream).await;
    let status = in_time(node.stream(NAME).finished()).await.unwrap();
    node.stop().await;
    status
}

/// Runs a stream until it has read so many records in all, and stops it with a checkpoint.
pub(crate) async fn advance<T>(folder: &Path, stream: Stream<T>, records: u64) -> StreamStatus {
    let node = start(folder, stream).await;
    let status = status_when(&node, |status| status.records >= records).await;
    node.stop().await;
    status
}

pub(crate) async fn status_when(
    node: &Node,
    holds: impl Fn(&StreamStatus) -> bool,
) -> StreamStatus {
    eventually(async || match node.stream(NAME).status().await {
        Ok(status) if holds(&status) => Ok(status),
        other => Err(format!("{other:?}")),
    })
    .await
}

pub(crate) async fn assert_reason(node: &Node, state: StreamState, parts: &[&str]) {
    let reason = status_when(node, |status| status.state == state).await.reason.unwrap();
    assert!(parts.iter().all(|part| reason.contains(part)), "{reason}");
}
