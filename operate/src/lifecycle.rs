//! The probes and the shutdown of a node that a launcher has started.

use std::future::pending;
use std::time::Duration;

use axum::Router;
use mobula_actors::id::NodeId;
use mobula_actors::{Fault, SpawnBoxed, protocol};
use mobula_http::{Listener, Server, shutdown_signal};
use mobula_net::Verb;
use mobula_node::{Node, Service, Standing, WeakNode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

use crate::error::{OperateError, Result};
use crate::launch::state::StateDir;

pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Lifecycle {
    launcher: Option<StateDir>,
    probes_address: Option<String>,
    /// The number of living members from which the node is ready.
    members_min: usize,
    probes: Mutex<Option<Server>>,
    /// Has a receiver while the program waits for the shutdown itself.
    shutdown: watch::Sender<bool>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LifecycleMsg;
protocol!(LifecycleMsg = "mobula.lifecycle/1");

impl Lifecycle {
    pub(crate) fn new(launcher: Option<StateDir>, probes: Option<String>, nodes: usize) -> Self {
        Self {
            launcher,
            probes_address: probes,
            members_min: nodes.min(2),
            probes: Mutex::default(),
            shutdown: watch::Sender::new(false),
        }
    }
}

impl Service for Lifecycle {
    type Msg = LifecycleMsg;
    type Status = ();

    fn right(_: &LifecycleMsg) -> Option<Verb> {
        None
    }

    async fn handle(&self, _: NodeId, _: LifecycleMsg) {}

    async fn status(&self) {}

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        if let Some(address) = &self.probes_address {
            let (node, members_min) = (node.clone(), self.members_min);
            let listener = Listener::new(address).ready_when(move || is_ready(&node, members_min));
            let server = listener.start(Router::new()).await?;
            tracing::info!("serving the probes at {}", server.url());
            *self.probes.lock() = Some(server);
        }
        // The task outlives the node, since signals no longer end the process by themselves.
        Handle::current().spawn_boxed(handle_signals(
            node.clone(),
            self.launcher.clone(),
            self.shutdown.clone(),
        ));
        Ok(())
    }
}

pub(crate) async fn run_until_shutdown(node: &Node) -> Result<()> {
    let requested = async {
        let Some(lifecycle) = node.service::<Lifecycle>() else {
            return shutdown_signal().await.map_err(OperateError::new);
        };
        let mut shutdown = lifecycle.shutdown.subscribe();
        shutdown.wait_for(|requested| *requested).await.map(drop).map_err(OperateError::new)
    };
    tokio::select! {
        requested = requested => requested?,
        () = node.fenced() => {
            return Err(OperateError::new("the cluster has declared this node dead: restart it"));
        }
    }
    shut_down(node).await;
    Ok(())
}

async fn handle_signals(node: WeakNode, launcher: Option<StateDir>, shutdown: watch::Sender<bool>) {
    tokio::select! {
        Ok(()) = shutdown_signal() => {}
        () = launcher_ended(launcher) => {}
    }
    if shutdown.send(true).is_err() {
        if let Some(node) = node.upgrade() {
            shut_down(&node).await;
        }
        std::process::exit(0);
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

async fn shut_down(node: &Node) {
    let drained = node.drain(DRAIN_TIMEOUT).await;
    tracing::info!(moved = drained.moved, remaining = drained.left, "drained the node");
    node.stop().await;
}

fn is_ready(node: &WeakNode, members_min: usize) -> bool {
    let members = node.upgrade().map(|node| node.members()).unwrap_or_default();
    let alive = members.iter().filter(|member| member.standing == Standing::Alive).count();
    alive >= members_min && members.first().is_some_and(|me| !me.draining)
}
