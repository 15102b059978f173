//! The part of a node that has the services of scripts.
//!
//! An ordinary service is kept by the node of its script. A detached one is kept by all lasting nodes:
//! one controls it and copies its versions to the others, also to the nodes that join later. They are its
//! standbys, and each has a listener. A [declared](super::declared) service is kept only by the nodes that declare it.
//! [`kept`] is one such service, and [`nodes`] finds the right keeper.

mod kept;
pub(super) mod message;
pub(super) mod nodes;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mobula_actors::id::NodeId;
use mobula_actors::{Fault, SpawnBoxed};
use mobula_net::Verb;
use mobula_node::extension::engine;
use mobula_node::{Extension, Member, Node, WeakNode};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use self::kept::COPY_TIMEOUT;
pub(super) use self::kept::KeptService;
use self::message::{KeeperMsg, Order, Outcome, Versions};
use super::code::Code;
use super::declared::{self, DeclaredService};
use super::deployment::{Plan, name_taken};
use crate::control::declarers::Declarers;

/// How often a keeper looks for new nodes, and for services that have ended.
const TENDING_INTERVAL: Duration = Duration::from_millis(250);
/// How long the code of a service that has never started here is kept while it has no controller.
/// That claims its name only after it has copied the code to all nodes.
const ORPHAN_TIMEOUT: Duration = COPY_TIMEOUT.saturating_mul(2);

/// Clones refer to the same keeper.
#[derive(Clone, Default)]
pub(super) struct ServiceKeeper {
    node: Arc<OnceLock<WeakNode>>,
    services: Arc<Mutex<HashMap<String, Arc<KeptService>>>>,
    declared: Arc<Mutex<HashMap<String, Arc<DeclaredService>>>>,
}

impl ServiceKeeper {
    pub(super) fn of(node: &Node) -> Result<Self, Fault> {
        let keeper = node.extension::<Self>().map(|keeper| Self::clone(&keeper));
        keeper.ok_or_else(|| Fault::new("this node keeps no services"))
    }

    /// Reserves the name of a new service on this node. It runs once it has been [launched](KeptService::launch).
    pub(super) fn add(&self, plan: Plan, code: Arc<Code>) -> Result<Arc<KeptService>, Fault> {
        if self.get(&plan.name).is_some() {
            return Err(name_taken(&plan.name));
        }
        let kept = self.insert(plan, Versions::new(code))?;
        kept.claim();
        Ok(kept)
    }

    /// Like [`add`](Self::add), for a service that this node declares. It continues with any versions that have arrived.
    pub(super) fn add_declared(
        &self,
        service: &DeclaredService,
    ) -> Result<Arc<KeptService>, Fault> {
        let DeclaredService { plan, code, .. } = service;
        if self.get(&plan.name).is_some() {
            return Err(name_taken(&plan.name));
        }
        // The two would share the port, and get each other's requests.
        let services = Vec::from_iter(self.services.lock().values().cloned());
        let is_rival = |it: &&Arc<KeptService>| {
            !it.has_ended() && !it.is_only_code() && it.plan.settings.port() == plan.settings.port()
        };
        if let Some(other) = services.iter().find(is_rival) {
            let (other, port) = (&other.plan.name, plan.settings.port());
            return Err(Fault::new(format!(
                "the service {other} has the port {port}: stop it, or declare this one with its name"
            )));
        }
        let arrived = self.get_code(&plan.name).map(|kept| kept.hand_over());
        let kept =
            self.insert(plan.clone(), arrived.unwrap_or_else(|| Versions::new(code.clone())))?;
        kept.claim();
        Ok(kept)
    }

    /// Records a declaration. Returns `false` if there is one with this name already.
    pub(super) fn declare(&self, service: &Arc<DeclaredService>) -> bool {
        let mut declared = self.declared.lock();
        Arc::ptr_eq(
            declared.entry(service.plan.name.clone()).or_insert_with(|| service.clone()),
            service,
        )
    }

    pub(super) fn declared_on(node: &Node, name: &str) -> Option<Arc<DeclaredService>> {
        node.extension::<Self>()?.declared.lock().get(name).cloned()
    }

    /// Returns `None` if another node has to carry the order out.
    pub(super) async fn obey(&self, name: &str, order: Order) -> Option<Outcome> {
        let Some(kept) = self.get(name) else {
            return (!self.is_taking_over(name).await).then(|| Err(nodes::no_such_service(name)));
        };
        kept.is_in_control().then_some(())?;
        Some(kept.obey(order).await.map_err(|fault| fault.to_string()))
    }

    pub(super) fn get(&self, name: &str) -> Option<Arc<KeptService>> {
        self.get_code(name).filter(|kept| !kept.is_only_code())
    }

    /// Whether this node has become the controller of a service while it was still starting as its standby.
    async fn is_taking_over(&self, name: &str) -> bool {
        let (Some(_), Ok(node)) = (self.get_code(name), self.node()) else { return false };
        nodes::controller_of(&node, name).await == node.id()
    }

    fn names(&self) -> Vec<String> {
        let names = Vec::from_iter(self.services.lock().keys().cloned());
        names
            .into_iter()
            .filter(|name| self.get(name).is_some_and(|it| !it.is_launching()))
            .collect()
    }

