//! Traces that follow messages across nodes, exported by OTLP over HTTP.

mod client;
mod context;
mod layer;
mod queue;
mod span;
mod variables;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};

use mobula_actors::id::NodeId;
use mobula_actors::{Fault, protocol};
use mobula_net::Verb;
use mobula_node::{Extension, Member, Node, WeakNode, extension};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use client::Client;
pub use layer::{OtlpLayer, traceparent, tracestate};
use queue::Queue;
use variables::Sampler;

/// A service that exports `tracing` spans to an OpenTelemetry collector, and makes the messages of
/// its node carry their trace to other nodes.
///
/// [`from_env`](crate::OperateNode::from_env) adds it if `MOBULA_OTLP` is set.
///
/// # Examples
/// ```no_run
/// use mobula_node::Node;
/// use mobula_operate::OtlpExporter;
/// use tracing_subscriber::prelude::*;
///
/// let exporter = OtlpExporter::new("http://127.0.0.1:4318").service_name("shop");
/// let layer = exporter.layer(0.1).with_filter(tracing::level_filters::LevelFilter::INFO);
/// tracing_subscriber::registry().with(layer).init();
/// let builder = Node::builder().with(exporter);
/// ```
pub struct OtlpExporter {
    endpoint: String,
    service_name: Option<String>,
    queue: Arc<Queue>,
    thread: Mutex<Option<ExportThread>>,
}

struct ExportThread {
    stop: mpsc::Sender<()>,
    stopped: oneshot::Receiver<()>,
}

/// Exporters exchange no messages.
#[doc(hidden)]
#[derive(Debug, Serialize, Deserialize)]
pub struct OtlpMsg;
protocol!(OtlpMsg = "mobula.otlp/1", cold);

impl OtlpExporter {
    /// Exports to the collector at `http://HOST:PORT` or `https://HOST:PORT`, once a second and when
    /// the node stops. It trusts the authorities in the file `OTEL_EXPORTER_OTLP_CERTIFICATE`, or else
    /// those of the system. With an
    /// invalid endpoint the node does not start; a collector that is down causes only a warning.
    /// `OTEL_EXPORTER_OTLP_HEADERS` and `OTEL_RESOURCE_ATTRIBUTES` apply.
    pub fn new(endpoint: impl Into<String>) -> Self {
        Self {
            endpoint: endpoint.into(),
            service_name: None,
            queue: Arc::default(),
            thread: Mutex::default(),
        }
    }

    /// Sets the attribute `service.name`. The default is the file name of the program.
    #[must_use]
    pub fn service_name(self, name: impl Into<String>) -> Self {
        Self { service_name: Some(name.into()), ..self }
    }

    /// Returns the layer that records spans. Of the traces that begin in this process, it samples
    /// the share `sample_ratio`, from 0 to 1. For other traces it follows the sender's decision.
    /// With the share 1, `OTEL_TRACES_SAMPLER` decides if it is set.
    #[must_use]
    pub fn layer(&self, sample_ratio: f64) -> OtlpLayer {
        let given = Sampler { ratio: sample_ratio, follows_parent: true };
        let sampler = Sampler::standard().filter(|_| sample_ratio >= 1.0).unwrap_or(given);
        OtlpLayer { queue: self.queue.clone(), sampler }
    }

    fn resource(&self, node: &Node) -> BTreeMap<String, String> {
        let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
        let program = program.file_name().unwrap_or_default().display().to_string();
        let name = node.members().first().map(Member::name).unwrap_or_default();
        let mut resource = BTreeMap::from([
            ("service.name".into(), program),
            ("service.instance.id".into(), name),
        ]);
        resource.extend(variables::resource_attributes());
        resource.extend(self.service_name.clone().map(|name| ("service.name".into(), name)));
        resource
    }
}

impl Extension for OtlpExporter {
    type Msg = OtlpMsg;
    type Status = ();

    fn right(_: &OtlpMsg) -> Option<Verb> {
        None
    }

    async fn handle(&self, _: NodeId, _: OtlpMsg) {}

    async fn status(&self) {}

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        let Some(node) = node.upgrade() else { return Ok(()) };
        // When the layer was made, there was no log yet for a warning about the sampler.
        Sampler::standard();
        let (client, queue) =
            (Client::new(&self.endpoint, self.resource(&node))?, self.queue.clone());
        let (stop, stop_requested) = mpsc::channel();
        let (finished, stopped) = oneshot::channel();
        std::thread::Builder::new().name("mobula-otlp".into()).spawn(move || {
            client.run(&queue, &stop_requested);
            finished.send(())
        })?;
        *self.thread.lock() = Some(ExportThread { stop, stopped });
        extension::engine(&node).propagate_traces(traceparent);
        Ok(())
    }

    async fn stop(&self) {
        let Some(ExportThread { stop, stopped }) = self.thread.lock().take() else { return };
        drop(stop);
        // An error also means that the thread has ended.
        let _ = stopped.await;
    }
}

impl fmt::Debug for OtlpExporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OtlpExporter").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}
