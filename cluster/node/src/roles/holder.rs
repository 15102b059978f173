//! What the holder of a role does: it serves, keeps its standbys up to date, and passes the role on.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use mobula_actors::SpawnBoxed;
use mobula_actors::id::NodeId;
use tokio::time::sleep;

use super::Duty;
use super::protocol::{RETRY_PAUSE, Refusal, RoleRequest};
use super::role::{Role, RoleCopy, RoleState};
use super::tenure::{Candidates, Tenure, Version};

/// How long the holder waits before it sends a record again that a standby has refused.
const REFUSAL_PAUSE: Duration = RETRY_PAUSE.saturating_mul(20);

impl<D: Duty> Role<D> {
    /// RL-4. A holder that is about to pass the role on leaves the work to the next holder.
    pub(super) async fn serve_while_unlocked(&self) {
        let mut state = self.0.state.subscribe();
        let may_serve = || {
            let available = self.candidates(&self.members()).available;
            let stays = available.is_empty() || available.contains(&self.0.peers.id);
            stays && self.0.state.borrow().locks == 0
        };
        while self.wait_until(may_serve).await.is_ok() {
            let _turn = self.0.turn.lock().await;
            let serve = async {
                D::serve(self.0.node.clone(), self.clone()).await;
                pending().await
            };
            tokio::select! {
                biased;
                _ = state.wait_for(|state| state.locks > 0) => {}
                () = serve => {}
            }
        }
    }

    /// Follows the members and the record. Each other node gets one message at a time.
    pub(super) async fn keep_standbys(&self) {
        let (mut state, mut members) = (self.0.state.subscribe(), self.0.members.clone());
        let (mut sends, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            for node in self.plan().into_iter().filter(|node| busy.insert(*node)) {
                sends.push(async move {
                    self.bring_up_to_date(node).await;
                    node
                });
            }
            tokio::select! {
                biased;
                Some(node) = sends.next() => drop(busy.remove(&node)),
                Ok(()) = members.changed() => {}
                _ = state.changed() => {}
            }
        }
    }

    /// Tells the next holder about its term. If that node is gone first, this node takes over again as its standby.
    pub(super) async fn pass_on(&self, tenure: &Tenure) {
        // This needs no right beyond the rights with which the heir has accepted the record.
        let _ =
            self.ask(tenure.version.holder, |reply| RoleRequest::Pass(tenure.clone(), reply)).await;
    }

    /// Decides what follows from the present state, and returns the nodes that need a message.
    fn plan(&self) -> Vec<NodeId> {
        let (members, me) = (self.members(), self.0.peers.id);
        let candidates = self.candidates(&members);
        self.0.state.send_if_modified(|state| {
            if state.held_by(me).is_none() {
                return false;
            }
            let has_changed = state.arrange(&candidates, D::STANDBYS);
            if state.has_ended() {
                state.drop_copy();
            } else if let Some(heir) = state.heir(&candidates) {
                state.holding.applicants.drain(..).for_each(|(_, reply)| reply.send(Ok(())));
                state.begin_term(heir);
            } else {
                return has_changed;
            }
            true
        });
        self.0.state.borrow().outdated_nodes(me)
    }

    /// Sends the record to a standby, or tells a retired one to drop it.
    async fn bring_up_to_date(&self, node: NodeId) {
        let Some(copy) = self.0.state.borrow().copy.clone() else { return };
        let version = copy.tenure.version;
        if version.holder != self.0.peers.id {
            return;
        }
        if !copy.tenure.standbys.contains(&node) {
            self.retire(node, version).await;
            return self.update(|state| state.forget_retired(node));
        }
        let answer = self.ask(node, |reply| RoleRequest::Store(copy.clone(), reply)).await;
        let stored = match answer {
            Ok(Some(Ok(()))) => Ok(()),
            Ok(Some(Err(Refusal::Outdated))) => return self.step_down(version),
            Ok(Some(Err(Refusal::Failed(why)))) | Err(why) => Err(why),
            // The node is going, and the watch of the members is about to say so.
            Ok(None) => return sleep(RETRY_PAUSE).await,
        };
        let is_refused = stored.is_err();
        self.note_answer(node, version, stored);
        if is_refused {
            sleep(REFUSAL_PAUSE).await;
        }
    }

