//! Keeps the balancer of a service up to date on a node that does not run its controller.

use std::collections::BTreeMap;
use std::iter;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use mobula_actors::id::NodeId;
use mobula_actors::{
    ActorRef, CallError, DEADLINE_DEFAULT, Group, NameError, Protocol, SpawnBoxed, Why,
};
use mobula_node::{Node, WeakNode};
use tokio::runtime::Handle;

use crate::balance::{Balancer, Policy, STABLE};
use crate::control::home::is_leaving;
use crate::control::record::Record;
use crate::control::replica::node_of;
use crate::control::reports::{Report, ReportMsg, Roster, qualified};
use crate::control::version::StoredSpec;
use crate::error::ServiceError;
use crate::limits::{SCALING_INTERVAL, TAKE_OVER_TIMEOUT};

/// The wait for an answer to a report, after which the controller is looked up again.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node that has no record of a service leaves the take-over to those that have one.
pub(crate) const GIVE_WAY_TIMEOUT: Duration = Duration::from_secs(3);
/// SB-1
const NO_CONTROLLER: &str = "the node that holds the name of the service may not start its replicas here: \
    admit that node with the right `start` and their kind, or stop it";

/// Returns a balancer that follows the service until it is dropped.
pub(crate) async fn follow<M: Protocol>(
    node: &Node,
    name: &str,
) -> Result<Arc<Balancer<M>>, ServiceError> {
    let balancer = Balancer::new(node, name, Policy::default());
    let mut follower = Follower::new(node, &balancer, None)?;
    follower.join(&balancer).await?;
    Handle::current().spawn_boxed(follower.run(Arc::downgrade(&balancer)));
    Ok(balancer)
}

/// The result of a report.
pub(crate) enum Contact {
    /// The controller has answered, or is at least still registered.
    Registered,
    NoController,
    /// This node or that of the controller lacks a right.
    Denied(String),
    /// The service has been stopped on purpose.
    Stopped,
}

pub(crate) struct Follower<M> {
    /// The current spec, if this is a standby.
    pub(crate) spec: Option<StoredSpec>,
    /// The ids of the other balancers, if this is a standby. Only the node of the controller's is known.
    pub(crate) others: Vec<(u64, Option<NodeId>)>,
    /// The latest record of a controller, if this is a standby.
    pub(crate) record: Option<Record>,
    /// The revision of the record; 0 until the present controller has sent one.
    revision: u64,
    id: u64,
    node: WeakNode,
    group: Group<M>,
    controller: Option<ActorRef<ReportMsg>>,
    missing_since: Option<Instant>,
    is_stopped: bool,
}

impl<M: Protocol> Follower<M> {
    pub(crate) fn new(
        node: &Node,
        balancer: &Balancer<M>,
        spec: Option<StoredSpec>,
    ) -> Result<Self, ServiceError> {
        Ok(Self {
            spec,
            others: Vec::new(),
            record: None,
            revision: 0,
            id: balancer.id,
            node: node.downgrade(),
            group: node.group(&qualified(&balancer.name))?,
            controller: None,
            missing_since: None,
            is_stopped: false,
        })
    }

    /// Sends the first report.
    pub(crate) async fn join(&mut self, balancer: &Balancer<M>) -> Result<(), ServiceError> {
        self.report(balancer, DEADLINE_DEFAULT).await
    }

    /// Reports one scaling interval, and applies the answer.
    pub(crate) async fn exchange(&mut self, balancer: &Balancer<M>) -> Contact {
        match self.report(balancer, REPORT_TIMEOUT).await {
            _ if self.is_stopped => Contact::Stopped,
            Err(ServiceError::Name(_)) => {
                self.close_if_lost(balancer);
                Contact::NoController
            }
            Err(ServiceError::Setting(why)) => Contact::Denied(why),
            _ => Contact::Registered,
        }
    }

    /// Gives the standbys that can adopt the running replicas a short time to take over. Fails if another node
    /// gets the name meanwhile.
    pub(crate) async fn give_way(&self) -> Result<(), NameError> {
        let taken_over = async {
            // The name may still lead to the claim that this node has withdrawn.
            let here = self.node.upgrade().and_then(|node| node.id());
            while self
                .look_up()
                .await
                .ok()
                .is_none_or(|holder| node_of(&self.node, &holder) == here)
            {
                tokio::time::sleep(SCALING_INTERVAL).await;
            }
        };
        match tokio::time::timeout(GIVE_WAY_TIMEOUT, taken_over).await {
            Ok(()) => Err(NameError::Taken(self.group.name().into())),
            // There may be no such standby.
            Err(_) => Ok(()),
        }
    }

    /// Prepares to follow again, after this node has run the controller.
    pub(crate) fn resume(&mut self, spec: StoredSpec) {
        (self.spec, self.record, self.missing_since) = (Some(spec), None, None);
    }

    /// Continues after the service has stopped, since it may be started again on any node.
    async fn run(mut self, balancer: Weak<Balancer<M>>) {
        loop {
            tokio::time::sleep(SCALING_INTERVAL).await;
            let Some(balancer) = balancer.upgrade() else { return };
            if self.node.upgrade().is_none() {
                return balancer.close();
            }
            self.exchange(&balancer).await;
        }
    }

