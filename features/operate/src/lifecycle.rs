//! The probes of a node, and its shutdown when a launcher has started it.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use mobula_actors::id::NodeId;
use mobula_actors::{Fault, SpawnBoxed, protocol};
use mobula_http::{Listener, Metrics, Server, shutdown_signal};
use mobula_net::Verb;
use mobula_node::limits::DRAIN_TIMEOUT_DEFAULT;
use mobula_node::{Extension, Member, Node, NodeConfig, Obstacle, Standing, WeakNode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::launch::state::StateDir;
use crate::pod;

/// How often a node that is alone asks whether it is the only pod. DNS may be this much behind.
const ALONE_INTERVAL: Duration = Duration::from_secs(35);

/// Serves `/healthz`, `/readyz` and `/metrics` for as long as the node exists.
pub(crate) struct Probes {
    address: String,
    /// The number of living members that the node must have seen once before it is ready.
    members_min: usize,
    has_joined: Arc<AtomicBool>,
    metrics: Option<Metrics>,
    server: Mutex<Option<Server>>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ProbesMsg;
protocol!(ProbesMsg = "mobula.lifecycle/1", cold);

impl Probes {
    pub(crate) fn new(address: String, nodes: usize, metrics: Option<Metrics>) -> Self {
        let (has_joined, server) = Default::default();
        Self { address, members_min: nodes.min(2), has_joined, metrics, server }
    }

    /// Whether the node has found its cluster. The loss of other nodes must not take this one out of
    /// service too, so it stays true.
    pub(crate) fn has_joined(&self, node: &Node) -> bool {
        let is_joined = residents(&node.members()) >= self.members_min;
        self.has_joined.fetch_or(is_joined, Ordering::Relaxed) || is_joined
    }
}

impl Extension for Probes {
    type Msg = ProbesMsg;
    type Status = ();

    fn right(_: &ProbesMsg) -> Option<Verb> {
        None
    }

    async fn handle(&self, _: NodeId, _: ProbesMsg) {}

    async fn status(&self) {}

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        let asked = node.clone();
        let reason = move || {
            let Some(node) = asked.upgrade() else { return Some("the node has stopped".into()) };
            let has_joined = node.extension::<Self>().is_some_and(|it| it.has_joined(&node));
            why_not_ready(&node, has_joined)
        };
        Handle::current().spawn_boxed(join_nobody(node.clone(), self.has_joined.clone()));
        let listener = Listener::new(&self.address).open_to_all().ready_unless(reason);
        let node = node.clone();
        let mut listener =
            listener.alive_when(move || !node.upgrade().is_some_and(|node| node.is_fenced()));
        if let Some(metrics) = self.metrics.clone() {
            listener = NodeConfig::variable("MOBULA_TOKENS")
                .into_iter()
                .fold(listener.metrics(metrics), Listener::tokens);
        }
        let server = listener.start(Router::new()).await?;
        tracing::info!("serving the probes at {}", server.url());
        *self.server.lock() = Some(server);
        Ok(())
    }
}

/// `assets/node.sh` looks for these words.
pub(crate) const NOT_JOINED: &str = "the node has not found its cluster";

/// The one answer to whether a node is ready, for its probes and for its launcher. It leaves out the text of
/// errors, which not everybody may read.
pub(crate) fn why_not_ready(node: &Node, has_joined: bool) -> Option<String> {
    if !has_joined {
        return Some(NOT_JOINED.into());
    }
    (!node.is_ready()).then(|| match node.obstacle() {
        Some(Obstacle { subject, cause: None, .. }) => format!("{subject} is still starting"),
        Some(Obstacle { subject, .. }) => format!("{subject} does not start"),
        None => {
            "the node is stopping, or waits for replicas or for a majority of its cluster".into()
        }
    })
}

/// Shuts the node down on a signal, or when its launcher ends. Unless the program waits for that
/// itself, the process then exits.
pub(crate) fn obey_launcher(node: &Node, launcher: Option<StateDir>) {
    let node = node.downgrade();
    // The task outlives the node, since signals no longer end the process by themselves.
    Handle::current().spawn_boxed(async move {
        tokio::select! {
            Ok(()) = shutdown_signal() => {}
            () = launcher_ended(launcher) => {}
        }
        match node.upgrade() {
            Some(node) if node.request_shutdown() => return,
            Some(node) => node.shut_down(DRAIN_TIMEOUT_DEFAULT).await,
            None => {}
        }
        std::process::exit(0);
    });
}

/// A set that was scaled to one pod has nobody for it to find.
async fn join_nobody(node: WeakNode, has_joined: Arc<AtomicBool>) {
    while !has_joined.load(Ordering::Relaxed) && node.upgrade().is_some() {
        tokio::time::sleep(ALONE_INTERVAL).await;
        has_joined.fetch_or(pod::is_only_pod().await, Ordering::Relaxed);
    }
}

async fn launcher_ended(launcher: Option<StateDir>) {
    let Some(launcher) = launcher else { return pending().await };
    let (ended, has_ended) = oneshot::channel();
    // A blocking task of the runtime would keep `main` from returning.
    std::thread::spawn(move || launcher.wait_for_launcher().map(|()| ended.send(())));
    if has_ended.await.is_err() {
        pending().await
    }
}

fn residents(members: &[Member]) -> usize {
    members
        .iter()
        .filter(|member| member.standing == Standing::Alive && !member.is_visitor())
        .count()
}
