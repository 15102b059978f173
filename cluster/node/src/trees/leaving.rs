//! Takes a node that stops out of its councils, and passes its trees on. `docs/internals/succession.md` has the steps.
//!
//! Each step waits for a fact. If a node fails meanwhile, the leaving one stops at the end of its shutdown, or after
//! [`LEAVE_TIMEOUT`] if that is later, and the councils continue as after its death.
//!
//! Invariants:
//! - **LV-1** A member leaves only when its council no longer needs its vote.
//! - **LV-2** A root steps down only when the council and the hosts of the children know that it has released the tree.
//!   It leaves when its successor has adopted the children.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::id::NodeId;
use mobula_actors::{CallError, Reply, Why};
use mobula_decisions::council::Council;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::routing::roots::{RootEntry, TreeKey};
use crate::trees::Trees;
use crate::trees::councils::CouncilId;
use crate::trees::protocol::TreeMsg;
use crate::trees::root::TreeRoot;

/// How long a node that stops waits for the other members of its councils.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a root that leaves waits for the children that it is starting.
const STARTS_TIMEOUT: Duration = Duration::from_secs(5);

impl Trees {
    /// Returns when the trees that this node stores can continue without it.
    pub(crate) async fn leave_councils(&self, deadline: Option<Instant>) {
        let earliest = Instant::now() + LEAVE_TIMEOUT;
        let deadline = deadline.map_or(earliest, |deadline| deadline.max(earliest));
        let seats = self.councils.occupied();
        let left = async {
            join_all(seats.iter().map(|id| self.leave_council(id))).await;
            self.until_council(|| self.ending.lock().is_empty()).await;
        };
        tokio::select! {
            biased;
            () = self.peers.fenced() => return,
            left = timeout_at(deadline, left) => if left.is_err() {
                tracing::warn!(
                    target: "mobula::node",
                    "this node leaves before its trees have been passed on: check that the other nodes are reachable"
                );
            },
        }
        seats.iter().for_each(|id| self.report_last_copy(id));
    }

    /// Takes a member out of a council whose root is here, and answers when that is done (LV-1).
    pub(super) async fn let_withdraw(&self, id: &CouncilId, member: NodeId, done: Reply<()>) {
        if self.councils.rules(id) {
            self.change_council(id, |council, now, out| council.withdraw(now, member, out));
            self.councils.flush(id).await;
        }
        done.send(());
    }

    /// Continues a tree that its root passes to this node, and answers when the children have been adopted (LV-2).
    pub(super) async fn receive_tree(&self, id: &CouncilId, from: NodeId, adopted: Reply<()>) {
        if self.root_of_council(id) != Some(from) || !self.is_released_by(from, id) {
            return;
        }
        self.change_council(id, Council::stand_for_leaving_root);
        let is_decided = || match self.root_of_council(id) {
            Some(root) if root == self.peers.id => self.has_adopted(id),
            root => root != Some(from),
        };
        if timeout(LEAVE_TIMEOUT, self.until_council(is_decided)).await.is_ok() {
            adopted.send(());
        }
    }

    pub(super) fn is_released_by(&self, root: NodeId, id: &CouncilId) -> bool {
        self.routing.roots.has_released(root, TreeKey::of(&id.name))
    }

    async fn leave_council(&self, id: &CouncilId) {
        loop {
            let is_ending = || self.ending.lock().contains(id);
            self.until_council(|| !is_ending() && !self.is_between_roots(id)).await;
            let Some(root) = self.root_of_council(id) else { return };
            if root == self.peers.id {
                let Some(tree_root) = self.councils.tree_root(id) else { return };
                return self.pass_on(id, &tree_root).await;
            }
            let is_living = self.peers.membership.is_living(root);
            if let Some(module) = self.peers.module(root).filter(|_| is_living) {
                let left = module.call(|done| TreeMsg::Withdraw { id: id.clone(), done }).await;
                let is_answered = matches!(
                    left,
                    Ok(()) | Err(CallError::Rejected(Why::Denied(_) | Why::Incompatible(_)))
                );
                // A silent root may be about to be declared dead, and the election then needs this vote (LV-1).
                if !is_answered && !self.peers.are_all_leaving() {
                    self.peers.hears_soon(|| !self.peers.membership.is_living(root)).await;
                    continue;
                }
            }
            if !self.is_between_roots(id) && self.root_of_council(id) == Some(root) {
                return;
            }
        }
    }

