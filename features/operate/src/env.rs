//! Starts a node as its environment variables say. `docs/reference/clusters.md` lists them.
//!
//! - **EV-1** A node starts even if the others that `MOBULA_NODES` promises are missing, but it is not
//!   reported as ready until it has found at least one of them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use mobula_actors::SpawnBoxed;
use mobula_actors::carrier::BoxFuture;
use mobula_http::{ListenError, Metrics};
use mobula_node::{Member, Node, NodeBuilder, NodeConfig, Standing, WeakNode};
use tokio::runtime::Handle;
use tracing::Metadata;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::writer::MakeWriterExt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::{Layer, Registry};

use crate::error::{Context, OperateError, Result};
use crate::launch::state::{StateDir, write_atomically};
use crate::lifecycle::{Probes, obey_launcher, why_not_ready};
use crate::log_format::LogFormat;
use crate::{Dashboard, Recorder, pod};

/// How long a start waits for the other nodes.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
const READINESS_INTERVAL: Duration = Duration::from_millis(200);
/// After this many failed attempts, a launcher stops waiting. The first attempts may only have come before what they
/// need.
const FAILED_ATTEMPTS_MAX: u32 = 3;
const LOG_DEFAULT: &str = "info,mobula::http::access=off";

/// The target of output that has already reached a terminal, and is only recorded.
const SHOWN_ELSEWHERE: &str = "mobula::output";

type TraceLayer = Box<dyn Layer<Registry> + Send + Sync>;

/// Starts a node with these settings, and with those that only variables have.
// Boxed, so that it is compiled only in this crate.
#[inline(never)]
pub(crate) fn start(builder: NodeBuilder, config: NodeConfig) -> BoxFuture<'static, Result<Node>> {
    Box::pin(async move {
        let nodes =
            NodeConfig::count("MOBULA_NODES").map_err(OperateError::new)?.unwrap_or(1) as usize;
        let recorder = Recorder::new().watch_certificate(config.certificate_file.clone());
        let mut builder = observed(pod::configure(builder, config)?, recorder, LOG_DEFAULT)?;
        if let Some(address) = var("MOBULA_PROBES") {
            // A program may still install a recorder of its own.
            builder = builder.with(Probes::new(address, nodes, Metrics::installed()));
        }
        if nodes == 1 && var("MOBULA_SPARES").is_some() {
            builder = builder.seeds_are_spares();
        }
        // A launcher gives each of its nodes a name.
        let has_launcher = var("MOBULA_NAME").is_some();
        if has_launcher {
            builder = builder.rejoin_by_default();
        }
        let node = builder.start().await.map_err(OperateError::new)?;
        if has_launcher {
            obey_launcher(&node, var("MOBULA_STATE").map(StateDir::at));
            pod::admit_commands(&node).await?;
        }
        join(&node, nodes).await?;
        Ok(node)
    })
}

/// Whether this process is the first node of its launcher, or was started without one. Unlike
/// [`OperateNode::is_first`](crate::OperateNode::is_first), it can be asked before the node is built, for
/// example to give only one node an SQLite journal.
#[must_use]
pub fn is_first() -> bool {
    var("MOBULA_FIRST").is_none_or(|first| var("MOBULA_NAME") == Some(first))
}

/// Adds the recorder, the log, the traces and the dashboard. `printed` is the default filter for
/// standard error.
pub(crate) fn observed(
    builder: NodeBuilder,
    recorder: Recorder,
    printed: &str,
) -> Result<NodeBuilder> {
    let (builder, traces) = export_traces(builder)?;
    install_subscriber(&recorder, traces, printed)?;
    let dashboard = var("MOBULA_DASHBOARD").map(dashboard).transpose()?;
    let builder = builder.with(recorder);
    Ok(match dashboard {
        Some(dashboard) => builder.with(dashboard),
        None => builder,
    })
}

/// Adds the traces, and prints the log without recording it. `printed` is the default filter for that.
#[cfg(feature = "cli")]
pub(crate) fn observed_privately(builder: NodeBuilder, printed: &str) -> Result<NodeBuilder> {
    let (builder, mut layers) = trace_layers(builder)?;
    let stderr = tracing_subscriber::fmt::layer().log_internal_errors(false);
    let stderr = stderr.event_format(LogFormat::from_env()?).with_writer(std::io::stderr);
    layers.push(stderr.with_filter(log_filter(printed)?).boxed());
    // A program that has its own subscriber keeps it.
    let _ = tracing::subscriber::set_global_default(tracing_subscriber::registry().with(layers));
    Ok(builder)
}

/// Adds the export of traces if a variable names a collector, and returns the layers that the subscriber needs for it.
///
/// # Errors
/// Fails if a variable is invalid.
#[cfg(feature = "cli")]
pub fn trace_layers(builder: NodeBuilder) -> Result<(NodeBuilder, Vec<TraceLayer>)> {
    match export_traces(builder)? {
        (builder, Some(layer)) => {
            Ok((builder, vec![layer.with_filter(log_filter(LOG_DEFAULT)?).boxed()]))
        }
        (builder, None) => Ok((builder, Vec::new())),
    }
}

