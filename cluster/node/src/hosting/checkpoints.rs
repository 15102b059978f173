//! Sends the states of hosted actors to their homes (J-4 of `hosting`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::{Payload, SpawnBoxed};

use crate::hosting::Hosting;
use crate::members::member::{Member, Standing};
use crate::routing::protocol::RoutingMsg;

/// How long a home may take to confirm a checkpoint.
pub const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a checkpoint waits for the next root of its tree, unless a take-over has begun.
const NEXT_HOME_TIMEOUT: Duration = Duration::from_secs(10);
/// A root steps down before gossip has told the other nodes that its node is being drained.
const GOSSIP_DELAY: Duration = Duration::from_secs(2);
const LOOK_AGAIN: Duration = Duration::from_millis(10);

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
    pub(crate) fn hand_over(self: Arc<Self>, home: NodeId, checkpoint: Checkpoint) {
        let actor = checkpoint.actor;
        if home == self.peers.id {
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
            match if held.is_ok() { None } else { self.next_home(actor, home).await } {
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

    /// Waits for the node that takes the tree of an actor over, if its `home` is leaving or has gone.
    async fn next_home(&self, actor: ActorId, home: NodeId) -> Option<NodeId> {
        let began = Instant::now();
        while began.elapsed() < NEXT_HOME_TIMEOUT || self.routing.expects_successor(actor, home) {
            let (now, is_on_cluster) = self.running().get(&actor).map(|run| {
                (run.home, run.position.as_ref().is_some_and(|it| it.is_on_cluster()))
            })?;
            let stays =
                |it: &Member| it.node == home && it.standing == Standing::Alive && !it.draining;
            let home_stays = || {
                began.elapsed() > GOSSIP_DELAY
                    && self.peers.link(home).is_some()
                    && self.peers.members().iter().any(stays)
            };
            if now != home {
                return Some(now);
            } else if !is_on_cluster || home_stays() {
                return None;
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        None
    }
}
