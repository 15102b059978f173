//! The part of a node that lists its services in the dashboard, and makes a drain wait for them.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{Fault, Reply, protocol};
use mobula_net::Verb;
use mobula_node::{Node, StatusTable, StatusValue, WeakNode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::balance::status::{ServiceStatus, VersionStatus};
use crate::balance::{Balancer, STABLE};
use crate::limits::SCALING_INTERVAL;

const COLUMNS: [&str; 9] = [
    "Service",
    "Replicas",
    "Open",
    "Waiting",
    "Answered",
    "Failed",
    "Refused",
    "Service time",
    "State",
];

/// An optional part of a node: `Node::builder().with(Serving::default())`.
///
/// It lists the services of the node in the dashboard. It also makes [`Node::drain`] and
/// [`Node::stop`] wait until the replicas here have been replaced and have finished their requests.
#[derive(Default)]
pub struct Serving {
    node: OnceLock<WeakNode>,
    /// Each function returns the status of a service, and whether it is ready.
    services: Mutex<Vec<(String, Box<dyn Fn() -> Option<(ServiceStatus, bool)> + Send>)>>,
    /// The actors of this node whose end a drain waits for.
    movable: Mutex<BTreeSet<ActorId>>,
}

/// Another name for [`Serving`].
pub type ServiceTable = Serving;

/// Announces a replica on the receiving node that is replaced if that node is drained.
#[derive(Debug, Serialize, Deserialize)]
pub struct Movable(pub(crate) ActorId, pub(crate) Reply<()>);
protocol!(Movable = "mobula.serve/1");

impl Serving {
    /// Lists a service if the node has this part.
    pub(crate) fn add<M: Send + 'static>(node: &Node, balancer: &Arc<Balancer<M>>) {
        let Some(serving) = node.extension::<Self>() else { return };
        let weak = Arc::downgrade(balancer);
        let status = move || {
            let balancer = weak.upgrade()?;
            balancer.pools[STABLE].is_open().then(|| (balancer.status(), balancer.is_ready()))
        };
        let mut services = serving.services.lock();
        services.retain(|(_, status)| status().is_some());
        services.push((balancer.name.clone(), Box::new(status)));
    }

    pub(crate) fn set_delays_drain(&self, actor: ActorId, delays: bool) {
        if delays {
            self.movable.lock().insert(actor);
        } else {
            self.movable.lock().remove(&actor);
        }
    }

    /// Forgets the actors that have ended, and returns how many remain.
    fn prune(&self) -> usize {
        let Some(node) = self.node.get().and_then(WeakNode::upgrade) else { return 0 };
        let mut movable = self.movable.lock();
        movable.retain(|&actor| node.inspect(actor).is_some());
        movable.len()
    }
}

impl mobula_node::Extension for Serving {
    type Msg = Movable;
    type Status = ();

    fn right(_: &Movable) -> Option<Verb> {
        Some(Verb::Start)
    }

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        self.node.get_or_init(|| node.clone());
        Ok(())
    }

    async fn handle(&self, _: NodeId, Movable(replica, reply): Movable) {
        self.set_delays_drain(replica, true);
        self.prune();
        reply.send(());
    }

    /// The node applies the timeout.
    async fn drain(&self, _: Duration) {
        while self.prune() > 0 {
            tokio::time::sleep(SCALING_INTERVAL).await;
        }
    }

    async fn status(&self) {}

    async fn tables(&self) -> Vec<StatusTable> {
        let mut table = StatusTable::new("Services", COLUMNS);
        for (name, status) in self.services.lock().iter() {
            let Some((ServiceStatus { stable, canary }, is_ready)) = status() else { continue };
            table.push(row(name.clone(), stable, is_ready));
            if let Some(canary) = canary {
                table.push(row(format!("{name} (canary)"), canary, true));
            }
        }
        vec![table]
    }
}

impl fmt::Debug for Serving {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Serving").finish_non_exhaustive()
    }
}

fn row(name: String, status: VersionStatus, is_ready: bool) -> [StatusValue; COLUMNS.len()] {
    [
        name.into(),
        status.replicas.into(),
        status.open.into(),
        status.waiting.into(),
        status.answered.into(),
        status.failed.into(),
        status.refused.into(),
        status.service_time.into(),
        if is_ready { "ready".into() } else { StatusValue::Warning("no replica is ready".into()) },
    ]
}
