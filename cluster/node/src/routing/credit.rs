//! Credit for each pair of a sending node and a receiving actor. With it, a slow actor slows down its
//! remote senders, and no other ones.
//!
//! A node may have [`CREDIT_START`] messages on their way to an actor. The receiver returns the credit of a
//! message when the actor takes it from the mailbox, in batches of a quarter of a window. It widens the
//! window while the mailbox has capacity. This module has the side of the sender, and
//! [`receive_credit`](super::receive_credit) that of the receiver.
//!
//! Invariants:
//! - **Q-1** The messages in flight from one node to one actor never exceed the granted window.
//! - **Q-2** The windows of all senders of an actor together never exceed its mailbox, apart from the first
//!   [`CREDIT_START`] messages of each sender.
//! - **Q-3** The credit to and from a node ends on both sides with the connection to it.

use std::any::TypeId;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::wire::Schema;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::members::peers::Table;

/// Messages that a node may send to an actor before the first credit is returned.
pub const CREDIT_START: u32 = 32;
/// The largest window of one sending node for one actor.
pub const CREDIT_WINDOW_MAX: u32 = 1_024;
/// Credit lines between a node and one other node, in each direction.
pub const CREDIT_LINES_MAX: usize = 65_536;

/// The credit on the side of the sender.
#[derive(Default)]
pub(crate) struct SendCredit(Mutex<Table<NodeId, Table<ActorId, Arc<SendWindow>>>>);

/// The number of messages that may still be sent to one actor on one node.
pub(crate) struct SendWindow {
    left: AtomicU32,
    more: Notify,
    /// A type of messages that the node takes by position, and the target of their frames.
    proof: OnceLock<(TypeId, u64)>,
}

impl SendWindow {
    /// Returns the target for messages of this type, if they can be sent by position without more ado.
    #[inline]
    pub(crate) fn proved(&self, schema: &Schema) -> Option<u64> {
        self.proof.get().filter(|(of, _)| *of == schema.message()).map(|(_, target)| *target)
    }

    pub(crate) fn prove(&self, schema: &Schema, target: u64) {
        self.proof.get_or_init(|| (schema.message(), target));
    }

    /// Spends credit for one message. Returns false if there is none.
    pub(crate) fn spend(&self) -> bool {
        self.change(|left| left.checked_sub(1))
    }

    /// Adds granted credit, or returns that of a message that could not be sent.
    pub(crate) fn add(&self, messages: u32) {
        self.change(|left| Some(left.saturating_add(messages).min(2 * CREDIT_WINDOW_MAX)));
        self.more.notify_waiters();
    }

    /// Waits until there is credit. Another sender may spend it first, so call `spend` in a loop.
    pub(crate) async fn available(&self) {
        loop {
            let more = self.more.notified();
            if self.left.load(Ordering::Acquire) > 0 {
                return;
            }
            more.await;
        }
    }

    fn change(&self, how: impl FnMut(u32) -> Option<u32>) -> bool {
        self.left.try_update(Ordering::AcqRel, Ordering::Acquire, how).is_ok()
    }
}

impl SendCredit {
    pub(crate) fn send_window(&self, node: NodeId, actor: ActorId) -> Option<Arc<SendWindow>> {
        let mut nodes = self.nodes();
        let actors = nodes.entry(node).or_default();
        if let Some(send_window) = actors.get(&actor) {
            return Some(send_window.clone());
        }
        if actors.len() >= CREDIT_LINES_MAX {
            return None;
        }
        let send_window = Arc::new(SendWindow {
            left: AtomicU32::new(CREDIT_START),
            more: Notify::new(),
            proof: OnceLock::new(),
        });
        actors.insert(actor, send_window.clone());
        Some(send_window)
    }

    pub(crate) fn has_window(&self, node: NodeId, actor: ActorId) -> bool {
        self.nodes().get(&node).is_some_and(|actors| actors.contains_key(&actor))
    }

    pub(crate) fn granted(&self, node: NodeId, actor: ActorId, messages: u32) {
        let nodes = self.nodes();
        if let Some(send_window) = nodes.get(&node).and_then(|actors| actors.get(&actor)) {
            send_window.add(messages);
        }
    }

    /// Whether the credit for some actor on `node` is used up.
    pub(crate) fn is_exhausted(&self, node: NodeId) -> bool {
        let is_empty = |window: &Arc<SendWindow>| window.left.load(Ordering::Acquire) == 0;
        self.nodes().get(&node).is_some_and(|actors| actors.values().any(is_empty))
    }

    /// Ends all credit with `node`, and wakes all senders that wait for it.
    pub(crate) fn end(&self, node: NodeId) {
        let gone = self.nodes().remove(&node);
        for (_, send_window) in gone.into_iter().flatten() {
            // The senders find no connection, and look for another route.
            send_window.add(1);
        }
    }

    fn nodes(&self) -> MutexGuard<'_, Table<NodeId, Table<ActorId, Arc<SendWindow>>>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::PeerKey;

    use super::*;

    const NODE: NodeId = NodeId { key: PeerKey([1; 32]), boot: 1 };
    const ACTOR: ActorId = ActorId { origin: 1, number: 1 };

    #[test]
    fn a_window_is_empty_after_its_initial_credit() {
        let send_credit = SendCredit::default();
        let send_window = send_credit.send_window(NODE, ACTOR).unwrap();
        assert_eq!((0..100).filter(|_| send_window.spend()).count(), CREDIT_START as usize);
        send_credit.granted(NODE, ACTOR, 5);
        assert_eq!((0..100).filter(|_| send_window.spend()).count(), 5);
    }
}
