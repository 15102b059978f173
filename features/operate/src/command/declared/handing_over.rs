//! Hands each declaration to the part of the node that runs it, once the node has found its cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mobula_actors::carrier::BoxFuture;
use mobula_actors::{ExponentialBackoff, Fault, SpawnBoxed};
use mobula_command::declared::{Handover, Terms};
use mobula_environments::{Python, script};
use mobula_node::{Entrance, Node, Obstacle, WeakNode};
use parking_lot::Mutex;
use tokio::process::Command;
use tokio::runtime::Handle;

use super::actor::DeclaredActor;
use super::{Declaration, beside_the_node, mobula, trial};
use crate::error::{Context, OperateError, Result};
use crate::lifecycle::Probes;

/// Makes `python/mobula/_serving/command.py` declare the service instead of starting it.
const TERMS_VARIABLE: &str = "MOBULA_DECLARED";
const JOIN_INTERVAL: Duration = Duration::from_millis(100);
const BACKOFF: ExponentialBackoff =
    ExponentialBackoff::new(Duration::from_secs(2), Duration::from_secs(120));

/// Keeps the node from being ready until it is closed, also if other services listen already.
struct PendingDeclaration {
    is_closed: AtomicBool,
    obstacle: Mutex<Obstacle>,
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

    fn obstacle(&self) -> Option<Obstacle> {
        Some(self.obstacle.lock().clone())
    }
}

/// Hands over a service, which then decides about the readiness of the node itself.
pub(super) fn start(node: &Node, mut declaration: Declaration) -> Result<(), Fault> {
    if std::env::var("KUBERNETES_SERVICE_HOST").is_ok_and(|host| host.contains(':')) {
        declaration.adapt_to_ipv6();
    }
    apply(node, (Some(declaration.name.clone()), None), move |_, labels| {
        serving(&declaration, labels)
    })
}

/// Starts an actor, unless it runs already.
pub(super) fn start_actor(node: &Node, actor: DeclaredActor) -> Result<(), Fault> {
    apply(node, (None, Some(actor.name.clone())), move |python, _| {
        let mut command =
            Command::from(script(python.interpreter(), "mobula._actors.declared:main"));
        command.args([&actor.source, &actor.name, &actor.label()]);
        Ok(beside_the_node(command))
    })
}

/// Runs a command beside the node until it succeeds. The node is not ready before that. The names are for the log.
fn apply(
    node: &Node,
    (service, actor): (Option<String>, Option<String>),
    command: impl Fn(&Python, &[String]) -> Result<Command> + Send + Sync + 'static,
) -> Result<(), Fault> {
    let python = node.extension::<Python>().ok_or_else(|| {
        Fault::new(
            "a node with `--cpus 0` runs no Python, so it cannot declare a service or an actor",
        )
    })?;
    let subject = match &service {
        Some(name) => format!("the service {name}"),
        None => format!("the actor {}", actor.as_deref().unwrap_or_default()),
    };
    let obstacle = Obstacle::new(subject).into();
    let pending = Arc::new(PendingDeclaration { is_closed: false.into(), obstacle });
    node.add_entrance(pending.clone());
    let node = node.downgrade();
    Handle::current().spawn_boxed(async move {
        let (socket, mut pause) = (python.socket.wait().await, Duration::ZERO);
        while let Some(labels) = labels_once_joined(&node).await
            && let Err(error) = run(command(&python, &labels), socket).await
        {
            pause = BACKOFF.pause_after(pause);
            tracing::error!(target: "mobula::serve", service, declared_actor = actor, %error, ?pause, "cannot apply the declaration, and will try again");
            pending.obstacle.lock().note(Some(error.to_string()));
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

/// Returns `mobula serve` or `mobula llm`, for a node with these labels.
fn serving(declaration: &Declaration, labels: &[String]) -> Result<Command> {
    let Declaration { target, command, flags, .. } = declaration;
    let target = target.clone().or_else(|| command.first().cloned()).unwrap_or_default();
    let fits_here = trial::fits_here(declaration, labels);
    let needs_proof = fits_here && !declaration.is_proven.load(Ordering::Relaxed);
    let handover = Handover { terms: Terms { target, fits_here }, needs_proof };
    let more = vec!["--detach".into(), format!("--label={}", declaration.label())];
    let mut command = mobula(&declaration.words([flags.clone(), more].concat()))?;
    command.env(TERMS_VARIABLE, serde_json::json!(handover).to_string());
    Ok(command)
}

/// Runs a command on the node with this socket.
async fn run(command: Result<Command>, socket: &str) -> Result<()> {
    let output = command?.env("MOBULA_SOCKET", socket).output().await;
    let output = output.context("cannot run the program that applies it")?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(OperateError::new(said.trim().trim_start_matches("mobula: ")));
    }
    Ok(())
}
