//! The councils in which this node is a member. This module drives their state machines, and starts
//! or ends the root of a tree on this node when a council elects or replaces it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use mobula_actors::SpawnBoxed;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::members::peers::origin_of;
use crate::trees::Trees;
use crate::trees::protocol::TreeMsg;
use crate::trees::records::has_code;
use crate::trees::root::TreeRoot;
use mobula_decisions::council::{Council, Input, Message, Output};
use mobula_decisions::machine::{Machine, Time};

/// The number of councils in which a node can be a member.
pub const COUNCILS_MAX: usize = 1_024;
/// The bytes that a council stores for one tree: its spec, the arguments, and the newest checkpoint
/// of each child.
pub const COUNCIL_BYTES_MAX: usize = 16 << 20;

/// How long a root waits for its council to store a change.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// One tree from its start to its end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CouncilId {
    pub(crate) name: String,
    /// A new id for each start, so that a tree is never mistaken for an earlier one with the same
    /// name.
    pub(crate) started: ActorId,
}

/// Called once the council holds a fact.
pub(crate) type Held = Box<dyn FnOnce() + Send>;

#[derive(Default)]
pub(crate) struct Councils {
    seats: Mutex<BTreeMap<CouncilId, CouncilSeat>>,
    rescheduled: Notify,
    /// Notified when a council has changed, or a root has adopted its children.
    pub(super) changed: Notify,
    /// Another node can join a council, or can no longer do so.
    candidates: Notify,
}

struct CouncilSeat {
    council: Council<NodeId>,
    /// The callbacks by fact, each with the version that it waits for. A fact has at most two: newer writes
    /// replace only the second, so the first is reached however fast the fact is written.
    waiting: BTreeMap<String, Vec<(u64, Held)>>,
    tree_root: Option<Arc<TreeRoot>>,
}

impl CouncilSeat {
    fn new(council: Council<NodeId>) -> Self {
        Self { council, waiting: BTreeMap::new(), tree_root: None }
    }

    fn wait_for(&mut self, key: String, version: u64, held: Held) {
        let waiting = self.waiting.entry(key).or_default();
        waiting.truncate(1);
        waiting.push((version, held));
    }

    fn take_committed(&mut self, newest: u64) -> Vec<Held> {
        let mut ready = Vec::new();
        self.waiting.retain(|_, waiting| {
            ready.extend(
                waiting.extract_if(.., |(version, _)| *version <= newest).map(|(_, held)| held),
            );
            !waiting.is_empty()
        });
        ready
    }
}

impl Councils {
    fn due(&self) -> Option<Time> {
        self.seats().values().filter_map(|seat| seat.council.poll_timeout()).min()
    }

    pub(crate) fn candidates_changed(&self) {
        self.candidates.notify_one();
    }

    fn all(&self, which: impl Fn(&CouncilSeat) -> bool) -> Vec<CouncilId> {
        let seats = self.seats();
        seats.iter().filter(|(_, seat)| which(seat)).map(|(id, _)| id.clone()).collect()
    }

    /// Returns the councils of running trees that this node belongs to.
    pub(super) fn occupied(&self) -> Vec<CouncilId> {
        self.all(|seat| !seat.council.is_out())
    }

    /// Returns the roots on this node.
    pub(crate) fn roots(&self) -> Vec<Arc<TreeRoot>> {
        self.seats().values().filter_map(|seat| seat.tree_root.clone()).collect()
    }

    /// Ends the term of the root here. The hosts send the checkpoints that it has not confirmed to the next one.
    pub(super) fn resign(&self, id: &CouncilId) {
        let unconfirmed = self.seats().get_mut(id).map(|seat| {
            seat.council.resign();
            std::mem::take(&mut seat.waiting)
        });
        drop(unconfirmed);
        self.changed.notify_waiters();
    }

    /// Whether this node is the elected root of a tree and has not been replaced.
    pub(crate) fn rules(&self, id: &CouncilId) -> bool {
        self.seats().get(id).is_some_and(|seat| seat.council.rules())
    }

    /// Whether this node has a tree of this name that outlives it.
    pub(crate) fn has_root_of(&self, name: &str) -> bool {
        let rules = |seat: &CouncilSeat| seat.council.rules() && !seat.council.is_out();
        self.seats().iter().any(|(id, seat)| id.name == name && rules(seat))
    }

