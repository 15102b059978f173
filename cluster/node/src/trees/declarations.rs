//! Finds out which spec a tree should have.
//!
//! Each node that starts a tree on the cluster, or is told that it exists, *declares* a spec for it.
//!
//! Invariant **TD-1**: a root changes its tree only when all living nodes that have declared it agree. So
//! nothing changes while old and new nodes run together, and a rollback is one more deploy.
//!
//! A spec without children does not count for a tree that has some, since programs use one to ask where a
//! root is. Neither does the spec of an actor that finds the tree running, since it may have placeholders for arguments.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use mobula_actors::Payload;
use mobula_actors::demand::Demand;
use mobula_actors::id::{ActorId, NodeId};
use mobula_net::Verb;
use parking_lot::Mutex;

use crate::members::member::{Member, Standing};
use crate::routing::roots::TreeKey;
use crate::trees::Trees;
use crate::trees::changes::{Change, Elements, described};
use crate::trees::councils::CouncilId;
use crate::trees::protocol::TreeMsg;
use crate::trees::root::{FOUND_WITHIN, SPEC, TreeRoot};
use crate::trees::stored_spec::StoredSpec;

/// The declarations of this node, by the name of the tree.
#[derive(Default)]
pub(crate) struct Declarations(Mutex<BTreeMap<String, Declaration>>);

struct Declaration {
    spec: Arc<StoredSpec>,
    /// The tree for which it holds, once that is known. A later tree of the same name is another one.
    tree: Option<ActorId>,
}

/// What the nodes want of a tree.
pub(super) enum Verdict {
    Unchanged,
    Agreed(Arc<StoredSpec>, Vec<Change>),
    /// The reason why a spec that differs is not applied.
    Disputed(String),
    /// A node has not answered.
    Unknown,
}

impl Declarations {
    pub(super) fn declare(&self, name: &str, spec: StoredSpec, tree: Option<ActorId>) {
        self.0.lock().insert(name.to_owned(), Declaration { spec: Arc::new(spec), tree });
    }

    pub(super) fn of(&self, id: &CouncilId) -> Option<Arc<StoredSpec>> {
        let mut all = self.0.lock();
        let declaration = all.get_mut(&id.name)?;
        if *declaration.tree.get_or_insert(id.started) == id.started {
            return Some(declaration.spec.clone());
        }
        None
    }

    pub(super) fn withdraw(&self, id: &CouncilId) {
        let mut all = self.0.lock();
        if all.get(&id.name).is_some_and(|declaration| declaration.tree == Some(id.started)) {
            all.remove(&id.name);
        }
    }
}

impl Trees {
    /// Declares the spec of a tree that exists, and waits until its root has heard of that.
    pub(super) async fn declare_to(&self, root: NodeId, name: &str, spec: StoredSpec) {
        self.declarations.declare(name, spec, None);
        self.tell_root(root, name).await;
    }

    /// Declares the spec that a tree has, with this demand for each child. Returns `false` if that spec is not known yet.
    pub(super) async fn declare_demand(&self, root: NodeId, name: &str, demand: &Demand) -> bool {
        let Some((id, mut spec)) = self.known_spec(root, name).await else { return false };
        spec.parts.children.iter_mut().for_each(|child| child.settings.demand = demand.clone());
        self.declarations.declare(name, spec, Some(id.started));
        self.tell_root(root, name).await;
        true
    }

    /// Returns the spec that this node declares. The root of a Python actor otherwise answers with the spec that
    /// it runs, since a node outside of the council has no other way to its arguments.
    pub(super) fn own_declaration(&self, id: &CouncilId) -> Option<Arc<StoredSpec>> {
        self.declarations.of(id).or_else(|| {
            let root = self.councils.tree_root(id).filter(|_| self.councils.rules(id))?;
            let spec = root.spec.lock().clone();
            (spec.is_internal() && spec.has_code()).then_some(spec)
        })
    }

    async fn tell_root(&self, root: NodeId, name: &str) {
        let Some(service) = self.peers.module(root) else { return };
        let told = service.call(|differs| TreeMsg::Declared { name: name.to_owned(), differs });
        match told.timeout(2 * FOUND_WITHIN).await {
            Ok(None) => {}
            Ok(Some(why)) => tracing::warn!(target: "mobula::node", tree = name, "{why}"),
            // The next root asks all nodes when it starts.
            Err(error) => {
                tracing::debug!(target: "mobula::node", tree = name, %error, "no root has heard of a spec yet")
            }
        }
    }

    /// Warns once if an actor names a tree that exists with another spec than it has, and than this node declares.
    pub(super) async fn compare_to(&self, root: NodeId, name: &str, spec: &StoredSpec) {
        let Some((_, current)) = self.known_spec(root, name).await else { return };
        let changes = current.changes(spec, |_| Elements::InAnyOrder);
        let declared = self.declarations.0.lock().get(name).map(|it| it.spec.clone());
        let is_harmless = changes.is_empty()
            || spec.parts.children.is_empty()
            || declared.is_some_and(|it| it.changes(spec, |_| Elements::InAnyOrder).is_empty());
        if !is_harmless && self.misnamed.lock().insert(name.to_owned()) {
            tracing::warn!(
                target: "mobula::node", tree = name,
                "an actor names a running tree with a spec that differs, which is ignored: find a child with \
                 `cluster_tree(name).child(id)`, and declare the tree outside of actors. With that spec, {}",
                described(&changes)
            );
        }
    }