    async fn report(
        &mut self,
        balancer: &Balancer<M>,
        timeout: Duration,
    ) -> Result<(), ServiceError> {
        let demand = balancer.pools.each_ref().map(|pool| pool.measure());
        if let Some(controller) = self.controller.take()
            && self.report_to(controller, balancer, demand, timeout).await.is_ok()
        {
            return Ok(());
        }
        let controller = self.look_up().await?;
        self.revision = 0;
        let reported = self.report_to(controller, balancer, demand, timeout).await;
        reported.map_err(|error| match error {
            CallError::Rejected(Why::Denied(why)) => ServiceError::Setting(why.into()),
            _ => ServiceError::Stopped,
        })
    }

    async fn report_to(
        &mut self,
        controller: ActorRef<ReportMsg>,
        balancer: &Balancer<M>,
        demand: [f64; 2],
        timeout: Duration,
    ) -> Result<(), CallError> {
        let stored = self.spec.as_ref().filter(|_| !is_leaving(&self.node)).map(|spec| spec.id);
        let follower = self.id;
        let report =
            Report { follower, demand, in_use: balancer.in_use(), stored, ..Report::default() };
        let (roster, record) = if stored.is_some() {
            let known = self.revision;
            let call = controller.call(|reply| ReportMsg::StandBy(report, known, reply));
            call.timeout(timeout).await?
        } else {
            let call = controller.call(|reply| ReportMsg::Report(report, reply));
            (call.timeout(timeout).await?, None)
        };
        if self.spec.as_ref().is_some_and(|it| !it.may_be_started_by(roster.node, &self.node)) {
            // A node has rights only while it is connected, and the sender may have died after its answer.
            let linked = self.node.upgrade().map_or_default(|node| node.connections());
            let is_linked = roster.node.is_some_and(|sender| linked.contains(&sender));
            let why = if is_linked { Why::Denied(NO_CONTROLLER.into()) } else { Why::Unreachable };
            return Err(CallError::Rejected(why));
        }
        if let Some((revision, mut record)) = record {
            let kind = self.spec.as_ref().map(|spec| &spec.kind);
            // As for the spec in `apply`.
            record.canary.take_if(|canary| Some(&canary.kind) != kind);
            (self.revision, self.record) = (revision, Some(record));
        }
        (self.controller, self.missing_since) = (Some(controller), None);
        self.apply(roster, balancer);
        Ok(())
    }

    async fn look_up(&self) -> Result<ActorRef<ReportMsg>, ServiceError> {
        let node = self.node.upgrade().ok_or(ServiceError::Stopped)?;
        Ok(node.lookup(self.group.name()).await?)
    }

    fn apply(&mut self, roster: Roster, balancer: &Balancer<M>) {
        self.set_replicas(&roster, balancer);
        if roster.is_stopped {
            balancer.close();
        } else {
            balancer.change_policy(|policy| policy.follow(roster.policy));
        }
        self.is_stopped = roster.is_stopped;
        let first = self.controller.as_ref().and_then(|controller| node_of(&self.node, controller));
        let nodes = iter::once(first).chain(iter::repeat(None));
        self.others = roster.balancers.into_iter().zip(nodes).collect();
        if let Some(newer) = roster.spec {
            // The controller was checked only for this kind (SB-1).
            self.spec = self.spec.take().filter(|own| own.kind == newer.kind).map(|_| newer);
        }
        // The spec changes only at the end of an update, so the record must say whether a replica has it.
        balancer.find_releases(&self.node, |host| {
            let (spec, record) = self.spec.as_ref().zip(self.record.as_ref())?;
            let on_host = record.pools[STABLE].replicas.iter().filter(|it| it.node == host);
            let latest = on_host.max_by_key(|replica| replica.number)?;
            Some(spec.is_declared() && latest.version == record.current[STABLE])
        });
    }

    fn set_replicas(&self, roster: &Roster, balancer: &Balancer<M>) {
        // During a take-over, the group briefly lacks replicas that are in use.
        let in_use = balancer.pools.iter().flat_map(|pool| pool.actors());
        let known = in_use.chain(self.group.members()).map(|actor| (actor.id(), actor));
        let mut known: BTreeMap<_, _> = known.collect();
        for (pool, replicas) in balancer.pools.iter().zip(&roster.replicas) {
            let found = replicas.iter().filter_map(|(id, open)| Some((known.remove(id)?, *open)));
            pool.set_replicas(found.collect());
        }
    }

    /// Refuses requests unless replicas remain, or a standby may still take over.
    fn close_if_lost(&mut self, balancer: &Balancer<M>) {
        let missing_for = self.missing_since.get_or_insert_with(Instant::now).elapsed();
        let may_return = balancer.policy().is_on_cluster && missing_for < TAKE_OVER_TIMEOUT;
        if !may_return && self.group.members().is_empty() {
            balancer.close();
        }
    }
}

impl<M> Drop for Follower<M> {
    fn drop(&mut self) {
        if let Some(controller) = &self.controller {
            // If this is lost, the controller forgets the follower after a timeout.
            let _ = controller.cast(ReportMsg::Leave { follower: self.id });
        }
    }
}