    pub(crate) fn set_root(&self, id: &CouncilId, tree_root: Arc<TreeRoot>) {
        if let Some(seat) = self.seats().get_mut(id) {
            seat.tree_root = Some(tree_root);
        }
    }

    pub(crate) fn read<R>(
        &self,
        id: &CouncilId,
        read: impl FnOnce(&Council<NodeId>) -> R,
    ) -> Option<R> {
        self.seats().get(id).map(|seat| read(&seat.council))
    }

    /// Waits until all writes and changes of members so far are committed. Returns `false` after
    /// [`FLUSH_TIMEOUT`].
    pub(crate) async fn flush(&self, id: &CouncilId) -> bool {
        let Some(stamp) = self.read(id, Council::stamp) else { return false };
        let is_flushed = |council: &Council<NodeId>| {
            council.has_committed(stamp.version) && (council.is_settled() || council.is_out())
        };
        let flushed = async {
            loop {
                let changed = self.changed.notified();
                if self.read(id, is_flushed).unwrap_or(true) {
                    return;
                }
                changed.await;
            }
        };
        if tokio::time::timeout(FLUSH_TIMEOUT, flushed).await.is_err() {
            tracing::warn!(
                target: "mobula::node", tree = id.name,
                "other nodes have not stored the latest changes of a tree: check that they are reachable"
            );
            return false;
        }
        true
    }

    /// Returns the running trees whose roots are on this node.
    pub(crate) fn ruled(&self) -> Vec<CouncilId> {
        self.all(|seat| seat.council.rules() && !seat.council.is_out())
    }

    pub(crate) fn tree_root(&self, id: &CouncilId) -> Option<Arc<TreeRoot>> {
        self.seats().get(id)?.tree_root.clone()
    }

    /// Returns the running tree with this name if its root is on this node.
    pub(crate) fn root_named(&self, name: &str) -> Option<(CouncilId, Arc<TreeRoot>)> {
        let id = self.ruled().into_iter().find(|id| id.name == name)?;
        self.tree_root(&id).map(|root| (id, root))
    }

    pub(crate) fn fact(&self, id: &CouncilId, key: &str) -> Option<Bytes> {
        self.seats().get(id)?.council.fact(key).cloned()
    }

    /// Returns the number of members, and whether they could replace the root.
    pub(crate) fn strength(&self, id: &CouncilId) -> (usize, bool) {
        let seats = self.seats();
        let council = seats.get(id).map(|seat| &seat.council);
        council.map_or((0, false), |council| (council.concerns().len(), council.is_settled()))
    }

    /// Returns the number of living nodes that could continue the tree, that of its root included.
    pub(crate) fn replicas(&self, id: &CouncilId) -> usize {
        self.seats().get(id).map_or(1, |seat| seat.council.replicas())
    }

    /// Returns the newest known root of the trees with this name that `counts` selects, and its term. The root may be
    /// dead.
    pub(crate) fn root_of(
        &self,
        name: &str,
        counts: impl Fn(&Council<NodeId>) -> bool,
    ) -> Option<(u64, NodeId)> {
        let seats = self.seats();
        let trees = seats.iter().filter(|(id, _)| id.name == name).map(|(_, seat)| &seat.council);
        trees.filter(|council| !council.is_out() && counts(council)).map(Council::root).max()
    }

    /// Adds a council if there is none for this id. Returns `false` if the limit is reached.
    fn admit(&self, id: &CouncilId, council: impl FnOnce() -> Council<NodeId>) -> bool {
        let mut seats = self.seats();
        if seats.contains_key(id) {
            return true;
        }
        if seats.len() >= COUNCILS_MAX {
            // This entry only remembers a tree that has ended or is stored by others.
            let out = seats.iter().find(|(_, seat)| seat.council.is_out());
            let Some(out) = out.map(|(id, _)| id.clone()) else { return false };
            seats.remove(&out);
        }
        seats.insert(id.clone(), CouncilSeat::new(council()));
        true
    }

    fn seats(&self) -> MutexGuard<'_, BTreeMap<CouncilId, CouncilSeat>> {
        self.seats.lock()
    }
}

impl Trees {
    /// Founds the council of a tree that starts here. Returns `false` if this node is in too many
    /// councils.
    pub(crate) fn found_council(&self, id: &CouncilId, term: u64) -> bool {
        let seed = origin_of(self.peers.id) ^ id.started.number;
        self.councils.admit(id, || Council::found_in_term(self.peers.id, seed, term))
    }

