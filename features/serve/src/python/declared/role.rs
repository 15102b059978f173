//! The role of a declared service. Its holder sets the number of replicas, and ends what was changed by hand.
//!
//! Each node takes the role as it joins the service, and before it is ready. So a new version has had all its effects when
//! its first node is ready. A version does not cover all files, so a change by hand also ends with the last node that saw it made.

use std::time::Duration;

use mobula_actors::Fault;
use mobula_actors::id::NodeId;
use mobula_command::declared::version_of;
use mobula_node::roles::{Duty, Role, RoleError, Roles};
use mobula_node::{Member, Node, WeakNode};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{BACKOFF, DeclaredService};
use crate::limits::SCALING_INTERVAL;
use crate::python::code::Code;
use crate::python::driver::deliver;
use crate::python::keeper::message::Order;
use crate::python::keeper::{ServiceKeeper, nodes};

/// How often the holder looks for changes by hand.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct DeclarationDuty;

/// The work of the last holder.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Applied {
    version: String,
    /// The latest change by hand, and the nodes that declared the service when it was noticed.
    by_hand: Option<(ChangeByHand, Vec<NodeId>)>,
}

/// The number of the version, the range of the replicas, and whether there is a canary.
type ChangeByHand = (Option<u64>, (usize, usize), bool);

impl Duty for DeclarationDuty {
    type Record = Option<Applied>;
    const PROTOCOL: &'static str = "mobula.code.declarations/1";
    const STANDBYS: usize = 2;

    fn may_hold(service: &str, member: &Member) -> bool {
        version_of(member, service).is_some()
    }

    async fn serve(node: WeakNode, role: Role<Self>) {
        let mut pause = Duration::ZERO;
        while let Some(node) = node.upgrade() {
            let applied = apply(&node, &role).await;
            drop(node);
            match applied {
                Ok(()) => sleep(LOOK_INTERVAL).await,
                Err(error) => {
                    let service = role.name();
                    tracing::warn!(target: "mobula::serve", service, %error, "cannot set the declared number of replicas, and will try again");
                    pause = BACKOFF.pause_after(pause);
                    sleep(pause).await;
                }
            }
        }
    }
}

/// Brings the role to this node, and returns when its work is done.
pub(super) async fn take(service: &DeclaredService) {
    let name = &service.plan.name;
    let roles = service.node.upgrade().and_then(|node| node.extension::<Roles<DeclarationDuty>>());
    let Some(roles) = roles else { return };
    let lock_or_found = async || match roles.lock(name).await? {
        Some(lock) => Ok::<_, RoleError>(lock),
        None => roles.found(name, None).await,
    };
    while let Err(error) = lock_or_found().await.map(drop) {
        tracing::warn!(target: "mobula::serve", service = name, %error, "cannot take the role of a declared service, and will try again");
        sleep(BACKOFF.pause(0)).await;
    }
    while roles.get(name).is_some_and(|role| role.is_held() && !is_applied(&role, service))
        && service.node.upgrade().is_some()
    {
        sleep(SCALING_INTERVAL).await;
    }
}

/// Does nothing if it is too early.
async fn apply(node: &Node, role: &Role<DeclarationDuty>) -> Result<(), Fault> {
    let name = role.name();
    let Some(service) = ServiceKeeper::declared_on(node, name) else { return Ok(()) };
    if nodes::controller_of(node, name).await.is_none() {
        return Ok(());
    }
    let (before, version) = (role.read(Clone::clone).flatten(), service.version.clone());
    let mut applied = Applied { version, by_hand: None };
    let is_due = match before.clone().filter(|before| before.version == applied.version) {
        Some(Applied { by_hand, .. }) => {
            let Some(status) = service.status(node).await else { return Ok(()) };
            let declarers = node.members().into_iter().filter(|it| version_of(it, name).is_some());
            let declarers = declarers.filter(|it| it.stays() || Some(it.node) == node.id());
            let declarers = Vec::from_iter(declarers.map(|member| member.node));
            let (has_canary, range) = (status.canary.is_some(), service.plan.settings.range());
            let is_changed = !status.is_declared || status.range != range || has_canary;
            let change = (status.version, status.range, has_canary);
            let known = by_hand.filter(|(known, _)| *known == change);
            let is_over = known.as_ref().is_some_and(|(_, witnesses)| {
                !witnesses.iter().any(|witness| declarers.contains(witness))
            });
            applied.by_hand =
                known.or(Some((change, declarers))).filter(|_| is_changed && !is_over);
            is_over
        }
        None => true,
    };
    if is_due {
        let (code, range) = (Code::clone(&service.code), service.plan.settings.range());
        deliver(node, name, Order::Declare { code, range, is_deploy: before.is_some() }).await?;
    }
    if before.as_ref() != Some(&applied) {
        if applied.by_hand.is_some() {
            tracing::info!(target: "mobula::serve", service = name, "a declared service has been changed by hand");
        }
        role.change(|record| *record = Some(applied))?;
    }
    Ok(())
}

fn is_applied(role: &Role<DeclarationDuty>, service: &DeclaredService) -> bool {
    let has_version = |applied: &Applied| applied.version == service.version;
    role.read(|applied| applied.as_ref().is_some_and(has_version)).unwrap_or_default()
}
