//! The four kinds of actors, and how they are connected.
//!
//! ```text
//!           halves                 vectors            verdicts
//!   source --------> 12 partitions ---------> scorer ----------> sink
//! ```
//!
//! Each actor knows how far it has come, and asks the actor before it for what follows. The question
//! waits in a `#[when]` method until there is something, and is answered with one batch. That is also
//! the whole recovery: an actor whose node has died starts elsewhere from its checkpoint, and asks
//! from there. So the actor before it keeps its output until that checkpoint no longer needs it.

mod packed;
mod partition;
mod scorer;
mod sink;
mod source;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use mobula::actors::Retry;
use mobula::prelude::*;

pub use self::{partition::*, scorer::*, sink::*, source::*};
use crate::input::Input;

/// No question changes what a later question gets, so each is repeated until it is answered.
pub const UNTIL_ANSWERED: Retry = Retry::retries(u32::MAX)
    .idempotent()
    .backoff(Duration::from_millis(1), Duration::from_millis(10));
/// The most halves or vectors in one answer.
const BATCH_MAX: usize = 512;

pub struct Plan {
    pub input: Arc<Input>,
    /// Events per second, or as many as possible.
    pub rate: Option<u64>,
    pub partitions: usize,
    pub partition_needs: Demand,
    pub scorer_needs: Demand,
}

pub struct Actors {
    pub source: SourceRef,
    pub partitions: Vec<PartitionRef>,
    pub scorer: ScorerRef,
    pub sink: SinkRef,
}

/// Starts the actors in `tree`. The source and the sink stay on its node, which is never killed.
pub async fn start(tree: &Tree, plan: Plan) -> Result<Actors, Fault> {
    let events = plan.input.len();
    // Each partition has one question open, which bounds this mailbox.
    let source = Source::spec((plan.input, plan.rate, plan.partitions)).mailbox_unbounded();
    let source = tree.spawn("source", source.temporary()).await?;
    // The scorer is placed first, so that the partitions prefer other nodes.
    let scorer = Scorer::spec(events).needs(plan.scorer_needs).anywhere();
    let scorer = tree.spawn("scorer", scorer).await?;
    let sink = Sink::spec((source.clone(), scorer.clone(), events)).temporary();
    let sink = tree.spawn("sink", sink).await?;
    let mut partitions = Vec::new();
    for number in 0..plan.partitions {
        let spec = Partition::spec((number, source.clone())).needs(plan.partition_needs.clone());
        partitions.push(tree.spawn(format!("p{number}"), spec.anywhere()).await?);
    }
    scorer.connect(&partitions).await?;
    Ok(Actors { source, partitions, scorer, sink })
}
