//! Hands each declaration to the part of the node that runs services, once the node has found its cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mobula_actors::carrier::BoxFuture;
use mobula_actors::{ExponentialBackoff, Fault, SpawnBoxed};
use mobula_command::declared::Terms;
use mobula_environments::Python;
use mobula_node::{Entrance, Node, WeakNode};
use tokio::runtime::Handle;

use super::{Declaration, mobula, trial};
use crate::error::{Context, OperateError, Result};
use crate::lifecycle::Probes;

/// Makes `python/mobula/_serving/command.py` declare the service instead of starting it.
const TERMS_VARIABLE: &str = "MOBULA_DECLARED";
const JOIN_INTERVAL: Duration = Duration::from_millis(100);
const BACKOFF: ExponentialBackoff =
    ExponentialBackoff::new(Duration::from_secs(2), Duration::from_secs(120));

/// Keeps the node from being ready until it is closed, also if other services listen already.
#[derive(Default)]
struct PendingDeclaration {
    is_closed: AtomicBool,
}

impl Entrance for PendingDeclaration {
    fn is_ready(&self) -> bool {
        false
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.is_closed.store(true, Ordering::Relaxed);
        Box::pin(async {})
    }
}

/// The node is not ready until it has the declaration, which then decides about that itself.
pub(super) fn start(node: &Node, declaration: Declaration) -> Result<(), Fault> {
    let python = node.extension::<Python>().ok_or_else(|| {
        Fault::new("a node with `--cpus 0` runs no Python, so it cannot declare a service")
    })?;
    let pending = Arc::new(PendingDeclaration::default());
    node.add_entrance(pending.clone());
    let node = node.downgrade();
    Handle::current().spawn_boxed(async move {
        let (socket, mut pause) = (python.socket.wait().await, Duration::ZERO);
        while let Some(labels) = labels_once_joined(&node).await
            && let Err(error) = hand_over(&declaration, &labels, socket).await
        {
            pause = BACKOFF.pause_after(pause);
            let service = &declaration.name;
            tracing::error!(target: "mobula::serve", service, %error, ?pause, "cannot apply the declaration of a service, and will try again");
            tokio::time::sleep(pause).await;
        }
        pending.close().await;
    });
    Ok(())
}

/// A node that has not found its cluster would start a second service. Returns `None` if the node has stopped.
async fn labels_once_joined(node: &WeakNode) -> Option<Vec<String>> {
    loop {
        let strong = node.upgrade()?;
        if strong.extension::<Probes>().is_none_or(|probes| probes.has_joined(&strong)) {
            return Some(strong.members().into_iter().next()?.labels);
        }
        drop(strong);
        tokio::time::sleep(JOIN_INTERVAL).await;
    }
}

/// Runs `mobula serve` or `mobula llm` on the node with this socket.
async fn hand_over(declaration: &Declaration, labels: &[String], socket: &str) -> Result<()> {
    let Declaration { target, command, flags, .. } = declaration;
    let target = target.clone().or_else(|| command.first().cloned()).unwrap_or_default();
    let terms = Terms { target, fits_here: trial::fits_here(declaration, labels) };
    let more = vec!["--detach".into(), format!("--label={}", declaration.label())];
    let mut command = mobula(&declaration.words([flags.clone(), more].concat()))?;
    command.env("MOBULA_SOCKET", socket).env(TERMS_VARIABLE, serde_json::json!(terms).to_string());
    let output = command.output().await.context("cannot run this program")?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(OperateError::new(said.trim().trim_start_matches("mobula: ")));
    }
    Ok(())
}
