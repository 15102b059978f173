//! Credit for each pair of a sending node and a receiving actor. With it, a slow actor slows down its
//! remote senders, and no other ones.
//!
//! A node may have [`CREDIT_START`] messages on their way to an actor. The receiver returns the credit of a
//! message when the actor takes it from the mailbox, in batches of a quarter of a window. It widens the
//! window while the mailbox has capacity.
//!
//! Invariants:
//! - **Q-1** The messages in flight from one node to one actor never exceed the granted window.
//! - **Q-2** The windows of all senders of an actor together never exceed its mailbox, apart from the first
//!   [`CREDIT_START`] messages of each sender.
//! - **Q-3** The credit to and from a node ends on both sides with the connection to it.

use std::any::TypeId;
use std::collections::{BTreeSet, HashSet};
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
        self.left.fetch_update(Ordering::AcqRel, Ordering::Acquire, how).is_ok()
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

/// The credit on the side of the receiver. Each envelope carries the number of its line.
#[derive(Default)]
pub(crate) struct ReceiveCredit(Mutex<Lines>);

#[derive(Default)]
struct Lines {
    by_node: Table<NodeId, Table<ActorId, u32>>,
    /// Slot 0 stays empty, since an envelope with credit 0 has no credit to return.
    lines: Vec<Option<Line>>,
    /// Slots of ended lines that have no messages left in any mailbox.
    free: Vec<u32>,
    windows: Table<ActorId, u32>,
    /// The actors to which each node has sent over connections that were retired.
    earlier: Table<NodeId, HashSet<ActorId>>,
}

struct Line {
    node: NodeId,
    actor: ActorId,
    window: u32,
    /// Messages taken from the mailbox since the last grant.
    taken: u32,
    /// Messages in the mailbox now.
    held: u32,
    ended: bool,
}

/// Credit to send to a node.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CreditGrant {
    pub(crate) node: NodeId,
    pub(crate) actor: ActorId,
    pub(crate) messages: u32,
}

impl ReceiveCredit {
    /// Records a message from `node` that is about to enter the mailbox of `actor`. Returns its credit
    /// line, or `None` if `node` had no credit for it, which violates the protocol. `likely` is the
    /// line of the previous message, which can save a lookup.
    pub(crate) fn received(&self, node: &NodeId, actor: ActorId, likely: u32) -> Option<u32> {
        let mut lines = self.lines();
        let is_it = |line: &mut Line| !line.ended && line.actor == actor && line.node == *node;
        let number = if lines.line(likely).is_some_and(is_it) {
            likely
        } else {
            match lines.by_node.get(node).and_then(|actors| actors.get(&actor)) {
                Some(&number) => number,
                None => lines.open(*node, actor)?,
            }
        };
        let line = lines.line(number)?;
        if line.held.saturating_add(line.taken) >= line.window {
            return None;
        }
        line.held = line.held.saturating_add(1);
        Some(number)
    }

    /// Records that the actor has taken or refused a message of line `number`. `capacity` returns the
    /// capacity of its mailbox.
    pub(crate) fn taken(
        &self,
        number: u32,
        capacity: impl FnOnce(ActorId) -> usize,
    ) -> Option<CreditGrant> {
        let mut lines = self.lines();
        let line = lines.line(number)?;
        line.held = line.held.saturating_sub(1);
        line.taken = line.taken.saturating_add(1);
        if line.ended {
            if line.held == 0 {
                lines.close(number);
            }
            return None;
        }
        if line.taken < line.window.div_ceil(4) {
            return None;
        }
        let (node, actor, mut messages) = (line.node, line.actor, line.taken);
        line.taken = 0;
        messages += lines.widen(number, actor, capacity(actor));
        Some(CreditGrant { node, actor, messages })
    }

    /// The nodes that have sent messages to an actor over current or retired connections.
    pub(crate) fn senders(&self, actor: ActorId) -> Vec<NodeId> {
        let lines = self.lines();
        let senders = lines.by_node.iter().filter(|(_, actors)| actors.contains_key(&actor));
        let mut senders: BTreeSet<NodeId> = senders.map(|(node, _)| *node).collect();
        let earlier = lines.earlier.iter().filter(|(_, actors)| actors.contains(&actor));
        senders.extend(earlier.map(|(node, _)| *node));
        senders.into_iter().collect()
    }

    /// Keeps `node` among the [`senders`](Self::senders) of the actors that `may_move`, beyond its connection.
    pub(crate) fn remember(&self, node: NodeId, may_move: impl Fn(ActorId) -> bool) {
        let mut lines = self.lines();
        let mut actors = lines.earlier.get(&node).cloned().unwrap_or_default();
        actors.extend(lines.by_node.get(&node).into_iter().flat_map(Table::keys));
        MutexGuard::unlocked(&mut lines, || actors.retain(|actor| may_move(*actor)));
        if actors.is_empty() {
            lines.earlier.remove(&node);
        } else {
            lines.earlier.insert(node, actors);
        }
    }

    /// Whether messages from `node` wait in mailboxes.
    pub(crate) fn holds_messages(&self, node: NodeId) -> bool {
        let lines = self.lines();
        let numbers = lines.by_node.get(&node).into_iter().flat_map(Table::values);
        numbers
            .filter_map(|number| lines.lines.get(*number as usize)?.as_ref())
            .any(|line| line.held > 0)
    }

    /// Ends all credit lines of `node` after its connection has ended.
    pub(crate) fn end(&self, node: NodeId) {
        let mut lines = self.lines();
        for (_, number) in lines.by_node.remove(&node).unwrap_or_default() {
            let Some(line) = lines.line(number) else { continue };
            line.ended = true;
            if line.held == 0 {
                lines.close(number);
            }
        }
    }

