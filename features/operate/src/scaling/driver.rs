//! The actor that runs the planner. Every node has one, and the driver that holds the name is active.
//!
//! In each round, the active driver takes a snapshot of the cluster, asks the planner, and carries out its
//! decision. A call to the provider that hangs or panics counts as a failure, and does not end the driver.
//!
//! - **AD-1** Only the driver that holds the name acts. When its node dies, the oldest remaining node
//!   takes the name and continues with a new planner.
//! - **AD-2** The active node drains itself only while another one can take the name, and is then
//!   removed by the other node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use mobula_actors::{Actor, ActorRef, Context, Fault, protocol};
use mobula_decisions::placement::Capacity;
use mobula_node::{Member, Node, NodeConfig, Registration, Singleton, Standing};
use serde::{Deserialize, Serialize};

use super::packing::Group;
use super::planner::{Action, Decision, Planner, Policy};
use super::provider::{DynProvider, Instance, NodeGroup};
use super::service::{LABEL, Scaling, ScalingMsg, own_status};
use super::snapshot::{NodeLoad, Offer, Snapshot};
use crate::error::{Context as _, OperateError, Result};
use crate::text::plural;

pub(super) const NAME: &str = "mobula.autoscaler";
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// How long the provider's list is reused if nothing was added or removed.
const LIST_INTERVAL: Duration = Duration::from_secs(5);
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(120);
const LOAD_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(super) struct Config {
    pub(super) provider: Arc<dyn DynProvider>,
    pub(super) policy: Policy,
    pub(super) singleton: Singleton,
    pub(super) offer: Option<(Capacity, Vec<String>)>,
    /// The least and the largest number of nodes, if the program has set them.
    pub(super) stated: (Option<usize>, Option<usize>),
}

#[derive(Serialize, Deserialize)]
struct Round;
protocol!(Round = "mobula.autoscaler/1", cold);

struct Driver {
    config: Config,
    term: Option<Term>,
    /// The name of the other node that was last seen to be the oldest.
    predecessor: Option<String>,
}

/// The state of the driver while it holds the name.
struct Term {
    registration: Registration,
    config: Config,
    planner: Planner,
    /// This node, when it was empty.
    own: Offer,
    /// What the nodes of each group were seen to offer.
    seen: BTreeMap<String, Capacity>,
    began: Instant,
    /// The provider's last answer, and when it was requested.
    listed: Option<(Instant, Result<Vec<Instance>, String>)>,
    last_decision: Option<Decision>,
}

pub(super) fn spawn(node: Node, config: Config) -> BoxFuture<'static, Result<(), Fault>> {
    Box::pin(async move { Ok(node.spawn(Driver::spec(config)).await.map(drop)?) })
}

impl Actor for Driver {
    type Args = Config;
    type Msg = Round;
    const IS_BOXED: bool = true;

    async fn start(config: Config, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        if config.policy.nodes_min > config.policy.nodes_max {
            return Err(Fault::new("min_nodes of the autoscaler must not exceed max_nodes"));
        }
        ctx.after(ROUND_INTERVAL, Round);
        Ok(Self { config, term: None, predecessor: None })
    }

    async fn handle(&mut self, Round: Round, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let node = Node::of(ctx)?;
        let is_candidate = self.is_candidate(&node);
        let is_over =
            |term: &mut Term| !is_candidate || term.registration.ended().now_or_never().is_some();
        if let Some(term) = self.term.take_if(is_over) {
            term.registration.give_up();
        }
        if is_candidate && self.term.is_none() {
            self.term = Term::begin(&node, &self.config, ctx.me()).await;
        }
        if let Some(term) = &mut self.term {
            if let Some(predecessor) = self.predecessor.take() {
                term.planner.succeed(predecessor);
            }
            term.round(&node).await;
        }
        ctx.after(ROUND_INTERVAL, Round);
        Ok(())
    }
}

impl Driver {
    /// The oldest node applies for the name, since it is the least likely to be scaled away.
    fn is_candidate(&mut self, node: &Node) -> bool {
        match self.config.singleton.candidate(node) {
            Some(oldest) if Some(oldest.node) == node.id() => true,
            other => {
                self.predecessor = other.as_ref().map(Member::name);
                false
            }
        }
    }
}

