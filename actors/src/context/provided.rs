//! Values that a node gives to all its actors, such as a pool of connections.

use std::any::{Any, type_name};
use std::sync::{Arc, OnceLock};

use crate::actor::Actor;
use crate::context::Context;
use crate::engine::Engine;
use crate::exit::Fault;

/// The values of one node, oldest first.
#[derive(Default)]
struct Provided(OnceLock<Vec<Arc<dyn Any + Send + Sync>>>);

impl<A: Actor> Context<A> {
    /// Returns the value of type `T` that was passed to `NodeBuilder::provide` on this actor's node. The value
    /// is never stored, so an actor that moves gets the value of its new node.
    ///
    /// # Errors
    /// Fails if the node has no value of exactly this type, and in a child process, which has none.
    pub fn provided<T: Send + Sync + 'static>(&self) -> Result<Arc<T>, Fault> {
        self.engine().provided().ok_or_else(|| {
            let name = type_name::<T>();
            Fault::new(format!("this node has no {name}: pass one to `NodeBuilder::provide`"))
        })
    }
}

impl Engine {
    /// Sets the values of [`Context::provided`]. Only the first call has an effect.
    #[doc(hidden)]
    pub fn provide(&self, values: Vec<Arc<dyn Any + Send + Sync>>) {
        self.attached::<Provided>().0.get_or_init(|| values);
    }

    /// Returns the latest provided value of this type.
    #[doc(hidden)]
    #[must_use]
    pub fn provided<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        let provided = self.attached::<Provided>();
        provided.0.get()?.iter().rfind(|value| value.is::<T>())?.clone().downcast().ok()
    }
}
