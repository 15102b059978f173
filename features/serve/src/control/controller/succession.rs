//! How a controller continues for an earlier one, prepares for the next, and follows the nodes that come and go.
//!
//! A controller stays while its node drains, since only the children of a node that is gone can be adopted.
//!
//! - **SU-1** A change is confirmed only when all standbys have it, so that a take-over cannot undo it.
//! - **SU-2** While a standby can take over, a drain waits until the replicas of its node have been replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use mobula_actors::id::NodeId;
use mobula_actors::{ActorRef, Protocol};
use mobula_node::{Member, Node};

use super::Controller;
use crate::balance::{CANARY, STABLE};
use crate::control::deployment::Deployment;
use crate::control::history::History;
use crate::control::home::{is_gone, is_leaving};
use crate::control::record::Record;
use crate::control::reports::Report;
use crate::control::version::Version;

/// Nodes that are stopped together learn of each other's drains within this time, and then move nothing.
const MOVE_DELAY: Duration = Duration::from_millis(300);

impl<M: Protocol> Controller<M> {
    /// Continues for an earlier controller. The `others` may use its replicas until they report,
    /// or until their node is gone.
    pub(crate) fn take_over(
        &mut self,
        node: &Node,
        record: Option<&Record>,
        others: &[(u64, Option<NodeId>)],
    ) {
        let Some(version) = self.spec.as_ref().map(|spec| spec.version()) else { return };
        tracing::info!(target: "mobula::serve", service = self.balancer.name, "taking over");
        match record {
            Some(record) => self.adopt(record, &version),
            None => self.deployments[STABLE].rollout.resume(Some(version.clone()), 0),
        }
        self.history.add(&version);
        self.current[STABLE] = self.history.number(&version);
        self.deployments[STABLE].borrow(&version, |host| !is_gone(node, host));
        if self.canary_spec.is_none() {
            self.set_share(None);
        }
        let replicas = self.deployments.iter().flat_map(Deployment::actors).map(ActorRef::id);
        let in_use = BTreeMap::from_iter(replicas.map(|id| (id, 0)));
        for &(follower, node) in others {
            let in_use = in_use.clone();
            self.followers.insert(Report { follower, node, in_use, ..Report::default() });
        }
        self.publish();
    }

    /// Waits until the standbys have the service as it is now (SU-1).
    pub(super) async fn replicate(&mut self) {
        self.prepare_succession();
        let revision = self.revision();
        while !self.is_replicated(revision) {
            self.handle_next().await;
        }
    }

    /// Updates the record, and what happens if this node ends now.
    pub(super) fn prepare_succession(&mut self) {
        let Some(root) = self.home.here.filter(|_| self.spec.is_some()) else { return };
        let record = self.describe(root);
        if self.record.as_ref().is_none_or(|(_, last)| *last != record) {
            self.record = Some((self.revision() + 1, record));
        }
        self.home.tree.set_has_successor(self.has_standby());
        self.home.set_delays_drain(self.has_standby() && !self.may_leave(root));
    }

    /// Replaces the replicas on draining nodes, or else spreads them over the others.
    pub(super) fn move_replicas(&mut self) {
        self.is_leaving = self.spec.is_some() && is_leaving(&self.home.node);
        let used = BTreeSet::from_iter(self.deployments.iter().flat_map(Deployment::movable));
        let node = self.home.node.upgrade().filter(|_| !used.is_empty());
        let members = node.map_or_default(|node| node.members());
        // Without a standby, replacements would end with this node too, or be replaced once more.
        let is_left = |it: &&Member| Some(it.node) != self.home.here || self.has_standby();
        let draining = members.iter().filter(|it| it.draining && used.contains(&it.node));
        let draining = BTreeSet::from_iter(draining.filter(is_left).map(|member| member.node));
        if draining.is_empty() {
            self.draining_since = None;
            let members = if self.is_leaving { &[] } else { &members[..] };
            self.deployments.iter_mut().for_each(|deployment| deployment.spread(members));
        } else if self.draining_since.get_or_insert_with(Instant::now).elapsed() >= MOVE_DELAY
            && members.iter().any(Member::stays)
        {
            self.deployments.iter_mut().for_each(|deployment| deployment.leave(&draining));
        }
    }

    fn adopt(&mut self, record: &Record, stable: &Version) {
        let Some(spec) = &self.spec else { return };
        // Versions whose deployment was not completed are only told apart, and then replaced.
        let others = record.history.deployed.keys().map(|&number| (number, spec.version()));
        let mut versions = BTreeMap::from_iter(others);
        self.canary_spec.clone_from(&record.canary);
        versions.extend(record.canary.iter().map(|spec| (record.current[CANARY], spec.version())));
        if record.current[STABLE] != 0 {
            versions.insert(record.current[STABLE], stable.clone());
        }
        let canary =
            versions.get(&record.current[CANARY]).filter(|_| record.canary.is_some()).cloned();
        (self.history, self.current) =
            (History::resume(&record.history, &versions), record.current);
        self.deployments[STABLE].adopt(Some(stable.clone()), &record.pools[STABLE], &versions);
        self.deployments[CANARY].adopt(canary, &record.pools[CANARY], &versions);
    }

    fn describe(&self, root: NodeId) -> Record {
        let number_of = |version: &Version| self.history.number(version);
        Record {
            root,
            range: self.deployments[STABLE].scaler.range(),
            canary: self.canary_spec.clone(),
            history: self.history.record(),
            current: self.current,
            pools: self.deployments.each_ref().map(|deployment| deployment.record(number_of)),
        }
    }

    /// SU-2. A start that is under way would have to begin again.
    fn may_leave(&self, here: NodeId) -> bool {
        let is_busy =
            |it: &Deployment<M>| it.rollout.is_growing() || it.movable().any(|node| node == here);
        self.is_leaving
            && self.has_standby()
            && !self.is_changing
            && !self.deployments.iter().any(is_busy)
            && self.is_replicated(self.revision())
    }

    fn is_replicated(&self, revision: u64) -> bool {
        let Some(spec) = &self.spec else { return true };
        self.followers.standbys().all(|it| it.stored == Some(spec.id) && it.revision >= revision)
    }

    fn revision(&self) -> u64 {
        self.record.as_ref().map_or(0, |(revision, _)| *revision)
    }
}
