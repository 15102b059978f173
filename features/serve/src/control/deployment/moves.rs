//! Replicas that change their node or their controller.

use std::collections::{BTreeMap, BTreeSet};

use futures::FutureExt;
use mobula_actors::id::NodeId;
use mobula_actors::{ActorRef, Protocol, SpawnBoxed};
use mobula_node::Member;
use tokio::runtime::Handle;

use super::Deployment;
use crate::control::record::{RecordedPool, RecordedReplica};
use crate::control::replica::{Replica, node_of};
use crate::control::rollout::{Action, Phase};
use crate::control::spread::Host;
use crate::control::version::Version;

pub(super) struct Move {
    replica: u64,
    pub(super) replacement: u64,
    target: NodeId,
}

impl<M: Protocol> Deployment<M> {
    /// Describes the replicas for a successor.
    pub(crate) fn record(&self, number_of: impl Fn(&Version) -> u64) -> RecordedPool {
        let describe = |(number, version, phase)| {
            let node = self.replica(number)?.node?;
            let (version, is_retiring) = (number_of(version), phase == Phase::Retiring);
            Some(RecordedReplica { number, version, node, is_retiring })
        };
        RecordedPool {
            last_number: self.rollout.last_number(),
            width: self.spreader.width,
            replicas: self.rollout.replicas().filter_map(describe).collect(),
        }
    }

    /// Continues with the `current` version, and with the recorded replicas that the tree has adopted.
    pub(crate) fn adopt(
        &mut self,
        current: Option<Version>,
        recorded: &RecordedPool,
        versions: &BTreeMap<u64, Version>,
    ) {
        self.rollout.resume(current, recorded.last_number);
        self.spreader.width = recorded.width;
        let now = self.began.elapsed();
        for &RecordedReplica { number, version, is_retiring, .. } in &recorded.replicas {
            let child = self.home.tree.supervisor.child(&self.child_id(number));
            let Some((actor, version)) = child.zip(versions.get(&version)) else { continue };
            let replica = Replica::of_child(&self.home, actor, version);
            Handle::current().spawn_boxed(replica.announce(&self.home).map(drop));
            self.add(number, replica);
            let phase = if is_retiring { Phase::Retiring } else { Phase::Ready };
            self.rollout.adopt(number, version.clone(), phase);
            if is_retiring {
                self.retire(number, now);
            }
        }
        self.scaler.keep(now, recorded.replicas.iter().filter(|it| !it.is_retiring).count());
    }

    /// Uses the replicas in the pool that the tree could not adopt, until it has replaced them.
    pub(crate) fn borrow(&mut self, version: &Version, is_alive: impl Fn(NodeId) -> bool) {
        let adopted = BTreeSet::from_iter(self.actors().map(ActorRef::id));
        for actor in self.pool.actors().into_iter().filter(|it| !adopted.contains(&it.id())) {
            let (number, node) = (self.rollout.last_number() + 1, node_of(&self.home.node, &actor));
            if node.is_some_and(&is_alive) {
                self.rollout.adopt(number, version.clone(), Phase::Moving);
                self.add(number, Replica { actor, node, is_movable: false, checks: None });
            }
        }
        self.scaler.keep(self.began.elapsed(), self.ready.len());
    }

    /// Returns the replicas that have started, also those that finish their requests.
    pub(crate) fn actors(&self) -> impl Iterator<Item = &ActorRef<M>> {
        self.running().map(|replica| &replica.actor)
    }

    /// Returns the node of each replica that could run elsewhere.
    pub(crate) fn movable(&self) -> impl Iterator<Item = NodeId> {
        self.running().filter(|replica| replica.is_movable).filter_map(|replica| replica.node)
    }

    /// Replaces the replicas on these nodes.
    pub(crate) fn leave(&mut self, nodes: &BTreeSet<NodeId>) {
        for (&number, replica) in &self.ready {
            if replica.is_movable && replica.node.is_some_and(|node| nodes.contains(&node)) {
                self.rollout.replace(number);
            }
        }
    }

    /// Starts a replacement on an emptier node, if one is due and nothing else is changing.
    pub(crate) fn spread(&mut self, members: &[Member]) {
        let version =
            self.rollout.version().filter(|it| it.may_spread() && self.rollout.is_steady());
        let placed = self.ready.iter().filter_map(|(&number, it)| Some((number, it.node?)));
        let replicas = Vec::from_iter(placed.filter(|_| version.is_some()));
        let hosts = version.map_or_default(|it| hosts(it, &replicas, members));
        if let Some((replica, target)) =
            self.spreader.next_move(self.began.elapsed(), &replicas, &hosts)
            && let Some(Action::Start(replacement, version)) = self.rollout.relocate(replica)
        {
            self.moving = Some(Move { replica, replacement, target });
            self.start(replacement, version, Some(target));
        }
    }

    pub(super) fn call_off_move(&mut self, error: &str) {
        let Some(Move { replica, replacement, target }) = self.moving.take() else { return };
        let service = &self.home.service;
        tracing::info!(target: "mobula::serve", service, node = %target, error, "a replica cannot move to an emptier node");
        self.rollout.call_off(replica, replacement);
        self.spreader.refused(self.began.elapsed(), target);
    }

    pub(super) fn replica(&self, number: u64) -> Option<&Replica<M>> {
        self.ready.get(&number).or_else(|| self.draining.get(&number).map(|(replica, _)| replica))
    }

    fn running(&self) -> impl Iterator<Item = &Replica<M>> {
        self.ready.values().chain(self.draining.values().map(|(replica, _)| replica))
    }
}

fn hosts(version: &Version, replicas: &[(u64, NodeId)], members: &[Member]) -> Vec<Host<NodeId>> {
    let used = BTreeSet::from_iter(replicas.iter().map(|(_, node)| *node));
    let size = |member: &Member| (member.cpu_milli.0, member.memory_bytes.0);
    let sizes = BTreeSet::from_iter(members.iter().filter(|it| used.contains(&it.node)).map(size));
    let hosts = members.iter().filter(|member| member.is_available() && version.fits(member));
    let hosts = hosts.map(|it| Host { node: it.node, is_alike: sizes.contains(&size(it)) });
    // To ask a node for a device that it lacks would look like a demand for a further node.
    let demand = &version.settings().demand;
    let is_special = demand.needs_device() || demand.resources().next().is_some();
    hosts.filter(|host| host.is_alike || !is_special).collect()
}
