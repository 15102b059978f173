//! Runs the extensions of a node, with their types erased.

use std::any::Any;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::NodeId;
use mobula_actors::{Fault, Protocol, Receive, SpawnError, wire};
use tokio::sync::SetOnce;

use super::{Extension, WeakNode};
use crate::Node;
use crate::access::rights;
use crate::check::{Description, Finding};
use crate::members::peer_events::PeerEvents;
use crate::members::peers::Peers;
use crate::observe::table::StatusTable;
use crate::observe::timeline::TimelineBar;
use crate::protocol::module_id;

/// The number of messages that may wait for an extension.
const WAITING_MAX: usize = 65_536;
/// How often the extensions of a node report their metrics.
pub const METRICS_INTERVAL: Duration = Duration::from_secs(10);

/// The extensions of a node, in the order in which they were added.
#[derive(Clone, Default)]
pub(crate) struct Extensions(Vec<Arc<dyn Part>>);

impl Extensions {
    pub(super) fn add<S: Extension>(&mut self, extension: S) {
        self.0.push(Arc::new(Running { extension: Arc::new(extension), started: SetOnce::new() }));
    }

    pub(super) fn find<S: Extension>(&self) -> Option<Arc<S>> {
        self.0.iter().find_map(|part| part.clone().extension().downcast().ok())
    }

    pub(super) async fn tables(&self) -> Vec<StatusTable> {
        let mut tables = Vec::new();
        for part in &self.0 {
            tables.extend(part.tables().await);
        }
        tables
    }

    pub(super) async fn details(&self, name: &str) -> Vec<StatusTable> {
        let tables = futures::future::join_all(self.0.iter().map(|part| part.details(name))).await;
        tables.into_iter().flatten().filter(|table| !table.rows.is_empty()).collect()
    }

    pub(crate) fn describe(&self, program: &mut Description) {
        self.0.iter().for_each(|part| part.describe(program));
    }

    pub(crate) async fn findings(&self, running: &Description) -> Vec<Finding> {
        futures::future::join_all(self.0.iter().map(|part| part.findings(running))).await.concat()
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn have_made_copies(&self) -> bool {
        self.0.iter().all(|part| part.has_made_copies())
    }

    pub(super) fn timeline(&self) -> Vec<TimelineBar> {
        self.0.iter().flat_map(|part| part.timeline()).collect()
    }

    /// Starts the actors that receive the messages of the extensions. Messages wait until the
    /// extensions have started.
    pub(crate) fn receive(&self, peers: &Arc<Peers>) -> Result<(), SpawnError> {
        self.0.iter().try_for_each(|part| part.clone().receive(peers))
    }

    /// # Errors
    /// Returns the protocol name and the fault of the extension that failed to start.
    pub(crate) async fn start(&self, node: &Node) -> Result<(), (&'static str, Fault)> {
        for part in &self.0 {
            part.start(node.downgrade()).await.map_err(|fault| (part.name(), fault))?;
        }
        Ok(())
    }

    pub(super) async fn started(&self) {
        for part in &self.0 {
            part.started().wait().await;
        }
    }

    /// Returns the encoded status of an extension, or `None` if this node does not have it.
    pub(crate) async fn status(&self, name: &str) -> Option<Vec<u8>> {
        let part = self.0.iter().find(|part| part.name() == name)?;
        part.status().await
    }

    /// Returns the answer of an extension to a query, or `None` if this node does not have it.
    pub(crate) async fn query(&self, name: &str, query: Bytes) -> Option<Bytes> {
        self.0.iter().find(|part| part.name() == name)?.query(query).await
    }

    pub(crate) async fn drain(&self, timeout: Duration) {
        let drained = self.0.iter().map(|part| part.drain(timeout));
        // Anything that has not been handed over by then ends with the node.
        let _ = tokio::time::timeout(timeout, futures::future::join_all(drained)).await;
    }

    /// Stops the extensions in reverse order, each within `timeout`.
    pub(crate) async fn stop(&self, timeout: Duration) {
        for part in self.0.iter().rev() {
            if tokio::time::timeout(timeout, part.stop()).await.is_err() {
                tracing::warn!(target: "mobula::node", service = part.name(), "an extension did not stop in time");
            }
        }
    }

    /// Makes all extensions report their metrics until the node stops.
    pub(crate) async fn keep_metrics(self: Arc<Self>) {
        if self.0.is_empty() {
            return;
        }
        let mut interval = tokio::time::interval(METRICS_INTERVAL);
        loop {
            interval.tick().await;
            self.0.iter().for_each(|part| part.report_metrics());
        }
    }
}

impl PeerEvents for Extensions {
    fn died(&self, peer: NodeId) {
        self.0.iter().for_each(|part| part.node_died(peer));
    }
}

/// An extension with its types erased.
trait Part: Send + Sync {
    fn name(&self) -> &'static str;
    fn extension(self: Arc<Self>) -> Arc<dyn Any + Send + Sync>;
    fn receive(self: Arc<Self>, peers: &Arc<Peers>) -> Result<(), SpawnError>;
    fn start(&self, node: WeakNode) -> BoxFuture<'_, Result<(), Fault>>;
    fn started(&self) -> &SetOnce<()>;
    fn status(&self) -> BoxFuture<'_, Option<Vec<u8>>>;
    fn tables(&self) -> BoxFuture<'_, Vec<StatusTable>>;
    fn details<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Vec<StatusTable>>;
    fn timeline(&self) -> Vec<TimelineBar>;
    fn query(&self, query: Bytes) -> BoxFuture<'_, Option<Bytes>>;
    fn describe(&self, program: &mut Description);
    fn findings<'a>(&'a self, running: &'a Description) -> BoxFuture<'a, Vec<Finding>>;
    fn report_metrics(&self);
    fn node_died(&self, node: NodeId);
    #[cfg(feature = "simulation")]
    fn has_made_copies(&self) -> bool;
    fn drain(&self, timeout: Duration) -> BoxFuture<'_, ()>;
    fn stop(&self) -> BoxFuture<'_, ()>;
}

struct Running<S> {
    extension: Arc<S>,
    started: SetOnce<()>,
}

impl<S: Extension> Part for Running<S> {
    fn name(&self) -> &'static str {
        S::Msg::NAME
    }

