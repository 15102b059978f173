//! The spec of a tree in the form that its council stores, and its conversion back into a spec on
//! another node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::access::code::is_code_kind;
use crate::members::member::Standing;
use crate::routing::Routing;
use crate::routing::shapes::NAME_BYTES_MAX;
use crate::trees::Trees;
use crate::trees::changes::Elements;
use crate::trees::records::encoded;
use bytes::Bytes;
use mobula_actors::carrier::Carrier;
use mobula_actors::id::NodeId;
use mobula_actors::spawner::{Hosted, Order, Planted, Seed, Site};
use mobula_actors::wire::{Outgoing, stored, why_unreadable};
use mobula_actors::{Control, Engine, Settings, SpawnError, Why};
use mobula_supervision::{ChildParts, Parts, SupervisorSpec};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The period by which Python marks the default limit of a detached actor with state; see
/// `python/mobula/_actors/supervisors.py`. Nodes of the previous release could not read a field for that.
const PAUSING_PERIOD: Duration = Duration::new(60, 1);

/// The spec of a tree with its types erased.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredSpec {
    pub(crate) parts: Parts<StoredChild>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredChild {
    pub(crate) id: String,
    pub(crate) kind: String,
    /// The node that encoded the arguments. Addresses in the arguments are abbreviated where they
    /// refer to this node.
    by: NodeId,
    pub(super) args: Vec<u8>,
    pub(crate) settings: Settings,
}

impl StoredSpec {
    /// # Errors
    /// Describes the part of the spec that cannot leave this node.
    pub(crate) fn of(trees: &Arc<Trees>, spec: &SupervisorSpec) -> Result<Self, String> {
        let parts = spec.parts()?.try_map(|child| StoredChild::of(trees, child))?;
        Ok(Self { parts })
    }

