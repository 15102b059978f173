//! Makes room on this node: for the claims of waiting placements, and when a bundle ends.
//!
//! Pre-emption is a drain of single actors. A victim ends with [`Exit::Drained`], and its supervisor
//! starts it again from its last state. Until there is room for that, its messages wait in its cell.

use std::time::Duration;

use mobula_actors::demand::{Demand, Mark};
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::{Exit, SpawnBoxed};
use mobula_decisions::placement::{BUNDLE_KIND, Capacity, Claimant};

use crate::hosting::Hosting;

/// How long an actor may take to end when it is pre-empted or its bundle has ended. It is then
/// killed, and keeps its previous checkpoint.
pub const PREEMPTION_TIMEOUT: Duration = Duration::from_secs(30);

impl Hosting {
    /// Returns what a claim could get here; `None` if the node accepts no actors.
    pub(crate) fn attainable(&self, claimant: &Claimant) -> Option<Capacity> {
        let now = self.peers.membership.now();
        self.is_open().then(|| self.books().ledger.attainable(now, claimant))
    }

    /// Makes or renews a claim, and pre-empts its victims. Returns whether the claim is kept.
    pub(crate) fn claim(&self, claimant: Claimant, demands: Vec<Demand>) -> bool {
        if !self.is_open() {
            return false;
        }
        let now = self.peers.membership.now();
        let Some(victims) = self.books().ledger.claim(now, claimant, demands) else { return false };
        for (actor, epoch) in victims {
            let priority = claimant.priority;
            tracing::info!(target: "mobula::node", %actor, priority, "an actor makes room for a higher priority");
            self.evict(actor, epoch, Exit::Drained);
        }
        true
    }

    /// Ends the members of a bundle that has ended. Members that have a supervisor follow the bundle
    /// to its next node, or find that their reservation is gone.
    pub(super) fn end_members(&self, members: Vec<(ActorId, Epoch)>) {
        for (actor, epoch) in members {
            let Some(demand) = self.books().ledger.demand(actor, epoch).cloned() else { continue };
            let restarts = self.running().get(&actor).is_some_and(|run| run.restarts);
            if restarts {
                self.evict(actor, epoch, Exit::Drained);
            } else if self.is_draining() {
                // Like any other actor that cannot move, it stays until the node stops.
            } else if demand.is_marked(Mark::Interruptible) {
                self.evict(actor, epoch, Exit::Drained);
            } else {
                self.evict(actor, epoch, Exit::ShutdownWith("its reservation has ended".into()));
            }
        }
    }

    /// Ends the bundles of a dead node. Its other actors wait for a tree that may adopt them.
    pub(super) fn end_bundles_of(&self, home: NodeId) {
        let running = self.running();
        let bundles = running.iter().filter(|(_, run)| run.home == home && run.kind == BUNDLE_KIND);
        let bundles: Vec<_> = bundles.map(|(actor, run)| (*actor, run.epoch)).collect();
        drop(running);
        for (actor, epoch) in bundles {
            self.end_hosted(actor, Some(epoch), Exit::Shutdown, false);
        }
    }

    fn evict(&self, actor: ActorId, epoch: Epoch, exit: Exit) {
        self.end_hosted(actor, Some(epoch), exit.clone(), false);
        let hosting = self.me.clone();
        self.peers.system.runtime().spawn_boxed(async move {
            tokio::time::sleep(PREEMPTION_TIMEOUT).await;
            let Some(hosting) = hosting.upgrade() else { return };
            let is_running = hosting.books().ledger.is_running(actor, epoch);
            if is_running {
                hosting.end_hosted(actor, Some(epoch), exit, true);
            }
        });
    }
}
