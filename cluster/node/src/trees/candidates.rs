//! Selects the nodes that store a tree: those that host the kinds of all its children, except for kinds
//! that their own declaration of the tree no longer has.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::id::NodeId;
use mobula_decisions::council::{COUNCIL_MEMBERS_MIN, Council, Input};
use mobula_decisions::machine::SharedSort;

use tokio::sync::OwnedRwLockWriteGuard;
use tokio::time::timeout;

use crate::members::member::{Member, Standing};
use crate::routing::successors::SUCCESSION_TIMEOUT;
use crate::trees::Trees;
use crate::trees::councils::CouncilId;
use crate::trees::root::{LOOK_AGAIN, TreeRoot};

/// How long a root that leaves waits for the children that it is starting.
const STARTS_TIMEOUT: Duration = Duration::from_secs(5);

impl Trees {
    /// Whether this node knows, for each of these nodes, which kinds it hosts or that it is gone.
    pub(crate) fn knows_records_of(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let known = self.peers.membership.known(|member: Member, record| {
            (member.standing == Standing::Gone || record.is_some()).then_some(member.node)
        });
        nodes.is_subset(&known.into_iter().flatten().collect())
    }

    /// Offers each root on this node the nodes that could join its council.
    pub(crate) fn look_for_members(&self) {
        let ruled = self.councils.ruled();
        if ruled.is_empty() {
            return;
        }
        let members = self.peers.members();
        for id in ruled {
            let Some(root) = self.councils.tree_root(&id) else { continue };
            // The lock is held so that `require_kind` cannot be undone by an outdated list.
            let kinds = root.kinds.lock();
            self.step_council(&id, Input::Eligible(self.other_hosts(&members, &root, &kinds)));
        }
    }

    /// Restricts the council of a tree to nodes that also host `kind`.
    ///
    /// # Errors
    /// Refuses if too few nodes would be left, since that would put the other children at risk.
    pub(super) fn require_kind(
        &self,
        id: &CouncilId,
        root: &TreeRoot,
        kind: &str,
    ) -> Result<(), String> {
        let mut kinds = root.kinds.lock();
        if kinds.contains(kind) {
            return Ok(());
        }
        let members = self.peers.members();
        let needed = self.other_hosts(&members, root, &kinds).len().min(COUNCIL_MEMBERS_MIN - 1);
        kinds.insert(kind.to_owned());
        let eligible = self.other_hosts(&members, root, &kinds);
        if eligible.len() < needed {
            kinds.remove(kind);
            return Err(format!("host its kind {kind:?} on at least {COUNCIL_MEMBERS_MIN} nodes"));
        }
        self.change_council(id, |council, now, out| council.restrict(now, eligible, out));
        Ok(())
    }

    /// Waits until other nodes can continue the trees whose roots are here without the vote of this node.
    /// The roots start no child until the result is dropped.
    pub(crate) async fn hand_over(&self) -> Vec<OwnedRwLockWriteGuard<()>> {
        let taken_over = async {
            while self.councils.is_between_roots(|node| self.peers.membership.is_living(*node)) {
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        };
        // The election may need the vote of this node, or make it the root.
        let _ = timeout(SUCCESSION_TIMEOUT, taken_over).await;
        let roots = self.councils.roots().into_iter();
        // A start that waits for room would never end, and it finds none if all nodes are leaving.
        let patience = if self.peers.are_all_leaving() { LOOK_AGAIN } else { STARTS_TIMEOUT };
        let starts = roots.map(|(root, _)| timeout(patience, root.starts.clone().write_owned()));
        let paused = join_all(starts).await.into_iter().flatten().collect();
        self.look_for_members();
        let ruled = self.councils.ruled();
        for id in &ruled {
            self.change_council(id, Council::hand_over);
        }
        join_all(ruled.iter().map(|id| self.councils.flush(id))).await;
        self.announce_hand_over(&ruled);
        paused
    }

    /// Has the peers wait for the next roots of those trees that other nodes can continue (HE-3).
    fn announce_hand_over(&self, trees: &[CouncilId]) {
        let mut living = self.peers.membership.living();
        living.retain(|node| *node != self.peers.id);
        let can_elect =
            |council: &Council<NodeId>| council.could_elect(|node| living.contains(node));
        let continued = trees.iter().filter(|id| self.councils.read(id, can_elect) == Some(true));
        let origins = BTreeSet::from_iter(continued.flat_map(|id| self.recorded_origins(id)));
        if !origins.is_empty() && !self.peers.are_all_leaving() {
            self.routing.announce_hand_over(&origins);
        }
    }

    fn other_hosts(
        &self,
        members: &[Member],
        root: &TreeRoot,
        kinds: &BTreeSet<String>,
    ) -> Vec<NodeId> {
        let (spec, declarers) = (root.spec.lock().clone(), root.declarers.lock());
        let has_dropped = |member: &Member, kind: &String| {
            declarers.get(&member.node).is_some_and(|declared| !declared.contains(kind))
                && spec.parts.children.iter().any(|child| child.kind == *kind)
        };
        let hosts = members.iter().filter(|member| {
            member.node != self.peers.id
                && member.standing == Standing::Alive
                && !member.draining
                && !member.is_visitor()
                && kinds.iter().all(|kind| member.kinds.contains(kind) || has_dropped(member, kind))
        });
        let mut hosts: Vec<NodeId> = hosts.map(|member| member.node).collect();
        hosts.shared_sort();
        hosts
    }
}
