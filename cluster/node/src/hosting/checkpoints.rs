//! Sends the states of hosted actors to their homes (J-4 of `hosting`).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::{CallError, Lost, Payload, SpawnBoxed, Why};

use crate::hosting::Hosting;
use crate::routing::protocol::RoutingMsg;

/// How long a home may take to confirm a checkpoint.
pub const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of a hosted actor, to be stored by its home.
pub(crate) struct Checkpoint {
    pub(crate) actor: ActorId,
    pub(crate) epoch: Epoch,
    pub(crate) sequence: u64,
    pub(crate) state: Bytes,
    pub(crate) stored: Box<dyn FnOnce() + Send>,
}

impl Hosting {
    /// Sends a state to its home. The states of one actor are sent one after another.
    pub(crate) fn send_home(self: Arc<Self>, home: NodeId, checkpoint: Checkpoint) {
        let actor = checkpoint.actor;
        // After a release, this node may have to send the state on to its successor.
        if home == self.peers.id && !self.routing.roots.has_released_any(home) {
            let Checkpoint { actor, epoch, sequence, state, stored } = checkpoint;
            return self.routing.children.checkpoint(actor, epoch, sequence, state, stored);
        }
        {
            let mut running = self.running();
            // A run that is just starting is not in the table yet; a later checkpoint will do.
            let Some(hosted) = running.get_mut(&actor) else { return };
            if hosted.sending {
                hosted.waiting = Some(checkpoint);
                return;
            }
            hosted.sending = true;
        }
        let runtime = self.peers.system.runtime().clone();
        runtime.spawn_boxed(async move {
            let (mut home, mut next) = (home, Some(checkpoint));
            while let Some(checkpoint) = next.take() {
                self.send_checkpoint(home, checkpoint).await;
                let mut running = self.running();
                let Some(hosted) = running.get_mut(&actor) else { return };
                (home, next) = (hosted.home, hosted.waiting.take());
                hosted.sending = next.is_some();
            }
            self.peers.changed.notify_waiters();
        });
    }

    async fn send_checkpoint(&self, mut home: NodeId, checkpoint: Checkpoint) {
        let Checkpoint { actor, epoch, sequence, state, stored } = checkpoint;
        let held = loop {
            let Some(service) = self.peers.module(home) else { return };
            let state = Payload(state.clone());
            let request = |stored| RoutingMsg::Checkpoint { actor, epoch, sequence, state, stored };
            let held = service.call(request).timeout(CHECKPOINT_TIMEOUT).await;
            let Err(error) = &held else { break held };
            match self.next_home(actor, home, error).await {
                Some(next) => home = next,
                None => break held,
            }
        };
        match held {
            Ok(()) => stored(),
            Err(why) => tracing::warn!(
                target: "mobula::node", %actor, %home, sequence, %why,
                "a checkpoint was not confirmed: if this repeats, see the log of the actor's home node"
            ),
        }
    }

    /// Returns the node to which a checkpoint is sent again after this error. A child of a tree on the cluster waits
    /// until it has been adopted or has ended.
    async fn next_home(&self, actor: ActorId, home: NodeId, error: &CallError) -> Option<NodeId> {
        let position = self.running().get(&actor)?.position.clone()?;
        position.is_on_cluster().then_some(())?;
        let may_be_dying = matches!(
            error,
            CallError::Unknown(Lost::Disconnected) | CallError::Rejected(Why::Stopped)
        );
        if may_be_dying {
            self.peers.hears_soon(|| self.peers.membership.is_gone(home)).await;
        }
        self.peers.until(|| self.home_of(actor) != Some(home) || !self.is_orphan(actor)).await;
        self.home_of(actor).filter(|next| *next != home || may_be_dying)
    }
}
