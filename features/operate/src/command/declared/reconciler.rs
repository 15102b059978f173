//! Keeps the declared services running on the cluster.
//!
//! Each declared service is a [role](mobula_node::roles) of the nodes that declare it. Its holder runs the commands
//! that start and change the service, and its record is the version that has been applied.
//!
//! - **DK-1** A running service is changed only when all nodes that declare it agree, which is at the end of a
//!   rollout that has succeeded.
//! - **DK-2** A node is not ready until each of its services has started and listens on it. It then stays ready,
//!   since one service that fails must not take the others out of a load balancer. For the same reason it does
//!   not wait for the first start of a service that only other nodes can run.
//! - **DK-3** A service stops when the last node that declares it is drained, since its replicas cannot move.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, join_all};
use mobula_actors::id::NodeId;
use mobula_actors::{ExponentialBackoff, Fault, Reply, SpawnBoxed, protocol};
use mobula_environments::Python;
use mobula_net::Verb;
use mobula_node::roles::{Duty, Role, Roles};
use mobula_node::{Entrance, Extension, Member, Node, NodeBuilder, Standing, WeakNode, extension};
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::runtime::Handle;

use super::{Declaration, Fingerprint, label_of, mobula, previous_release, trial};
use crate::error::{Context, OperateError, Result};
use crate::lifecycle::Probes;

/// Tells `python/mobula/_serving/declared.py` what to do with a service that runs already.
const ACTION_VARIABLE: &str = "MOBULA_DECLARED";
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the port of a service may be closed before it is started again.
const CLOSED_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF: ExponentialBackoff =
    ExponentialBackoff::new(Duration::from_secs(2), Duration::from_secs(120));

struct DeclaredServices {
    services: Vec<Arc<DeclaredService>>,
    node: OnceLock<WeakNode>,
}

struct DeclaredService {
    declaration: Declaration,
    wanted: Fingerprint,
    roles: OnceLock<Arc<Roles<DeclarationDuty>>>,
    is_served: AtomicBool,
    /// A node that shuts down closes its ports before it tells the others.
    is_closing: AtomicBool,
}

/// Its record is the declaration that has been applied, if there is one.
pub(super) struct DeclarationDuty;

impl Duty for DeclarationDuty {
    type Record = Option<Fingerprint>;
    const PROTOCOL: &'static str = "mobula.code.declarations/1";
    /// Each of them needs the record to tell whether it is ready.
    const STANDBYS: usize = usize::MAX;

    fn may_hold(service: &str, member: &Member) -> bool {
        member.labels.contains(&label_of(service))
    }
}

/// Asks what a node declares for a service, and what it knows to have been applied.
#[derive(Serialize, Deserialize)]
struct Ask(String, Reply<Option<(Fingerprint, Option<Fingerprint>)>>);
protocol!(Ask = "mobula.declared/1", cold);

/// Makes a node keep these services.
pub(in crate::command) fn add(builder: NodeBuilder, services: &[Declaration]) -> NodeBuilder {
    if services.is_empty() {
        return builder;
    }
    let kept = |declaration: &Declaration| {
        let (roles, is_served, is_closing) = Default::default();
        Arc::new(DeclaredService {
            wanted: declaration.fingerprint(),
            declaration: declaration.clone(),
            roles,
            is_served,
            is_closing,
        })
    };
    let builder = services.iter().map(Declaration::label).fold(builder, NodeBuilder::label);
    builder.with(Roles::<DeclarationDuty>::default()).with(DeclaredServices {
        services: services.iter().map(kept).collect(),
        node: OnceLock::new(),
    })
}

impl Extension for DeclaredServices {
    type Msg = Ask;
    type Status = ();

    fn right(_: &Ask) -> Option<Verb> {
        None
    }

    async fn start(&self, weak: &WeakNode) -> Result<(), Fault> {
        let Some(node) = weak.upgrade() else { return Ok(()) };
        let python = node.extension::<Python>().ok_or_else(|| {
            Fault::new("a node with `--cpus 0` runs no Python, so it cannot declare a service")
        })?;
        self.node.get_or_init(|| weak.clone());
        for kept in &self.services {
            kept.roles.get_or_init(|| node.extension().unwrap_or_default());
            node.add_entrance(kept.clone());
            Handle::current().spawn_boxed(kept.clone().keep(weak.clone(), python.clone()));
        }
        Ok(())
    }

    async fn handle(&self, _: NodeId, Ask(name, reply): Ask) {
        let kept = self.services.iter().find(|kept| kept.declaration.name == name);
        reply.send(kept.map(|kept| (kept.wanted.clone(), kept.applied())));
    }

