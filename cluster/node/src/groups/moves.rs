//! Lets an actor that has moved to this node keep its groups.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mobula_actors::carrier::{Address, Monitor};
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{Control, Down, Exit, GroupCarrier, SpawnBoxed};

use crate::groups::exchange::Groups;
use crate::routing::shapes::NAME_BYTES_MAX;

/// How long a member that moves on stays announced here, until all have heard from its next node.
const OVERLAP: Duration = Duration::from_millis(500);

impl Groups {
    /// Announces the current run of an actor as a member of `groups`, until it leaves or ends. This needs no
    /// replica, for which the type of its messages would have to be known.
    pub(crate) fn rejoin(
        self: &Arc<Self>,
        actor: &dyn Control,
        protocol: &'static str,
        home: NodeId,
        groups: &[String],
    ) {
        let member = Address { actor: actor.id(), epoch: actor.epoch(), node: self.peers.id, home };
        let joined = self.joined_by(member.actor);
        let is_name = |group: &&String| (1..=NAME_BYTES_MAX).contains(&group.len());
        for group in groups.iter().filter(is_name).filter(|group| !joined.contains(group)) {
            if let Err(error) = self.joined(group, protocol, member) {
                tracing::warn!(target: "mobula::node", actor = %member.actor, group, "an actor has moved without its group: {error}");
                continue;
            }
            if let Some(replica) = self.replica(group).filter(|it| it.schema().name() == protocol) {
                replica.enter(self.peers.id, member);
            }
            actor.monitor(follow(Arc::downgrade(self), group.clone()));
        }
    }

    fn leave(&self, group: &str, actor: ActorId) {
        self.left(group, actor);
        if let Some(replica) = self.replica(group) {
            replica.exit(self.peers.id, actor);
        }
    }
}

/// Returns the monitor that ends a membership with its run, or follows the actor to its next run here.
fn follow(groups: Weak<Groups>, group: String) -> Monitor {
    Monitor::new(move |Down { actor, exit, restarting, .. }| {
        let Some(groups) = groups.upgrade() else { return };
        if !(restarting && matches!(exit, Exit::Drained | Exit::NoProc)) {
            return groups.leave(&group, actor);
        }
        groups.peers.system.runtime().clone().spawn_boxed(async move {
            tokio::time::sleep(OVERLAP).await;
            match groups.peers.engine.exported(actor) {
                Some(here) => here.control().monitor(follow(Arc::downgrade(&groups), group)),
                None => groups.leave(&group, actor),
            }
        });
    })
}