    fn note_answer(&self, node: NodeId, version: Version, stored: Result<(), String>) {
        let members = self.members();
        let candidates = self.candidates(&members);
        self.update(|state| {
            if !state.version().is_some_and(|own| own.is_same_term(version)) {
                return;
            }
            let holding = &mut state.holding;
            let earlier = holding.answers.insert(node, (version, stored.clone()));
            let Err(why) = stored else { return };
            for (_, reply) in holding.applicants.extract_if(.., |(applicant, _)| *applicant == node) {
                reply.send(Err(why.clone()));
            }
            if earlier.is_none_or(|(_, earlier)| earlier.is_ok()) {
                let (duty, role) = (D::PROTOCOL, self.name());
                tracing::warn!(target: "mobula::node", duty, role, %node, why, "a node keeps no copy of a record; another one is chosen if there is any");
            }
            // A writer must wait for the replacement.
            state.arrange(&candidates, D::STANDBYS);
        });
    }

    fn step_down(&self, version: Version) {
        self.update(|state| {
            if state.version().is_some_and(|own| own.is_same_term(version)) {
                self.give_way(state);
            }
        });
    }

    /// Drops the copy for that of another holder. If this node has held the role, it also retires its standbys,
    /// which the other holder may not know.
    pub(super) fn give_way(&self, state: &mut RoleState<D::Record>) {
        if let Some(RoleCopy { tenure, .. }) = state.held_by(self.0.peers.id) {
            let (runtime, version) = (self.0.peers.system.runtime(), tenure.version);
            for &node in tenure.standbys.iter().chain(&tenure.retired) {
                let role = self.clone();
                runtime.spawn_boxed(async move { role.retire(node, version).await });
            }
        }
        state.drop_copy();
    }

    async fn retire(&self, node: NodeId, version: Version) {
        // A node that refuses this would refuse the survey of a successor too.
        let _ = self.ask(node, |reply| RoleRequest::Retire(version, reply)).await;
    }
}

impl<R> RoleState<R> {
    /// Chooses the standbys, to which all applicants belong. Returns whether anything has changed.
    pub(super) fn arrange(&mut self, candidates: &Candidates<'_>, count: usize) -> bool {
        let (Some(copy), holding) = (&mut self.copy, &mut self.holding) else { return false };
        holding.applicants.retain(|(node, _)| candidates.is_reachable(*node) && !holding.is_ending);
        let count = if holding.is_ending { 0 } else { count };
        let mut standbys =
            candidates.choose_standbys(&copy.tenure, count, |node| holding.has_refused(node));
        for (applicant, _) in &holding.applicants {
            if !standbys.contains(applicant) {
                standbys.push(*applicant);
            }
        }
        holding.answers.retain(|node, (_, stored)| {
            standbys.contains(node) || (stored.is_err() && candidates.is_living(*node))
        });
        copy.tenure.set_standbys(standbys, candidates)
    }

    /// Returns the node that is to hold the role now: the first applicant, or else any standby if this node is leaving.
    /// It has the present record (RL-2).
    fn heir(&self, candidates: &Candidates<'_>) -> Option<NodeId> {
        let tenure = &self.copy.as_ref().filter(|_| self.locks == 0)?.tenure;
        let is_current = |node: &NodeId| self.has_stored(*node, tenure.version);
        if let Some((applicant, _)) = self.holding.applicants.first() {
            return Some(*applicant).filter(is_current);
        }
        let is_leaving = !candidates.available.contains(&tenure.version.holder);
        candidates.available.iter().copied().find(is_current).filter(|_| is_leaving)
    }

    /// Returns the standbys that lack the record, and the retired standbys once all standbys have answered (RL-3).
    fn outdated_nodes(&self, me: NodeId) -> Vec<NodeId> {
        let copy = self.copy.as_ref().filter(|copy| copy.tenure.version.holder == me);
        let Some(tenure) = copy.map(|copy| &copy.tenure) else { return Vec::new() };
        let mut outdated = tenure.standbys.clone();
        outdated.retain(|node| !self.has_stored(*node, tenure.version));
        // Any version will do, since a record may change faster than it travels.
        if tenure.standbys.iter().all(|node| self.holding.answers.contains_key(node)) {
            outdated.extend(&tenure.retired);
        }
        outdated
    }

    fn has_stored(&self, node: NodeId, version: Version) -> bool {
        self.holding.answers.get(&node).is_some_and(|answer| *answer == (version, Ok(())))
    }

    fn has_ended(&self) -> bool {
        self.holding.is_ending
            && self.copy.as_ref().is_some_and(|copy| copy.tenure.retired.is_empty())
    }

    fn forget_retired(&mut self, node: NodeId) {
        if let Some(copy) = &mut self.copy {
            copy.tenure.retired.retain(|retired| *retired != node);
        }
    }
}
