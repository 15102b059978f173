//! One reference for a fixed list of actors.

use std::sync::Arc;

use crate::cell::Cell;
use crate::engine::Engine;
use crate::group::Member;
use crate::group::balance::{LeastLoaded, chosen};
use crate::id::ActorId;
use crate::mailbox::sync::AtomicUsize;
use crate::reference::{ActorRef, Route, Router};

/// Unlike a group, it keeps a member whose run ends, since a supervisor brings that back.
struct Pool<M> {
    members: Vec<Member<M>>,
    nowhere: Arc<Cell<M>>,
    turns: AtomicUsize,
}

impl Engine {
    /// Returns a reference that sends each message to the least loaded of `actors`.
    ///
    /// Internal: no promise of stability.
    #[doc(hidden)]
    #[must_use]
    pub fn pool<M: Send + 'static>(&self, actors: Vec<ActorRef<M>>) -> ActorRef<M> {
        let member = |actor| Member { actor, by: Vec::new(), token: Arc::default() };
        let pool = Pool {
            members: actors.into_iter().map(member).collect(),
            nowhere: Cell::ended(self.clone(), self.next_id()),
            turns: AtomicUsize::new(0),
        };
        ActorRef(Route::Routed(Arc::new(Box::new(pool))))
    }
}

impl<M: Send + 'static> Router<M> for Pool<M> {
    fn id(&self) -> ActorId {
        self.nowhere.id()
    }

    fn choose(&self, message: &M) -> ActorRef<M> {
        chosen(&LeastLoaded, message, &self.members, &self.turns)
            .unwrap_or_else(|| ActorRef(Route::Local(self.nowhere())))
    }

    fn nowhere(&self) -> Arc<Cell<M>> {
        self.nowhere.clone()
    }
}
