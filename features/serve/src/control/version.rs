//! The spec of a replica, and the form in which standbys store it.

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::demand::{Demand, Mark, Place, PlaceStrategy};
use mobula_actors::id::NodeId;
use mobula_actors::spawner::{IntoSeed, Seed};
use mobula_actors::{Actor, Restart, Settings, Spec};
use mobula_node::limits::PREEMPTION_TIMEOUT;
use mobula_node::{Member, Node, WeakNode, extension};
use serde::{Deserialize, Serialize};

use crate::error::ServiceError;
use crate::limits::STORED_ARGS_BYTES_MAX;

/// How long a replica with a priority waits for room, so that busy actors can make it.
const WAIT_FOR_VICTIMS: Duration = PREEMPTION_TIMEOUT.saturating_add(Duration::from_secs(5));
/// How long a replica that need not move waits for room on an emptier node.
const WAIT_FOR_ROOM: Duration = Duration::from_millis(200);
/// The id of a spec that only stands for what each node [has declared](super::declarers).
const DECLARED_ID: u64 = u64::MAX;

/// The spec of a replica, with the type of its actor erased. Only clones are equal.
#[derive(Clone)]
pub(crate) enum Version {
    Given(Arc<(Arc<dyn Seed>, Settings)>),
    Stored(Arc<StoredSpec>),
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StoredSpec {
    pub(crate) id: u64,
    pub(crate) kind: String,
    /// References in the arguments are relative to this node.
    encoded_by: NodeId,
    args: Vec<u8>,
    settings: Settings,
}

/// The spec for one start.
pub(crate) struct ReplicaSpec<M>(Arc<dyn Seed>, Settings, PhantomData<fn(M)>);

impl Version {
    pub(crate) fn of<A: Actor<Args: Clone>>(spec: Spec<A>) -> Self {
        // A failed replica is replaced rather than restarted, so that its waiting requests are
        // rejected and go to others instead of waiting for a model to load.
        Self::Given(Arc::new(spec.restart(Restart::Temporary).into_seed()))
    }

    /// Returns a version whose replicas run what their own node has declared.
    #[cfg(feature = "cli")]
    pub(crate) fn into_declared(self, node: &Node) -> Result<Self, ServiceError> {
        Ok(StoredSpec { id: DECLARED_ID, ..self.store(node)? }.version())
    }

    pub(crate) fn is_declared(&self) -> bool {
        matches!(self, Self::Stored(spec) if spec.is_declared())
    }

    /// Whether a replica reserves as much as one of `other`, on the same nodes.
    pub(crate) fn has_size_of(&self, other: &Self) -> bool {
        let size = |version: &Self| {
            let demand = &version.settings().demand;
            let resources = Vec::from_iter(demand.resources().map(|(it, n)| (it.to_owned(), n)));
            let amounts = (demand.cpu_milli, demand.gpu_milli, demand.memory_bytes);
            (amounts, resources, BTreeSet::from_iter(demand.required_labels.clone()))
        };
        size(self) == size(other)
    }

    pub(crate) fn settings(&self) -> &Settings {
        match self {
            Self::Given(spec) => &spec.1,
            Self::Stored(spec) => &spec.settings,
        }
    }

    pub(crate) fn kind(&self) -> &str {
        match self {
            Self::Given(spec) => spec.0.kind(),
            Self::Stored(spec) => &spec.kind,
        }
    }

    /// Whether nothing in the spec prefers one node to another.
    pub(crate) fn may_spread(&self) -> bool {
        let Settings { place, strategy, near, away, demand, .. } = self.settings();
        (*place, *strategy, near, away) == (Place::Anywhere, PlaceStrategy::Spread, &None, &None)
            && [&demand.preferred_labels, &demand.beside].iter().all(|names| names.is_empty())
            && demand.reservation().is_none()
    }

    /// Whether a member seems able to start a further replica. Only it knows its devices and resources.
    pub(crate) fn fits(&self, member: &Member) -> bool {
        let (demand, has_label) = (&self.settings().demand, |label| member.labels.contains(label));
        member.kinds.iter().any(|hosted| hosted == self.kind())
            && demand.required_labels.iter().all(has_label)
            && !demand.forbidden_labels.iter().any(has_label)
            && member.cpu_milli.1 >= demand.cpu_milli.into()
            && member.memory_bytes.1 >= demand.memory_bytes
    }

