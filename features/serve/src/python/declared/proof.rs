//! Shows that a replica of this node's own release starts with its real demands.
//!
//! A regular replica on this node shows that. If the service needs none here, a temporary one does, which gets no requests.

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::id::ActorId;
use mobula_actors::{ActorRef, Protocol, SpawnBoxed, SpawnError};
use mobula_command::Needs;
use mobula_node::extension::{self, REFUSED_FOR_MEMORY};
use mobula_node::{Entrance, Node};
use mobula_resources::process::roster::{Roster, Work};
use mobula_supervision::{Strategy, Supervisor, Tree, TreeError};
use tokio::runtime::Handle;
use tokio::sync::{OwnedRwLockReadGuard, RwLock, oneshot};
use tokio::time::{sleep, timeout};

use super::{BACKOFF, DeclaredService};
use crate::balance::health::HealthCheck;
use crate::control::replica::StartError;
use crate::limits::{FAILED_STARTS_MAX, SCALING_INTERVAL, SERVER_STOP_TIMEOUT};
use crate::python::class::ClassMsg;
use crate::python::deployment::Deployment;
use crate::python::settings::Interface;
use crate::sidecar::ProxyMsg;

/// How long a replica must last. Its memory is measured only at intervals.
const SURVIVAL_TIME: Duration = Duration::from_secs(1);
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// A temporary replica has this for itself, so that it takes the room of no other start. It is attached to the engine.
#[derive(Default)]
struct Turn(Arc<RwLock<()>>);

/// A supervisor that stops when this is dropped.
struct TemporaryTree(Tree);

/// Returns once a replica has started on this node, or if other work leaves no room for one.
pub(super) async fn obtain(declared: &DeclaredService, deployment: &Deployment) {
    let (service, mut pause) = (&declared.plan.name, Duration::ZERO);
    let (mut has_seen_start, mut refusals) = (false, 0);
    while let Some(node) = declared.node.upgrade() {
        let replicas = replicas_on(&node, deployment);
        if let Some(replica) = replicas.first() {
            sleep(SURVIVAL_TIME).await;
            if replicas_on(&node, deployment).contains(replica)
                && declared.status(&node).await.is_some_and(|status| status.is_declared)
            {
                return;
            }
        }
        if processes_of(&node, service) > replicas.len() {
            (has_seen_start, refusals) = (true, 0);
        } else if has_seen_start || declared.has_replicas(deployment).await {
            // No regular replica waits for this room, or else one has failed here.
            match try_replica(declared, &node).await {
                Ok(()) => return,
                Err(StartError::NoRoom(why)) if pause.is_zero() => {
                    refusals += 1;
                    if refusals == FAILED_STARTS_MAX {
                        tracing::warn!(target: "mobula::serve", service, why, "this node has no room to try a replica with its real demands");
                        return;
                    }
                }
                Err(StartError::NoRoom(_)) => {}
                Err(_) if declared.is_closed() => return,
                Err(error) => {
                    pause = BACKOFF.pause_after(pause);
                    tracing::error!(target: "mobula::serve", service, %error, ?pause, "a replica of this release does not start, so this node is not ready");
                    declared.set_problem(Some(error.to_string()));
                    sleep(pause).await;
                }
            }
        }
        sleep(LOOK_INTERVAL).await;
    }
}

/// Keeps temporary replicas away until the result is dropped, if the service could run on this node.
pub(super) async fn hold_off(declared: &DeclaredService) -> Option<OwnedRwLockReadGuard<()>> {
    let node = declared.node.upgrade().filter(|_| declared.terms.fits_here)?;
    let turn = extension::engine(&node).attached::<Turn>().0.clone();
    Some(turn.read_owned().await)
}

fn replicas_on(node: &Node, deployment: &Deployment) -> Vec<ActorId> {
    let here = deployment.replicas().into_iter().filter(|(_, host)| Some(*host) == node.id());
    here.map(|(replica, _)| replica).collect()
}

/// It includes the replicas that are loading.
fn processes_of(node: &Node, service: &str) -> usize {
    let all = extension::engine(node).attached::<Roster>().candidates();
    all.iter().filter(|it| it.purpose.work == Work::Replica && it.purpose.owner == service).count()
}

/// Starts a temporary replica, and returns once it has ended again.
async fn try_replica(declared: &DeclaredService, node: &Node) -> Result<(), StartError> {
    let turn = extension::engine(node).attached::<Turn>();
    let _turn = turn.0.write().await;
    let tree = node.supervise(Supervisor::spec(Strategy::OneForOne)).await;
    let tree = TemporaryTree(tree.map_err(|_| StartError::Stopped)?);
    let attempt = async {
        if declared.plan.interface != Interface::Class {
            return survives(&start::<ProxyMsg>(declared, node, &tree.0).await?).await;
        }
        let (replica, mut check) =
            (start(declared, node, &tree.0).await?, HealthCheck::new(ClassMsg::Health));
        check.timeout = Some(declared.plan.settings.health_timeout(Interface::Class));
        check.admit(&replica).await.map_err(StartError::Failed)?;
        survives(&replica).await
    };
    let closed = async {
        while !declared.is_closed() {
            sleep(SCALING_INTERVAL).await;
        }
    };
    let outcome = tokio::select! {
        outcome = attempt => outcome,
        () = closed => Err(StartError::Stopped),
    };
    tree.0.stop(SERVER_STOP_TIMEOUT).await;
    outcome
}

async fn start<M: Protocol>(
    declared: &DeclaredService,
    node: &Node,
    tree: &Tree,
) -> Result<ActorRef<M>, StartError> {
    let mut plan = declared.plan.clone();
    // It is no reason to pre-empt other work.
    plan.needs = Needs::of(&plan.needs.demand().priority(0));
    let version = declared.code.version_on(&plan, None).map_err(|it| it.to_string());
    let spec = version.and_then(|version| version.spec(node)).map_err(StartError::Failed)?;
    tree.spawn(&plan.name, spec.without_waiting(node.id())).await.map_err(|error| match error {
        TreeError::Start(SpawnError::NoCapacity(why)) => StartError::NoRoom(why),
        error if error.to_string().contains(REFUSED_FOR_MEMORY) => {
            StartError::NoRoom(error.to_string())
        }
        error => StartError::Failed(error.to_string()),
    })
}

async fn survives<M: Protocol>(replica: &ActorRef<M>) -> Result<(), StartError> {
    let (ended, has_ended) = oneshot::channel();
    replica.on_down(Box::new(move |down| drop(ended.send(down.exit))));
    match timeout(SURVIVAL_TIME, has_ended).await {
        Ok(Ok(exit)) => Err(StartError::Failed(exit.to_string())),
        _ => Ok(()),
    }
}

impl Drop for TemporaryTree {
    fn drop(&mut self) {
        let tree = self.0.clone();
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn_boxed(async move { tree.stop(SERVER_STOP_TIMEOUT).await });
        }
    }
}