    /// Like [`get`](Self::get), also for a service of which this node has only the code.
    fn get_code(&self, name: &str) -> Option<Arc<KeptService>> {
        self.services.lock().get(name).filter(|kept| !kept.has_ended()).cloned()
    }

    fn node(&self) -> Result<Node, Fault> {
        self.node
            .get()
            .and_then(WeakNode::upgrade)
            .ok_or_else(|| Fault::new("the node has stopped"))
    }

    fn insert(&self, plan: Plan, versions: Versions<Arc<Code>>) -> Result<Arc<KeptService>, Fault> {
        let kept = Arc::new(KeptService::new(self.node()?.downgrade(), plan, versions));
        self.services.lock().insert(kept.plan.name.clone(), kept.clone());
        Handle::current().spawn_boxed(self.clone().tend(kept.clone()));
        Ok(kept)
    }

    async fn tend(self, kept: Arc<KeptService>) {
        let mut orphaned_for = Duration::ZERO;
        while !kept.has_ended() && orphaned_for < ORPHAN_TIMEOUT && self.node().is_ok() {
            tokio::time::sleep(TENDING_INTERVAL).await;
            orphaned_for = if kept.is_orphan().await {
                orphaned_for + TENDING_INTERVAL
            } else {
                Duration::ZERO
            };
            if kept.is_in_control() || kept.starts_first_replicas().await {
                kept.inform_others().await;
            }
        }
        self.services.lock().retain(|_, other| !Arc::ptr_eq(other, &kept));
    }

    async fn start_detached(&self, plan: &str, code: Code) -> Result<String, Fault> {
        let (mut plan, node): (Plan, _) = (serde_json::from_str(plan)?, self.node()?);
        // The others would take the copies of this service for those of the running service.
        if nodes::controller_of(&node, &plan.name).await.is_some() && self.get(&plan.name).is_none()
        {
            return Err(name_taken(&plan.name));
        }
        if self.get(&plan.name).is_none() {
            plan.settings.listen = super::port::free_address(&plan.settings.listen).await?;
        }
        self.add(plan, code.copy_to(&node).await?)?.launch().await
    }

    async fn copy(&self, plan: &str, versions: Versions<Code>) -> Result<(), Fault> {
        let (plan, node): (Plan, _) = (serde_json::from_str(plan)?, self.node()?);
        let is_declared_here = declared::own_version(&node, &plan.name).is_some();
        if plan.is_declared() && !is_declared_here && self.get(&plan.name).is_none() {
            return Ok(());
        }
        let mut copies = HashMap::new();
        for code in versions.codes() {
            copies.insert(code.id, code.clone().copy_to(&node).await?);
        }
        let versions = versions.map(|code| copies[&code.id].clone());
        let kept = match self.get_code(&plan.name) {
            Some(kept) if is_declared_here && kept.plan.is_detached => kept,
            Some(kept) if kept.is_same_service(&versions) => kept,
            Some(kept) if !kept.is_only_code() => {
                return Err(Fault::new(format!("another service named {} runs here", plan.name)));
            }
            _ => self.insert(plan, versions.clone())?,
        };
        if is_declared_here {
            // Its listener has the settings of its own declaration.
            kept.store(versions);
            return Ok(());
        }
        kept.follow(versions).await
    }
}

impl Extension for ServiceKeeper {
    type Msg = KeeperMsg;
    type Status = ();

    fn right(_: &KeeperMsg) -> Option<Verb> {
        None
    }

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        self.node.get_or_init(|| node.clone());
        engine(&self.node()?).attached::<Declarers>().0.get_or_init(|| declared::offers::ask_all);
        Ok(())
    }

    async fn handle(&self, _: NodeId, message: KeeperMsg) {
        let (keeper, text) = (self.clone(), |fault: Fault| fault.to_string());
        Handle::current().spawn_boxed(async move {
            match message {
                KeeperMsg::Start(plan, code, reply) => {
                    reply.send(keeper.start_detached(&plan, code).await.map_err(text))
                }
                KeeperMsg::Order(name, order, reply) => reply.send(keeper.obey(&name, order).await),
                KeeperMsg::List(reply) => reply.send(keeper.names()),
                KeeperMsg::Declaration(name, reply) => {
                    let declared = keeper.declared.lock().get(&name).cloned();
                    reply.send(declared.map(|service| service.describe()));
                }
                KeeperMsg::Copy(plan, versions, reply) => {
                    reply.send(keeper.copy(&plan, *versions).await.map_err(text))
                }
            }
        });
    }

    /// The node applies the timeout.
    async fn drain(&self, _: Duration) {
        let services = Vec::from_iter(self.services.lock().values().cloned());
        for kept in services
            .iter()
            .filter(|_| self.node().is_ok_and(|it| it.members().iter().any(Member::stays)))
        {
            kept.finish_change().await;
        }
        let declared = Vec::from_iter(self.declared.lock().values().cloned());
        for service in declared {
            service.stop_if_last().await;
        }
    }

    async fn status(&self) {}
}
