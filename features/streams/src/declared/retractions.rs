//! Follows through a definition which stages can retract their results (DQ-2).

use std::collections::BTreeMap;

use mobula_actors::Wire;

use crate::format::{Computed, Way};
use crate::graph::Graph;
use crate::steps::plain::each;

#[derive(Default)]
pub(crate) struct Retractions {
    /// The declared stages whose retractions would reach the end of the definition so far.
    pub(crate) under_way: Vec<usize>,
    /// The stages that send each result once, with the first thing after them that cannot take one back.
    obstacles: BTreeMap<usize, String>,
    /// For each stage, the digest that release 0.5.0 has of the functions after it, if their language has one.
    pub(crate) versions: BTreeMap<usize, String>,
    /// For each stage, the way of its results to each destination.
    pub(crate) ways: BTreeMap<usize, BTreeMap<String, Way>>,
    pub(crate) trail: Trail,
}

/// What lies between the last stage and the end of the definition so far.
#[derive(Clone, Default)]
pub(crate) struct Trail {
    /// A digest of the functions, if their language has one.
    pub(crate) digest: Option<String>,
    /// The number of sinks and branches, which pass events on as they are.
    pub(crate) passive_steps: usize,
    pub(crate) has_changes: bool,
}

impl Computed {
    /// Whether a retraction could now go another way than its result has (DQ-4). It cannot if destinations have
    /// only been removed, or only been added and ignore the retraction of a result that they never got.
    pub(crate) fn is_rerouted_in(&self, present: &Self) -> bool {
        let (Some(old), Some(new)) = (&self.ways, &present.ways) else {
            return self.route != present.route;
        };
        let are_all_kept = old.iter().all(|(name, way)| new.get(name) == Some(way));
        let mut added = new.iter().filter(|(name, way)| old.get(*name) != Some(way));
        added.any(|(_, way)| !are_all_kept || way.has_changes)
    }
}

impl Retractions {
    /// Notes that a step, a stage or a sink cannot take a result back.
    pub(crate) fn end_at(&mut self, obstacle: &str) {
        for stage in self.under_way.drain(..) {
            self.obstacles.entry(stage).or_insert_with(|| obstacle.to_owned());
        }
    }

    pub(crate) fn obstacle_after(&self, stage: usize) -> Option<&str> {
        self.obstacles.get(&stage).map(String::as_str)
    }
}

/// Adds a step that makes ordinary events of results and retractions. `change` is told if it has a retraction.
pub(crate) fn add_changes<T: Wire, U: Wire>(
    graph: &mut Graph,
    change: fn(T, bool) -> Result<U, String>,
) {
    if graph.stages.last().is_none_or(|stage| stage.declaration().is_none()) {
        graph
            .mistakes
            .push("`changes` has no effect, unless it follows `aggregate`, `top` or `join`".into());
    }
    graph.retractions.under_way.clear();
    graph.retractions.trail.has_changes = true;
    graph.add_step(each("`changes`", move |stamp, event, _| {
        let is_retraction = stamp.is_retraction();
        stamp.detach(stamp.own_time());
        change(event, is_retraction).map(Some)
    }));
}