    pub(crate) fn encode(&self) -> Bytes {
        encoded(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        decode_with_args(bytes, |spec: &mut Self| &mut spec.parts.children)
    }

    /// Restores the spec.
    ///
    /// # Errors
    /// Returns an error if too many kinds have been named that this node does not host.
    pub(crate) fn spec(&self, trees: &Trees) -> Result<SupervisorSpec, String> {
        Ok(self.parts.clone().try_map(|child| child.into_parts(trees))?.into())
    }

    /// Makes the spec one that this node can start, with the help of its own declaration. Returns the
    /// children that it has removed, because no node has their kinds any more.
    pub(super) fn mend(&mut self, trees: &Trees, declared: &Self) -> Vec<StoredChild> {
        let (tree, members) = (self.parts.name.clone(), trees.peers.members());

        let declared_kinds = declared.kinds();
        let is_gone = |child: &mut StoredChild| {
            !declared_kinds.contains(&child.kind)
                && !members.iter().any(|member| {
                    member.standing == Standing::Suspect
                        || (member.standing == Standing::Alive
                            && member.kinds.contains(&child.kind))
                })
        };
        let removed = Vec::from_iter(self.parts.children.extract_if(.., is_gone));
        for child in &removed {
            tracing::warn!(target: "mobula::node", tree, child = child.id, "a child is removed: no node hosts or declares its kind any more");
        }
        for child in &mut self.parts.children {
            let Some(own) = declared.child(&child.id).filter(|own| own.kind == child.kind) else {
                continue;
            };
            if let Err(why) = child.is_readable_like(trees, own) {
                tracing::error!(target: "mobula::node", tree, child = child.id, "a child takes the arguments that this node declares: {why}");
                (child.by, child.args) = (own.by, own.args.clone());
            }
        }
        removed
    }

    pub(super) fn child(&self, id: &str) -> Option<&StoredChild> {
        self.parts.children.iter().find(|child| child.id == id)
    }

    pub(super) fn by_id(&self) -> BTreeMap<&str, &StoredChild> {
        self.parts.children.iter().map(|child| (&*child.id, child)).collect()
    }

    /// Replaces the child with the same id, or else puts it before another one or at the end.
    pub(super) fn put(&mut self, child: StoredChild, before: Option<&str>) {
        let children = &mut self.parts.children;
        let place = |id| children.iter().position(|other| Some(&*other.id) == id);
        match (place(Some(&child.id)), place(before)) {
            (Some(own), _) => children[own] = child,
            (None, next) => children.insert(next.unwrap_or(children.len()), child),
        }
    }

    /// Removes a child, and returns it.
    pub(super) fn take(&mut self, id: &str) -> Option<StoredChild> {
        self.parts.children.extract_if(.., |child| child.id == id).next()
    }

    /// Returns all but the children.
    pub(super) fn rules(&self) -> Parts<()> {
        let Parts { strategy, intensity, backoff, auto_shutdown, .. } = self.parts;
        Parts { name: None, strategy, intensity, backoff, auto_shutdown, children: Vec::new() }
    }

    pub(super) fn take_rules_of(&mut self, other: &Self) {
        self.parts =
            Parts { children: std::mem::take(&mut self.parts.children), ..other.parts.clone() };
    }

    pub(crate) fn ids(&self) -> BTreeSet<String> {
        self.parts.children.iter().map(|child| child.id.clone()).collect()
    }

    /// Whether this is a tree that Mobula starts for a detached Python actor or a reservation. No program
    /// declares those.
    pub(super) fn is_internal(&self) -> bool {
        let children = &self.parts.children;
        !children.is_empty() && children.iter().all(|child| child.kind.starts_with("mobula."))
    }

    /// Whether the tree pauses when it gives up, instead of ending.
    pub(super) fn has_pauses(&self) -> bool {
        !self.is_internal() || self.parts.intensity.1 == PAUSING_PERIOD
    }

    pub(crate) fn has_code(&self) -> bool {
        self.parts.children.iter().any(|child| is_code_kind(&child.kind))
    }

    pub(crate) fn kinds(&self) -> BTreeSet<String> {
        self.parts.children.iter().map(|child| child.kind.clone()).collect()
    }
}

impl StoredChild {
    pub(crate) fn of(trees: &Trees, child: ChildParts) -> Result<Self, String> {
        let carrier: Arc<dyn Carrier> = trees.routing.clone();
        let ChildParts { id, seed, settings } = child;
        let Some(args) = seed.encode(&carrier) else {
            return Err(format!(
                "the child {id:?} can only run on its own node: add `.anywhere()` to its spec"
            ));
        };
        let mut args = args.map_err(|why| format!("the arguments of the child {id:?}: {why}"))?;
        if !args.calls.is_empty() || !args.payloads.is_empty() {
            return Err(format!("the arguments of the child {id:?} contain a reply or a payload"));
        }
        Ok(Self {
            id,
            kind: seed.kind().into(),
            by: trees.peers.id,
            args: std::mem::take(&mut args.head),
            settings,
        })
    }

    /// A kind that this node does not host can only start on other nodes.
    pub(super) fn into_parts(self, trees: &Trees) -> Result<ChildParts, String> {
        let Self { id, kind, by, args, settings } = self;
        let hosted = trees.hosting.kinds.get(kind.as_str()).cloned();
        let kind = hosted.as_ref().map_or_else(|| interned(kind), |hosted| Ok(hosted.kind))?;
        let seed =
            Sealed { kind, hosted, routing: Arc::downgrade(&trees.routing), by, args: args.into() };
        Ok(ChildParts { id, seed: Arc::new(seed), settings })
    }

    /// Warns if this child, which has a checkpoint, ignores that its arguments are not those of `before`.
    pub(super) fn report_ignored_args(&self, trees: &Trees, tree: &str, before: Option<&Self>) {
        let hosted = trees.hosting.kinds.get(self.kind.as_str());
        let Some(hosted) = hosted.filter(|hosted| hosted.is_restored_whole) else { return };
        // In the present form of their type, a renamed field or a new one with its default is no change.
        let carrier: Arc<dyn Carrier> = trees.routing.clone();
        let read = |child: &Self| {
            let seed = hosted.seed(&carrier, child.by, &child.args).ok()?;
            Some(stored::digests(&seed.encode(&carrier)?.ok()?.head).1)
        };
        if before.and_then(read) != read(self) {
            tracing::warn!(
                target: "mobula::node", tree, child = self.id,
                "the new arguments of a child have no effect, because it is restored entirely from its checkpoint: \
                 name the field to save with `#[mobula::actor(state = field)]`, or change the value with a method"
            );
        }
    }

