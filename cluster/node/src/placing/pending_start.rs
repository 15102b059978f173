//! A run that was ordered but has not started, or belongs to a gang that has not started.

use std::sync::Arc;

use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::spawner::Order;
use mobula_actors::{Exit, SpawnError};

use crate::hosting::protocol::HostingMsg;
use crate::routing::Routing;
use crate::routing::roots::TreeKey;

/// A placement that has not succeeded yet. If it is dropped, a run that may have started is asked
/// to end (L-1), and nodes that look for an actor that never started are informed that it does not
/// exist.
pub(crate) struct PendingStart {
    routing: Arc<Routing>,
    actor: ActorId,
    epoch: Epoch,
    /// The node that was asked to start the run.
    at: Option<NodeId>,
    /// Whether the run has started; its gang may still fail.
    alive: bool,
    finished: bool,
}

impl PendingStart {
    /// Records the order of a run.
    pub(crate) fn ordered(routing: &Arc<Routing>, order: &Order) -> Result<Self, SpawnError> {
        let Order { id: actor, epoch, restart, watch, path, .. } = order;
        let tree = path.as_ref().map(|path| TreeKey::of(&path.tree));
        routing.children.ordered(*actor, *epoch, *restart, watch.clone(), tree)?;
        let (actor, epoch, routing) = (*actor, *epoch, routing.clone());
        Ok(Self { routing, actor, epoch, at: None, alive: false, finished: false })
    }

    /// Records that `node` is about to be asked to start the run.
    pub(crate) fn asks(&mut self, node: NodeId) {
        self.at = Some(node);
        self.routing.children.asks(self.actor, self.epoch, node);
    }

    /// Records that the node has answered that the start has failed. It keeps the waiting messages (L-6).
    pub(crate) fn keep_cell(&mut self) {
        if let Some(node) = self.at.take() {
            self.routing.children.start_failed_at(self.actor, self.epoch, node);
        }
    }

    /// Records that the run has started. It still ends if its gang fails.
    pub(crate) fn alive(&mut self) {
        self.alive = true;
    }

    /// Records that the placement has succeeded, so that the run stays.
    pub(crate) fn finished(mut self) {
        self.finished = true;
    }
}

impl Drop for PendingStart {
    fn drop(&mut self) {
        if self.finished {
            return;
        }
        let Self { routing, actor, epoch, at, alive, .. } = self;
        routing.children.not_started(*actor, *epoch);
        // A start that failed on this node cleans up after itself.
        if let Some(node) = at.filter(|node| *alive || *node != routing.peers.id) {
            let (actor, epoch) = (*actor, *epoch);
            let end = HostingMsg::End { actor, epoch: Some(epoch), exit: Exit::Killed, kill: true };
            routing.peers.tell(node, end);
            routing.peers.tell(node, HostingMsg::Retire { actor, epoch });
        }
    }
}
