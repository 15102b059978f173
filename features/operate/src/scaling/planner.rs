//! Decides which nodes to add and to remove. It has no clock, network or randomness of its own.
//!
//! - **AP-1** Without the provider's list, or without answers from most nodes, nothing changes.
//! - **AP-2** Nodes that are starting count as capacity, until `start_timeout` has passed.
//! - **AP-3** A node is drained only after `idle_timeout` without work, and only if no pending demand
//!   would fit on it.
//! - **AP-4** A member is removed only when it reports that it is drained and has no work.
//! - **AP-5** Any other instance is removed only if it is a failed start, or if it has been held back for
//!   `idle_timeout` and is no longer needed.
//!
//! Everything but its timers follows from the snapshot, so a new planner can take over at any time.

use std::collections::BTreeMap;
use std::time::Duration;

use mobula_actors::ExponentialBackoff;
use mobula_decisions::placement::PendingDemand;

use super::START_TIMEOUT_DEFAULT;
use super::packing::{self, Group};
use super::provider::Instance;
use super::roster::Roster;
use super::snapshot::{Offer, Phase, Snapshot};
use crate::text::{self, plural};

const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(120);
/// How long a removed instance may still be listed before it is removed again.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug)]
pub(super) struct Policy {
    pub(super) nodes_min: usize,
    pub(super) nodes_max: usize,
    pub(super) idle_timeout: Duration,
    pub(super) start_timeout: Duration,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            nodes_min: 0,
            nodes_max: 8,
            idle_timeout: Duration::from_mins(5),
            start_timeout: START_TIMEOUT_DEFAULT,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// The position of a group, and a number of nodes.
    Add(usize, usize),
    Drain(String),
    Remove(String),
    /// Something cannot be done; the reason is worth showing.
    Wait,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Decision {
    pub(super) action: Action,
    pub(super) reason: String,
}

/// Times are measured from any fixed moment.
#[derive(Default)]
pub(super) struct Planner {
    policy: Policy,
    /// There is at least one.
    pub(super) groups: Vec<Group>,
    roster: Roster,
    /// Instances that were added but are not listed yet, with their groups.
    requested: BTreeMap<String, (String, Duration)>,
    /// Instances that were removed but are still listed.
    removed: BTreeMap<String, Duration>,
    /// Since when each instance has not been a member.
    absent: BTreeMap<String, Duration>,
    /// Since when each member has had no work.
    idle: BTreeMap<String, Duration>,
    /// The number of nodes that each group lacked in the previous round.
    lacked: Vec<usize>,
    /// Whether a maximum stood in the way then.
    was_at_maximum: bool,
    backoff: Duration,
    retry_at: Duration,
}

impl Planner {
    pub(super) fn new(policy: Policy, new_node: Offer) -> Self {
        let Policy { nodes_min, nodes_max, .. } = policy;
        let group = Group { name: String::new(), nodes_min, nodes_max, new_node };
        Self { policy, groups: vec![group], ..Self::default() }
    }

    pub(super) fn decide(&mut self, now: Duration, snapshot: &Snapshot) -> Option<Decision> {
        self.track_idle(now, snapshot);
        self.roster.observe(snapshot);
        let instances = match &snapshot.instances {
            Ok(instances) => instances,
            Err(error) => return Action::Wait.because(format!("cannot list the nodes: {error}")),
        };
        if snapshot.loads().count() * 2 <= snapshot.members.len() {
            // This node may be on the smaller side of a partition (AP-1).
            return Action::Wait.because("half of the nodes or more do not answer".into());
        }
        self.track_instances(now, snapshot, instances);
        if now < self.retry_at {
            return None;
        }
        let growth = self.grow(now, snapshot, instances);
        if matches!(growth, Some(Decision { action: Action::Add(..), .. })) {
            return growth;
        }
        // A reason to wait must not hold up a removal, which may be what makes room for growth.
        self.shrink(now, snapshot, instances).or(growth).or_else(|| self.report_missing(now))
    }

    /// Notes the node that was active before, which may still be active beyond a partition.
    pub(super) fn succeed(&mut self, predecessor: String) {
        self.roster.expect(predecessor);
    }

    pub(super) fn added(&mut self, now: Duration, group: usize, name: String) {
        self.backoff = Duration::ZERO;
        self.removed.remove(&name);
        self.roster.added(name.clone());
        self.requested.insert(name, (self.groups[group].name.clone(), now));
    }

