//! Keeps an actor in its groups when it moves (PG-1).

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::exit::{Down, Exit};
use crate::group::Group;
use crate::id::ActorId;
use crate::monitor::Monitor;
use crate::reference::ActorRef;
use crate::runtime::background::SpawnBoxed;

/// How often the next run of a member that moves is looked for.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

impl<M: Send + 'static> Group<M> {
    /// Removes the membership with this token when the run of `actor` ends for good. `is_moving` says that
    /// the last run has ended by a move, so that there may be none at the moment.
    pub(super) fn follow(&self, actor: &ActorRef<M>, token: Weak<()>, is_moving: bool) {
        let (group, member, was_here) = (self.clone(), actor.clone(), actor.cell().is_some());
        let watcher = Some(token.clone());
        let on_down = Box::new(move |down: Down| {
            let moves = down.exit == Exit::Drained || (is_moving && down.exit == Exit::NoProc);
            if moves && down.restarting {
                group.follow_later(member, token, was_here);
            } else {
                group.remove(member.id(), &token);
            }
        });
        actor.watch(Monitor { on_down, watcher });
    }

    fn follow_later(self, mut actor: ActorRef<M>, token: Weak<()>, was_here: bool) {
        // A reference to the cell would not reach the actor on its next node.
        if let Some(movable) = self.0.link.as_ref().and_then(|link| link.movable(&actor)) {
            self.0.state().replace(&movable);
            actor = movable;
        }
        self.0.engine.runtime().clone().spawn_boxed(async move {
            tokio::time::sleep(LOOK_AGAIN).await;
            // The node to which it has moved from this node announces it from now on.
            if was_here && actor.cell().is_none() {
                tokio::time::sleep(super::HANDOVER_OVERLAP).await;
                self.remove(actor.id(), &token);
            } else if token.strong_count() > 0 {
                self.follow(&actor, token, true);
            }
        });
    }

    fn remove(&self, actor: ActorId, token: &Weak<()>) {
        if let Some(token) = token.upgrade() {
            self.0.take(actor, self.0.me(), |member| Arc::ptr_eq(&token, &member.token));
        }
    }
}
