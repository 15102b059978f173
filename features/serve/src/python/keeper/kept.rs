//! One service on one node: its versions, and the orders that change them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::Fault;
use mobula_actors::id::NodeId;
use mobula_node::{Node, WeakNode};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::ServiceKeeper;
use super::message::{KeeperMsg, Order, Versions};
use super::nodes;
use crate::balance::STABLE;
use crate::balance::status::VersionStatus;
use crate::control::follower::GIVE_WAY_TIMEOUT;
use crate::control::orders::Change;
use crate::control::version::Version;
use crate::error::ServiceError;
use crate::limits::SCALING_INTERVAL;
use crate::python::code::Code;
use crate::python::deployment::{Deployment, Plan};
use crate::service::checked_share;

/// How long another node may take to copy the code of a service.
pub(super) const COPY_TIMEOUT: Duration = Duration::from_secs(60);

pub(in crate::python) struct KeptService {
    pub(super) plan: Plan,
    node: WeakNode,
    versions: Mutex<Versions<Arc<Code>>>,
    deployment: OnceLock<Deployment>,
    is_launched_here: AtomicBool,
    has_ended: AtomicBool,
    /// Held during each change.
    turn: tokio::sync::Mutex<()>,
    /// The revision that each other node has, or why it has none.
    informed: tokio::sync::Mutex<HashMap<NodeId, Result<u64, String>>>,
}

impl KeptService {
    pub(super) fn new(node: WeakNode, plan: Plan, versions: Versions<Arc<Code>>) -> Self {
        let (deployment, is_launched_here, has_ended, turn, informed) = Default::default();
        Self {
            plan,
            node,
            versions: Mutex::new(versions),
            deployment,
            is_launched_here,
            has_ended,
            turn,
            informed,
        }
    }

    /// Notes that this node is to launch the service.
    pub(super) fn claim(&self) {
        self.is_launched_here.store(true, Ordering::Relaxed);
    }

    /// Starts the first replicas, and returns the URL and the routes as JSON.
    pub(in crate::python) async fn launch(&self) -> Result<String, Fault> {
        let _turn = self.turn.lock().await;
        let launched = async {
            self.inform_others().await;
            let deployment = self.deploy().await?;
            let description = deployment.describe().await?;
            let routes = deployment.set_routes(&description)?;
            self.revise(|versions| versions.description = Some(description));
            match self.inform_others().await {
                Some(refusal) => Err(Fault::new(refusal)),
                None => Ok(json!({"url": deployment.server.url(), "routes": routes}).to_string()),
            }
        };
        let launched = launched.await;
        if launched.is_err() {
            // The first error is the one to report.
            let _ = self.stop().await;
        }
        launched
    }

    /// Starts a service that this node has declared, or joins it. Its routes are left to the caller.
    pub(in crate::python) async fn start_or_join(&self) -> Result<&Deployment, Fault> {
        let _turn = self.turn.lock().await;
        let deployment = self.deploy().await;
        self.has_ended.fetch_or(deployment.is_err(), Ordering::Relaxed);
        deployment
    }

    /// Returns what the routes are made of, according to the controller.
    pub(in crate::python) fn description(&self) -> Option<String> {
        self.versions.lock().description.clone()
    }

    /// Tells the other nodes what the routes are made of, if this one controls the service.
    pub(in crate::python) fn publish_description(&self, description: &str) {
        if self.is_in_control() && self.description().as_deref() != Some(description) {
            self.revise(|versions| versions.description = Some(description.to_owned()));
        }
    }

    /// Takes over the versions of the controller, and starts nothing.
    pub(super) fn store(&self, versions: Versions<Arc<Code>>) {
        *self.versions.lock() = versions;
    }

    /// Ends the keeping of a service of which this node has only the code, and returns its versions.
    pub(super) fn hand_over(&self) -> Versions<Arc<Code>> {
        self.has_ended.store(true, Ordering::Relaxed);
        self.versions.lock().clone()
    }

    pub(in crate::python) async fn obey(&self, order: Order) -> Result<String, Fault> {
        if let Order::Status = order {
            return Ok(self.status()?.to_string());
        }
        let _turn = self.turn.lock().await;
        let changed = self.change(order).await;
        self.revise(|versions| versions.candidate = None);
        self.inform_others().await;
        changed.map(|()| Value::Null.to_string())
    }

    /// Takes over the versions of the controller, and stands by once the service has started.
    pub(super) async fn follow(&self, versions: Versions<Arc<Code>>) -> Result<(), Fault> {
        let _turn = self.turn.lock().await;
        let description = versions.description.clone();
        *self.versions.lock() = versions;
        let Some(description) = description else { return Ok(()) };
        let deployment = match self.deployment.get() {
            Some(deployment) => deployment,
            None => {
                // If the controller has just died with all replicas, a start would lose the standbys' record.
                let _ = tokio::time::timeout(GIVE_WAY_TIMEOUT, self.has_controller()).await;
                self.deploy().await?
            }
        };
        deployment.set_routes(&description).map(drop)
    }

