//! The services that a node runs because it has declared them.
//!
//! Each node opens its listener with its own settings, and [`offers`] its own spec for the replicas on it. Replacing the
//! nodes therefore replaces the service. Only the number of replicas is shared, and the holder of a [`role`] sets that.
//!
//! - **DK-1** No setting of one node's declaration is ever applied to the listener of another.
//! - **DK-2** A node is not ready until it listens, has a [`proof`] of its release, and either runs a replica or the service
//!   has its least number of them.
//!   It then stays ready, since one service that fails must not take the others out of a load balancer. For the same reason it
//!   does not wait for a service that only other nodes can run, as long as some node can.
//! - **DK-3** A service stops when the last node that declares it is drained, since its replicas cannot move.

pub(super) mod offers;
mod proof;
mod role;
mod routes;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mobula_actors::carrier::BoxFuture;
use mobula_actors::{ExponentialBackoff, Fault, SpawnBoxed};
use mobula_command::declared::{
    Handover, Terms, declared_by, service_label, version_label_of, version_of,
};
use mobula_node::roles::Roles;
use mobula_node::{Entrance, Node, NodeBuilder, Obstacle, WeakNode, extension};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::runtime::Handle;
use tokio::time::sleep;

use self::role::DeclarationDuty;
use super::code::Code;
use super::deployment::{Deployment, Plan};
use super::driver::deliver;
use super::keeper::message::{NodeDeclaration, Order};
use super::keeper::{KeptService, ServiceKeeper, nodes};
use crate::control::home::is_leaving;
use crate::control::version::StoredSpec;
use crate::error::ServiceError;
use crate::limits::SCALING_INTERVAL;
use crate::serving::Serving;

/// How long a service stays away after it has been stopped by hand.
const RESTART_DELAY: Duration = Duration::from_secs(5);
const BACKOFF: ExponentialBackoff =
    ExponentialBackoff::new(Duration::from_secs(2), Duration::from_secs(120));

/// One declaration of this node.
pub(super) struct DeclaredService {
    pub(super) plan: Plan,
    pub(super) code: Arc<Code>,
    version: String,
    terms: Terms,
    needs_proof: bool,
    spec: StoredSpec,
    node: WeakNode,
    problem: Mutex<Obstacle>,
    is_ready: AtomicBool,
    /// A node that shuts down closes its ports before it tells the others.
    is_closing: AtomicBool,
}

/// A part of the status of a controller.
#[derive(Deserialize)]
struct ControllerStatus {
    range: (usize, usize),
    version: Option<u64>,
    canary: Option<IgnoredAny>,
    is_declared: bool,
}

/// Lets a node declare services.
pub fn add_declarations(builder: NodeBuilder) -> NodeBuilder {
    builder.with(Roles::<DeclarationDuty>::default())
}

/// Makes this node run a service for as long as it stays.
pub(super) async fn declare(
    node: &Node,
    plan: Plan,
    code: Code,
    Handover { terms, needs_proof }: Handover,
) -> Result<(), Fault> {
    plan.settings.check(plan.interface)?;
    let version = own_version(node, &plan.name).filter(|_| plan.is_declared());
    let version = version.ok_or_else(|| Fault::new("this node does not declare the service"))?;
    let python = code.python.clone().copy_to(node).await?;
    let code = Arc::new(Code { id: code_id(&plan.name), python, ..code });
    let label =
        node.members().first().and_then(|own| version_label_of(own, &plan.name)).map(str::to_owned);
    let spec = code.version_on(&plan, label)?.store(node)?;
    let problem = Obstacle::new(format!("the service {}", plan.name)).into();
    let (is_ready, is_closing) = Default::default();
    let service = Arc::new(DeclaredService {
        plan,
        code,
        version,
        terms,
        needs_proof,
        spec,
        node: node.downgrade(),
        problem,
        is_ready,
        is_closing,
    });
    let keeper = ServiceKeeper::of(node)?;
    if keeper.declare(&service) {
        node.add_entrance(service.clone());
        Handle::current().spawn_boxed(service.keep(keeper));
    }
    Ok(())
}

/// Returns the version of a service that this node declares.
pub(super) fn own_version(node: &Node, service: &str) -> Option<String> {
    version_of(node.members().first()?, service).map(str::to_owned)
}

/// Returns the id that the code of all declarations of a service has.
pub(super) fn code_id(service: &str) -> u64 {
    let hash = blake3::hash(service.as_bytes());
    u64::from_le_bytes(hash.as_bytes().first_chunk().copied().unwrap_or_default())
}

/// Returns the service whose code has this id, if this node declares it.
pub(super) fn name_of_code(node: &Node, id: u64) -> Option<String> {
    let members = node.members();
    let mut names = declared_by(members.first()?).map(|(name, _)| name);
    names.find(|name| code_id(name) == id).map(str::to_owned)
}

impl DeclaredService {
    pub(super) fn describe(&self) -> NodeDeclaration {
        NodeDeclaration {
            spec: self.spec.clone(),
            interface: self.plan.interface,
            target: self.terms.target.clone(),
            range: self.plan.settings.range(),
            problem: self.problem.lock().cause.clone(),
        }
    }