    /// Handles a message from another member.
    pub(crate) fn council_said(&self, from: NodeId, id: &CouncilId, message: Message<NodeId>) {
        if !self.peers.has_code_right(from) && self.concerns_code(id, &message) {
            return tracing::debug!(
                target: "mobula::node", tree = id.name, %from,
                "a message about a tree with code was dropped: the member lacks the right to code"
            );
        }
        let seed = origin_of(self.peers.id) ^ id.started.number;
        if !self.councils.admit(id, || Council::join(self.peers.id, seed)) {
            return tracing::warn!(target: "mobula::node",
                tree = id.name,
                "cannot join another council: this node is in {COUNCILS_MAX} already; use fewer trees with more children"
            );
        }
        let is_succession = matches!(message, Message::Ask { .. })
            && self.root_of_council(id).is_some_and(|root| self.is_released_by(root, id));
        self.change_council(id, |council, now, out| {
            if is_succession {
                council.expect_root_to_leave();
            }
            council.handle(now, Input::Said(from, message), out);
        });
    }

    /// Returns the newest root that this node knows as a member of a council. It may be dead.
    pub(super) fn root_of_council(&self, id: &CouncilId) -> Option<NodeId> {
        self.councils.read(id, |council| (!council.is_out()).then(|| council.root().1))?
    }

    /// Waits until a condition about councils and members holds.
    pub(super) async fn until_council(&self, holds: impl Fn() -> bool) {
        loop {
            let (council, members) =
                (self.councils.changed.notified(), self.peers.changed.notified());
            if holds() {
                return;
            }
            tokio::select! {
                () = council => {}
                () = members => {}
            }
        }
    }

    /// Whether a message brings code into a council, or is meant for one that has some. The node that
    /// takes the tree over would start that code with its own rights (CR-2).
    fn concerns_code(&self, id: &CouncilId, message: &Message<NodeId>) -> bool {
        message.charter().is_some_and(has_code)
            || self.councils.read(id, |council| has_code(council.charter())) == Some(true)
    }

    /// Stores a fact in the council of a tree whose root is on this node. `held` is called once the
    /// council holds it. It is never called if the council has no capacity for the fact, or if a
    /// newer one replaces it first.
    pub(crate) fn have_kept(&self, id: &CouncilId, key: String, value: Bytes, held: Held) {
        {
            let seats = self.councils.seats();
            let Some(seat) = seats.get(id).filter(|seat| seat.council.rules()) else { return };
            let before = seat.council.fact(&key).map_or(0, Bytes::len);
            if seat.council.bytes() - before + key.len() + value.len() > COUNCIL_BYTES_MAX {
                let (tree, bytes) = (&id.name, value.len());
                return tracing::warn!(
                    target: "mobula::node", tree, key, bytes,
                    "a council cannot store this: a tree may use {COUNCIL_BYTES_MAX} bytes, including what `mobula retained` lists; split the tree or keep large state in objects"
                );
            }
        }
        let write = Input::Write(key.clone(), value);
        self.step_and_wait(
            id,
            |council, now, out| council.handle(now, write, out),
            Some((key, held)),
        );
    }

    /// Advances a state machine by one input and carries out its outputs.
    pub(crate) fn step_council(&self, id: &CouncilId, input: Input<NodeId>) {
        self.change_council(id, |council, now, out| council.handle(now, input, out));
    }

    /// Does the same for a change that is a method of the state machine.
    pub(crate) fn change_council(
        &self,
        id: &CouncilId,
        change: impl FnOnce(&mut Council<NodeId>, Time, &mut Vec<Output<NodeId>>),
    ) {
        self.step_and_wait(id, change, None);
    }

