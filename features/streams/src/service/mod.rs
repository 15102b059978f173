//! The part of a node that runs streams.

mod check;
mod handle;
mod hosted;
#[cfg(feature = "serve")]
mod routes;
mod tables;

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::id::NodeId;
use mobula_actors::{Fault, SpawnBoxed};
use mobula_net::Verb;
use mobula_node::check::{Description, Finding};
use mobula_node::{Extension, NoNode, Node, NodeBuilder, StatusTable, WeakNode};
use tokio::runtime::Handle;

pub use self::handle::{Reading, StreamRef, StreamsNode};
use self::hosted::Hosted;
use crate::define::Stream;
use crate::graph::{check_name, repeated};
use crate::protocol::StreamsMsg;
use crate::status::StreamStatus;

/// The streams that a node takes part in. Pass it to [`StreamsBuilder::streams`].
///
/// All nodes that have a stream share its work. One of the nodes that also have a journal coordinates it, and
/// without such a node it waits. `docs/guides/streams/rust.md` begins with an example.
#[derive(Default)]
#[must_use]
pub struct Streams {
    hosted: Vec<Arc<Hosted>>,
    node: OnceLock<WeakNode>,
}

/// Adds streams to a [`NodeBuilder`].
pub trait StreamsBuilder {
    /// Runs a share of these streams on this node. If a definition has a mistake, the node does not start.
    #[must_use]
    fn streams(self, streams: Streams) -> Self;
}

impl Streams {
    /// Creates an empty set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a stream. Its progress and state are stored under `name`, which has letters, digits, `-`, `_`
    /// and `.`. Each stream takes two of the node's 32 labels.
    pub fn stream<T>(mut self, name: &str, stream: Stream<T>) -> Self {
        self.hosted.push(Arc::new(Hosted::new(name, stream.graph)));
        self
    }

    fn check(&self, node: &Node) -> Result<(), String> {
        let labels = node.members().into_iter().next().map_or_default(|me| me.labels);
        for hosted in &self.hosted {
            let name = &hosted.shared.name;
            check_name("stream", name)?;
            hosted.shared.graph.check().map_err(|mistake| format!("stream {name}: {mistake}"))?;
            if !hosted.labels().iter().all(|label| labels.contains(label)) {
                return Err(format!(
                    "stream {name} lacks its two labels: add it with `.streams(..)`, to a node with at most 32 labels"
                ));
            }
        }
        match repeated(self.hosted.iter().map(|hosted| hosted.shared.name.clone()).collect()) {
            Some(name) => Err(format!("two streams have the name {name}")),
            None => Ok(()),
        }
    }

    /// Returns the status of the streams that this node speaks for.
    fn statuses(&self) -> Vec<StreamStatus> {
        let Some(node) = self.node.get() else { return Vec::new() };
        self.hosted.iter().filter_map(|hosted| hosted.status(node)).collect()
    }
}

impl StreamsBuilder for NodeBuilder {
    fn streams(self, streams: Streams) -> Self {
        streams
            .hosted
            .iter()
            .flat_map(|hosted| hosted.labels())
            .fold(self, Self::label)
            .with(streams)
    }
}

impl Extension for Streams {
    type Msg = StreamsMsg;
    type Status = Vec<StreamStatus>;

    fn right(_: &StreamsMsg) -> Option<Verb> {
        None
    }

    async fn start(&self, weak: &WeakNode) -> Result<(), Fault> {
        let node = weak.upgrade().ok_or(NoNode)?;
        self.check(&node).map_err(Fault::new)?;
        self.node.get_or_init(|| weak.clone());
        for hosted in &self.hosted {
            Handle::current()
                .spawn_boxed(hosted.clone().stand_by(&node, Node::extension_on::<Self>));
        }
        Ok(())
    }

    async fn handle(&self, _: NodeId, StreamsMsg { stream, request }: StreamsMsg) {
        let hosted = self.hosted.iter().find(|hosted| hosted.shared.name == stream);
        if let Some((hosted, node)) = hosted.zip(self.node.get()) {
            hosted.answer(node, request).await;
        }
    }

    async fn status(&self) -> Vec<StreamStatus> {
        // Observers need no right to read records.
        let mut statuses = self.statuses();
        statuses.iter_mut().flat_map(|it| &mut it.latest_bad).for_each(|bad| bad.record.clear());
        statuses.into_iter().map(StreamStatus::packed).collect()
    }

    async fn tables(&self) -> Vec<StatusTable> {
        tables::overview(&self.statuses()).into_iter().collect()
    }

    async fn details(&self, name: &str) -> Vec<StatusTable> {
        self.statuses()
            .iter()
            .filter(|status| status.name == name)
            .flat_map(tables::details)
            .collect()
    }

    fn describe(&self, program: &mut Description) {
        self.hosted
            .iter()
            .for_each(|it| check::describe(&it.shared.name, &it.shared.graph, program));
    }

    async fn findings(&self, running: &Description) -> Vec<Finding> {
        self.hosted
            .iter()
            .flat_map(|it| check::findings(&it.shared.name, &it.shared.graph, running))
            .collect()
    }

    fn report_metrics(&self) {
        let Some(node) = self.node.get() else { return };
        for hosted in &self.hosted {
            tables::report_metrics(hosted.status(node), &mut hosted.reported.lock());
        }
    }

    async fn drain(&self, _: Duration) {
        self.stop().await;
    }

    async fn stop(&self) {
        join_all(self.hosted.iter().map(|hosted| hosted.leave())).await;
    }
}

impl fmt::Debug for Streams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.hosted.iter().map(|hosted| &hosted.shared.name)).finish()
    }
}
