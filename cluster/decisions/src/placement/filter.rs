//! Determines which nodes could satisfy a request, and the reason if none can.

use std::fmt::Debug;

use mobula_actors::demand::{Demand, DemandError};

use super::{
    candidate::{BUNDLE_KIND, Candidate, Request, Where},
    capacity::Capacity,
    dimension::{Dimension, Shortage},
    gang::Layout,
    tags::Unsuited,
};
use crate::machine::SharedSort;

/// Why a node cannot host an actor, whatever resources are free.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unfit {
    /// The node does not host this kind.
    #[error("the node does not host the kind `{0}`: add `.host::<..>()` to its builder")]
    NotHosted(String),
    /// The node does not carry a label that the demand requires.
    #[error("the node does not carry the label `{0}`, which the demand requires")]
    Unlabelled(String),
    /// The demand is invalid.
    #[error(transparent)]
    Demand(#[from] DemandError),
    /// The node carries a label that the demand forbids.
    #[error("the node carries the label `{0}`, which the demand forbids")]
    Forbidden(String),
}

/// Why a placement failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Missing<N> {
    /// The requested node is not known, or not alive.
    #[error("node {0:?} is unknown or not alive: choose another node, or `.anywhere()`")]
    UnknownNode(N),
    /// No eligible node hosts this kind.
    #[error("no eligible node hosts this kind: call `.host::<..>()` on the builder of a node")]
    NotHosted,
    /// Every node that hosts this kind has a forbidden label.
    #[error("every node that hosts this kind has a forbidden label ({}): \
             allow one or add a node without it", .0.join(", "))]
    Forbidden(Vec<String>),
    /// No node that hosts this kind has all required labels.
    #[error("no node that hosts this kind has the required labels ({}): \
             require less or add a node with them", .0.join(", "))]
    Unlabelled(Vec<String>),
    /// The demand is invalid.
    #[error(transparent)]
    Demand(DemandError),
    /// No node is large enough, even without other actors.
    #[error(
        "even empty, the best node {node:?} is too small ({shortage}): \
             ask for less or add a larger node"
    )]
    TooSmall {
        /// The node that comes closest.
        node: N,
        /// What it lacks.
        shortage: Shortage,
    },
    /// There are suitable nodes, but none had enough free resources before the deadline.
    #[error(
        "no node had enough free resources in time, the best was {node:?} ({shortage}): \
             wait longer, stop something or add a node"
    )]
    Busy {
        /// The node that came closest.
        node: N,
        /// What it lacked.
        shortage: Shortage,
    },
    /// The best node has enough free resources, but the actors on it rule it out.
    #[error("node {node:?} has enough free resources, but {why}: wait longer or add a node")]
    Unsuited {
        /// The node.
        node: N,
        /// The reason.
        why: Unsuited,
    },
    /// The strict layout of a gang needs more suitable nodes than there are.
    #[error("the actors need {needed} suitable nodes, but there are only {available}: add nodes")]
    TooFewNodes {
        /// How many.
        needed: usize,
        /// How many there are.
        available: usize,
    },
    /// There was no moment before the deadline at which all members of a gang could be placed.
    #[error("the {members} actors could not be placed together {layout} in time: wait longer")]
    Together {
        /// How many.
        members: usize,
        /// The requested layout.
        layout: Layout,
    },
    /// All suitable nodes accept no new actors at present.
    #[error(
        "all suitable nodes accept no new actors at present: wait until they do, or add a node"
    )]
    Closed,
    /// A node seemed to have enough free resources, but none granted a reservation before the
    /// deadline.
    #[error(
        "node {0:?} seemed to have enough free resources, but none granted them in time: try again"
    )]
    NotGranted(N),
}

impl<N> Missing<N> {
    /// Whether only another node could change this, and waiting cannot.
    #[must_use]
    pub fn needs_a_node(&self) -> bool {
        match self {
            Self::NotHosted
            | Self::Forbidden(_)
            | Self::Unlabelled(_)
            | Self::TooSmall { .. }
            | Self::TooFewNodes { .. } => true,
            Self::UnknownNode(_)
            | Self::Demand(_)
            | Self::Busy { .. }
            | Self::Unsuited { .. }
            | Self::Together { .. }
            | Self::Closed
            | Self::NotGranted(_) => false,
        }
    }
}

/// The node that comes closest to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer<N> {
    /// The node.
    pub node: N,
    /// Its total resources.
    pub total: Capacity,
    /// Its free resources, as far as known.
    pub free: Capacity,
}

/// A failed placement. Nothing was started, and remaining reservations expire.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot place `{kind}` ({}): {missing}", described(.demand))]
pub struct NoCapacity<N: Debug> {
    /// The kind of the actor.
    pub kind: String,
    /// What it needs.
    pub demand: Demand,
    /// The reason.
    pub missing: Missing<N>,
    /// The node that comes closest, if any hosts this kind.
    pub best_offer: Option<Offer<N>>,
}

/// Checks whether a node that hosts the kinds `hosted` and has these `labels` can host an actor of
/// `kind` at all.
///
/// A node checks this before it grants a reservation; [`filter`] checks it for all known nodes.
pub fn check(
    kind: &str,
    demand: &Demand,
    hosted: &[String],
    labels: &[String],
) -> Result<(), Unfit> {
    if !hosts(hosted, kind) {
        return Err(Unfit::NotHosted(kind.to_owned()));
    }
    demand.check()?;
    labelled(demand, labels)
}

fn hosts(hosted: &[String], kind: &str) -> bool {
    hosted.iter().any(|hosted| hosted == kind || kind == BUNDLE_KIND)
}