    async fn drain(&self, _: Duration) {
        let Some(node) = self.node.get().and_then(WeakNode::upgrade) else { return };
        join_all(self.services.iter().map(|kept| kept.stop_if_last(&node))).await;
    }

    async fn status(&self) {}
}

/// DK-2.
impl Entrance for DeclaredService {
    fn is_ready(&self) -> bool {
        self.is_served.load(Ordering::Relaxed)
    }

    fn is_closed(&self) -> bool {
        self.is_closing.load(Ordering::Relaxed)
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.is_closing.store(true, Ordering::Relaxed);
        Box::pin(async {})
    }
}

impl DeclaredService {
    async fn keep(self: Arc<Self>, node: WeakNode, python: Arc<Python>) {
        let socket = python.socket.wait().await;
        let (mut was_open_at, mut pause) = (Instant::now(), Duration::ZERO);
        let own = node.upgrade().and_then(|node| node.members().into_iter().next());
        let fits_here = own.is_none_or(|own| trial::fits_here(&self.declaration, &own.labels));
        while let Some(node) = node.upgrade().filter(|_| !self.is_closed()) {
            if self.is_open().await {
                was_open_at = Instant::now();
                self.is_served.store(true, Ordering::Relaxed);
            }
            let is_gone = was_open_at.elapsed() > CLOSED_TIMEOUT;
            let change = self.next_change(&node, is_gone, fits_here).await;
            drop(node);
            let changed = match change {
                Some(change) => {
                    self.make(change, socket).await.map(|()| was_open_at = Instant::now())
                }
                None => Ok(()),
            };
            pause = changed.map_or_else(
                |error| {
                    let (service, pause) = (&self.declaration.name, BACKOFF.pause_after(pause));
                    tracing::error!(target: "mobula::serve", service, %error, ?pause, "cannot apply the declaration of a service, and will try again");
                    pause
                },
                |()| Duration::ZERO,
            );
            tokio::time::sleep(ROUND_INTERVAL.max(pause)).await;
        }
    }

    /// Returns what this node has to do, if it holds the role.
    async fn next_change(&self, node: &Node, is_gone: bool, fits_here: bool) -> Option<Change> {
        // A node that has not found its cluster would start a second service.
        node.extension::<Probes>().is_none_or(|probes| probes.has_joined(node)).then_some(())?;
        let declarers = self.declarers(node);
        let role = self.role_among(node, &declarers).await?;
        let is_in_charge = !previous_release::follow_oldest(node, &declarers, &role).await?;
        let applied = self.applied();
        // DK-2.
        self.is_served.fetch_or(applied.is_none() && !fits_here, Ordering::Relaxed);
        (is_in_charge && role.is_held() && declarers.contains(&node.id()?)).then_some(())?;
        let Some(applied) = applied else { return Some(Change::Update) };
        if is_gone {
            return Some(Change::Revive);
        }
        let change = Change::between(&applied, &self.wanted)?;
        // One that is being drained may control the service, and would abandon the change.
        let is_leaving = |it: &Member| it.draining && it.standing != Standing::Gone;
        let label = self.declaration.label();
        if node.members().iter().any(|it| is_leaving(it) && it.labels.contains(&label)) {
            return None;
        }
        let answers =
            join_all(declarers.iter().map(|other| ask(node, *other, &self.declaration.name))).await;
        // DK-1.
        let all_agree = answers.iter().all(|it| it.as_ref().is_some_and(|it| it.0 == self.wanted));
        all_agree.then_some(change)
    }

    /// DK-3. If all nodes stop together, the service ends with them anyway.
    async fn stop_if_last(&self, node: &Node) {
        let is_other = |id: NodeId| Some(id) != node.id();
        let has_successor = node.members().iter().any(|it| is_other(it.node) && it.is_available());
        let is_last = has_successor && !self.declarers(node).into_iter().any(is_other);
        let Some(python) = node.extension::<Python>().filter(|_| is_last) else { return };
        let service = &self.declaration.name;
        tracing::info!(target: "mobula::serve", service, "stopping a service that no other node declares");
        let stop = ["services", "stop", service].map(str::to_owned);
        if let Err(error) = run(&stop, python.socket.wait().await, "").await {
            tracing::warn!(target: "mobula::serve", service, %error, "cannot stop a service");
        }
    }

    /// Returns the nodes that declare the service and may run code, the oldest first.
    fn declarers(&self, node: &Node) -> Vec<NodeId> {
        let (label, mut members) = (self.declaration.label(), node.members());
        members.retain(|it| {
            it.stays()
                && it.standing != Standing::Unreachable
                && it.labels.contains(&label)
                && extension::code_right(node, it.node) != Some(false)
        });
        members.sort_by_key(|it| (it.node.boot, it.node.key));
        members.into_iter().map(|it| it.node).collect()
    }