    fn lines(&self) -> MutexGuard<'_, Lines> {
        self.0.lock()
    }
}

impl Lines {
    fn line(&mut self, number: u32) -> Option<&mut Line> {
        self.lines.get_mut(number as usize)?.as_mut()
    }

    fn open(&mut self, node: NodeId, actor: ActorId) -> Option<u32> {
        if self.by_node.get(&node).is_some_and(|actors| actors.len() >= CREDIT_LINES_MAX) {
            return None;
        }
        if self.lines.is_empty() {
            self.lines.push(None);
        }
        let number = match self.free.pop() {
            Some(number) => number,
            None => {
                self.lines.push(None);
                u32::try_from(self.lines.len() - 1).ok()?
            }
        };
        let line = Line { node, actor, window: CREDIT_START, taken: 0, held: 0, ended: false };
        *self.lines.get_mut(number as usize)? = Some(line);
        self.by_node.entry(node).or_default().insert(actor, number);
        *self.windows.entry(actor).or_default() += CREDIT_START;
        Some(number)
    }

    fn close(&mut self, number: u32) {
        let Some(line) = self.lines.get_mut(number as usize).and_then(Option::take) else { return };
        self.free.push(number);
        if let Some(windows) = self.windows.get_mut(&line.actor) {
            *windows = windows.saturating_sub(line.window);
            if *windows == 0 {
                self.windows.remove(&line.actor);
            }
        }
    }

    /// Doubles the window of a line if the mailbox has the capacity. Returns the number of added messages.
    fn widen(&mut self, number: u32, actor: ActorId, capacity: usize) -> u32 {
        let all = self.windows.get(&actor).copied().unwrap_or(0);
        let Some(line) = self.line(number) else { return 0 };
        let more = line.window.min(CREDIT_WINDOW_MAX.saturating_sub(line.window));
        if more == 0 || (all as usize).saturating_add(more as usize) > capacity {
            return 0;
        }
        line.window += more;
        *self.windows.entry(actor).or_default() += more;
        more
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::PeerKey;

    use super::*;

    const NODE: NodeId = NodeId { key: PeerKey([1; 32]), boot: 1 };
    const ACTOR: ActorId = ActorId { origin: 1, number: 1 };

    /// the grant equals the messages that were taken, and the window doubles while the mailbox has
    /// capacity.
    #[test]
    fn credit_comes_back_in_quarter_windows_and_widens_while_the_mailbox_has_capacity() {
        let receive_credit = ReceiveCredit::default();
        let numbers: Vec<u32> =
            (0..32).map(|_| receive_credit.received(&NODE, ACTOR, 0).unwrap()).collect();
        let grants: Vec<CreditGrant> =
            numbers.iter().filter_map(|&number| receive_credit.taken(number, |_| 1_024)).collect();
        assert_eq!(grants[0].messages, 8 + 32);
    }

    /// no window grows beyond the mailbox.
    #[test]
    fn windows_stay_within_the_mailbox() {
        let receive_credit = ReceiveCredit::default();
        for _ in 0..16 {
            receive_credit.received(&NODE, ACTOR, 0).unwrap();
        }
        let last = (0..16).filter_map(|_| receive_credit.taken(1, |_| 40)).last();
        assert_eq!(last, Some(CreditGrant { node: NODE, actor: ACTOR, messages: 8 }));
    }

    /// only granted and returned credit can be spent.
    #[test]
    fn a_message_beyond_the_window_is_rejected() {
        let receive_credit = ReceiveCredit::default();
        let line = receive_credit.received(&NODE, ACTOR, 0).unwrap();
        for _ in 1..CREDIT_START {
            receive_credit.received(&NODE, ACTOR, 0).unwrap();
        }
        assert_eq!(receive_credit.received(&NODE, ACTOR, 0), None);
        // Credit is returned when the actor has taken a quarter of a window.
        for n in 1..CREDIT_START / 4 {
            assert_eq!(receive_credit.taken(line, |_| 0), None);
            assert_eq!(receive_credit.received(&NODE, ACTOR, 0), None, "{n}");
        }
        let grant = receive_credit.taken(line, |_| 0).unwrap();
        assert_eq!(grant.messages, CREDIT_START / 4);
        let more = (0..CREDIT_START).filter(|_| receive_credit.received(&NODE, ACTOR, 0).is_some());
        assert_eq!(more.count(), grant.messages as usize);
    }

    /// an ended line grants nothing, and its number is reused only when it is empty.
    #[test]
    fn an_ended_line_is_reused_only_when_its_messages_are_gone() {
        let receive_credit = ReceiveCredit::default();
        let old = receive_credit.received(&NODE, ACTOR, 0).unwrap();
        receive_credit.end(NODE);
        let new = receive_credit.received(&NODE, ACTOR, old).unwrap();
        assert_ne!(old, new);
        assert_eq!(receive_credit.taken(old, |_| 1_024), None);
        assert_eq!(receive_credit.received(&NodeId { boot: 2, ..NODE }, ACTOR, 0), Some(old));
    }

    #[test]
    fn a_window_is_empty_after_its_initial_credit() {
        let send_credit = SendCredit::default();
        let send_window = send_credit.send_window(NODE, ACTOR).unwrap();
        assert_eq!((0..100).filter(|_| send_window.spend()).count(), CREDIT_START as usize);
        send_credit.granted(NODE, ACTOR, 5);
        assert_eq!((0..100).filter(|_| send_window.spend()).count(), 5);
    }
}
