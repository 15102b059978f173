//! The messages that have arrived for the subscribers of this node, until they enter the log.
//!
//! A node takes what it is sent even if its log is full, and only answers that publishers must wait. What
//! they have published before thus reaches all nodes promptly, which the move of a subscriber relies on.

use std::collections::BTreeMap;
use std::sync::Arc;

use mobula_actors::id::NodeId;
use serde::{Deserialize, Serialize};

use super::message::{Load, Message};

/// So many full backlogs are held for all publishing nodes together. Beyond that, they must send again.
const OVERSHOOT_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Intake {
    /// Whether this node has subscribers, or is about to have one.
    pub(super) is_wanted: bool,
    pub(super) messages: Vec<Arc<Message>>,
    /// These messages and the messages in the log.
    pub(super) load: Load,
    pub(super) positions: Positions,
}

/// How far a node is in the messages of each publishing node.
pub(super) type Positions = BTreeMap<NodeId, Position>;

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Position {
    /// No message up to this number is still to come.
    pub(super) through: u64,
    /// The last message of the topic up to there that other nodes may still be waiting for, or 0. It
    /// returns to 0 when the subscribers are told that the publishing node has died.
    pub(super) last: u64,
}

/// The answer to messages from another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Receipt {
    Taken,
    /// They were taken, and publishers must wait.
    Full,
    /// They were not taken.
    Overfull,
}

impl Intake {
    /// Adds a message, unless it has arrived before.
    pub(super) fn push(&mut self, message: Arc<Message>) {
        let position = self.positions.entry(message.origin).or_default();
        if message.number <= position.through {
            return;
        }
        *position = Position { through: message.number, last: message.number };
        if self.is_wanted {
            self.load.add(&message);
            self.messages.push(message);
        }
    }

    pub(super) fn receive(&mut self, messages: Vec<Arc<Message>>) -> Receipt {
        if self.load.fills(OVERSHOOT_MAX) {
            return Receipt::Overfull;
        }
        messages.into_iter().for_each(|message| self.push(message));
        if self.load.is_full() { Receipt::Full } else { Receipt::Taken }
    }

    /// Notes where the messages of `origin` begin for this node.
    pub(super) fn begin_at(&mut self, origin: NodeId, start: Position) {
        let Position { through, last } = self.positions.entry(origin).or_default();
        (*through, *last) = (start.through.max(*through), start.last.max(*last));
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::PeerKey;

    use super::*;
    use crate::topics::message::Encoded;

    fn messages(numbers: impl IntoIterator<Item = u64>) -> Vec<Arc<Message>> {
        let origin = NodeId { key: PeerKey([1; 32]), boot: 1 };
        let message = |number| Message { origin, number, body: Encoded::from_message_pack(&[]) };
        numbers.into_iter().map(message).map(Arc::new).collect()
    }

    /// TP-1: a sender whose answer was lost sends its messages again.
    #[test]
    fn messages_that_are_sent_again_are_taken_once() {
        let mut intake = Intake { is_wanted: true, ..Intake::default() };
        assert_eq!(intake.receive(messages([2, 5])), Receipt::Taken);
        assert_eq!(intake.receive(messages([2, 5, 6])), Receipt::Taken);
        assert_eq!(Vec::from_iter(intake.messages.iter().map(|it| it.number)), [2, 5, 6]);
    }

    #[test]
    fn a_sender_that_does_not_wait_cannot_fill_the_memory() {
        let mut intake = Intake { is_wanted: true, ..Intake::default() };
        assert_eq!(intake.receive(messages(1..20_000)), Receipt::Full);
        assert_eq!(intake.receive(messages([20_000])), Receipt::Overfull);
        assert_eq!(intake.messages.len(), 19_999);
    }
}
