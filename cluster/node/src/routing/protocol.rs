//! The messages between nodes and the homes of actors.

use std::sync::Arc;

use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::{Exit, Payload, Reply, SpawnBoxed, protocol};
use serde::{Deserialize, Serialize};

use crate::access::authority::Violation;
use crate::protocol::NodeProtocol;
use crate::routing::Routing;
use crate::routing::children::Located;
use crate::routing::oversized::{OversizedFrame, Undelivered};
use crate::routing::roots::Announcement;

/// Messages about the locations and the runs of actors.
#[derive(Serialize, Deserialize)]
pub(crate) enum RoutingMsg {
    /// Requests the location of an actor whose home is the receiver. With `next`, the answer waits if the
    /// actor is between two runs.
    Locate { actor: ActorId, next: bool, reply: Reply<Located> },
    /// An actor on the sender's node continues on another one, which its home can name.
    Moved { actor: ActorId, known: Reply<()> },
    /// A run of an actor whose home is the receiver has ended.
    Ended { actor: ActorId, epoch: Epoch, exit: Exit, known: Reply<()> },
    /// The sender has taken over a supervision tree of an incarnation that is gone or has released it.
    Succeeded { of: NodeId, known: Reply<()> },
    /// The state of an actor whose home is the receiver.
    Checkpoint { actor: ActorId, epoch: Epoch, sequence: u64, state: Payload, stored: Reply<()> },
    /// Is answered when the receiver has read all that the sender has put on the call lane before.
    Flush { read: Reply<()> },
    /// The entries of the sender in the table of roots have changed.
    Roots { entries: Announcement, known: Reply<()> },
    /// A call or an answer that exceeds the limit for messages.
    Oversized { frame: OversizedFrame, handled: Reply<Result<(), Undelivered>> },
}

protocol!(RoutingMsg = "mobula.routing/1", cold);

impl NodeProtocol for RoutingMsg {
    type Module = Routing;

    fn check(&self, from: NodeId, routing: &Routing) -> Result<(), Violation> {
        match self {
            Self::Ended { actor, epoch, .. } | Self::Checkpoint { actor, epoch, .. } => {
                routing.children.is_host(from, *actor, *epoch)
            }
            // That it succeeds another node is believed once that one is gone or leaving (HE-1).
            Self::Locate { .. }
            | Self::Moved { .. }
            | Self::Succeeded { .. }
            | Self::Roots { .. }
            | Self::Oversized { .. }
            | Self::Flush { .. } => Ok(()),
        }
    }

    async fn handle(self, from: NodeId, routing: Arc<Routing>) {
        match self {
            Self::Locate { actor, next, reply } => routing.answer_locate(actor, next, reply),
            Self::Roots { entries, known } => {
                routing.record_roots(from, entries);
                known.send(());
            }
            Self::Oversized { frame, handled } => {
                let runtime = routing.peers.system.runtime().clone();
                runtime.spawn_boxed(async move {
                    handled.send(routing.receive_oversized(from, frame).await);
                });
            }
            Self::Flush { read } => read.send(()),
            Self::Moved { actor, known } => {
                routing.moved(from, actor);
                known.send(());
            }
            Self::Ended { actor, epoch, exit, known } => {
                routing.child_ended(actor, epoch, exit);
                known.send(());
            }
            Self::Succeeded { of, known } => {
                let runtime = routing.peers.system.runtime().clone();
                runtime.spawn_boxed(async move {
                    // Without an answer the sender asks again.
                    let is_vacated = routing.peers.hears_soon(|| routing.may_have_successors(of));
                    if is_vacated.await && routing.successors.enter(of, from) {
                        routing.peers.changed.notify_waiters();
                        known.send(());
                    }
                });
            }
            Self::Checkpoint { actor, epoch, sequence, state, stored } => {
                let stored = Box::new(move || stored.send(()));
                routing.children.checkpoint(actor, epoch, sequence, state.0, stored);
            }
        }
    }
}