impl Config {
    fn stated_offer(&self, own: &Offer) -> Option<Offer> {
        let (capacity, labels) = self.offer.clone()?;
        Some(Offer { capacity, labels, kinds: own.kinds.clone() })
    }
}

impl Term {
    async fn begin(node: &Node, config: &Config, driver: ActorRef<Round>) -> Option<Self> {
        let mut own = own_status(node)?;
        // Unless the offer is stated, a new node is taken to be like this one, but for its name.
        own.labels.retain(|label| !label.starts_with(NodeConfig::NAME_LABEL));
        let own = Offer { capacity: own.total, kinds: own.kinds, labels: own.labels };
        Some(Self {
            registration: config.singleton.try_claim(node, &driver).await.ok()?,
            config: config.clone(),
            planner: Planner::new(
                config.policy,
                config.stated_offer(&own).unwrap_or_else(|| own.clone()),
            ),
            own,
            seen: BTreeMap::new(),
            began: Instant::now(),
            listed: None,
            last_decision: None,
        })
    }

    async fn round(&mut self, node: &Node) {
        let Some(scaling) = node.extension::<Scaling>() else { return };
        let snapshot = self.snapshot(node).await;
        self.update_groups(&snapshot);
        let decision = self.planner.decide(self.began.elapsed(), &snapshot);
        let is_new = std::mem::replace(&mut self.last_decision, decision.clone()) != decision;
        let Some(Decision { action, reason }) = decision else { return };
        // A reason to wait is the same in every round, and is recorded only when it changes.
        if is_new || action != Action::Wait {
            scaling.record(self.describe(&action), reason);
        }
        if let Err(error) = self.apply(node, &action).await {
            self.planner.failed(self.began.elapsed());
            scaling.record(format!("failed to {}", self.describe(&action)), error.to_string());
        }
    }

    /// Gives the planner the groups of the provider, if that has any.
    fn update_groups(&mut self, snapshot: &Snapshot) {
        for instance in snapshot.instances.iter().flatten() {
            let seen = snapshot.load(&instance.name).map(|load| load.total.clone());
            self.seen.extend(seen.map(|capacity| (instance.group.clone(), capacity)));
        }
        let mut groups: Vec<_> =
            self.config.provider.groups().into_iter().map(|it| self.group(it)).collect();
        let Some(first) = groups.first_mut() else { return };
        first.nodes_min = self.config.stated.0.unwrap_or(first.nodes_min);
        first.nodes_max = self.config.stated.1.unwrap_or(first.nodes_max);
        if let Some(offer) = self.config.stated_offer(&self.own) {
            first.new_node = offer;
        }
        self.planner.groups = groups;
    }

    fn group(&self, NodeGroup { name, nodes, capacity, mut labels }: NodeGroup) -> Group {
        // All nodes run the same program, and so have its kinds and Mobula's own labels.
        labels.extend(self.own.labels.iter().filter(|it| it.starts_with("mobula.")).cloned());
        let mut capacity = Capacity { actors: self.own.capacity.actors, ..capacity };
        // Only a node knows the memory of its GPUs. The rest may have changed since it was seen.
        if let Some(seen) =
            self.seen.get(&name).filter(|it| it.devices.len() == capacity.devices.len())
        {
            capacity.devices.clone_from(&seen.devices);
        }
        let new_node = Offer { capacity, labels, kinds: self.own.kinds.clone() };
        Group { name, nodes_min: *nodes.start(), nodes_max: *nodes.end(), new_node }
    }

    fn describe(&self, action: &Action) -> String {
        match action {
            Action::Add(group, nodes) => {
                let (name, nodes) =
                    (&self.planner.groups[*group].name, plural(*nodes as u64, "node"));
                if name.is_empty() {
                    format!("add {nodes}")
                } else {
                    format!("add {nodes} to {name}")
                }
            }
            Action::Drain(name) => format!("drain {name}"),
            Action::Remove(name) => format!("remove {name}"),
            Action::Wait => "wait".into(),
        }
    }

