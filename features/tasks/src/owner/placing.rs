//! Asks placement for leases.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mobula_actors::demand::{Demand, Mark, Near, Neighbour};
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{Actor, ActorRef, CallError, Exit, Kind, SpawnError, Spec, Why};
use mobula_node::WeakNode;
use mobula_resources::store::secret;
use tokio::time::{Instant, sleep_until};

use crate::host::lease::{Lease, LeaseArgs};
use crate::host::{Host, Role, Terms};
use crate::protocol::{JobMsg, LeaseMsg, LeaseRef, exit_of};
use crate::stats::Stats;

/// How long one request looks for room.
const REQUEST_TIME: Duration = Duration::from_millis(500);
/// How long the node with a task's input has to grant a lease.
const PROBE_TIME: Duration = Duration::from_millis(40);

/// Tasks of one class can share leases.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Class {
    pub(crate) kind: &'static str,
    pub(crate) job: Option<ActorId>,
    /// `None` for any node.
    pub(crate) node: Option<NodeId>,
    /// The node to use whenever it has room.
    pub(crate) preferred: Option<NodeId>,
    pub(crate) demand: Demand,
}

/// Everything about a task or an actor but its inputs.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) name: String,
    pub(crate) class: Arc<Class>,
    pub(crate) role: Role,
    pub(crate) job: Option<ActorRef<JobMsg>>,
    /// Retries of a task or a call.
    pub(crate) retries: u32,
    /// How many tasks are above this task.
    pub(crate) depth: u32,
    /// How many calls the actor of a call runs at a time.
    pub(crate) concurrency: usize,
    /// Whether later calls overtake a call that waits for an argument.
    pub(crate) is_unordered: bool,
    pub(crate) stats: Arc<Stats>,
}

#[derive(Clone)]
pub(crate) struct Placer {
    pub(super) node: WeakNode,
    pub(super) here: NodeId,
    pub(super) host: Weak<Host>,
}

/// A lease that is returned when this is dropped.
pub(crate) struct Held {
    pub(crate) lease: Arc<LeaseRef>,
    _stop: StopOnDrop<LeaseMsg>,
}

/// Stops an actor when it is dropped.
pub(crate) struct StopOnDrop<M: Send + 'static>(pub(crate) ActorRef<M>);

struct NearNode(NodeId);

impl Class {
    /// Gives a spec the demand and the place of this class.
    pub(crate) fn place<A: Kind, R>(&self, spec: Spec<A, R>) -> Spec<A, R> {
        let demand = self.demand.clone();
        match (self.node, self.preferred) {
            (Some(node), _) => spec.needs(demand).on(node),
            (None, Some(node)) => spec.needs(demand.marked(Mark::Insistent)).near(&NearNode(node)),
            (None, None) => spec.needs(demand).anywhere(),
        }
    }

    /// Whether its tasks are drawn to the nodes that have their inputs.
    pub(crate) fn follows_inputs(&self) -> bool {
        self.node.or(self.preferred).is_none() && self.demand.spread.is_none()
    }
}

impl Near for NearNode {
    fn neighbour(&self) -> Neighbour {
        Neighbour { actor: None, node: Some(self.0) }
    }
}

/// Why no node of the cluster can grant a lease, however long one waits for room.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unplaceable(pub(crate) String);

/// Tells placement that a lease for tasks ends soon, and whether it may be pre-empted.
pub(crate) fn demand_of_lease(demand: Demand, retries: u32) -> Demand {
    let demand = demand.marked(Mark::Brief);
    if retries > 0 { demand.marked(Mark::Interruptible) } else { demand }
}

