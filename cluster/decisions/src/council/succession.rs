//! The planned changes of a council, and its repair after the loss of most members.

use std::collections::BTreeSet;
use std::fmt::Debug;

use super::{Council, Output, Role};
use crate::machine::Time;

impl<N: Copy + Ord + Debug> Council<N> {
    /// Has the root take a node that is about to leave out of the council, so that its vote is no longer needed.
    /// That may be the root itself, which goes on writing until it [resigns](Self::resign).
    pub fn withdraw(&mut self, now: Time, node: N, out: &mut Vec<Output<N>>) {
        self.leaving.insert(node);
        self.reform(now, out);
    }

    /// Lets the root itself [withdraw](Self::withdraw).
    pub fn hand_over(&mut self, now: Time, out: &mut Vec<Output<N>>) {
        self.withdraw(now, self.me, out);
    }

    /// Returns the members that could be elected without this member, the first in line first.
    #[must_use]
    pub fn successors(&self) -> Vec<N> {
        if !self.charter.elect(|node| self.is_other_that_stays(node)) {
            return Vec::new();
        }
        self.charter.members().filter(|node| self.is_other_that_stays(node)).collect()
    }

    /// Ends the term of a root that has withdrawn.
    pub fn resign(&mut self) {
        self.leave();
    }

    /// Permits this member to vote, because the root has said that it leaves.
    pub fn expect_root_to_leave(&mut self) {
        if !self.rules() {
            self.gone.insert(self.root.1);
        }
    }

    /// Stands for the next term at once, because the root has named this member as its successor.
    pub fn stand_for_leaving_root(&mut self, now: Time, out: &mut Vec<Output<N>>) {
        if matches!(self.role, Role::Member) && !self.is_out() {
            self.expect_root_to_leave();
            self.start_election(now, false, out);
        }
    }

    /// Whether too many members are dead for this root to commit anything, or for this candidate to be elected. A
    /// candidate counts only once all living members have voted for it, so it has the newest charter that survives.
    #[must_use]
    pub fn lacks_quorum(&self) -> bool {
        let lives = |node: &N| !self.gone.contains(node);
        !self.charter.closed
            && match &self.role {
                Role::Root { .. } => !self.charter.hold(lives),
                Role::Candidate { rules, granted } => {
                    let mut living = self.charter.members().filter(lives);
                    !self.charter.elect(lives)
                        && (*rules || living.all(|node| granted.contains(&node)))
                }
                Role::Member => false,
            }
    }

    /// Makes the living members the council if it [lacks its quorum](Self::lacks_quorum), with this member as its root.
    ///
    /// The others can no longer agree to that, so CO-1 to CO-3 hold only if they have gone no further on their own. The
    /// driver must have evidence from outside the council, such as an answer from most nodes of the cluster.
    pub fn drop_dead_members(&mut self, now: Time, out: &mut Vec<Output<N>>) {
        if !self.lacks_quorum() {
            return;
        }
        let others = self.charter.members().filter(|node| self.is_other_that_stays(node));
        let others: BTreeSet<N> = others.collect();
        self.charter.councils = vec![[self.me].into_iter().chain(others).collect()];
        self.write_new_council(now, out);
        self.win(now, out);
    }

    pub(super) fn is_other_that_stays(&self, node: &N) -> bool {
        *node != self.me && !self.gone.contains(node) && !self.leaving.contains(node)
    }
}