/// Returns the metrics if they can be served. A node runs without them otherwise, and warns.
pub(crate) fn served(metrics: Result<Metrics, ListenError>) -> Option<Metrics> {
    metrics.inspect_err(|error| tracing::warn!(%error, "this node does not serve /metrics")).ok()
}

fn dashboard(address: String) -> Result<Dashboard> {
    let hosts = var("MOBULA_DASHBOARD_HOSTS").unwrap_or_default();
    let hosts = hosts.split(',').map(str::trim).filter(|name| !name.is_empty());
    let mut dashboard = hosts.fold(Dashboard::new(address), Dashboard::allow_host);
    dashboard.metrics = served(Metrics::install().or_else(|_| Metrics::shared()));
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
    let Some(exporter) = crate::OtlpExporter::from_env() else { return Ok((builder, None)) };
    let ratio = var("MOBULA_OTLP_SAMPLE").map_or(Ok(1.0), |ratio| ratio.parse());
    let Ok(ratio @ 0.0..=1.0) = ratio else {
        return Err(OperateError::new("MOBULA_OTLP_SAMPLE must be a number from 0 to 1"));
    };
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

fn install_subscriber(
    recorder: &Recorder,
    traces: Option<TraceLayer>,
    printed: &str,
) -> Result<()> {
    // Without `MOBULA_LOG`, the recorder may keep more than is printed.
    let filter = log_filter(LOG_DEFAULT)?;
    let printed = log_filter(printed)?;
    let is_printed = move |event: &Metadata<'_>| {
        event.target() != SHOWN_ELSEWHERE && printed.would_enable(event.target(), event.level())
    };
    // A closed terminal must not end the node.
    let stderr = tracing_subscriber::fmt::layer().log_internal_errors(false);
    let stderr = stderr.event_format(LogFormat::from_env()?);
    let stderr = stderr.with_writer(std::io::stderr.with_filter(is_printed));
    let subscriber = tracing_subscriber::registry().with(traces).with(filter).with(stderr);
    if tracing::subscriber::set_global_default(subscriber.with(recorder.log_layer())).is_err() {
        tracing::info!(
            "the program has its own subscriber, so its logs and spans are not recorded"
        );
    }
    Ok(())
}

fn log_filter(default: &str) -> Result<Targets> {
    var("MOBULA_LOG").as_deref().unwrap_or(default).parse().context("MOBULA_LOG is invalid")
}

/// Waits for the other nodes, and reports the progress to the launcher in files.
async fn join(node: &Node, nodes: usize) -> Result<()> {
    let dir = var("MOBULA_DIR").map(PathBuf::from);
    // The address is reported before the wait, since the other nodes may need it in order to join.
    if let Some(dir) = &dir {
        write_atomically(&dir.join("address"), &node.addresses().join("\n"))?;
    }
    if !node.until(JOIN_TIMEOUT, |members| joined_nodes(members) >= nodes).await {
        tracing::warn!(
            "only {} of {nodes} nodes have joined so far",
            joined_nodes(&node.members())
        );
    }
    if let Some(dir) = dir {
        let node = node.downgrade();
        Handle::current().spawn_boxed(async move {
            if let Err(error) = report_readiness(&node, nodes, &dir).await {
                tracing::error!(%error, "cannot tell the launcher whether this node is ready");
            }
        });
    }
    Ok(())
}

/// Writes the file `ready` once the node is. Until then, `problem` says why not, and each attempt that fails
/// too often creates `failed`.
async fn report_readiness(node: &WeakNode, nodes: usize, dir: &Path) -> Result<()> {
    let mut reported = (String::new(), 0);
    loop {
        // The first pause lets a program begin to start its services.
        tokio::time::sleep(READINESS_INTERVAL).await;
        let Some(node) = node.upgrade() else { return Ok(()) };
        // One other node shows that this one has reached its cluster, even if some are down (EV-1).
        let has_joined = joined_nodes(&node.members()) >= nodes.min(2);
        let Some(reason) = why_not_ready(&node, has_joined) else {
            return write_atomically(&dir.join("ready"), &node.addresses().join("\n"));
        };
        let (cause, failures) = node.obstacle().map_or((None, 0), |it| (it.cause, it.failures));
        // A traceback ends with its cause.
        let cause = cause.as_deref().and_then(|cause| cause.trim_end().lines().last());
        let problem = reason + &cause.map_or_default(|cause| format!(": {cause}"));
        if problem != reported.0 {
            write_atomically(&dir.join("problem"), &problem)?;
        }
        if failures >= FAILED_ATTEMPTS_MAX && failures != reported.1 {
            write_atomically(&dir.join("failed"), "")?;
        }
        reported = (problem, failures);
    }
}

/// Counts this node and the others whose records have arrived.
fn joined_nodes(members: &[Member]) -> usize {
    let is_known = |member: &&Member| {
        member.standing == Standing::Alive && !member.labels.is_empty() && !member.is_visitor()
    };
    // The first member is this node, which counts even if it has no labels.
    1 + members.iter().skip(1).filter(is_known).count()
}

fn var(name: &str) -> Option<String> {
    NodeConfig::variable(name)
}