impl Placer {
    /// Requests a lease, from the node `probe` if there is one. Returns `None` if there is no room
    /// now, and an error if there never will be.
    pub(crate) async fn lease(
        &self,
        plan: &Plan,
        probe: Option<NodeId>,
    ) -> Result<Option<Held>, Unplaceable> {
        let within = if probe.is_some() { PROBE_TIME } else { REQUEST_TIME };
        let began = Instant::now();
        let place = |spec| {
            let spec = plan.class.place(spec).placement_timeout(within);
            probe.into_iter().fold(spec, Spec::on)
        };
        let why = match self.spawn(plan, place).await {
            Ok(held) => return Ok(Some(held)),
            Err(why) => why,
        };
        *plan.stats.missing.lock() = match &why {
            SpawnError::NoCapacity(_) => format!("each needs {}", describe(&plan.class.demand)),
            why => why.to_string(),
        };
        match why {
            // Placement gives up early only if no node could ever hold the demand.
            SpawnError::NoCapacity(why) if began.elapsed() < within / 2 => {
                Err(Unplaceable(explain_shortage(&plan.class.demand, &why)))
            }
            SpawnError::Refused(why) => Err(Unplaceable(why)),
            _ => {
                sleep_until(began + within).await;
                Ok(None)
            }
        }
    }

    /// Starts a lease on this node without placement. It reserves nothing, so a drain does not refuse it.
    pub(crate) async fn lease_here(&self, plan: &Plan) -> Result<Held, SpawnError> {
        self.spawn(plan, |spec| spec).await
    }

    async fn spawn(
        &self,
        plan: &Plan,
        place: impl FnOnce(Spec<Lease>) -> Spec<Lease>,
    ) -> Result<Held, SpawnError> {
        let refused = |why: &dyn ToString| SpawnError::Refused(why.to_string());
        let node = self.node.upgrade().ok_or_else(|| refused(&"the node has stopped"))?;
        let secret = secret().map_err(|why| refused(&why))?;
        let Class { kind, demand, .. } = &*plan.class;
        let (owner, role, job) = (self.here, plan.role, plan.job.clone());
        let yields =
            role == Role::Tasks && !demand.needs_device() && demand.resources().count() == 0;
        let terms = Terms { owner, secret, role, job, yields };
        let spec = Lease::spec(LeaseArgs { kind, host: self.host.clone(), terms });
        let stop = StopOnDrop(node.spawn(place(spec).temporary()).await?);
        let node = locate(&stop.0).await?;
        Ok(Held { lease: Arc::new(LeaseRef { actor: stop.0.clone(), node, secret }), _stop: stop })
    }
}

/// Describes a demand in a few words, for a table or a progress message.
pub(crate) fn describe(demand: &Demand) -> String {
    let amounts = [
        (f64::from(demand.cpu_milli) / 1e3, "CPU"),
        (demand.memory_bytes.div_ceil(1 << 20) as f64, "MiB"),
        (f64::from(demand.gpu_milli) / 1e3, "GPU"),
    ];
    let counters = demand.resources().map(|(name, amount)| (amount, name));
    let amounts = amounts.into_iter().chain(counters).filter(|(amount, _)| *amount > 0.0);
    let mut parts: Vec<_> = amounts.map(|(amount, unit)| format!("{amount} {unit}")).collect();
    parts.extend(demand.required_labels.iter().map(|label| format!("the label {label}")));
    parts.extend(demand.reservation().map(|_| "room in its reservation".into()));
    if parts.is_empty() { "a node that accepts work".into() } else { parts.join(", ") }
}

/// Rewords the refusal of placement, which begins with an internal kind and the demand in parentheses.
pub(crate) fn explain_shortage(demand: &Demand, refusal: &str) -> String {
    let why = refusal.strip_prefix("cannot place `").and_then(|rest| rest.split_once("): "));
    format!("it needs {}; {}", describe(demand), why.map_or(refusal, |(_, why)| why))
}

/// Finds the node of a new lease. This also shows that this node may message and watch it.
async fn locate(lease: &ActorRef<LeaseMsg>) -> Result<NodeId, SpawnError> {
    tokio::select! {
        biased;
        Exit::Denied(why) = exit_of(lease) => Err(SpawnError::Refused(why)),
        located = lease.call(LeaseMsg::Locate) => located.map_err(|error| match error {
            CallError::Rejected(why @ (Why::Denied(_) | Why::Incompatible(_))) => {
                SpawnError::Refused(why.to_string())
            }
            error => SpawnError::Node(error),
        }),
    }
}

impl<M: Send + 'static> Drop for StopOnDrop<M> {
    fn drop(&mut self) {
        self.0.stop();
    }
}
