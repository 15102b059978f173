//! The part of a node that lists its services in the dashboard, and makes a drain wait for them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use metrics::gauge;
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{Fault, Reply, RunState, protocol};
use mobula_net::Verb;
use mobula_node::{Member, Node, Standing, StatusTable, WeakNode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::balance::{Balancer, STABLE};
use crate::control::home::is_leaving;
use crate::limits::SCALING_INTERVAL;
use crate::tables::{Snapshot, not_running, overview, rollouts};

/// An optional part of a node: `Node::builder().with(Serving::default())`.
///
/// It lists the services of the node in the dashboard. It also makes [`Node::drain`] and
/// [`Node::stop`] wait until the replicas here have been replaced and have finished their requests.
#[derive(Default)]
pub struct Serving {
    node: OnceLock<WeakNode>,
    /// A function returns `None` once its service has ended.
    services: Mutex<Vec<Box<Describe>>>,
    /// The actors of this node whose end a drain waits for, with the other node that supervises each.
    movable: Mutex<BTreeMap<ActorId, Option<NodeId>>>,
    /// Why services that this node has declared do not run.
    problems: Mutex<BTreeMap<String, String>>,
    /// The services that the metrics last showed as down.
    down: Mutex<BTreeSet<String>>,
}

type Describe = dyn Fn(&[Member]) -> Option<Snapshot> + Send;

/// Announces a replica on the receiving node that is replaced if that node is drained.
#[derive(Debug, Serialize, Deserialize)]
pub struct Movable(pub(crate) ActorId, pub(crate) Reply<()>);
protocol!(Movable = "mobula.serve/1", cold);

impl Serving {
    /// Lists a service if the node has this part.
    pub(crate) fn add<M: Send + 'static>(node: &Node, balancer: &Arc<Balancer<M>>) {
        let Some(serving) = node.extension::<Self>() else { return };
        let weak = Arc::downgrade(balancer);
        let status = move |members: &[Member]| {
            let balancer = weak.upgrade()?;
            balancer.pools[STABLE].is_open().then(|| Snapshot::of(&balancer, members))
        };
        let mut services = serving.services.lock();
        services.retain(|status| status(&[]).is_some());
        services.push(Box::new(status));
    }

    pub(crate) fn set_delays_drain(&self, actor: ActorId, delays: bool) {
        if delays {
            self.movable.lock().insert(actor, None);
        } else {
            self.movable.lock().remove(&actor);
        }
    }

    /// Sets why a service that this node has declared does not run.
    #[cfg(feature = "cli")]
    pub(crate) fn set_problem(&self, service: &str, problem: Option<String>) {
        let mut problems = self.problems.lock();
        problems.remove(service);
        problems.extend(problem.map(|problem| (service.to_owned(), problem)));
    }

    fn snapshots(&self) -> Vec<Snapshot> {
        let members = self.members();
        self.services.lock().iter().filter_map(|snapshot| snapshot(&members)).collect()
    }

    fn members(&self) -> Vec<Member> {
        self.node.get().and_then(WeakNode::upgrade).map_or_default(|node| node.members())
    }

    /// Whether any member stays. If the whole cluster stops, nothing will be replaced.
    fn has_successor(&self) -> bool {
        self.members().iter().any(Member::stays)
    }

    /// Forgets the actors that have ended, and returns how many remain.
    fn prune(&self) -> usize {
        let Some(node) = self.node.get().and_then(WeakNode::upgrade) else { return 0 };
        let members = node.members();
        let lives = |id| members.iter().any(|it| it.node == id && it.standing != Standing::Gone);
        let mut movable = self.movable.lock();
        movable.retain(|&actor, supervisor| match node.inspect(actor).map(|actor| actor.state) {
            Some(RunState::Starting | RunState::Running) => true,
            // An ended replica stays here until its supervisor removes it, which a dead one never does.
            Some(_) => supervisor.is_none_or(lives),
            None => false,
        });
        movable.len()
    }
}

impl mobula_node::Extension for Serving {
    type Msg = Movable;
    type Status = ();

    fn right(_: &Movable) -> Option<Verb> {
        None
    }

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        self.node.get_or_init(|| node.clone());
        Ok(())
    }

    async fn handle(&self, from: NodeId, Movable(replica, reply): Movable) {
        self.movable.lock().insert(replica, Some(from));
        self.prune();
        // Without an answer, the controller knows that the replica has come too late for this drain.
        if !self.node.get().is_some_and(is_leaving) {
            reply.send(());
        }
    }

    /// The node applies the timeout.
    async fn drain(&self, _: Duration) {
        while self.prune() > 0 && self.has_successor() {
            tokio::time::sleep(SCALING_INTERVAL).await;
        }
    }

    async fn status(&self) {}

    async fn tables(&self) -> Vec<StatusTable> {
        let snapshots = self.snapshots();
        let mut tables = vec![overview(&snapshots)];
        tables.extend(rollouts(&snapshots, SystemTime::now()));
        tables.extend(not_running(&self.problems.lock()));
        tables
    }

    fn report_metrics(&self) {
        let snapshots = self.snapshots();
        for service in &snapshots {
            let pause = service.rollout_pause(SystemTime::now()).unwrap_or_default();
            let labels = [("service", service.name.clone())];
            gauge!("mobula_serve_rollout_pause_seconds", &labels).set(pause.as_secs_f64());
        }
        let mut down = BTreeSet::from_iter(self.problems.lock().keys().cloned());
        down.extend(snapshots.iter().filter(|it| !it.is_ready).map(|it| it.name.clone()));
        // A service that has been stopped is no longer down.
        let before = std::mem::replace(&mut *self.down.lock(), down.clone());
        for service in snapshots.iter().map(|it| &it.name).chain(&before).chain(&down) {
            let gauge = gauge!("mobula_serve_down", "service" => service.clone());
            gauge.set(f64::from(u8::from(down.contains(service))));
        }
    }

    async fn details(&self, name: &str) -> Vec<StatusTable> {
        self.snapshots().iter().flat_map(|service| service.details(name)).collect()
    }
}

impl fmt::Debug for Serving {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Serving").finish_non_exhaustive()
    }
}