    /// Whether each tree that this node stores has a root, and the roots here have councils without dead members.
    #[cfg(feature = "simulation")]
    pub(crate) fn have_made_copies(&self) -> bool {
        let councils = &self.councils;
        let is_whole = |id: &CouncilId| councils.strength(id) == (councils.replicas(id), true);
        !councils.occupied().iter().any(|id| self.is_between_roots(id))
            && councils.ruled().iter().all(is_whole)
    }

    /// Whether a tree is getting a new root, which may need the vote of this node, or may be this node.
    fn is_between_roots(&self, id: &CouncilId) -> bool {
        let Some(root) = self.root_of_council(id) else { return false };
        let is_unsettled = if root == self.peers.id {
            !self.has_adopted(id)
        } else {
            (!self.peers.membership.is_living(root) || self.is_released_by(root, id))
                && self.councils.read(id, |council| self.can_replace_root(council)) == Some(true)
        };
        is_unsettled && !self.peers.are_all_leaving()
    }

    /// LV-2.
    async fn pass_on(&self, id: &CouncilId, root: &TreeRoot) {
        self.look_for_members();
        self.change_council(id, Council::hand_over);
        let is_released = self.councils.flush(id).await && self.release(id);
        // A start that waits for room would never end, and it finds none if no member stays.
        let _no_starts = tokio::select! {
            biased;
            paused = root.starts.write() => Some(paused),
            () = self.until_starts_can_be_repeated() => None,
            () = self.until_council(|| self.successor(id, &self.peers.members()).is_none()) => None,
        };
        if is_released {
            self.until_release_is_known(id).await;
        }
        root.step_down();
        if !is_released {
            return;
        }
        let successor = match self.councils.flush(id).await {
            true => self.successor(id, &self.peers.members()),
            false => None,
        };
        let Some(module) = successor.and_then(|node| self.peers.module(node)) else { return };
        self.councils.resign(id);
        self.routing.release_children(TreeKey::of(&id.name));
        let passed = module.call(|adopted| TreeMsg::Pass { id: id.clone(), adopted });
        if let Err(error) = passed.timeout(LEAVE_TIMEOUT).await {
            tracing::debug!(target: "mobula::node", tree = id.name, %error, "a successor has not taken a tree");
        }
    }

    /// Gives the starts of a root some time, and all the time that they need if they hold forwarded messages (RE-3).
    async fn until_starts_can_be_repeated(&self) {
        sleep(STARTS_TIMEOUT).await;
        if let Some(placer) = self.placer.get().and_then(Weak::upgrade) {
            placer.mailboxes_arrived().await;
        }
    }

    /// Permits a successor to adopt the children. Returns `false` if there is none.
    fn release(&self, id: &CouncilId) -> bool {
        let tree = TreeKey::of(&id.name);
        let has_successors = self.successor(id, &self.peers.members()).is_some();
        let Some(entry) = self.routing.roots.entry(tree, self.peers.id) else { return false };
        let entry = RootEntry { has_successors, is_released: has_successors, ..entry };
        self.routing.publish_root(tree, Some(entry));
        has_successors
    }

    async fn until_release_is_known(&self, id: &CouncilId) {
        let mut concerned = self.routing.children.hosts_of(TreeKey::of(&id.name));
        concerned.extend(self.councils.read(id, Council::concerns).unwrap_or_default());
        self.peers.until(|| concerned.iter().all(|node| self.routing.roots.has_told(*node))).await;
    }

    fn has_adopted(&self, id: &CouncilId) -> bool {
        self.councils.tree_root(id).is_some_and(|root| root.has_adopted())
            && self.unconfirmed_adoptions.load(Ordering::SeqCst) == 0
    }
}
