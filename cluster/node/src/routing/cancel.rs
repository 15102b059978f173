//! Cancels calls between nodes.
//!
//! A node records the calls that were cancelled rather than all that it has received, so ordinary
//! calls cost nothing here, and a `CANCEL` may arrive before its call. A cancellation only saves
//! work: if it is lost, the call is answered and the answer is discarded.

use std::collections::{HashMap, HashSet};
use std::sync::Weak;

use mobula_actors::carrier::CancelWatcher;
use mobula_actors::id::NodeId;
use mobula_actors::wire::CallId;
use mobula_net::{Lane, Message};
use parking_lot::Mutex;

use crate::routing::Routing;
use crate::routing::frames::{self, CANCEL, CancelHead};

/// A node remembers at least this many of the latest cancellations, and at most twice as many.
const REMEMBERED: usize = 28_000;

/// The cancelled calls to this node.
#[derive(Default)]
pub(crate) struct Cancellations(Mutex<State>);

#[derive(Default)]
struct State {
    recent: HashSet<(NodeId, u64)>,
    older: HashSet<(NodeId, u64)>,
    watchers: HashMap<(NodeId, u64), Weak<dyn CancelWatcher>>,
    /// The number of watchers at which the watchers of finished calls are removed.
    prune_at: usize,
}

impl Cancellations {
    pub(crate) fn contains(&self, call: CallId) -> bool {
        let (state, key) = (self.0.lock(), (call.origin, call.number));
        state.recent.contains(&key) || state.older.contains(&key)
    }

    /// Records a cancellation, and notifies the watcher of the call.
    pub(crate) fn insert(&self, call: CallId) {
        let (mut state, key) = (self.0.lock(), (call.origin, call.number));
        if state.recent.len() >= REMEMBERED {
            state.older = std::mem::take(&mut state.recent);
        }
        state.recent.insert(key);
        let watcher = state.watchers.remove(&key);
        drop(state);
        notify(watcher);
    }

    pub(crate) fn watch(&self, call: CallId, watcher: Weak<dyn CancelWatcher>) {
        let mut state = self.0.lock();
        if state.watchers.len() >= state.prune_at {
            state.watchers.retain(|_, watcher| watcher.strong_count() > 0);
            state.prune_at = state.watchers.len() * 2 + 64;
        }
        state.watchers.insert((call.origin, call.number), watcher);
    }

    pub(crate) fn node_is_gone(&self, node: NodeId) {
        let watchers: Vec<_> = self.0.lock().watchers.extract_if(|key, _| key.0 == node).collect();
        notify(watchers.into_iter().map(|(_, watcher)| watcher));
    }
}

impl Routing {
    /// Records that `node` is to answer the calls of this node among `calls`, and cancels the calls
    /// whose callers have already given up.
    pub(crate) fn record_sent(&self, calls: &[CallId], node: NodeId) {
        for call in calls.iter().filter(|call| call.origin == self.peers.id) {
            if !self.calls.sent(call.number, node) {
                self.send_cancel(node, call.number);
            }
        }
    }

    /// Undoes [`record_sent`](Self::record_sent) for a message that was refused, so that its calls do not
    /// fail with a connection that they never used.
    #[cold]
    pub(super) fn record_unsent(&self, calls: &[CallId]) {
        for call in calls.iter().filter(|call| call.origin == self.peers.id) {
            self.calls.unsent(call.number);
        }
    }

    pub(super) fn send_cancel(&self, node: NodeId, number: u64) {
        if node == self.peers.id {
            self.cancellations.insert(CallId { origin: node, number });
        } else if let Some(link) = self.peers.link(node) {
            // A full lane drops it: many timeouts at once must not overflow the backlog.
            let _ = link.push(Lane::Call, frames::bare(CANCEL, &CancelHead { number }));
        } else {
            self.hold_answer(node, frames::bare(CANCEL, &CancelHead { number }));
        }
    }

    /// Returns `None` if the frame is malformed. A node can only cancel its own calls.
    pub(super) fn cancel_received(&self, from: NodeId, message: &Message) -> Option<()> {
        let CancelHead { number } = frames::whole(message)?;
        self.cancellations.insert(CallId { origin: from, number });
        Some(())
    }

    pub(super) fn is_caller_dead(&self, call: CallId) -> bool {
        self.peers.link(call.origin).is_none() && self.peers.membership.is_gone(call.origin)
    }
}

fn notify(watchers: impl IntoIterator<Item = Weak<dyn CancelWatcher>>) {
    for watcher in watchers.into_iter().filter_map(|watcher| watcher.upgrade()) {
        watcher.cancelled();
    }
}