    pub(super) fn removed(&mut self, now: Duration, name: String) {
        self.backoff = Duration::ZERO;
        self.removed.insert(name, now);
    }

    pub(super) fn failed(&mut self, now: Duration) {
        self.backoff = ExponentialBackoff::new(BACKOFF_MIN, BACKOFF_MAX).pause_after(self.backoff);
        self.retry_at = now + self.backoff;
    }

    fn track_idle(&mut self, now: Duration, snapshot: &Snapshot) {
        let idle = snapshot
            .members
            .keys()
            .filter(|name| snapshot.load(name).is_some_and(|load| !load.has_work));
        self.idle = first_seen(&self.idle, idle, now);
    }

    fn track_instances(&mut self, now: Duration, snapshot: &Snapshot, instances: &[Instance]) {
        let listed = || instances.iter().map(|instance| &instance.name);
        let is_listed = |name: &String| listed().any(|listed| listed == name);
        let has_vanished = |name| !is_listed(name) && !self.requested.contains_key(name);
        // A program that crashes as it starts must not be started in a tight loop.
        if self.absent.keys().any(|name| has_vanished(name) && !self.removed.contains_key(name)) {
            self.retry_at = self.retry_at.max(now + BACKOFF_MIN);
        }
        self.requested
            .retain(|name, (_, at)| !is_listed(name) && now - *at < self.policy.start_timeout);
        self.removed.retain(|name, at| is_listed(name) && now - *at < REMOVAL_TIMEOUT);
        let is_absent = |name: &&String| {
            !snapshot.members.contains_key(*name) && !self.removed.contains_key(*name)
        };
        self.absent =
            first_seen(&self.absent, listed().chain(self.requested.keys()).filter(is_absent), now);
    }

    fn grow(
        &mut self,
        now: Duration,
        snapshot: &Snapshot,
        instances: &[Instance],
    ) -> Option<Decision> {
        let mut allowed = Vec::new();
        for (index, group) in self.groups.iter().enumerate() {
            let owned = self.owned(instances).filter(|(_, of)| *of == index).count();
            if owned < group.nodes_min {
                let reason = format!("the minimum is {}", plural(group.nodes_min as u64, "node"));
                return Action::Add(index, group.nodes_min - owned).because(reason);
            }
            allowed.push(group.nodes_max.saturating_sub(owned));
        }
        let packing =
            packing::pack(snapshot, &self.groups, self.room(now, snapshot, instances), &allowed);
        // The reports of one round are not simultaneous, so a lack must show in two rounds.
        let lacked =
            std::mem::replace(&mut self.lacked, packing.lacking.iter().map(|it| it.0).collect());
        let was_at_maximum =
            std::mem::replace(&mut self.was_at_maximum, packing.beyond_maximum.is_some());
        let no_room = |demand| format!("no node has room for {}", describe(demand));
        for (index, ((nodes, cause), before)) in packing.lacking.into_iter().zip(lacked).enumerate()
        {
            if let Some(cause) = cause.filter(|_| before > 0) {
                return Action::Add(index, nodes.min(before)).because(no_room(cause));
            }
        }
        if let Some(demand) = packing.beyond_maximum.filter(|_| was_at_maximum) {
            return Action::Wait
                .because(format!("{}, but the maximum is reached", no_room(demand)));
        }
        let demand = packing.unfit?;
        let fits = self.groups.iter().any(|group| group.new_node.fits(demand));
        let why = if fits {
            "needs no GPU, which all new nodes have"
        } else {
            "would not fit on a new node"
        };
        Action::Wait.because(format!("{} {why}", describe(demand)))
    }

    /// Returns what is free on the active nodes, and on those that are starting (AP-2).
    fn room(&self, now: Duration, snapshot: &Snapshot, instances: &[Instance]) -> Vec<Offer> {
        let is_coming = |name| self.absent.contains_key(name) && !self.is_overdue(now, name);
        let coming = self.owned(instances).filter(|(name, _)| is_coming(*name));
        let coming = coming.map(|(_, group)| &self.groups[group].new_node);
        snapshot.active().map(|load| &load.free).chain(coming).cloned().collect()
    }

