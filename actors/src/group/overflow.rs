//! Casts to members on other nodes that wait for credit.
//!
//! A node may send only a few messages to an actor before it hears how much room the mailbox has. Without
//! these queues, a burst that a member on this node takes would be refused by an idle member elsewhere.
//!
//! Invariant **GO-1**: the messages of one group reach a member in their order, whether they have waited
//! here or not. A message that cannot be sent after all is a dead letter.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

use crate::dead_letters::DeadLetter;
use crate::engine::Engine;
use crate::error::{Rejected, Why};
use crate::id::ActorId;
use crate::messages::deadline::DEADLINE_MAX;
use crate::reference::ActorRef;
use crate::runtime::background::SpawnBoxed;
use crate::settings::MAILBOX_MESSAGES_DEFAULT;

/// The waiting casts of one group, by member.
pub(super) struct Overflow<M>(Arc<Mutex<HashMap<ActorId, Queue<M>>>>);

struct Queue<M> {
    messages: VecDeque<M>,
    /// Dropped when the last message has been sent.
    in_use: watch::Sender<()>,
}

impl<M: Send + 'static> Overflow<M> {
    /// Casts a message, or queues it if the member is on another node that takes no more for now.
    pub(super) fn cast(
        &self,
        engine: &Engine,
        member: &ActorRef<M>,
        message: M,
    ) -> Result<(), Why> {
        let enqueue = |message| self.enqueue(engine, member, message).map_err(|_| Why::Full);
        if self.queues().contains_key(&member.id()) {
            return enqueue(message);
        }
        member.cast(message).or_else(|Rejected { message, why }| match why {
            Why::NoCredit => enqueue(message),
            Why::Full if member.cell().is_none() => enqueue(message),
            why => Err(why),
        })
    }

    /// Returns a future that ends when the casts to a member have been sent; `None` if none waits.
    pub(super) fn emptied(&self, member: ActorId) -> Option<impl Future<Output = ()> + use<M>> {
        let mut in_use = self.queues().get(&member)?.in_use.subscribe();
        // The error is the signal.
        Some(async move { in_use.changed().await.unwrap_or(()) })
    }

    fn enqueue(&self, engine: &Engine, member: &ActorRef<M>, message: M) -> Result<(), M> {
        let mut queues = self.queues();
        match queues.get_mut(&member.id()) {
            Some(queue) if queue.messages.len() >= MAILBOX_MESSAGES_DEFAULT => return Err(message),
            Some(queue) => queue.messages.push_back(message),
            None => {
                let queue = Queue { messages: [message].into(), in_use: watch::Sender::new(()) };
                queues.insert(member.id(), queue);
                let sending = Self(self.0.clone()).send_waiting(engine.clone(), member.clone());
                engine.runtime().spawn_boxed(sending);
            }
        }
        Ok(())
    }

    async fn send_waiting(self, engine: Engine, member: ActorRef<M>) {
        while let Some(message) = self.next(member.id()) {
            if let Err(refused) = member.send(message).timeout(DEADLINE_MAX).await {
                let receiver = std::any::type_name::<M>();
                engine.report_dead_letter(DeadLetter::new(member.id(), receiver, refused.why, 1));
            }
        }
    }

    /// The queue stays while its last message is being sent, so that no later one overtakes it.
    fn next(&self, member: ActorId) -> Option<M> {
        let mut queues = self.queues();
        let message = queues.get_mut(&member)?.messages.pop_front();
        if message.is_none() {
            queues.remove(&member);
        }
        message
    }

    fn queues(&self) -> MutexGuard<'_, HashMap<ActorId, Queue<M>>> {
        // No user code runs under this lock, so the data is consistent even if it is poisoned.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<M> Default for Overflow<M> {
    fn default() -> Self {
        Self(Arc::default())
    }
}
