//! Lets the actors of an engine finish their work before it stops. Internal: no promise of stability.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::cell::Control;
use crate::engine::Engine;
use crate::engine::inspect::RunState;
use crate::monitor::Monitor;
use crate::runtime::departure::Departure;

/// How often a flush looks at a mailbox.
const LOOK_AGAIN: Duration = Duration::from_millis(5);
/// So many actors are drained one after the other, and all older ones together.
const IN_ORDER_MAX: usize = 10_000;

impl Engine {
    /// Waits until the messages that are in the mailboxes now have been taken. More may have come by then.
    #[doc(hidden)]
    pub async fn flush(&self) {
        let mut busy = self.own_actors();
        busy.retain(|actor| actor.backlog() > 0);
        let goal = |actor: &Arc<dyn Control>| actor.inspect().handled + actor.backlog() as u64;
        for (goal, actor) in Vec::from_iter(busy.iter().map(goal)).into_iter().zip(busy) {
            let is_behind = || {
                let now = actor.inspect();
                now.state == RunState::Running && now.mailbox_messages > 0 && now.handled < goal
            };
            while is_behind() {
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        }
    }

    /// Drains the actors that have no parent on this node, and waits until they have ended. The youngest
    /// goes first, since it may still send to the actors that it was given at its start.
    #[doc(hidden)]
    pub async fn drain(&self) {
        let mut actors = self.own_actors();
        actors.retain(|actor| actor.inspect().parent.is_none_or(|id| self.inspect(id).is_none()));
        let youngest = actors.split_off(actors.len().saturating_sub(IN_ORDER_MAX));
        for actor in youngest.iter().rev() {
            // The monitor is dropped when it has been called.
            let _ = drained(&**actor).await;
        }
        for ended in Vec::from_iter(actors.iter().map(|actor| drained(&**actor))) {
            let _ = ended.await;
        }
    }

    /// Returns the actors on the runtime of this engine, the oldest first.
    fn own_actors(&self) -> Vec<Arc<dyn Control>> {
        let mut all = self.actors();
        std::iter::from_fn(|| all.next_cell()).filter(|actor| actor.runs_on(self)).collect()
    }
}

fn drained(actor: &dyn Control) -> oneshot::Receiver<()> {
    let (sender, ended) = oneshot::channel();
    actor.monitor(Monitor::new(move |_| drop(sender)));
    actor.depart(Departure::DrainForGood);
    ended
}
