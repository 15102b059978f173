//! References to keys, whose actors have no fixed address. Internal: no promise of stability.

use std::fmt;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};

use crate::carrier::{Address, Carrier};
use crate::cell::Cell;
use crate::engine::Engine;
use crate::exit::Exit;
use crate::id::ActorId;
use crate::reference::{ActorRef, Route, Router};
use crate::wire::Protocol;

/// Identifies an actor by its key, on whichever node it runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KeyAddress {
    /// The label of the nodes that host its kind.
    pub label: String,
    /// The key.
    pub key: String,
    /// The index of the variant that wraps each message, if the hosts receive an enum.
    pub variant: Option<u8>,
}

/// The carrier that takes messages to a key, and the address to pass to it.
pub type KeyRoute = (Arc<dyn Carrier>, Address);

/// Finds the routes for received references. A node in a cluster attaches one to its engine.
#[derive(Default)]
pub struct KeyResolver(pub OnceLock<Box<dyn Fn(&KeyAddress) -> Option<KeyRoute> + Send + Sync>>);

impl<M: Protocol> ActorRef<M> {
    /// Creates a reference to a key. It cannot be monitored or stopped.
    #[doc(hidden)]
    #[must_use]
    pub fn to_key(engine: &Engine, key: KeyAddress, (carrier, address): KeyRoute) -> Self {
        let target = Self::at(engine, carrier, address);
        if let Route::Remote(remote) = &target.0 {
            remote.note_absence();
            remote.trust_address();
        }
        Self(Route::Routed(Arc::new(Box::new(KeyRouter { key, target, engine: engine.clone() }))))
    }

    /// Returns the key of a reference to one, and the engine of its node.
    #[doc(hidden)]
    #[must_use]
    pub fn key_of(actor: &Self) -> Option<(&KeyAddress, Engine)> {
        let Route::Routed(router) = &actor.0 else { return None };
        Some((router.key()?, router.nowhere().engine().clone()))
    }
}

impl KeyResolver {
    pub(super) fn route(engine: &Engine, key: &KeyAddress) -> Option<KeyRoute> {
        engine.attached::<Self>().0.get()?(key)
    }
}

struct KeyRouter<M> {
    key: KeyAddress,
    target: ActorRef<M>,
    engine: Engine,
}

impl<M: Send + 'static> Router<M> for KeyRouter<M> {
    fn id(&self) -> ActorId {
        self.target.id()
    }

    fn choose(&self, _: &M) -> ActorRef<M> {
        self.target.clone()
    }

    fn nowhere(&self) -> Arc<Cell<M>> {
        Cell::ended(self.engine.clone(), self.id())
    }

    fn key(&self) -> Option<&KeyAddress> {
        Some(&self.key)
    }

    fn end(&self, exit: Exit, kill: bool) {
        self.target.end(exit, kill);
    }
}

impl fmt::Debug for KeyResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyResolver")
    }
}