    /// Returns the spec that this node stores for a tree, or else the spec that the node of its root declares.
    async fn known_spec(&self, root: NodeId, name: &str) -> Option<(CouncilId, StoredSpec)> {
        let started = self.routing.roots.entry(TreeKey::of(name), root)?.founded.id;
        let id = CouncilId { name: name.to_owned(), started };
        let bytes = match self.councils.fact(&id, SPEC) {
            Some(stored) => stored,
            None => {
                self.peers
                    .module(root)?
                    .call(|spec| TreeMsg::Declaration { id: id.clone(), spec })
                    .await
                    .ok()??
                    .0
            }
        };
        Some((id, StoredSpec::decode(&bytes).ok()?))
    }

    /// Asks all nodes for their declarations, and compares them with the spec of a tree (TD-1).
    pub(super) async fn survey(&self, id: &CouncilId, root: &TreeRoot) -> Verdict {
        let current = root.spec.lock().clone();
        let mut members = self.peers.members();
        members.retain(|it| it.standing != Standing::Gone && !it.is_visitor());
        let answers =
            join_all(members.iter().map(|member| self.declaration_of(member, id, &current))).await;
        let (mut declared, mut is_complete) = (Vec::new(), true);
        for (member, answer) in members.iter().zip(answers) {
            match answer {
                Answer::Spec(spec) => declared.push((member.node, spec)),
                Answer::Abstains => {}
                Answer::Silent => is_complete = false,
            }
        }
        let mut declarers = root.declarers.lock();
        declarers.retain(|_, _| !is_complete);
        declarers.extend(declared.iter().map(|(node, spec)| (*node, spec.kinds())));
        drop(declarers);
        self.look_for_members();
        if !is_complete {
            return Verdict::Unknown;
        }
        let has_children = |spec: &StoredSpec| !spec.parts.children.is_empty();
        let (declared, empty): (Vec<_>, Vec<_>) = declared
            .into_iter()
            .map(|(_, spec)| spec)
            .partition(|spec| has_children(spec) || !has_children(&current));
        match judge(&current, &declared) {
            Verdict::Unchanged if !empty.is_empty() => Verdict::Disputed(
                "a spec without children does not replace one that has some: stop the tree to remove them all".into(),
            ),
            verdict => verdict,
        }
    }

    async fn declaration_of(
        &self,
        member: &Member,
        id: &CouncilId,
        current: &StoredSpec,
    ) -> Answer {
        let node = member.node;
        if node == self.peers.id {
            return self.declarations.of(id).map_or(Answer::Abstains, Answer::Spec);
        }
        let Some(link) = self.peers.open_link(node, FOUND_WITHIN).await else {
            return Answer::Silent;
        };
        if link.may(Verb::Start).is_err() || link.may(Verb::End).is_err() {
            return Answer::Abstains;
        }
        let Some(service) = self.peers.module(node) else { return Answer::Silent };
        match service
            .call(|spec| TreeMsg::Declaration { id: id.clone(), spec })
            .timeout(FOUND_WITHIN)
            .await
        {
            Ok(Some(Payload(bytes))) => match StoredSpec::decode(&bytes) {
                // The root would start that code with its own rights (CR-2).
                Ok(spec) if (spec.has_code() || current.has_code()) && !link.may_send_code() => {
                    Answer::Abstains
                }
                Ok(spec)
                    if spec.kinds().iter().any(|kind| link.may_start(kind, || [0; 5]).is_err()) =>
                {
                    Answer::Abstains
                }
                Ok(spec) => Answer::Spec(Arc::new(spec)),
                Err(_) => Answer::Silent,
            },
            Ok(None) => Answer::Abstains,
            Err(_) => Answer::Silent,
        }
    }
}

enum Answer {
    Spec(Arc<StoredSpec>),
    Abstains,
    Silent,
}

fn judge(current: &StoredSpec, declared: &[Arc<StoredSpec>]) -> Verdict {
    // An order of elements that all nodes have is not one of chance.
    let elements = |id: &str| {
        let children = Vec::from_iter(declared.iter().filter_map(|spec| spec.child(id)));
        let is_shared =
            children.windows(2).all(|pair| pair[0].has_args_of(pair[1], Elements::InOrder));
        if is_shared { Elements::InOrder } else { Elements::InAnyOrder }
    };
    let mut differing = declared.iter().map(|spec| (spec, current.changes(spec, elements)));
    let Some((next, changes)) = differing.find(|(_, changes)| !changes.is_empty()) else {
        return Verdict::Unchanged;
    };
    let agreeing = declared.iter().filter(|spec| next.changes(spec, elements).is_empty()).count();
    let all = declared.len();
    if agreeing == all {
        return Verdict::Agreed(next.clone(), changes);
    }
    Verdict::Disputed(format!(
        "{agreeing} of {all} nodes declare a spec that differs from that of the tree, which changes when all agree: {}",
        described(&changes)
    ))
}