    fn extension(self: Arc<Self>) -> Arc<dyn Any + Send + Sync> {
        self.extension.clone()
    }

    fn receive(self: Arc<Self>, peers: &Arc<Peers>) -> Result<(), SpawnError> {
        if let Some(probe) = self.extension.probe() {
            peers.engine.set_probe(probe);
        }
        let receiver = Receiver { running: self, peers: Arc::downgrade(peers) };
        peers.system.spawn_receiver(module_id::<S::Msg>(peers.id), WAITING_MAX, receiver)
    }

    fn start(&self, node: WeakNode) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            self.extension.start(&node).await?;
            // This is the only place that sets it.
            let _ = self.started.set(());
            Ok(())
        })
    }

    fn started(&self) -> &SetOnce<()> {
        &self.started
    }

    fn status(&self) -> BoxFuture<'_, Option<Vec<u8>>> {
        Box::pin(async move { postcard::to_vec(&self.extension.status().await).ok() })
    }

    fn tables(&self) -> BoxFuture<'_, Vec<StatusTable>> {
        Box::pin(self.extension.tables())
    }

    fn details<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Vec<StatusTable>> {
        Box::pin(self.extension.details(name))
    }

    fn timeline(&self) -> Vec<TimelineBar> {
        self.extension.timeline()
    }

    #[cfg(feature = "simulation")]
    fn has_made_copies(&self) -> bool {
        self.started.initialized() && self.extension.has_made_copies()
    }

    fn query(&self, query: Bytes) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(self.extension.query(query))
    }

    fn describe(&self, program: &mut Description) {
        self.extension.describe(program);
    }

    fn findings<'a>(&'a self, running: &'a Description) -> BoxFuture<'a, Vec<Finding>> {
        Box::pin(self.extension.findings(running))
    }

    fn report_metrics(&self) {
        self.extension.report_metrics();
    }

    fn node_died(&self, node: NodeId) {
        self.extension.node_died(node);
    }

    fn drain(&self, timeout: Duration) -> BoxFuture<'_, ()> {
        Box::pin(self.extension.drain(timeout))
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.extension.stop())
    }
}

/// The actor that receives the messages of an extension.
struct Receiver<S> {
    running: Arc<Running<S>>,
    peers: Weak<Peers>,
}

impl<S: Extension> Receive for Receiver<S> {
    type Msg = S::Msg;

    async fn receive(&mut self, from: NodeId, message: S::Msg) -> ControlFlow<()> {
        self.running.started.wait().await;
        let missing = S::right(&message)
            .filter(|right| !self.peers.upgrade().is_some_and(|peers| peers.grants(from, *right)));
        match missing {
            Some(missing) => wire::discarding(rights::reason(missing), || drop(message)),
            None => self.running.extension.handle(from, message).await,
        }
        ControlFlow::Continue(())
    }
}

impl fmt::Debug for Extensions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|part| part.name())).finish()
    }
}