    async fn has_controller(&self) {
        while let Some(node) = self.node.upgrade()
            && nodes::controller_of(&node, &self.plan.name).await.is_none()
        {
            tokio::time::sleep(SCALING_INTERVAL).await;
        }
    }

    /// Copies the versions of a detached service to the nodes that lack them. Returns why one refused.
    pub(super) async fn inform_others(&self) -> Option<String> {
        let mut informed = self.informed.lock().await;
        let node = self.node.upgrade().filter(|_| self.plan.is_detached && !self.has_ended())?;
        let (others, revision) = (nodes::lasting(&node), self.versions.lock().revision);
        informed.retain(|other, _| others.contains(other));
        let lacking = others
            .into_iter()
            .filter(|&it| Some(it) != node.id() && informed.get(&it) != Some(&Ok(revision)));
        let copies = Vec::from_iter(lacking.map(|other| self.copy_to(&node, other)));
        drop(node);
        let mut refusal = None;
        for (other, result) in join_all(copies).await.into_iter().flatten() {
            let result = result.map(|()| revision);
            let is_news = informed.insert(other, result.clone()).as_ref() != Some(&result);
            let Err(error) = result else { continue };
            if is_news {
                tracing::warn!(target: "mobula::serve", service = self.plan.name, node = %other, error, "a node cannot stand by");
            }
            refusal = Some(format!("the node {other} cannot serve it: {error}"));
        }
        refusal
    }

    /// Waits until the change that is under way has reached the other nodes.
    pub(super) async fn finish_change(&self) {
        if self.plan.is_detached && self.is_in_control() {
            drop(self.turn.lock().await);
        }
    }

