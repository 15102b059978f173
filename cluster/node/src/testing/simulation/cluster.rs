//! What a test can do to a simulated cluster, beyond what it can do to a real one.

use std::cell::Cell;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mobula_actors::id::PeerKey;
use mobula_net::{ClusterKey, Effect, Trouble};

use super::timeline::Timeline;
use super::trial::Trial;
use super::world::{World, random_below};
use crate::Node;
use crate::testing::Cluster;
use crate::testing::hosts::Lasting;

/// The cluster of a [`Simulation`](super::Simulation). It has all methods of [`Cluster`], and further faults.
///
/// Each node offers 8 cores and 32 GiB, unless its program states a capacity. Only nodes from [`add`](Cluster::add) have
/// a machine of their own. Others, such as a client from [`member`](Cluster::member), run on that of the test, and
/// [`disturb`](Self::disturb) spares them.
pub struct SimulatedCluster {
    cluster: Cluster,
    world: Arc<World>,
    timeline: Arc<Timeline>,
    pub(super) trial: Trial,
    /// The number of faults that `disturb` has drawn so far.
    pub(super) faults_drawn: Cell<u64>,
}

/// A fault of the simulated network, which lasts until this is dropped.
#[must_use = "the fault ends when this is dropped"]
pub struct Outage(#[expect(dead_code, reason = "dropping it ends the fault")] Lasting);

impl SimulatedCluster {
    /// Returns one of the [nodes](Cluster::nodes), as a load balancer would. It may be paused or cut off.
    ///
    /// # Panics
    /// Panics if there is none. [`disturb`](Self::disturb) always leaves one.
    #[must_use]
    pub fn any_node(&self) -> Node {
        let mut nodes = self.nodes();
        assert!(!nodes.is_empty(), "the cluster has no node: `add` one first");
        nodes.swap_remove(self.random_below(nodes.len() as u64) as usize)
    }

    /// Draws a number below `end` from the seed, or 0 if `end` is 0.
    #[must_use]
    pub fn random_below(&self, end: u64) -> u64 {
        random_below(end)
    }

    /// Returns the seed of this run.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.trial.seed
    }

    /// Adds a line to the timeline. The logs of `tracing` appear there too.
    pub fn note(&self, text: impl fmt::Display) {
        self.timeline.note(&text.to_string());
    }

    /// Lets nothing pass between `side` and the other nodes. Unlike [`partition`](Cluster::partition), this closes
    /// no connection, so the nodes notice it only by their heartbeats.
    ///
    /// # Panics
    /// Panics if `side` is empty or leaves no node outside it, since nothing would be cut off.
    pub fn silence(&self, side: &[Node]) -> Outage {
        self.cut_off(side, Effect::Silence)
    }

    /// Lets nothing pass from `side` to the other nodes, while it still hears them.
    ///
    /// # Panics
    /// Panics as [`silence`](Self::silence) does.
    pub fn mute(&self, side: &[Node]) -> Outage {
        self.cut_off(side, Effect::Mute)
    }

    /// Delays everything to and from the nodes of `side` by this time.
    ///
    /// # Panics
    /// Panics if `side` is empty.
    pub fn slow_down(&self, side: &[Node], delay: Duration) -> Outage {
        assert!(!side.is_empty(), "`slow_down` needs a node");
        self.cause(keys_of(side), Effect::Delay(delay))
    }

    /// Breaks the connection between two nodes, which loses what is on its way. They connect again by themselves.
    pub fn disconnect(&self, one: &Node, other: &Node) {
        for (node, peer) in [(one, other), (other, one)] {
            if let (Some(cluster), Some(peer)) = (node.cluster(), peer.id()) {
                cluster.peers.net(|net| net.close(&peer.key, false));
            }
        }
    }

    /// Moves the wall clock of a node by so many seconds, forward or back. Timers and `Instant` do not follow it.
    ///
    /// # Panics
    /// Panics unless the node is one of [`nodes`](Cluster::nodes).
    pub fn shift_clock(&self, node: &Node, seconds: i64) {
        if let Some(machine) = self.world.machine_of(&self.with(node, |it| it.host.runtime())) {
            machine.clock_error_ms.fetch_add(seconds.saturating_mul(1_000), Ordering::Relaxed);
        }
    }

    pub(super) fn new(world: Arc<World>, timeline: Arc<Timeline>, trial: Trial) -> Self {
        let cluster = Cluster::on(world.clone(), ClusterKey::generate());
        Self { cluster, world, timeline, trial, faults_drawn: Cell::new(0) }
    }

    /// Returns the name of a node in the timeline, with the id by which the logs know it.
    pub(super) fn name_of(&self, node: &Node) -> String {
        let machine = self.world.machine_of(node.0.engine.runtime());
        let name = machine.as_ref().map_or("a node", |machine| &machine.name);
        node.id().map_or_else(|| name.into(), |id| format!("{name} ({})", id.key))
    }

    fn cut_off(&self, side: &[Node], effect: Effect) -> Outage {
        let keys = Vec::from_iter(keys_of(side));
        // A node that is still joining has no other member yet.
        let (members, nodes) = (side.iter().flat_map(Node::members), self.nodes());
        let mut all = members.map(|member| member.node.key).chain(keys_of(&nodes));
        assert!(
            !side.is_empty() && all.any(|key| !keys.contains(&key)),
            "the nodes of a side still reach each other, so leave a node outside it"
        );
        self.cause(keys, effect)
    }

    pub(super) fn cause(&self, side: impl IntoIterator<Item = PeerKey>, effect: Effect) -> Outage {
        let side = side.into_iter().collect();
        Outage(Box::new(self.world.network.cause(Trouble { side, effect })))
    }
}

pub(super) fn keys_of(nodes: &[Node]) -> impl Iterator<Item = PeerKey> {
    nodes.iter().filter_map(Node::id).map(|id| id.key)
}

impl Deref for SimulatedCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl fmt::Debug for SimulatedCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SimulatedCluster(seed {})", self.trial.seed)
    }
}

impl fmt::Debug for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Outage")
    }
}