    /// Returns the names of the listed and the requested instances, with the positions of their groups.
    fn owned<'a>(&'a self, instances: &'a [Instance]) -> impl Iterator<Item = (&'a str, usize)> {
        let requested =
            self.requested.iter().map(|(name, (group, _))| (name.as_str(), self.position(group)));
        instances.iter().map(|it| (it.name.as_str(), self.position(&it.group))).chain(requested)
    }

    fn position(&self, name: &str) -> usize {
        self.groups.iter().position(|group| group.name == name).unwrap_or(0)
    }

    fn shrink(
        &self,
        now: Duration,
        snapshot: &Snapshot,
        instances: &[Instance],
    ) -> Option<Decision> {
        let is_active =
            |name: &str| snapshot.load(name).is_some_and(|load| load.phase == Phase::Active);
        // A silent node may be about to lose its actors, which then need the room.
        let all_answer = snapshot.members.values().all(Option::is_some);
        let mut removable = instances
            .iter()
            .rev()
            .filter(|it| it.removable && !self.removed.contains_key(&it.name));
        removable.find_map(|instance| {
            let (name, group) = (&instance.name, self.position(&instance.group));
            let fellows = || self.owned(instances).filter(|(_, of)| *of == group);
            let nodes_min = self.groups[group].nodes_min;
            let may_drain =
                all_answer && fellows().filter(|(name, _)| is_active(name)).count() > nodes_min;
            let may_withdraw = instance.is_held_back && fellows().count() > nodes_min;
            self.remove(now, snapshot, name)
                .or_else(|| self.withdraw(now, snapshot, name, group).filter(|_| may_withdraw))
                .or_else(|| self.drain(now, snapshot, name).filter(|_| may_drain))
        })
    }

    /// Removes an instance that is held back, so that the idle instances before it can go too (AP-5).
    fn withdraw(
        &self,
        now: Duration,
        snapshot: &Snapshot,
        name: &str,
        group: usize,
    ) -> Option<Decision> {
        let is_for_it = |demand| packing::suitable(snapshot, &self.groups, demand).contains(&group);
        if now - *self.absent.get(name)? < self.policy.idle_timeout
            || snapshot.pending().any(is_for_it)
        {
            return None;
        }
        Action::Remove(name.into())
            .because("it has got no machine, and no work waits for it".into())
    }

    /// Removes a failed start (AP-5), or a member that is drained (AP-4).
    fn remove(&self, now: Duration, snapshot: &Snapshot, name: &str) -> Option<Decision> {
        let timeout = self.policy.start_timeout;
        if self.is_overdue(now, name) && self.roster.is_failed_start(name, snapshot) {
            let reason = format!("it has not joined within {}", text::duration(timeout));
            return Action::Remove(name.into()).because(reason);
        }
        let load = snapshot.load(name)?;
        if load.phase != Phase::Drained || load.has_work {
            return None;
        }
        Action::Remove(name.into()).because("it is drained and has no work".into())
    }

    fn is_overdue(&self, now: Duration, name: &str) -> bool {
        self.absent.get(name).is_some_and(|since| now - *since >= self.policy.start_timeout)
    }

    fn report_missing(&self, now: Duration) -> Option<Decision> {
        let name = self.absent.keys().find(|name| self.is_overdue(now, name))?;
        Action::Wait.because(format!(
            "{name} is not a member but may have work: remove it yourself if it is broken"
        ))
    }

    fn drain(&self, now: Duration, snapshot: &Snapshot, name: &str) -> Option<Decision> {
        let load = snapshot.load(name).filter(|load| load.phase == Phase::Active)?;
        let idle = now - *self.idle.get(name)?;
        // If pending demand fits here, a drained node would only have to be replaced (AP-3).
        if idle < self.policy.idle_timeout || snapshot.pending().any(|group| load.free.fits(group))
        {
            return None;
        }
        Action::Drain(name.into()).because(format!("it has been idle for {}", text::duration(idle)))
    }
}

impl Action {
    fn because(self, reason: String) -> Option<Decision> {
        Some(Decision { action: self, reason })
    }
}

/// Keeps the time of each name that was known, and gives the others the present time.
fn first_seen<'a>(
    known: &BTreeMap<String, Duration>,
    names: impl Iterator<Item = &'a String>,
    now: Duration,
) -> BTreeMap<String, Duration> {
    names.map(|name| (name.clone(), known.get(name).copied().unwrap_or(now))).collect()
}

fn describe(group: &PendingDemand) -> String {
    format!("{} ({})", text::kind(&group.kind), text::demand(&group.demand))
}