/// Whether a node with these labels suits `demand`.
fn labelled(demand: &Demand, labels: &[String]) -> Result<(), Unfit> {
    if let Some(label) = demand.required_labels.iter().find(|label| !labels.contains(label)) {
        return Err(Unfit::Unlabelled(label.clone()));
    }
    match demand.forbidden_labels.iter().find(|label| labels.contains(label)) {
        Some(label) => Err(Unfit::Forbidden(label.clone())),
        None => Ok(()),
    }
}

/// The nodes of `view` that could satisfy `request` if they were empty, by place, kind, labels and
/// total resources.
///
/// Nodes that are closed or busy, or whose record is old, are included, because that can change. An
/// error is final as long as the nodes stay the same.
pub fn filter<'v, 'a, N: Copy + Ord + Debug>(
    request: &Request<N>,
    view: &'v [Candidate<'a, N>],
) -> Result<Vec<&'v Candidate<'a, N>>, Box<NoCapacity<N>>> {
    if let Err(error) = request.demand.check() {
        return Err(Box::new(request.no_capacity(Missing::Demand(error), None)));
    }
    let named: Vec<_> = view.iter().filter(|c| request.place.allows(c.node)).collect();
    if let (Where::On(node), true) = (request.place, named.is_empty()) {
        return Err(Box::new(request.no_capacity(Missing::UnknownNode(node), None)));
    }
    let allowed = allowed(request, named)?;
    let demand = &request.demand;
    let holds: Vec<_> = allowed.iter().copied().filter(|c| c.total.fits(demand)).collect();
    if !holds.is_empty() {
        return Ok(holds);
    }
    let short = |c: &'v Candidate<'a, N>| Some((c, c.total.missing(demand)?));
    let closest = allowed.into_iter().filter_map(short);
    let closest = closest.max_by(|a, b| a.1.coverage().total_cmp(&b.1.coverage()));
    let Some((closest, shortage)) = closest else { return Ok(holds) };
    let missing = Missing::TooSmall { node: closest.node, shortage };
    Err(Box::new(request.no_capacity(missing, Some(Offer::of(closest)))))
}

/// Those of `named` that host the kind and carry the right labels.
fn allowed<'v, 'a, N: Copy + Ord + Debug>(
    request: &Request<N>,
    mut named: Vec<&'v Candidate<'a, N>>,
) -> Result<Vec<&'v Candidate<'a, N>>, Box<NoCapacity<N>>> {
    let (mut forbidden, mut lacking, mut hosting) = (Vec::new(), Vec::new(), None);
    named.retain(|c| match request.suits(c) {
        Ok(()) => true,
        Err(Unfit::Forbidden(label)) => {
            forbidden.push(label);
            hosting = Some(Offer::of(c));
            false
        }
        Err(Unfit::Unlabelled(label)) => {
            lacking.push(label);
            hosting = Some(Offer::of(c));
            false
        }
        Err(_) => false,
    });
    if !named.is_empty() {
        return Ok(named);
    }
    for labels in [&mut forbidden, &mut lacking] {
        labels.shared_sort();
        labels.dedup();
    }
    let missing = match (lacking.is_empty(), forbidden.is_empty()) {
        (false, _) => Missing::Unlabelled(lacking),
        (true, false) => Missing::Forbidden(forbidden),
        (true, true) => Missing::NotHosted,
    };
    Err(Box::new(request.no_capacity(missing, hosting)))
}

impl<N: Copy> Offer<N> {
    pub(super) fn of(candidate: &Candidate<'_, N>) -> Self {
        Self { node: candidate.node, total: candidate.total.clone(), free: candidate.free.clone() }
    }
}

impl<N: Copy + Ord + Debug> Where<N> {
    fn allows(&self, node: N) -> bool {
        match self {
            Self::Anywhere => true,
            Self::On(named) => *named == node,
        }
    }
}

impl<N: Copy + Ord + Debug> Request<N> {
    /// Whether `candidate` could hold it if it were empty.
    pub(super) fn allows(&self, candidate: &Candidate<'_, N>) -> bool {
        self.place.allows(candidate.node)
            && self.suits(candidate).is_ok()
            && candidate.total.fits(&self.demand)
    }

    /// Whether `candidate` hosts the kind and carries the right labels.
    fn suits(&self, candidate: &Candidate<'_, N>) -> Result<(), Unfit> {
        match hosts(candidate.kinds, &self.kind) {
            true => labelled(&self.demand, candidate.labels),
            false => Err(Unfit::NotHosted(self.kind.clone())),
        }
    }

    /// The refusal of this request.
    pub(super) fn no_capacity(
        &self,
        missing: Missing<N>,
        best_offer: Option<Offer<N>>,
    ) -> NoCapacity<N> {
        NoCapacity { kind: self.kind.clone(), demand: self.demand.clone(), missing, best_offer }
    }
}

/// The demand in words: only what it asks for.
pub(super) fn described(demand: &Demand) -> String {
    let is_asked = |dimension: &Dimension| match dimension {
        // A share of a GPU comes with one nominal byte of its memory.
        Dimension::Vram => demand.vram_bytes > 1,
        dimension => dimension.needed(demand) > 0,
    };
    let scalars = [Dimension::Cpu, Dimension::Memory, Dimension::Gpu, Dimension::Vram];
    let scalars = scalars.into_iter().filter(is_asked).map(|it| it.in_words(it.needed(demand)));
    let counters =
        demand.resources().map(|(name, amount)| format!("{amount} of the counter {name:?}"));
    let asked = Vec::from_iter(scalars.chain(counters));
    if asked.is_empty() { "no resources".into() } else { asked.join(", ") }
}