    async fn snapshot(&mut self, node: &Node) -> Snapshot {
        let listed = match self.listed.take().filter(|(at, _)| at.elapsed() < LIST_INTERVAL) {
            Some(listed) => listed,
            None => {
                let requested_at = Instant::now();
                let list = call_provider(self.config.provider.list()).await;
                (requested_at, list.map_err(|error| error.to_string()))
            }
        };
        let mut instances = self.listed.insert(listed).1.clone();
        let members = participants(node);
        let me = members.iter().find(|member| Some(member.node) == node.id()).map(Member::name);
        // A node that never found its cluster must not take the instances it adds for failed starts.
        let is_one_of_them =
            instances.iter().flatten().any(|instance| Some(&instance.name) == me.as_ref());
        let is_isolated = is_one_of_them && node.members().len() == 1;
        // AD-2.
        let has_successor =
            members.iter().any(|it| Some(it.node) != node.id() && it.is_available());
        for instance in instances.iter_mut().flatten() {
            instance.removable &=
                !is_isolated && (has_successor || Some(&instance.name) != me.as_ref());
        }
        // Visitors offer no capacity, but the demand that waits on them counts.
        let mut visitors = node.members();
        visitors.retain(|member| member.is_visitor() && member.standing == Standing::Alive);
        let (members, visitors) = tokio::join!(loads(node, &members), loads(node, &visitors));
        let of_visitors = visitors.into_values().flatten().flat_map(|load| load.pending).collect();
        Snapshot { members, of_visitors, instances }
    }

    async fn apply(&mut self, node: &Node, action: &Action) -> Result<()> {
        match action {
            Action::Add(group, nodes) => {
                // The list is dropped first, since even a call that fails may have changed it.
                self.listed = None;
                for _ in 0..*nodes {
                    let name =
                        call_provider(self.config.provider.add(&self.planner.groups[*group].name))
                            .await?;
                    self.planner.added(self.began.elapsed(), *group, name);
                }
            }
            Action::Remove(name) => {
                self.listed = None;
                call_provider(self.config.provider.remove(name)).await?;
                self.planner.removed(self.began.elapsed(), name.clone());
            }
            Action::Drain(name) => drain(node, name).await?,
            Action::Wait => {}
        }
        Ok(())
    }
}

/// Returns the members that take part in autoscaling, including those that are suspected.
fn participants(node: &Node) -> Vec<Member> {
    let mut members = node.members();
    members.retain(|member| {
        member.standing != Standing::Gone && member.labels.iter().any(|label| label == LABEL)
    });
    members
}

/// Asks the members at the same time. A member that does not answer has no load.
async fn loads(node: &Node, members: &[Member]) -> BTreeMap<String, Option<NodeLoad>> {
    let calls: Vec<_> = members.iter().map(|member| load(node, member)).collect();
    let loads = join_all(calls).await;
    members.iter().map(Member::name).zip(loads).collect()
}

async fn load(node: &Node, member: &Member) -> Option<NodeLoad> {
    node.extension_on::<Scaling>(member.node)?
        .call(ScalingMsg::Load)
        .timeout(LOAD_TIMEOUT)
        .await
        .ok()?
}

async fn drain(node: &Node, target: &str) -> Result<()> {
    let member = participants(node).into_iter().find(|member| member.name() == target);
    let scaling = member.and_then(|member| node.extension_on::<Scaling>(member.node));
    let scaling = scaling.ok_or_else(|| OperateError::new("the node has left"))?;
    scaling.call(ScalingMsg::Drain).await.map_err(OperateError::new)
}

/// The provider may be the user's code, so a panic or a missing answer becomes an error.
async fn call_provider<T>(call: BoxFuture<'_, Result<T>>) -> Result<T> {
    let call = std::panic::AssertUnwindSafe(call).catch_unwind();
    let answer = tokio::time::timeout(PROVIDER_TIMEOUT, call).await;
    answer
        .context("the provider did not answer")?
        .map_err(|_| OperateError::new("the provider panicked"))?
}
