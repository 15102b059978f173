//! Traces that follow messages across nodes, exported by OTLP over HTTP.

mod client;
mod fields;
mod layer;
mod outlet;
mod variables;

use std::path::PathBuf;

use mobula_actors::id::NodeId;
use mobula_actors::{Fault, protocol};
use mobula_net::Verb;
use mobula_node::{Extension, Member, Node, NodeConfig, WeakNode, extension};
use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider, SpanProcessor};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use crate::error::Context;
pub use layer::{OtlpLayer, traceparent, tracestate};
use outlet::Outlet;

const EVENTS_MAX: u32 = 32;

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
#[derive(Debug)]
pub struct OtlpExporter {
    url: String,
    service_name: Option<String>,
    outlet: Outlet,
    /// Whether a standard variable names the collector. That may be meant for other programs.
    is_optional: bool,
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
        Self::to(variables::url_at(&endpoint.into()))
    }

    /// Returns the exporter for the collector that a variable names, if one does.
    pub(crate) fn from_env() -> Option<Self> {
        let own = NodeConfig::variable("MOBULA_OTLP").map(Self::new);
        let exporter =
            own.or_else(|| Some(Self { is_optional: true, ..Self::to(variables::url()?) }))?;
        Some(Self { service_name: NodeConfig::variable("OTEL_SERVICE_NAME"), ..exporter })
    }

    fn to(url: String) -> Self {
        Self { url, service_name: None, outlet: Outlet::default(), is_optional: false }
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
        let mut provider = SdkTracerProvider::builder().with_span_processor(self.outlet.clone());
        if NodeConfig::variable("OTEL_SPAN_EVENT_COUNT_LIMIT").is_none() {
            provider = provider.with_max_events_per_span(EVENTS_MAX);
        }
        if sample_ratio < 1.0 || NodeConfig::variable("MOBULA_OTLP_SAMPLE").is_some() {
            let sampler = Sampler::parent_based(Sampler::TraceIdRatioBased(sample_ratio));
            provider = provider.with_sampler(sampler);
        }
        OtlpLayer { tracer: provider.build().tracer("mobula") }
    }

    fn resource(&self, node: &Node) -> Resource {
        let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
        let program = program.file_name().unwrap_or_default().display().to_string();
        let name = node.members().first().map_or_default(Member::name);
        let service = self.service_name.clone().map(|name| KeyValue::new("service.name", name));
        Resource::builder_empty()
            .with_service_name(program)
            .with_attribute(KeyValue::new("service.instance.id", name))
            .with_attributes(variables::resource_attributes())
            .with_attributes(service)
            .build()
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
        // This warns of an invalid sampler. When the layer was made, there was no log yet.
        drop(SdkTracerProvider::builder());
        let url = self.url.clone();
        let export = spawn_blocking(move || client::start(&url)).await?;
        // The URL is left out, since it may have a secret.
        let mut export = match export.context("cannot export traces") {
            Err(error) if self.is_optional => {
                tracing::warn!("{error}");
                return Ok(());
            }
            export => export?,
        };
        export.set_resource(&self.resource(&node));
        *self.outlet.0.write() = Some(export);
        extension::engine(&node).propagate_traces(traceparent);
        Ok(())
    }

    async fn stop(&self) {
        let Some(export) = self.outlet.0.write().take() else { return };
        // The SDK logs a failure itself.
        let _ = spawn_blocking(move || export.shutdown()).await;
    }
}
