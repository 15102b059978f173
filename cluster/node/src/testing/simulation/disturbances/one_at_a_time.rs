//! Faults that do not overlap: each begins when the cluster has recovered from the one before.

use std::time::Duration;

use tokio::time::timeout;

use super::{Disturbance, Fault, MEAN_GAP, SETTLED_AFTER, SimulatedCluster, Storm, until};
use crate::{Member, Node, Standing};

/// How long the copies must have been complete. Trees and keys look for new members more often than this.
const COPIES_SETTLED_AFTER: Duration = Duration::from_millis(1_500);
/// How long the next fault waits until no dead member counts against the majority any more.
const RETIREMENT_TIMEOUT: Duration = Duration::from_secs(30);

impl SimulatedCluster {
    /// Causes `count` faults of these kinds, one after the other, and returns when the cluster has recovered from the
    /// last. Run the load beside it, with `tokio::join!`.
    ///
    /// Each fault hits one node. The next begins when all nodes are back, keyed actors and trees have their copies again,
    /// and dead members have retired, for which it waits up to 30 s. With three nodes or more, trees and keys with
    /// [`OnPartition::Wait`](mobula_actors::OnPartition::Wait) are meant to survive that without a loss. Only a node that goes
    /// on alone, as a lone seed or after its join timeout, founds a second tree, which ends when the nodes meet.
    ///
    /// # Panics
    /// Panics as [`disturb`](Self::disturb) does, and if the copies are not restored within five minutes.
    ///
    /// # Examples
    /// ```no_run
    /// # mod mobula { pub use mobula_node::testing; }
    /// use mobula::testing::{Disturbance, Program, Simulation};
    ///
    /// Simulation::new().seeds(0..20).run(async |cluster| {
    ///     for _ in 0..3 {
    ///         cluster.add(&Program::new(|node| node)).await;
    ///     }
    ///     cluster.disturb_one_at_a_time(&[Disturbance::Replace, Disturbance::Partition], 5).await;
    /// });
    /// ```
    pub async fn disturb_one_at_a_time(&self, kinds: &[Disturbance], count: u32) {
        let mut storm = Storm::begin(self, kinds);
        storm.is_one_at_a_time = true;
        let faults = async {
            storm.wait_until_whole(COPIES_SETTLED_AFTER).await;
            for _ in 0..count {
                // The list has one fault, or none if this trial leaves it out.
                for fault in self.draw_faults(MEAN_GAP, kinds.len(), storm.slots.len()) {
                    // The cluster is at rest, so a long wait for the fault would only cost time.
                    let (kind, start) = (kinds[fault.kind], fault.start / 5);
                    storm.inflict(kind, &Fault { start, ..fault }).await;
                    storm.recover_from(kind).await;
                }
            }
        };
        storm.restart_nodes_during(faults).await;
    }
}

impl Storm<'_> {
    /// Says why the loss of one more node could lose state.
    pub(super) fn missing_copies(&self) -> Option<String> {
        let ended = self.ended.borrow();
        let is_undetected = |it: &Member| it.standing != Standing::Gone && ended.contains(&it.node);
        let lacks_copies = |node: &Node| {
            let parts = node.cluster();
            node.members().iter().any(is_undetected)
                || !parts.is_some_and(|it| it.trees.have_made_copies())
                || !parts.is_some_and(|it| it.extensions.have_made_copies())
        };
        let node = self.cluster.nodes().into_iter().find(lacks_copies)?;
        Some(format!("{} does not restore its copies", self.cluster.name_of(&node)))
    }

    async fn recover_from(&self, kind: Disturbance) {
        use Disturbance::{OneWayPartition, Partition, Pause};

        // A node that was silent can be declared dead some seconds after it is back.
        let was_silent = matches!(kind, Pause | Partition | OneWayPartition);
        self.wait_until_whole(if was_silent { SETTLED_AFTER } else { COPIES_SETTLED_AFTER }).await;
        let counts_no_dead = |node: &Node| node.majority().dead.is_empty();
        let retired = until(|| self.cluster.nodes().iter().all(counts_no_dead));
        if timeout(RETIREMENT_TIMEOUT, retired).await.is_err() {
            self.cluster.note("dead members still count against the majority");
        }
    }
}
