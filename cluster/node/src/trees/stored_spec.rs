//! The spec of a tree in the form that its council stores, and its conversion back into a spec on
//! another node.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use crate::access::code::is_code_kind;
use crate::routing::Routing;
use crate::trees::Trees;
use bytes::Bytes;
use mobula_actors::carrier::Carrier;
use mobula_actors::id::NodeId;
use mobula_actors::spawner::{Hosted, Order, Planted, Seed, Site};
use mobula_actors::wire::Outgoing;
use mobula_actors::{Control, Engine, Settings, SpawnError, Why};
use mobula_supervision::{ChildParts, Parts, SupervisorSpec};
use serde::{Deserialize, Serialize};

/// The spec of a tree with its types erased.
#[derive(Debug, Serialize, Deserialize)]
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

    /// Restores the spec on a node that hosts all its kinds.
    ///
    /// # Errors
    /// Returns an error if this node does not host one of the kinds.
    pub(crate) fn spec(&self, trees: &Arc<Trees>) -> Result<SupervisorSpec, String> {
        let child = |StoredChild { id, kind, by, args, settings }: StoredChild| {
            Ok::<_, String>(ChildParts { id, seed: seed(trees, &kind, by, args)?, settings })
        };
        Ok(self.parts.clone().try_map(child)?.into())
    }

    pub(crate) fn ids(&self) -> BTreeSet<String> {
        self.parts.children.iter().map(|child| child.id.clone()).collect()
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
}

pub(super) fn seed(
    trees: &Trees,
    kind: &str,
    by: NodeId,
    args: Vec<u8>,
) -> Result<Arc<dyn Seed>, String> {
    let hosted = trees.hosting.kinds.get(kind).cloned();
    let hosted = hosted.ok_or_else(|| format!("this node does not host {kind:?}"))?;
    Ok(Arc::new(Sealed { hosted, routing: Arc::downgrade(&trees.routing), by, args: args.into() }))
}

/// The seed of a child whose arguments are stored as bytes and decoded for each run.
struct Sealed {
    hosted: Hosted,
    routing: Weak<Routing>,
    by: NodeId,
    args: Bytes,
}

impl Sealed {
    fn open(&self) -> Result<Arc<dyn Seed>, SpawnError> {
        let routing = self.routing.upgrade().ok_or(SpawnError::Stopping)?;
        let carrier: Arc<dyn Carrier> = routing;
        self.hosted.seed(&carrier, self.by, &self.args).map_err(SpawnError::Refused)
    }
}

impl Seed for Sealed {
    fn kind(&self) -> &'static str {
        self.hosted.kind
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
        match self.open() {
            Ok(seed) => seed.encode(carrier),
            Err(why) => Some(Err(Why::Incompatible(why.to_string()))),
        }
    }
}
