//! Packs the waiting demand onto the nodes that exist, and onto new ones of the groups that suit it.
//!
//! - **PK-1** Demand goes to the smallest group that can hold it, and to the next when that is full.
//! - **PK-2** A group with GPUs grows for demand without any only if nothing else could hold it.

use mobula_decisions::placement::PendingDemand;

use super::snapshot::{Offer, Snapshot};

/// Nodes of one size, between two bounds.
#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    /// Empty for the only group of a provider that names none.
    pub(super) name: String,
    pub(super) nodes_min: usize,
    pub(super) nodes_max: usize,
    /// What a node that is added will offer.
    pub(super) new_node: Offer,
}

/// The outcome of packing.
#[derive(Default)]
pub(super) struct Packing<'a> {
    /// For each group the number of new nodes, with the first demand that needs one.
    pub(super) lacking: Vec<(usize, Option<&'a PendingDemand>)>,
    /// A demand whose groups are all at their maximum.
    pub(super) beyond_maximum: Option<&'a PendingDemand>,
    /// A demand for which no group grows.
    pub(super) unfit: Option<&'a PendingDemand>,
}

/// Packs the largest demand first. `bins` is the free room, and `allowed` the most new nodes of each group.
pub(super) fn pack<'a>(
    snapshot: &'a Snapshot,
    groups: &[Group],
    mut bins: Vec<Offer>,
    allowed: &[usize],
) -> Packing<'a> {
    let mut packing = Packing { lacking: vec![(0, None); groups.len()], ..Packing::default() };
    let mut pending: Vec<_> = snapshot.pending().collect();
    pending.sort_by(|a, b| b.demand.cmp(&a.demand));
    for demand in pending {
        let suitable = suitable(snapshot, groups, demand);
        if suitable.is_empty() {
            packing.unfit.get_or_insert(demand);
            continue;
        }
        let mut unplaced =
            bins.iter_mut().fold(snapshot.wanted(demand), |left, bin| bin.fill(demand, left));
        for index in suitable {
            let (nodes, cause) = &mut packing.lacking[index];
            while unplaced > 0 && *nodes < allowed[index] {
                let mut bin = groups[index].new_node.clone();
                unplaced = bin.fill(demand, unplaced);
                bins.push(bin);
                *nodes += 1;
                cause.get_or_insert(demand);
            }
        }
        if unplaced > 0 {
            packing.beyond_maximum.get_or_insert(demand);
        }
    }
    packing
}

/// Returns the positions of the groups that may grow for a demand, in the order of PK-1.
pub(super) fn suitable(
    snapshot: &Snapshot,
    groups: &[Group],
    demand: &PendingDemand,
) -> Vec<usize> {
    let size = |index: &usize| {
        let capacity = &groups[*index].new_node.capacity;
        (capacity.devices.len(), capacity.cpu_milli, capacity.memory_bytes)
    };
    let mut fitting: Vec<_> =
        (0..groups.len()).filter(|it| groups[*it].new_node.fits(demand)).collect();
    fitting.sort_by_key(size);
    let needs_no_gpus = fitting.first().is_some_and(|index| size(index).0 == 0)
        || snapshot.active().any(|load| load.total.devices.is_empty() && load.could_hold(demand));
    // PK-2. A provider without groups has no other nodes to add.
    fitting.retain(|index| !needs_no_gpus || size(index).0 == 0 || groups[*index].name.is_empty());
    fitting
}