    /// Does the same, and registers a callback for the fact that this step writes.
    fn step_and_wait(
        &self,
        id: &CouncilId,
        change: impl FnOnce(&mut Council<NodeId>, Time, &mut Vec<Output<NodeId>>),
        waits: Option<(String, Held)>,
    ) {
        let (mut out, mut held) = (Vec::new(), Vec::new());
        {
            let now = self.peers.membership.now();
            let mut seats = self.councils.seats();
            let Some(seat) = seats.get_mut(id) else { return };
            if let Some((key, told)) = waits {
                let version = seat.council.stamp().version + 1;
                seat.wait_for(key, version, told);
            }
            let successors = seat.council.successors();
            change(&mut seat.council, now, &mut out);
            for node in seat.council.concerns() {
                if self.peers.membership.is_gone(node) {
                    seat.council.handle(now, Input::Gone(node), &mut out);
                }
            }
            if seat.council.rules() && seat.council.successors() != successors {
                // The table of roots says whether the tree can be continued.
                self.councils.candidates.notify_one();
            }
            for output in &out {
                if let Output::Held(newest) = output {
                    held.extend(seat.take_committed(*newest));
                }
            }
        }
        self.councils.rescheduled.notify_one();
        held.into_iter().for_each(|held| held());
        for output in out {
            match output {
                Output::Send(to, said)
                    if self.peers.lacks_code_right(to) && said.charter().is_some_and(has_code) => {}
                Output::Send(to, said) => {
                    self.peers.tell(to, TreeMsg::Council { id: id.clone(), said: Box::new(said) });
                }
                Output::Elected(term) => self.take_over(id.clone(), term),
                Output::Deposed(term) => self.depose(id, term),
                Output::Held(_) => {}
                Output::Closed => self.unpublish_root(id),
            }
        }
        self.councils.changed.notify_waiters();
    }

    /// Ends the root on this node because a newer root has replaced it.
    fn depose(&self, id: &CouncilId, term: u64) {
        let tree_root = self.councils.seats().get_mut(id).and_then(|seat| seat.tree_root.take());
        self.unpublish_root(id);
        if let Some(tree_root) = tree_root {
            tracing::warn!(
                target: "mobula::node", tree = id.name, term,
                "ending the root of a tree: another node has taken the tree over"
            );
            tree_root.fence(Epoch::before_term(term).next());
        }
    }

    fn take_over(&self, id: CouncilId, term: u64) {
        let Some(placer) = self.placer.get().and_then(Weak::upgrade) else { return };
        tracing::info!(target: "mobula::node", tree = id.name, term, "this node takes over a tree");
        self.peers.system.runtime().spawn_boxed(placer.take_over(id, term));
    }

    /// Informs the councils of a dead node incarnation, which they may have to replace.
    pub(crate) fn councils_node_is_gone(&self, node: NodeId) {
        for id in self.councils.all(|seat| seat.council.concerns().contains(&node)) {
            self.step_council(&id, Input::Gone(node));
        }
    }

    /// Advances the state machines when they are due, until the node stops.
    pub(crate) async fn keep_councils(self: Arc<Self>) {
        let mut second = std::pin::pin!(self.peers.each_second.notified());
        let mut draining = BTreeSet::new();
        loop {
            let rescheduled = self.councils.rescheduled.notified();
            let now = self.peers.membership.now();
            let rest = self.councils.due().map(|due| due.since(now));
            tokio::select! {
                () = &mut second => {
                    second.set(self.peers.each_second.notified());
                    self.look_for_members();
                    self.repair_councils();
                    self.end_duplicates();
                    self.follow_declarations();
                    self.end_pauses_for_drains(&mut draining);
                    self.expire_retained(SystemTime::now());
                    self.ended.expire();
                }
                () = self.councils.candidates.notified() => self.look_for_members(),
                () = self.routing.roots.announced.notified() => self.end_duplicates(),
                () = tokio::time::sleep(rest.unwrap_or_default()), if rest.is_some() => {}
                () = rescheduled => continue,
            }
            let now = self.peers.membership.now();
            let is_due =
                |seat: &CouncilSeat| seat.council.poll_timeout().is_some_and(|due| due <= now);
            for id in self.councils.all(is_due) {
                self.step_council(&id, Input::Tick);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::PeerKey;

    use super::*;

    #[test]
    fn a_fact_that_is_written_faster_than_it_is_committed_is_still_confirmed() {
        let mut seat =
            CouncilSeat::new(Council::found(NodeId { key: PeerKey([1; 32]), boot: 1 }, 0));
        for version in 1..=9 {
            seat.wait_for("state".into(), version, Box::new(|| {}));
        }
        assert_eq!([1, 8, 9].map(|version| seat.take_committed(version).len()), [1, 0, 1]);
        assert!(seat.waiting.is_empty());
    }
}
