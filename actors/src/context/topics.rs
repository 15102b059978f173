//! What the topics of a node need to know about a subscriber. Internal: no promise of stability.

use std::any::Any;

use crate::actor::Actor;
use crate::cell::Control;
use crate::context::Context;
use crate::reference::ActorRef;

impl<A: Actor> Context<A> {
    /// Returns [`Watch::subscriber`](crate::spawner::Watch::subscriber) of this actor's supervisor.
    #[doc(hidden)]
    #[must_use]
    pub fn subscriber(&self) -> Option<Box<dyn Any + Send>> {
        self.cell.supervision()?.watch.subscriber()
    }
}

impl<M: Send + 'static> ActorRef<M> {
    /// Whether the actor has a mailbox on this node.
    #[doc(hidden)]
    #[must_use]
    pub fn is_here(&self) -> bool {
        self.locate().is_ok_and(|cell| !cell.has_ended())
    }
}