    /// DK-3. If all nodes stop together, the service ends with them anyway.
    pub(super) async fn stop_if_last(&self) {
        let Some(node) = self.node.upgrade() else { return };
        let (service, label) = (&self.plan.name, service_label(&self.plan.name));
        let others = Vec::from_iter(node.members().into_iter().skip(1).filter(|it| it.stays()));
        if others.is_empty() || others.iter().any(|other| other.labels.contains(&label)) {
            return;
        }
        tracing::info!(target: "mobula::serve", service, "stopping a service that no other node declares");
        // It fails if the service does not run.
        let _ = deliver(&node, service, Order::Stop).await;
    }

    async fn keep(self: Arc<Self>, keeper: ServiceKeeper) {
        let mut pause = Duration::ZERO;
        while !self.is_closed() && !is_leaving(&self.node) {
            let Err(error) = self.run(&keeper).await else {
                pause = Duration::ZERO;
                sleep(RESTART_DELAY).await;
                continue;
            };
            pause = BACKOFF.pause_after(pause);
            if !self.is_closed() {
                let service = &self.plan.name;
                tracing::error!(target: "mobula::serve", service, %error, ?pause, "cannot apply the declaration of a service, and will try again");
                self.set_problem(Some(error.to_string()));
            }
            sleep(pause).await;
        }
    }

    /// Returns when the service has stopped.
    async fn run(&self, keeper: &ServiceKeeper) -> Result<(), Fault> {
        let turn = proof::hold_off(self).await;
        let kept = keeper.add_declared(self)?;
        let started = tokio::select! {
            started = kept.start_or_join() => started,
            never = self.leave_first_start_to_others() => match never {},
        };
        drop(turn);
        // DK-2. Only the replicas are left to others, and not the listener.
        let of_replicas = ServiceError::Start(String::new()).to_string();
        let lacks_replicas =
            started.as_ref().is_err_and(|it| it.to_string().contains(&of_replicas));
        self.is_ready.fetch_or(lacks_replicas && !self.terms.fits_here, Ordering::Relaxed);
        let deployment = started?;
        self.set_problem(None);
        let serve = async {
            tokio::join!(routes::follow(self, &kept, deployment), self.become_ready(deployment))
        };
        tokio::select! {
            (never, ()) = serve => match never {},
            () = self.ended(&kept) => {}
        }
        // Open requests finish, and the port is free before the next start.
        deployment.server.handle().drain().await;
        Ok(())
    }

    /// DK-2.
    async fn leave_first_start_to_others(&self) -> ! {
        while !self.terms.fits_here && !self.is_ready() {
            if let Some(node) = self.node.upgrade() {
                let is_starting = nodes::has_controller_here(&node, &self.plan.name).await;
                self.is_ready.fetch_or(is_starting, Ordering::Relaxed);
            }
            sleep(SCALING_INTERVAL).await;
        }
        std::future::pending().await
    }

    /// DK-2.
    async fn become_ready(&self, deployment: &Deployment) {
        role::take(self).await;
        if self.needs_proof && !self.is_ready() {
            proof::obtain(self, deployment).await;
        }
        while !self.is_ready() {
            if !self.has_node_for_replicas() {
                sleep(BACKOFF.pause(0)).await;
                continue;
            }
            let is_ready = !self.terms.fits_here || self.has_replicas(deployment).await;
            self.is_ready.fetch_or(is_ready, Ordering::Relaxed);
            sleep(SCALING_INTERVAL).await;
        }
    }

    /// A rollout must not go on while it replaces the nodes with replicas by nodes that can run none.
    fn has_node_for_replicas(&self) -> bool {
        let Some(node) = self.node.upgrade() else { return false };
        let (label, members) = (service_label(&self.plan.name), node.members());
        let mut declarers = members.iter().filter(|it| it.stays() && it.labels.contains(&label));
        let is_rollout = declarers.any(|it| version_of(it, &self.plan.name) != Some(&self.version));
        let may = !is_rollout || extension::could_hold(&node, &self.plan.needs.demand());
        let problem = "no node that declares it has the labels and the size for a replica";
        self.set_problem((!may).then(|| problem.to_owned()));
        may
    }

    async fn has_replicas(&self, deployment: &Deployment) -> bool {
        let Some(node) = self.node.upgrade().filter(|_| deployment.server.handle().is_ready())
        else {
            return false;
        };
        let replicas = deployment.replicas();
        if replicas.iter().any(|(_, host)| Some(*host) == node.id()) {
            return true;
        }
        self.status(&node).await.is_some_and(|status| replicas.len() >= status.range.0)
    }

    async fn status(&self, node: &Node) -> Option<ControllerStatus> {
        serde_json::from_str(&deliver(node, &self.plan.name, Order::Status).await.ok()?).ok()
    }

    async fn ended(&self, kept: &KeptService) {
        while !kept.has_ended() && self.node.upgrade().is_some() {
            sleep(SCALING_INTERVAL).await;
        }
    }

    fn set_problem(&self, problem: Option<String>) {
        if let Some(serving) = self.node.upgrade().and_then(|node| node.extension::<Serving>()) {
            serving.set_problem(&self.plan.name, problem.clone());
        }
        self.problem.lock().note(problem);
    }
}

impl Entrance for DeclaredService {
    fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Relaxed)
    }

    fn is_closed(&self) -> bool {
        self.is_closing.load(Ordering::Relaxed)
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.is_closing.store(true, Ordering::Relaxed);
        Box::pin(async {})
    }

    fn obstacle(&self) -> Option<Obstacle> {
        Some(self.problem.lock().clone())
    }
}
