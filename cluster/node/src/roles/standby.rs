//! What the other nodes do about a role: they take over when its holder is gone, or ask for it.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use mobula_actors::id::NodeId;
use tokio::time::timeout;

use super::protocol::{RETRY_PAUSE, RoleRequest};
use super::role::Role;
use super::tenure::{Tenure, Version};
use super::{Duty, RoleError};

impl<D: Duty> Role<D> {
    /// Returns when this node has taken over (RL-1), or has found that its copy is not needed.
    pub(super) async fn stand_by(&self, term: Version) {
        let mut awaited = term.holder;
        while self.wait_until(|| !self.0.peers.membership.is_living(awaited)).await.is_ok() {
            let mut tenures = self.survey(Some(term.holder)).collect::<Vec<_>>().await;
            let me = self.0.peers.id;
            tenures.push((me, self.tenure()));
            let kept = tenures.into_iter().filter_map(|(node, tenure)| Some((node, tenure?)));
            let Some((successor, newest)) = kept.max_by_key(|(node, tenure)| tenure.rank_of(*node))
            else {
                return;
            };
            if successor == me || !newest.names(me) {
                return self.conclude(term, successor == me);
            }
            awaited = successor;
        }
    }

    /// Asks the holder for the role until this node has it. Returns `false` if there is no such role.
    pub(super) async fn bring_here(&self) -> Result<bool, RoleError> {
        while !self.is_held() {
            let (mut survey, mut exists) = (self.survey(None), false);
            while let Some((node, tenure)) = survey.next().await {
                exists |= tenure.is_some();
                if tenure.is_some_and(|tenure| tenure.version.holder == node) {
                    let answer = self.ask(node, RoleRequest::Apply).await;
                    let applied = answer.and_then(|answer| answer.unwrap_or(Ok(())));
                    applied.map_err(|why| RoleError::Refused(self.0.peers.id, why))?;
                    break;
                }
            }
            if !exists && self.version().is_none() {
                return Ok(false);
            }
            // A role that is vacant, or has gone to another applicant, is looked for again.
            timeout(RETRY_PAUSE, self.wait_until(|| self.is_held())).await.unwrap_or(Ok(()))?;
        }
        Ok(true)
    }

    /// Asks all other nodes that may have a copy for its tenure. For a take-over, they answer only once they know that
    /// the holder is `gone`, and a node that is unreachable is awaited too (RL-2).
    fn survey(
        &self,
        gone: Option<NodeId>,
    ) -> FuturesUnordered<impl Future<Output = (NodeId, Option<Tenure>)> + Send> {
        let members = self.members();
        let mut asked =
            Vec::from_iter(self.candidates(&members).possible.iter().map(|member| member.node));
        if let Some(tenure) = self.tenure() {
            let named = members.iter().map(|member| member.node).filter(|node| tenure.names(*node));
            asked.extend(named);
        }
        asked.sort_unstable();
        asked.dedup();
        asked.retain(|node| *node != self.0.peers.id);
        let ask = move |node| async move {
            let is_given_up =
                || gone.is_none() && !self.candidates(&self.members()).is_reachable(node);
            tokio::select! {
                biased;
                _ = self.wait_until(is_given_up) => (node, None),
                answer = self.ask(node, |reply| RoleRequest::Survey(gone, reply)) => (node, answer.ok().flatten().flatten()),
            }
        };
        asked.into_iter().map(ask).collect()
    }

    /// Takes over or drops the copy, unless another term has begun meanwhile.
    fn conclude(&self, term: Version, takes_over: bool) {
        let members = self.members();
        let candidates = self.candidates(&members);
        self.update(|state| {
            if !state.version().is_some_and(|own| own.is_same_term(term)) || self.has_stopped() {
                return;
            }
            if !takes_over {
                return state.drop_copy();
            }
            let (duty, role) = (D::PROTOCOL, self.name());
            tracing::debug!(target: "mobula::node", duty, role, from = %term.holder, "taking over a role");
            state.begin_term(self.0.peers.id);
            state.arrange(&candidates, D::STANDBYS);
        });
    }

    /// A survey of a node that has stopped is incomplete.
    fn has_stopped(&self) -> bool {
        self.0.members.has_changed().is_err() || self.0.peers.engine.is_stopping()
    }
}
