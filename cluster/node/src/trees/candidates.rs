//! Selects the nodes that store a tree: the nodes that may start the kinds of all its children, and host them, except
//! for kinds that their own declaration of the tree no longer has.

use std::collections::BTreeSet;

use mobula_actors::id::NodeId;
use mobula_decisions::council::{COUNCIL_MEMBERS_MIN, Council, Input};
use mobula_decisions::machine::SharedSort;
use mobula_net::Verb;

use crate::members::member::{Member, Standing};
use crate::routing::roots::{RootEntry, TreeKey};
use crate::trees::Trees;
use crate::trees::councils::CouncilId;
use crate::trees::root::TreeRoot;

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
            if let Some(entry) = self.own_entry(&id).filter(|entry| !entry.is_released) {
                self.publish_root(&id, entry.origins, &members);
            }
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

    /// Returns the member of a council that is first in line to continue its tree without this node.
    pub(super) fn successor(&self, id: &CouncilId, members: &[Member]) -> Option<NodeId> {
        let successors = self.councils.read(id, Council::successors)?;
        let members =
            successors.iter().filter_map(|node| members.iter().find(|it| it.node == *node));
        let staying = members.filter(|member| member.stays());
        staying.min_by_key(|member| !member.is_available()).map(|member| member.node)
    }

    /// Enters this node into the table of roots. `origins` are the origins of the children that it continues.
    pub(super) fn publish_root(&self, id: &CouncilId, origins: BTreeSet<u64>, members: &[Member]) {
        let Some((term, _)) = self.councils.read(id, Council::root) else { return };
        let has_successors = self.successor(id, members).is_some();
        let entry = RootEntry {
            founded: self.founded(id),
            term,
            origins,
            has_successors,
            is_released: false,
        };
        self.routing.publish_root(TreeKey::of(&id.name), Some(entry));
    }

    /// Removes this node from the table of roots, unless its entry belongs to a later tree of the same name.
    pub(super) fn unpublish_root(&self, id: &CouncilId) {
        if self.own_entry(id).is_some() {
            self.routing.publish_root(TreeKey::of(&id.name), None);
        }
    }

    fn own_entry(&self, id: &CouncilId) -> Option<RootEntry> {
        let entry = self.routing.roots.entry(TreeKey::of(&id.name), self.peers.id);
        entry.filter(|entry| entry.founded.id == id.started)
    }

    /// Whether a member has the rights to vote and to start these kinds, as far as a connection can tell.
    fn may_be_root(&self, node: NodeId, kinds: &BTreeSet<String>) -> bool {
        self.peers.link_with_rights(node).is_none_or(|link| {
            link.may(Verb::Start).is_ok()
                && kinds.iter().all(|kind| link.may_start(kind, || [0; 5]).is_ok())
        })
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
                && member.is_available()
                && self.may_be_root(member.node, kinds)
                && kinds.iter().all(|kind| member.kinds.contains(kind) || has_dropped(member, kind))
        });
        let mut hosts: Vec<NodeId> = hosts.map(|member| member.node).collect();
        hosts.shared_sort();
        hosts
    }
}