    /// Checks that this node reads the arguments as they were written. `own` has those that it would write.
    fn is_readable_like(&self, trees: &Trees, own: &Self) -> Result<(), String> {
        let Some(hosted) = trees.hosting.kinds.get(self.kind.as_str()) else { return Ok(()) };
        if stored::names(&self.args).is_none() && !self.has_args_of(own, Elements::InOrder) {
            return Err("an earlier release has stored others, whose type is not known".into());
        }
        let carrier: Arc<dyn Carrier> = trees.routing.clone();
        hosted.seed(&carrier, self.by, &self.args).map(drop)
    }
}

/// Decodes a record that has children. A council can still hold one that release 0.4.0 has written, in which their
/// arguments stand by position, and follow once more with names.
pub(super) fn decode_with_args<T: DeserializeOwned>(
    bytes: &[u8],
    children: fn(&mut T) -> &mut [StoredChild],
) -> Result<T, String> {
    let (mut record, rest) = postcard::take_from_bytes(bytes).map_err(why_unreadable)?;
    let named: Vec<Vec<u8>> = postcard::from_bytes(rest).unwrap_or_default();
    children(&mut record).iter_mut().zip(named).for_each(|(child, args)| child.args = args);
    Ok(record)
}

/// Returns the name of a kind that this program does not have. It is never freed.
fn interned(kind: String) -> Result<&'static str, String> {
    const KINDS_MAX: usize = 4_096;
    static KINDS: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    let mut kinds = KINDS.lock();
    if let Some(known) = kinds.get(&*kind) {
        return Ok(known);
    }
    if kinds.len() >= KINDS_MAX || kind.len() > NAME_BYTES_MAX {
        return Err(format!("this node does not host {kind:?}"));
    }
    let kind = kind.leak();
    kinds.insert(kind);
    Ok(kind)
}

pub(super) fn seed(
    trees: &Trees,
    kind: &str,
    by: NodeId,
    args: Vec<u8>,
) -> Result<Arc<dyn Seed>, String> {
    let hosted = trees.hosting.kinds.get(kind).cloned();
    let hosted = hosted.ok_or_else(|| format!("this node does not host {kind:?}"))?;
    Ok(Arc::new(Sealed {
        kind: hosted.kind,
        hosted: Some(hosted),
        routing: Arc::downgrade(&trees.routing),
        by,
        args: args.into(),
    }))
}

/// The seed of a child whose arguments are stored as bytes and decoded for each run.
struct Sealed {
    kind: &'static str,
    hosted: Option<Hosted>,
    routing: Weak<Routing>,
    by: NodeId,
    args: Bytes,
}

impl Sealed {
    fn open(&self) -> Result<Arc<dyn Seed>, SpawnError> {
        let routing = self.routing.upgrade().ok_or(SpawnError::Stopping)?;
        let carrier: Arc<dyn Carrier> = routing;
        let hosted =
            self.hosted.as_ref().ok_or_else(|| format!("this node does not host {:?}", self.kind));
        hosted
            .and_then(|hosted| hosted.seed(&carrier, self.by, &self.args))
            .map_err(SpawnError::Refused)
    }
}

impl Seed for Sealed {
    fn kind(&self) -> &'static str {
        self.kind
    }

    fn plant(&self, engine: &Engine, order: Order) -> Result<Planted, SpawnError> {
        self.open()?.plant(engine, order)
    }

    fn replant(&self, control: &Arc<dyn Control>, order: Order) -> Result<Planted, SpawnError> {
        self.open()?.replant(control, order)
    }

    fn refer(
        &self,
        engine: &Engine,
        site: &Site<'_>,
    ) -> Option<Box<dyn std::any::Any + Send + Sync>> {
        self.open().ok()?.refer(engine, site)
    }

    fn encode(&self, carrier: &Arc<dyn Carrier>) -> Option<Result<Outgoing, Why>> {
        // Their reader may know fields that this node does not.
        if stored::names(&self.args).is_some() || self.hosted.is_none() {
            let mut outgoing = Outgoing::default();
            outgoing.head = self.args.to_vec();
            return Some(Ok(outgoing));
        }
        match self.open() {
            Ok(seed) => seed.encode(carrier),
            Err(why) => Some(Err(Why::Incompatible(why.to_string()))),
        }
    }
}