    /// Returns the demand with which a replica is placed.
    pub(crate) fn demand(&self) -> Demand {
        let Settings { place, demand, .. } = self.settings();
        // The controller replaces a replica that a higher priority pre-empts.
        let is_replaceable = *place == Place::Anywhere && demand.needs_resources();
        if is_replaceable { demand.clone().marked(Mark::Interruptible) } else { demand.clone() }
    }

    pub(crate) fn spec<M>(&self, node: &Node) -> Result<ReplicaSpec<M>, String> {
        let mut settings = self.settings().clone();
        settings.demand = self.demand();
        if settings.demand.priority_level() > 0 {
            settings.placed_within.get_or_insert(WAIT_FOR_VICTIMS);
        }
        Ok(ReplicaSpec(self.seed(node)?, settings, PhantomData))
    }

    /// Encodes the spec, and checks that this node can decode it again.
    pub(crate) fn store(&self, node: &Node) -> Result<StoredSpec, ServiceError> {
        self.encode(node).and_then(|spec| spec.seed(node).map(|_| spec)).map_err(|reason| {
            ServiceError::Setting(format!("no other node could take the service over: {reason}"))
        })
    }

    fn seed(&self, node: &Node) -> Result<Arc<dyn Seed>, String> {
        match self {
            Self::Given(spec) => Ok(spec.0.clone()),
            Self::Stored(spec) => spec.seed(node),
        }
    }

    fn encode(&self, node: &Node) -> Result<StoredSpec, String> {
        let carrier = extension::carrier(node).ok_or("this node is not part of a cluster")?;
        let seed = self.seed(node)?;
        let args = seed.encode(&carrier).ok_or("add `.anywhere()` to the spec")?;
        let args = args.map_err(|why| why.to_string())?;
        if !args.payloads.is_empty() || args.head.len() > STORED_ARGS_BYTES_MAX {
            return Err(format!(
                "the arguments contain a payload or exceed {STORED_ARGS_BYTES_MAX} bytes; load \
                 large data in `start`"
            ));
        }
        Ok(StoredSpec {
            id: if self.is_declared() { DECLARED_ID } else { fastrand::u64(..) },
            kind: seed.kind().to_owned(),
            encoded_by: carrier.node(),
            args: args.head,
            settings: self.settings().clone(),
        })
    }
}

impl<M> ReplicaSpec<M> {
    /// Starts the replica only if there is room now: on this node, or else wherever the spec allows.
    pub(crate) fn without_waiting(mut self, node: Option<NodeId>) -> Self {
        self.1.place = node.map_or(self.1.place, Place::On);
        self.1.placed_within = Some(WAIT_FOR_ROOM);
        self
    }
}

impl StoredSpec {
    pub(crate) fn is_declared(&self) -> bool {
        self.id == DECLARED_ID
    }

    pub(crate) fn version(&self) -> Version {
        Version::Stored(Arc::new(self.clone()))
    }

    /// Whether the sender of a report or of its answer may start such replicas here (SB-1). A message has
    /// no sender if it has not left its node.
    pub(crate) fn may_be_started_by(&self, sender: Option<NodeId>, here: &WeakNode) -> bool {
        let is_granted = |peer| here.upgrade().is_some_and(|it| it.grants_start(peer, &self.kind));
        sender.is_none_or(is_granted)
    }

    fn seed(&self, node: &Node) -> Result<Arc<dyn Seed>, String> {
        match extension::hosted(node, &self.kind).zip(extension::carrier(node)) {
            Some((hosted, carrier)) => hosted.seed(&carrier, self.encoded_by, &self.args),
            None => Err(format!("each node that starts it must `host` the kind {:?}", self.kind)),
        }
    }
}

impl PartialEq for StoredSpec {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl PartialEq for Version {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Given(one), Self::Given(other)) => Arc::ptr_eq(one, other),
            (Self::Stored(one), Self::Stored(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }
}

impl<M: Send + 'static> IntoSeed for ReplicaSpec<M> {
    type Msg = M;

    fn into_seed(self) -> (Arc<dyn Seed>, Settings) {
        (self.0, self.1)
    }
}
