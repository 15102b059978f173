//! Serves Python classes: the subcommand `mobula serve`, and the same for a script on its cluster.

mod args;
mod class;
mod driver;
mod on_cluster;
mod settings;

use std::error::Error;

use mobula_command::print;
use mobula_http::{Metrics, Server, shutdown_signal};
use mobula_node::Node;
use mobula_node::limits::DRAIN_TIMEOUT_DEFAULT;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

pub use self::args::{SERVE_HELP, ServeArgs};
use self::class::ClassMsg;
/// Internals: no promise of stability.
#[doc(hidden)]
pub use self::driver::{answer_driver, host_replicas};
use crate::service::Service;

/// Serves until SIGTERM or SIGINT, blocking the calling thread. SIGHUP starts a rolling update.
/// On a cluster, a Python program that does the same replaces this process.
///
/// # Errors
/// Fails if the class cannot be loaded or the listener cannot start.
pub fn serve(args: &ServeArgs) -> Result<(), Box<dyn Error>> {
    if args.has_cluster()? {
        match on_cluster::exec(args)? {}
    }
    log_to_stderr(args);
    tokio::runtime::Runtime::new()?.block_on(async {
        let hangups = signal(SignalKind::hangup())?;
        let metrics = Metrics::install()?;
        let node = Node::local();
        let served = run(args, &node, metrics, hangups).await;
        node.stop().await;
        served
    })
}

async fn run(
    args: &ServeArgs,
    node: &Node,
    metrics: Metrics,
    hangups: Signal,
) -> Result<(), Box<dyn Error>> {
    let mut shutdown = std::pin::pin!(node.shut_down_on_signal(DRAIN_TIMEOUT_DEFAULT));
    let (service, _server) = tokio::select! {
        biased;
        // Replicas that are still loading have no requests to finish.
        signalled = shutdown_signal() => return Ok(signalled?),
        stopped = &mut shutdown => return Ok(stopped?),
        started = start(args, node, metrics) => started?,
    };
    tokio::select! {
        stopped = shutdown => Ok(stopped?),
        () = update_on(hangups, args, &service) => Ok(()),
    }
}

async fn start(
    args: &ServeArgs,
    node: &Node,
    metrics: Metrics,
) -> Result<(Service<ClassMsg>, Server), Box<dyn Error>> {
    let settings = &args.settings;
    let (service, listener) = (settings.service(args.name(), args.spec()), settings.listener());
    let started = settings.start(node, service, listener.metrics(metrics)).await;
    let (service, server, class) = started.map_err(|fault| fault.to_string())?;
    print(&format!("listening on {}\n{class}", server.url()))?;
    Ok((service, server))
}

async fn update_on(mut hangups: Signal, args: &ServeArgs, service: &Service<ClassMsg>) {
    while hangups.recv().await.is_some() {
        match service.update(args.spec()).await {
            Ok(()) => tracing::info!(target: "mobula::serve", "updated all replicas"),
            Err(error) => tracing::error!(target: "mobula::serve", %error, "the old replicas stay"),
        }
    }
}

fn log_to_stderr(args: &ServeArgs) {
    let access = if args.access_log { LevelFilter::INFO } else { LevelFilter::OFF };
    let filter = Targets::new()
        .with_default(Level::WARN)
        .with_targets([("mobula::serve", Level::INFO), ("mobula::process", Level::INFO)])
        .with_target("mobula::http::access", access);
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_ansi(false);
    // A subscriber that the program has already installed is just as good.
    let _ = tracing_subscriber::registry().with(lines).with(filter).try_init();
}
