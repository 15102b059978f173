//! Starts a node as its environment variables say. `docs/running.md` lists them.

use std::fmt::Display;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use mobula_http::Metrics;
use mobula_node::{Member, Node, NodeBuilder, Standing};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::{Layer, Registry};

use crate::error::{Context, OperateError, Result};
use crate::launch::state::{StateDir, write_atomically};
use crate::lifecycle::Lifecycle;
use crate::report::NAME_LABEL;
use crate::{Dashboard, Recorder};

/// How long a start waits for the other nodes.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
const LOG_DEFAULT: &str = "info,mobula::http::access=off";

type TraceLayer = Box<dyn Layer<Registry> + Send + Sync>;

pub(crate) async fn start(builder: NodeBuilder) -> Result<Node> {
    let nodes = parsed("MOBULA_NODES")?.unwrap_or(1);
    let recorder = Recorder::new();
    let (builder, traces) = export_traces(configure(builder)?)?;
    install_subscriber(&recorder, traces)?;
    let mut builder = builder.with(recorder);
    if let Some(address) = var("MOBULA_DASHBOARD") {
        builder = builder.with(dashboard(address)?);
    }
    if var("MOBULA_NAME").is_some() {
        let launcher = var("MOBULA_STATE").map(StateDir::at);
        builder = builder.with(Lifecycle::new(launcher, var("MOBULA_PROBES"), nodes));
    }
    let node = builder.start().await.map_err(OperateError::new)?;
    join(&node, nodes).await?;
    Ok(node)
}

pub(crate) fn is_first() -> bool {
    var("MOBULA_FIRST").is_none_or(|first| var("MOBULA_NAME") == Some(first))
}

fn configure(mut builder: NodeBuilder) -> Result<NodeBuilder> {
    let settings: [(&str, fn(NodeBuilder, String) -> NodeBuilder); 6] = [
        ("MOBULA_NAME", |builder, name| builder.label(format!("{NAME_LABEL}{name}"))),
        ("MOBULA_KEY", NodeBuilder::identity),
        ("MOBULA_CERTIFICATE", NodeBuilder::certificate),
        ("MOBULA_REVOCATIONS", NodeBuilder::revocations),
        ("MOBULA_LISTEN", NodeBuilder::listen),
        ("MOBULA_ANNOUNCE", NodeBuilder::announce),
    ];
    for (name, apply) in settings {
        if let Some(value) = var(name) {
            builder = apply(builder, value);
        }
    }
    if let Some(nodes) = parsed("MOBULA_NODES_ON_HOST")? {
        builder = builder.nodes_on_host(nodes);
    }
    Ok(list("MOBULA_LABELS")
        .into_iter()
        .fold(builder, NodeBuilder::label)
        .join(list("MOBULA_JOIN")))
}

fn dashboard(address: String) -> Result<Dashboard> {
    let mut dashboard = Dashboard::new(address);
    match Metrics::install() {
        Ok(metrics) => dashboard.metrics = Some(metrics),
        Err(error) => tracing::warn!(%error, "the dashboard does not serve /metrics"),
    }
    match ["MOBULA_TLS_CERTIFICATE", "MOBULA_TLS_KEY", "MOBULA_TOKENS"].map(var) {
        [None, None, None] => Ok(dashboard),
        [Some(chain), Some(key), Some(tokens)] => Ok(dashboard.tls(chain, key).tokens(tokens)),
        [None, None, Some(tokens)] => Ok(dashboard.tokens(tokens)),
        _ => Err(OperateError::new(
            "for TLS, set all of MOBULA_TLS_CERTIFICATE, MOBULA_TLS_KEY and MOBULA_TOKENS",
        )),
    }
}

#[cfg(feature = "otlp")]
fn export_traces(builder: NodeBuilder) -> Result<(NodeBuilder, Option<TraceLayer>)> {
    let Some(endpoint) = var("MOBULA_OTLP") else { return Ok((builder, None)) };
    let ratio = var("MOBULA_OTLP_SAMPLE").map_or(Ok(1.0), |ratio| ratio.parse());
    let Ok(ratio @ 0.0..=1.0) = ratio else {
        return Err(OperateError::new("MOBULA_OTLP_SAMPLE must be a number from 0 to 1"));
    };
    let mut exporter = crate::OtlpExporter::new(endpoint);
    if let Some(name) = var("OTEL_SERVICE_NAME") {
        exporter = exporter.service_name(name);
    }
    let layer = exporter.layer(ratio).boxed();
    Ok((builder.with(exporter), Some(layer)))
}

#[cfg(not(feature = "otlp"))]
fn export_traces(builder: NodeBuilder) -> Result<(NodeBuilder, Option<TraceLayer>)> {
    match var("MOBULA_OTLP") {
        Some(_) => Err(OperateError::new("for MOBULA_OTLP, build with the feature `otlp`")),
        None => Ok((builder, None)),
    }
}

fn install_subscriber(recorder: &Recorder, traces: Option<TraceLayer>) -> Result<()> {
    let filter = var("MOBULA_LOG").unwrap_or_else(|| LOG_DEFAULT.into());
    let filter: Targets = filter.parse().context("MOBULA_LOG is invalid")?;
    let stderr = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    let subscriber = tracing_subscriber::registry().with(traces).with(filter).with(stderr);
    if tracing::subscriber::set_global_default(subscriber.with(recorder.log_layer())).is_err() {
        tracing::info!(
            "the program has its own subscriber, so its logs and spans are not recorded"
        );
    }
    Ok(())
}

/// Waits for the other nodes, and reports the progress to the launcher in files.
async fn join(node: &Node, nodes: usize) -> Result<()> {
    let report = |file| match var("MOBULA_DIR") {
        Some(dir) => write_atomically(&PathBuf::from(dir).join(file), &node.addresses().join("\n")),
        None => Ok(()),
    };
    report("address")?;
    if !node.until(JOIN_TIMEOUT, |members| hosts(members) >= nodes).await {
        tracing::warn!("only {} of {nodes} nodes have joined so far", hosts(&node.members()));
    }
    if hosts(&node.members()) >= nodes.min(2) {
        report("ready")?;
    }
    Ok(())
}

/// Counts this node and the others whose records have arrived.
fn hosts(members: &[Member]) -> usize {
    let is_known =
        |member: &&Member| member.standing == Standing::Alive && !member.labels.is_empty();
    1 + members.iter().skip(1).filter(is_known).count()
}

fn var(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

fn list(name: &str) -> Vec<String> {
    let items = var(name).unwrap_or_default();
    items.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

fn parsed<T: FromStr<Err: Display>>(name: &str) -> Result<Option<T>> {
    let parse = |value: String| value.parse().context(format!("{name}={value} is not a count"));
    var(name).map(parse).transpose()
}
