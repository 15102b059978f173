//! Reports of hosted actors to their homes.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::spawner::{Notice, Watch};
use mobula_actors::{Exit, SpawnBoxed};

use crate::hosting::Hosting;
use crate::hosting::checkpoints::Checkpoint;
use crate::routing::protocol::RoutingMsg;

/// The pause between two attempts to report an end to a home.
const TELL_AGAIN: Duration = Duration::from_millis(200);

/// Forwards the notices of a hosted actor to its home.
pub(super) struct HostWatch {
    pub(super) hosting: Weak<Hosting>,
    /// The first home of the actor.
    pub(super) home: NodeId,
    pub(super) supervised: bool,
}

impl Watch for HostWatch {
    fn notice(&self, notice: Notice) {
        let Some(hosting) = self.hosting.upgrade() else { return };
        match notice {
            Notice::Ended { actor, epoch, exit } => {
                if let Some(run) =
                    hosting.running().get_mut(&actor).filter(|run| run.epoch == epoch)
                {
                    run.has_moved = exit == Exit::Drained;
                }
                hosting.release(actor, epoch);
                // The home is read only after the release, so that a later adopter finds that the
                // run has ended (OP-2).
                let home = hosting.home_of(actor).unwrap_or(self.home);
                if !self.supervised {
                    hosting.retire_hosted(actor, epoch);
                }
                if exit == Exit::Killed {
                    hosting.leave_if_runtime_ends();
                }
                let dismissed = matches!(exit, Exit::Shutdown | Exit::Killed)
                    && hosting.leaving.load(Ordering::SeqCst);
                if dismissed && home != hosting.peers.id {
                    hosting.retire_hosted(actor, epoch);
                    hosting.peers.changed.notify_waiters();
                } else if home == hosting.peers.id {
                    hosting.routing.child_ended(actor, epoch, exit);
                } else {
                    let runtime = hosting.peers.system.runtime().clone();
                    runtime.spawn_boxed(hosting.report_end(home, actor, epoch, exit));
                }
            }
            Notice::Checkpoint { actor, epoch, sequence, state, stored } => {
                let checkpoint = Checkpoint { actor, epoch, sequence, state, stored };
                let home = hosting.home_of(actor).unwrap_or(self.home);
                hosting.send_home(home, checkpoint);
            }
            _ => {}
        }
    }
}

impl Hosting {
    /// Reports an end to the home of the actor until the home confirms it (J-3).
    pub(crate) async fn report_end(
        self: Arc<Self>,
        home: NodeId,
        actor: ActorId,
        epoch: Epoch,
        exit: Exit,
    ) {
        if matches!(exit, Exit::Drained | Exit::Normal | Exit::Shutdown) {
            self.state_is_held(actor).await;
        }
        while !self.peers.membership.is_gone(home) {
            let Some(service) = self.peers.module(home) else { return };
            let exit = exit.clone();
            let told = service.call(|known| RoutingMsg::Ended { actor, epoch, exit, known }).await;
            if told.is_ok() {
                return;
            }
            tokio::time::sleep(TELL_AGAIN).await;
        }
    }
}
