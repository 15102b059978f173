//! What a council stores about each child: its identity, its newest checkpoint, the run that wrote that checkpoint and,
//! if the child was added at run time, its spec.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_decisions::council::{Charter, Council, Input, Stamp};
use mobula_decisions::machine::SharedSort;
use mobula_supervision::PreviousChild;
use serde::{Deserialize, Serialize};

use crate::access::code::is_code_kind;
use crate::members::boot::unix_ms;
use crate::routing::roots::Founded;
use crate::trees::Trees;
use crate::trees::councils::CouncilId;
use crate::trees::orphans::Orphan;
use crate::trees::retained::{RETAINED, retained_kinds};
use crate::trees::root::SPEC;
use crate::trees::stored_spec::{StoredChild, StoredSpec, decode_with_args};

/// The prefix of the keys under which the specs of added children are stored.
const ADDED: &str = "added/";
/// The same for the identities of all children.
const IDENTITY: &str = "child/";
/// The same for their checkpoints.
const STATE: &str = "state/";
/// The same for the runs that wrote those checkpoints.
const WRITER: &str = "writer/";
/// The checkpoint of a Python actor without state. It only shows that the constructor has once succeeded.
pub(super) const NO_STATE: &[u8] = &[0, 0];
/// The key of the time at which the tree was founded.
const FOUNDED: &str = "founded";

/// A child that was added at run time.
#[derive(Serialize, Deserialize)]
struct Added {
    /// Determines the start order.
    at: Stamp,
    child: StoredChild,
}

impl Added {
    fn children(&mut self) -> &mut [StoredChild] {
        std::slice::from_mut(&mut self.child)
    }
}

/// The identity of a child, as its council stores it.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Identity {
    actor: ActorId,
    /// The node incarnation that created the actor.
    made_by: NodeId,
}

fn identity_of(child: &str) -> String {
    format!("{IDENTITY}{child}")
}

pub(super) fn state_of(child: &str) -> String {
    format!("{STATE}{child}")
}

fn writer_of(child: &str) -> String {
    format!("{WRITER}{child}")
}

fn spec_of(child: &str) -> String {
    format!("{ADDED}{child}")
}

pub(super) fn encoded(record: &impl Serialize) -> Bytes {
    // Records are plain data, which can always be encoded.
    postcard::to_vec(record).unwrap_or_default().into()
}

/// Whether a council stores a checkpoint of a child, or retains one.
pub(super) fn has_checkpoints(council: &Council<NodeId>) -> bool {
    council.facts(STATE).chain(council.facts(RETAINED)).next().is_some()
}

/// Whether a stored or retained checkpoint has anything that could be lost.
pub(super) fn has_state(council: &Council<NodeId>) -> bool {
    let is_python = has_code(council.charter());
    council.facts(STATE).chain(council.facts(RETAINED)).any(|it| !is_python || it != NO_STATE)
}

/// Whether these records name a child of a code kind, or retain the checkpoint of one.
pub(super) fn has_code(charter: &Charter<NodeId>) -> bool {
    let specs = charter.facts(SPEC).flat_map(|bytes| StoredSpec::decode(bytes));
    let added = charter.facts(ADDED).flat_map(|bytes| postcard::from_bytes::<Added>(bytes));
    let children = specs.flat_map(|spec| spec.parts.children).chain(added.map(|it| it.child));
    children.map(|child| child.kind).chain(retained_kinds(charter)).any(|kind| is_code_kind(&kind))
}

impl Trees {
    /// Records which actor a child is.
    pub(super) fn record_identity(&self, id: &CouncilId, child: &str, actor: ActorId) {
        let made_by = self.routing.successors.maker(actor).unwrap_or(self.peers.id);
        let identity = encoded(&Identity { actor, made_by });
        let key = identity_of(child);
        if self.councils.fact(id, &key).as_ref() != Some(&identity) {
            self.step_council(id, Input::Write(key, identity));
        }
    }

    /// Records that this run of a child writes its checkpoints from now on.
    pub(super) fn record_writer(&self, id: &CouncilId, child: &str, actor: ActorId, epoch: Epoch) {
        self.step_council(id, Input::Write(writer_of(child), encoded(&(actor, epoch))));
    }

    /// Whether the child is another actor by now, or a later run of the same actor has stored a checkpoint. A root
    /// replaces a run without ending it if it takes its host for dead, which may be an error (OP-3).
    pub(super) fn is_outdated(&self, id: &CouncilId, orphan: &Orphan) -> bool {
        let writer = self.councils.fact(id, &writer_of(&orphan.child));
        let writer = writer.and_then(|bytes| postcard::from_bytes::<(ActorId, Epoch)>(&bytes).ok());
        self.identity(id, &orphan.child).is_some_and(|identity| identity.actor != orphan.actor)
            || writer.is_some_and(|(actor, epoch)| actor == orphan.actor && epoch > orphan.epoch)
    }