    /// Returns the role of the service, which the oldest node founds if no other one has it.
    async fn role_among(&self, node: &Node, declarers: &[NodeId]) -> Option<Role<DeclarationDuty>> {
        let (roles, name) = (self.roles.get()?, &self.declaration.name);
        let founder =
            declarers.iter().find(|other| !extension::is_of_previous_release(node, **other));
        if roles.get(name).is_none()
            && founder.copied() == node.id()
            && roles.lock(name).await.ok()?.is_none()
        {
            roles.found(name, None).await.ok()?;
        }
        roles.get(name)
    }

    fn applied(&self) -> Option<Fingerprint> {
        self.roles.get()?.get(&self.declaration.name)?.read(Option::clone)?
    }

    /// During a rollout, the service still has the port of the previous declaration.
    async fn is_open(&self) -> bool {
        let Some(applied) = self.applied() else { return false };
        let connected = TcpStream::connect(applied.address);
        tokio::time::timeout(ANSWER_TIMEOUT, connected).await.is_ok_and(|socket| socket.is_ok())
    }

    async fn make(&self, change: Change, socket: &str) -> Result<()> {
        let Declaration { name: service, flags, .. } = &self.declaration;
        let roles = self.roles.get().ok_or_else(|| OperateError::new("the node has stopped"))?;
        // A drain must not pass the role on while its command runs.
        let Some(role) = roles.lock(service).await.map_err(OperateError::new)? else {
            return Ok(());
        };
        tracing::info!(target: "mobula::serve", service, ?change, "applying the declaration of a service");
        let more = vec!["--detach".into(), format!("--label={}", self.declaration.label())];
        let serve = self.declaration.words([flags.clone(), more].concat());
        let scale = ["services", "scale", service, &self.wanted.replicas].map(str::to_owned);
        let words: &[String] = if change == Change::Scale { &scale } else { &serve };
        let output = run(words, socket, &format!("{change:?}")).await?;
        let wanted = self.wanted.clone();
        let has_started = output.contains("listening on");
        let applied = match self.applied().filter(|_| !has_started) {
            // Somebody may have scaled it by hand, so a deploy applies the number again.
            Some(before) if change == Change::Update => {
                Fingerprint { code: wanted.code, replicas: String::new(), ..before }
            }
            Some(before) if change == Change::Scale => {
                Fingerprint { replicas: wanted.replicas, ..before }
            }
            _ => wanted,
        };
        role.change(|record| *record = Some(applied)).map_err(OperateError::new)
    }
}

/// Returns what another node declares for a service, and what it knows to have been applied.
pub(super) async fn ask(
    node: &Node,
    other: NodeId,
    service: &str,
) -> Option<(Fingerprint, Option<Fingerprint>)> {
    let asked =
        node.extension_on::<DeclaredServices>(other)?.call(|reply| Ask(service.to_owned(), reply));
    asked.timeout(ANSWER_TIMEOUT).await.ok()?
}

/// Runs a command of this program on the node with this socket, and returns its output.
async fn run(words: &[String], socket: &str, action: &str) -> Result<String> {
    let mut command = mobula(words)?;
    command.env("MOBULA_SOCKET", socket).env(ACTION_VARIABLE, action);
    let output = command.output().await.context("cannot run this program")?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(OperateError::new(said.trim().trim_start_matches("mobula: ")));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Each of them but `Scale` starts the service if it does not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    /// Fails if the service runs.
    Revive,
    Scale,
    /// Replaces the replicas one by one.
    Update,
    /// Stops a running service first.
    Restart,
}

impl Change {
    fn between(applied: &Fingerprint, wanted: &Fingerprint) -> Option<Self> {
        let differences = [
            (applied.settings != wanted.settings, Self::Restart),
            (applied.replicas != wanted.replicas, Self::Scale),
            (applied.code != wanted.code, Self::Update),
        ];
        differences.into_iter().find_map(|(differs, change)| differs.then_some(change))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_of_its_settings_interrupts_a_service() {
        let of = |flags| Declaration::of_service(&format!("a.py:A {flags}")).unwrap().fingerprint();
        let changes = ["", "--replicas 2", "--arg a=1", "--timeout 5"]
            .map(|it| Change::between(&of(""), &of(it)));
        assert_eq!(
            changes,
            [None, Some(Change::Scale), Some(Change::Update), Some(Change::Restart)]
        );
    }
}
