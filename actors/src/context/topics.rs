//! What topics and keys need to know about an actor. Internal: no promise of stability.

use std::any::Any;
use std::sync::Arc;

use crate::actor::Actor;
use crate::cell::Control;
use crate::context::Context;
use crate::reference::ActorRef;
use crate::spawner::Watch;

impl<A: Actor> Context<A> {
    /// Returns [`Watch::subscriber`](crate::spawner::Watch::subscriber) of this actor's supervisor.
    #[doc(hidden)]
    #[must_use]
    pub fn subscriber(&self) -> Option<Box<dyn Any + Send>> {
        self.cell.supervision()?.watch.subscriber()
    }

    /// Returns what keeps the checkpoints of this run, unless it has taken its last checkpoint.
    #[doc(hidden)]
    #[must_use]
    pub fn supervisor_watch(&self) -> Option<Arc<dyn Watch>> {
        Some(self.cell.supervision().filter(|_| self.checkpoint.kept)?.watch)
    }
}

impl<M: Send + 'static> ActorRef<M> {
    /// Whether the actor has a mailbox on this node.
    #[doc(hidden)]
    #[must_use]
    pub fn is_here(&self) -> bool {
        self.locate().is_ok_and(|cell| !cell.has_ended())
    }

    /// Whether a message that is sent now would be handled on this node. It takes no `self`, so that it hides no
    /// method of an actor.
    #[doc(hidden)]
    #[must_use]
    pub fn is_staying(actor: &Self) -> bool {
        actor.locate().is_ok_and(|cell| cell.is_staying())
    }
}
