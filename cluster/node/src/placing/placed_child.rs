//! A child that placement has started on some node, as its supervisor sees it.

use std::sync::Arc;

use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::spawner::Child;
use mobula_actors::{Control, Exit};

use crate::hosting::protocol::HostingMsg;
use crate::routing::Routing;

/// A run on this node or on another one.
pub(crate) struct PlacedChild {
    pub(crate) routing: Arc<Routing>,
    pub(crate) actor: ActorId,
    pub(crate) epoch: Epoch,
    pub(crate) node: NodeId,
}

impl Child for PlacedChild {
    fn node(&self) -> Option<NodeId> {
        Some(self.node)
    }

    fn stop(&self, exit: Exit) {
        let (actor, epoch) = (self.actor, Some(self.epoch));
        self.routing.peers.tell(self.node, HostingMsg::End { actor, epoch, exit, kill: false });
    }

    fn drain(&self) {
        let peers = &self.routing.peers;
        peers.tell(self.node, HostingMsg::Drain { actor: self.actor, epoch: Some(self.epoch) });
    }

    fn kill(&self) {
        let (actor, epoch) = (self.actor, Some(self.epoch));
        self.routing
            .peers
            .tell(self.node, HostingMsg::End { actor, epoch, exit: Exit::Killed, kill: true });
    }

    /// Nodes that look for the child from now on wait for its next run.
    fn retire(&self) {
        let (actor, epoch) = (self.actor, self.epoch);
        self.routing.peers.tell(self.node, HostingMsg::Retire { actor, epoch });
    }

    fn forget(&self) {
        // A later start that failed or was called off has left the cell waiting under its own epoch.
        let later = self.routing.children.epoch(self.actor).filter(|epoch| *epoch > self.epoch);
        if let Some(epoch) = later {
            let node = self.routing.children.failed_at(self.actor).unwrap_or(self.node);
            self.routing.peers.tell(node, HostingMsg::Retire { actor: self.actor, epoch });
        }
        self.routing.children.forget(self.actor);
        self.routing.peers.changed.notify_waiters();
    }

    fn control(&self) -> Option<Arc<dyn Control>> {
        None
    }
}