    pub(in crate::python) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
            || self.deployment.get().is_some_and(Deployment::has_ended)
    }

    pub(in crate::python) fn is_in_control(&self) -> bool {
        self.deployment.get().is_some_and(Deployment::is_in_control)
    }

    pub(super) fn is_same_service(&self, versions: &Versions<Arc<Code>>) -> bool {
        self.versions.lock().service == versions.service
    }

    /// Whether this node has only the code, for replicas of a service that starts elsewhere.
    pub(super) fn is_only_code(&self) -> bool {
        self.deployment.get().is_none() && !self.is_launched_here.load(Ordering::Relaxed)
    }

    pub(super) fn is_launching(&self) -> bool {
        self.deployment.get().is_none() && self.is_launched_here.load(Ordering::Relaxed)
    }

    /// A node that launches a declared service may only be joining it, and its versions must then replace no others.
    pub(super) async fn starts_first_replicas(&self) -> bool {
        let Some(node) = self.node.upgrade().filter(|_| self.is_launching()) else { return false };
        nodes::has_controller_here(&node, &self.plan.name).await
    }

    pub(super) async fn is_orphan(&self) -> bool {
        let node = self.node.upgrade().filter(|_| self.is_only_code());
        let Some(node) = node else { return false };
        nodes::controller_of(&node, &self.plan.name).await.is_none()
    }

    async fn deploy(&self) -> Result<&Deployment, Fault> {
        let code = self.versions.lock().current.clone();
        let version = self.version_of(&code)?;
        let deployment = Deployment::start(&self.node()?, &self.plan, version).await?;
        Ok(self.deployment.get_or_init(|| deployment))
    }

    async fn change(&self, order: Order) -> Result<(), Fault> {
        let deployment = self.deployment()?;
        match order {
            Order::Update(code) => self.update(self.propose(code).await?).await?,
            Order::Rollback => {
                let previous = self.versions.lock().previous.clone();
                self.update(previous.ok_or_else(|| self.no_earlier_version())?).await?;
            }
            Order::Canary(code, share) => {
                let (share, code) = (checked_share(share)?, self.propose(code).await?);
                deployment.change(Change::Canary(self.version_of(&code)?, share)).await?;
                self.revise(|versions| versions.canary = Some(code));
            }
            Order::CanaryShare(share) => {
                deployment.change(Change::CanaryShare(checked_share(share)?)).await?
            }
            Order::Promote => {
                // In two steps, so that the standbys know the new version while the canary drains.
                let canary = self.versions.lock().canary.clone();
                self.update(
                    canary
                        .filter(|_| deployment.status().canary.is_some())
                        .ok_or(ServiceError::NoCanary)?,
                )
                .await?;
                self.discard().await?;
            }
            Order::Discard => self.discard().await?,
            Order::Stop => self.stop().await?,
            Order::Scale(min, max) => deployment.change(Change::Scale(min, max)).await?,
            Order::Declare { code, range, is_deploy } => {
                if is_deploy || !self.versions.lock().current.is_declared(&self.plan.name) {
                    self.discard().await?;
                }
                let code = self.propose(code).await?;
                let version = self.version_of(&code)?;
                deployment.change(Change::Declare { version, range, is_deploy }).await?;
                // The files of an earlier declaration have gone with its nodes.
                self.revise(|versions| (versions.current, versions.previous) = (code, None));
            }
            Order::Status => {}
        }
        Ok(())
    }

    fn version_of(&self, code: &Code) -> Result<Version, Fault> {
        code.version(&self.node()?, &self.plan)
    }

    fn no_earlier_version(&self) -> Fault {
        Fault::new(match self.plan.is_declared() {
            true => {
                "each node runs the version that it declares, so roll the nodes back: with `kubectl rollout \
                 undo`, or with `mobula up` and the earlier files"
            }
            false => "the service has no earlier version",
        })
    }

    /// Makes code available to the nodes that may run it.
    async fn propose(&self, code: Code) -> Result<Arc<Code>, Fault> {
        // The script that has sent it may end before the service does.
        let code = code.copy_to(&self.node()?).await?;
        self.revise(|versions| versions.candidate = Some(code.clone()));
        self.inform_others().await;
        Ok(code)
    }

    async fn update(&self, code: Arc<Code>) -> Result<(), Fault> {
        self.deployment()?.change(Change::Update(self.version_of(&code)?)).await?;
        self.revise(|versions| {
            versions.previous = Some(std::mem::replace(&mut versions.current, code))
        });
        self.inform_others().await;
        if let Some(description) = self.deployment()?.refresh_routes().await {
            self.revise(|versions| versions.description = Some(description));
        }
        Ok(())
    }

    async fn discard(&self) -> Result<(), ServiceError> {
        self.deployment()?.change(Change::Discard).await?;
        self.revise(|versions| versions.canary = None);
        Ok(())
    }

    async fn stop(&self) -> Result<(), ServiceError> {
        // A node that became a standby afterwards would start the service again.
        let _informed = self.informed.lock().await;
        let stopped = match self.deployment.get() {
            Some(deployment) => deployment.stop().await,
            None => Ok(()),
        };
        self.has_ended.store(true, Ordering::Relaxed);
        stopped
    }

    fn status(&self) -> Result<Value, Fault> {
        let describe =
            |VersionStatus {
                 replicas, open, waiting, answered, failed, refused, errors, ..
             }| {
                json!({
                    "replicas": replicas, "open": open, "waiting": waiting, "answered": answered,
                    "failed": failed, "refused": refused, "errors": errors,
                })
            };
        let deployment = self.deployment()?;
        let (status, (listing, share)) = (deployment.status(), deployment.listing());
        let version = listing.versions.iter().find(|version| version.pool == Some(STABLE));
        let current = self.versions.lock().current.clone();
        Ok(json!({
            "is_declared": current.is_declared(&self.plan.name),
            "given": current.given,
            "hosts": Vec::from_iter(deployment.replicas().iter().map(|(_, it)| it.to_string())),
            "last_failure": listing.last_failure.as_ref().map(|(_, reason)| reason),
            "url": deployment.server.url(),
            "interface": self.plan.interface,
            "stable": describe(status.stable),
            "canary": status.canary.map(describe),
            "canary_share": share,
            "range": listing.range,
            // Only members with the right `code` get a status.
            "token": self.plan.settings.token,
            "version": version.map(|version| version.number),
        }))
    }

    /// Returns `None` if the node cannot be reached, which is tried again later.
    fn copy_to(
        &self,
        node: &Node,
        other: NodeId,
    ) -> impl Future<Output = Option<(NodeId, Result<(), String>)>> + use<> {
        let (keeper, plan) =
            (node.extension_on::<ServiceKeeper>(other), json!(self.plan).to_string());
        let versions = self.versions.lock().map(|code| Code::clone(code));
        async move {
            let copied = keeper?
                .call(|reply| KeeperMsg::Copy(plan, Box::new(versions), reply))
                .timeout(COPY_TIMEOUT);
            Some((other, copied.await.ok()?))
        }
    }

    fn revise(&self, change: impl FnOnce(&mut Versions<Arc<Code>>)) {
        let mut versions = self.versions.lock();
        change(&mut versions);
        versions.revision += 1;
    }

    fn deployment(&self) -> Result<&Deployment, ServiceError> {
        self.deployment.get().ok_or(ServiceError::Stopped)
    }

    fn node(&self) -> Result<Node, ServiceError> {
        self.node.upgrade().ok_or(ServiceError::Stopped)
    }
}
