//! Continues a tree whose council has lost its quorum, and reports the state that a tree may have lost.
//!
//! Invariants:
//! - **LO-1** While a living node stores a checkpoint of a tree, no node that reaches it founds that tree anew. The
//!   tree continues from the newest surviving checkpoints once most nodes of the cluster answer.
//! - **LO-2** The lost members may have stored newer checkpoints, so the log, the dashboard and a metric report that.

use std::collections::VecDeque;
use std::sync::Arc;

use metrics::counter;
use mobula_actors::SpawnBoxed;
use mobula_actors::id::NodeId;
use mobula_decisions::council::Council;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::routing::roots::TreeKey;
use crate::trees::Trees;
use crate::trees::councils::CouncilId;
use crate::trees::records::{has_checkpoints, has_state};
use crate::{StatusTable, StatusValue};

/// The number of losses that a node keeps for the dashboard.
const LOSSES_MAX: usize = 64;

/// The latest losses that this node has reported, the newest first: the tree, what has happened, and when.
#[derive(Default)]
pub(crate) struct Losses(Mutex<VecDeque<(String, &'static str, Instant)>>);

impl Losses {
    /// Reports a loss (LO-2). `what` continues a sentence about the tree.
    pub(super) fn report(&self, tree: &str, what: &'static str) {
        counter!("mobula_tree_losses_total").increment(1);
        self.show(tree, what);
    }

    /// Logs a problem of a tree, and keeps it for the dashboard.
    pub(super) fn show(&self, tree: &str, what: &'static str) {
        tracing::error!(target: "mobula::node", tree, "a tree {what}");
        let mut losses = self.0.lock();
        losses.push_front((tree.to_owned(), what, Instant::now()));
        losses.truncate(LOSSES_MAX);
    }

    /// Returns the losses for the dashboard, if there are any.
    pub(crate) fn table(&self) -> Option<StatusTable> {
        let mut table = StatusTable::new("State of trees", ["Tree", "Problem"]);
        for (tree, what, time) in self.0.lock().iter() {
            let problem = StatusValue::failure(format!("the tree {what}"), time.elapsed());
            table.push([tree.as_str().into(), problem]);
        }
        Some(table).filter(|table| !table.rows.is_empty())
    }
}

impl Trees {
    /// Lets the councils that have lost their quorum go on without the dead members, if most nodes of the cluster
    /// answer. A root that those members may still have is then in a minority, which will not remain.
    pub(super) fn repair_councils(self: &Arc<Self>) {
        let mut stuck = self.councils.occupied();
        stuck.retain(|id| self.needs_repair(id));
        if stuck.is_empty() || self.peers.membership.is_fenced() {
            return;
        }
        let trees = self.clone();
        self.peers.system.runtime().spawn_boxed(async move {
            if trees.peers.most_are_there().await.is_ok() {
                stuck.iter().filter(|id| trees.needs_repair(id)).for_each(|id| trees.repair(id));
            }
        });
    }

    /// Whether a council has a root, or will get one without waiting for further nodes.
    pub(super) fn goes_on(&self, council: &Council<NodeId>) -> bool {
        let lives = |node: &NodeId| self.peers.membership.is_living(*node);
        lives(&council.root().1) || self.can_replace_root(council)
    }

    /// Whether the living members can elect a root, if need be with the support of most nodes.
    pub(super) fn can_replace_root(&self, council: &Council<NodeId>) -> bool {
        council.could_elect(|node| self.peers.membership.is_living(*node))
            || (has_checkpoints(council) && self.peers.membership.majority().spare().is_some())
    }

    /// Reports a loss if this node leaves with the last copy of a tree that it could not pass on for lack of a quorum.
    pub(super) fn report_last_copy(&self, id: &CouncilId) {
        let lives = |node: &NodeId| self.peers.membership.is_living(*node);
        let is_last = |council: &Council<NodeId>| {
            has_state(council)
                && !council.could_elect(lives)
                && !council.concerns().iter().any(|node| *node != self.peers.id && lives(node))
        };
        if self.councils.read(id, is_last) == Some(true) && !self.peers.are_all_leaving() {
            let what = "has lost its state: the last node that stored it has left while most nodes were gone";
            self.losses.report(&id.name, what);
        }
    }

    /// Reports the trees for which this node, which has been declared dead, could still commit in a minority. Half of a
    /// council is enough for that, while the other half may have continued the tree.
    pub(super) fn report_roots_of_minority(&self) {
        let majority = self.peers.membership.majority();
        // A newcomer of the other side may have connected just now, and have made this side seem a majority.
        if majority.spare().is_some_and(|spare| spare > 0 || majority.dead.is_empty()) {
            return;
        }
        let could_commit =
            |council: &Council<NodeId>| has_state(council) && !council.lacks_quorum();
        for id in self.councils.ruled() {
            if self.councils.read(&id, could_commit) == Some(true) {
                let what = "may have lost its state of the last moments: its root has gone on while it was cut \
                            off from most nodes, and those have declared it dead";
                self.losses.report(&id.name, what);
            }
        }
    }

    /// A tree that has neither a root nor a checkpoint has nothing to continue, and can be founded again.
    fn needs_repair(&self, id: &CouncilId) -> bool {
        let is_stuck = |council: &Council<NodeId>| {
            council.lacks_quorum() && (council.rules() || has_checkpoints(council))
        };
        self.councils.read(id, is_stuck) == Some(true)
    }

    fn repair(&self, id: &CouncilId) {
        if !self.councils.rules(id) && self.routing.has_root(TreeKey::of(&id.name), id.started) {
            // This member has missed that the council went on without it.
            return self.councils.resign(id);
        }
        if self.councils.read(id, has_state) == Some(true) {
            let what = "may have lost its state of the last moments: too many of the nodes that stored it are \
                        gone, so it continues from the newest checkpoints that survive";
            self.losses.report(&id.name, what);
        } else {
            tracing::warn!(
                target: "mobula::node", tree = id.name,
                "most nodes that stored a tree are gone, so its root copies it to others"
            );
        }
        self.change_council(id, Council::drop_dead_members);
    }
}