    fn identity(&self, id: &CouncilId, child: &str) -> Option<Identity> {
        postcard::from_bytes(&self.councils.fact(id, &identity_of(child))?).ok()
    }

    /// Records that a tree is founded now.
    pub(super) fn record_founding(&self, id: &CouncilId) {
        self.step_council(id, Input::Write(FOUNDED.into(), encoded(&unix_ms())));
    }

    /// Returns when a tree was founded. A tree without that record counts as older than all others.
    pub(super) fn founded(&self, id: &CouncilId) -> Founded {
        let unix_ms = self.councils.fact(id, FOUNDED).and_then(|it| postcard::from_bytes(&it).ok());
        Founded { unix_ms: unix_ms.unwrap_or(0), id: id.started }
    }

    /// Records the spec of a child that was added at run time. The caller has checked that it fits.
    pub(super) fn record_added(&self, id: &CouncilId, child: StoredChild) {
        let Some(at) = self.councils.read(id, Council::stamp) else { return };
        let key = spec_of(&child.id);
        self.step_council(id, Input::Write(key, encoded(&Added { at, child })));
    }

    /// Removes the spec of an added child that has become part of the tree's spec.
    pub(super) fn erase_added(&self, id: &CouncilId, child: &str) {
        self.remove_facts(id, &[spec_of(child)]);
    }

    /// Removes all records of a child, except its entry in the original spec of the tree.
    pub(super) fn erase_child(&self, id: &CouncilId, child: &str) {
        self.remove_facts(id, &[spec_of, identity_of, state_of, writer_of].map(|key| key(child)));
    }

    /// Removes facts in one write, if the council has any of them.
    pub(super) fn remove_facts(&self, id: &CouncilId, keys: &[String]) {
        if keys.iter().any(|key| self.councils.fact(id, key).is_some()) {
            self.change_council(id, |council, now, out| council.remove(now, keys, out));
        }
    }

    /// Stores the spec of a tree. The children that it has `lost` keep only their checkpoints (RZ-1).
    pub(super) fn store_spec(&self, id: &CouncilId, spec: &StoredSpec, lost: &[StoredChild]) {
        for child in lost {
            self.retain(id, child);
            self.erase_child(id, &child.id);
        }
        let spec = spec.encode();
        if self.councils.fact(id, SPEC).as_ref() != Some(&spec) {
            self.have_kept(id, SPEC.into(), spec, Box::new(|| {}));
        }
    }

    /// Extends the original spec of a tree by the children that were added at run time.
    pub(super) fn restore_added(&self, id: &CouncilId, stored: &mut StoredSpec) {
        let decode = |council: &Council<NodeId>| {
            council
                .facts(ADDED)
                .flat_map(|bytes| decode_with_args(bytes, Added::children))
                .collect()
        };
        let mut added: Vec<Added> = self.councils.read(id, decode).unwrap_or_default();
        added.shared_sort_by_key(|added| added.at);
        let children = &mut stored.parts.children;
        let original = children.len();
        for Added { child, .. } in added {
            match children[..original].iter_mut().find(|other| other.id == child.id) {
                Some(replaced) => *replaced = child,
                None => children.push(child),
            }
        }
    }

    /// Returns the children that the council has recorded, and makes this node their home.
    pub(super) fn recorded_children(
        &self,
        id: &CouncilId,
        term: u64,
        stored: &StoredSpec,
        inherited: &mut Vec<ActorId>,
    ) -> Vec<PreviousChild> {
        let last = Epoch::before_term(term);
        let (mut makers, mut children) = (BTreeSet::new(), Vec::new());
        for child in &stored.parts.children {
            let Some(Identity { actor, made_by }) = self.identity(id, &child.id) else { continue };
            makers.insert(made_by);
            let id = child.id.clone();
            children.push(PreviousChild { id, actor, last, run: None, state: None });
        }
        inherited.extend(self.inherit(&id.name, makers, &children));
        children
    }

    /// Combines the recorded children with those that are still running, and adds their states.
    pub(super) fn newest(
        &self,
        id: &CouncilId,
        term: u64,
        recorded: Vec<PreviousChild>,
        running: Vec<PreviousChild>,
    ) -> Vec<PreviousChild> {
        let last = Epoch::before_term(term);
        let all = recorded.into_iter().chain(running).map(|child| (child.id.clone(), child));
        // A running child replaces its record.
        let mut newest: BTreeMap<String, PreviousChild> = all.collect();
        for child in newest.values_mut() {
            child.last = child.last.max(last);
            child.state = self.councils.fact(id, &state_of(&child.id));
        }
        newest.into_values().collect()
    }
}
