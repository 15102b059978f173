//! Finds a node that has the capacity for an actor, and reserves it there.

use std::time::Duration;

use mobula_actors::demand::{Mark, Neighbour};
use mobula_actors::id::{Epoch, NodeId};
use mobula_actors::spawner::Request;
use mobula_actors::{CallError, DEADLINE_MAX, SpawnError, Why};

use crate::access::code::{is_code_kind, receiver_denied};
use crate::hosting::protocol::{HostingMsg, Unreserved};
use crate::placing::claims::Wanted;
use crate::placing::failed_drivers::explained;
use crate::placing::growth::{self, GROWTH_TIMEOUT};
use crate::placing::pending_start::PendingStart;
use crate::placing::queue::Queue;
use crate::placing::{Choice, Placer, RESERVE_TIMEOUT};
use crate::routing::routes::Route;
use mobula_decisions::machine::Time;
use mobula_decisions::placement::{
    Attempt, BACKOFF_MAX, Candidate, Layout, PLACED_WITHIN, Refusal, Step, Verdict, Where, filter,
};
use mobula_net::Denied;

enum Next {
    Ask(NodeId, u128),
    Wait(Time, String),
    /// Only a node that an autoscaler has yet to add can hold it.
    WaitForGrowth(Time, String),
}

impl Placer {
    pub(super) async fn find_node(
        &self,
        request: &Request,
        pending_start: &mut PendingStart,
    ) -> Result<NodeId, SpawnError> {
        let wanted = self.wanted(request);
        let mut denied: Option<Denied> = None;
        let mut queue = Queue::new(self);
        let mut attempt = Attempt::new(self.peers.membership.now(), wanted, self.patience(request));
        let (mut has_waited, mut claim) = (false, None);
        let mut may_wait_longer = request.settings.placed_within.is_none();
        loop {
            let next = self.next(&mut attempt, has_waited);
            let (node, reservation) = match next.map_err(|why| or_denied(why, denied.as_ref()))? {
                Next::Ask(node, reservation) => (node, reservation),
                Next::WaitForGrowth(until, missing) => {
                    if std::mem::take(&mut may_wait_longer) {
                        let patience = self.patience(request).max(GROWTH_TIMEOUT);
                        attempt = Attempt::new(until, attempt.request().clone(), patience);
                    }
                    queue.wait(until, [request], &missing).await?;
                    has_waited = true;
                    continue;
                }
                Next::Wait(until, missing) => {
                    claim = claim.or_else(|| {
                        let members = vec![attempt.request().clone()];
                        self.join_claim(Wanted { members, layout: Layout::Pack, excluded: vec![] })
                    });
                    queue.wait(until, [request], &missing).await?;
                    has_waited = true;
                    continue;
                }
            };
            match self.reserve(node, reservation, request).await {
                Ok(Ok(Verdict::Granted { .. })) => {
                    self.claims.note_granted(&request.settings.demand);
                    if let Some(claim) = claim {
                        claim.granted();
                    }
                    // It no longer waits, however long its start takes.
                    drop(queue);
                    return self.move_in(node, reservation, request, pending_start).await;
                }
                Ok(Ok(Verdict::Rejected { reason: Refusal::Claimed, .. })) => {
                    attempt.deferred(node, &mut self.choice().debits);
                }
                Ok(Ok(Verdict::Rejected { free, .. })) => {
                    attempt.rejected(node, free, &mut self.choice().debits);
                }
                // Other nodes grant the member the same rights; only the amounts in use differ.
                Ok(Err(Unreserved::Denied(why @ (Denied::Verb(_) | Denied::Kind(_))))) => {
                    return Err(SpawnError::Refused(why.to_string()));
                }
                Ok(Err(Unreserved::Denied(why))) => {
                    denied = Some(why);
                    attempt.unanswered(node);
                }
                Ok(Err(Unreserved::Unfit(_))) | Err(_) => attempt.unanswered(node),
            }
        }
    }

    /// Starts a run on the node that has granted its reservation.
    pub(super) async fn move_in(
        &self,
        node: NodeId,
        reservation: u128,
        request: &Request,
        pending_start: &mut PendingStart,
    ) -> Result<NodeId, SpawnError> {
        let _travelling = self.bring_mailbox(request, node, reservation).await;
        pending_start.asks(node);
        self.start_at(node, reservation, request).await.map(|()| node)
    }

    /// How long this run waits for room (L-5).
    pub(super) fn patience(&self, request: &Request) -> Duration {
        let is_member = request.settings.demand.reservation().is_some();
        let follows = is_member || self.routing.children.was_moved(request.order.id);
        if follows && request.order.epoch > Epoch(1) {
            DEADLINE_MAX
        } else {
            placed_within(request)
        }
    }

    /// Converts a request into what the placement algorithm needs.
    pub(crate) fn wanted(&self, request: &Request) -> mobula_decisions::placement::Request<NodeId> {
        let away = request.settings.away.and_then(|away| self.whereabouts(away));
        mobula_decisions::placement::Request {
            kind: request.seed.kind().to_owned(),
            demand: request.settings.demand.clone(),
            place: Where::new(request.settings.place, self.peers.id),
            strategy: request.settings.strategy,
            near: request.settings.near.and_then(|near| self.whereabouts(near)),
            avoid: request.avoid.iter().copied().chain(away).collect(),
        }
    }

    /// Returns the node of an actor, as far as it is known without asking other nodes.
    fn whereabouts(&self, neighbour: Neighbour) -> Option<NodeId> {
        let Neighbour { actor, node } = neighbour;
        let Some(actor) = actor else { return node };
        if self.peers.engine.inspect(actor).is_some() {
            return Some(self.peers.id);
        }
        if let Some(child) = self.routing.children.find(actor) {
            return child.ok().map(|(node, _)| node);
        }
        match self.routing.route(actor) {
            Some(Route::At(node, _)) => Some(node),
            Some(_) => None,
            None => node,
        }
    }

    fn next(&self, attempt: &mut Attempt<NodeId>, has_waited: bool) -> Result<Next, SpawnError> {
        self.peers.sample_for(attempt.request());
        // In a large cluster, the first round is limited to the nodes whose load is known.
        let limited =
            self.peers.membership.is_large() && !has_waited && !attempt.request().prefers();
        let request = limited.then(|| attempt.request().clone());
        let enough = |view: &[Candidate<'_, NodeId>]| {
            request.is_some_and(|request| has_choice(&request, view))
        };
        self.peers.membership.with_enough_candidates(self.hosting.figures(), enough, |now, view| {
            let barred = self.barred_hosts(attempt.request(), view);
            let permitted = (!barred.is_empty()).then(|| {
                Vec::from_iter(view.iter().filter(|it| !barred.contains(&it.node)).cloned())
            });
            let view = permitted.as_deref().unwrap_or(view);
            let mut choice = self.choice();
            let Choice { debits, rng, .. } = &mut *choice;
            match attempt.next(now, view, debits, rng) {
                Step::Ask(node) => Ok(Next::Ask(node, choice.next_reservation(self.peers.id))),
                Step::Wait { until } => {
                    let missing = attempt.waits_for(view, &choice.debits);
                    let missing = missing.map(|missing| missing.to_string());
                    Ok(Next::Wait(until, missing.unwrap_or_default()))
                }
                Step::Fail(why) => {
                    let is_lenient = why.demand.is_marked(Mark::Lenient)
                        && attempt.request().place == Where::Anywhere;
                    let until = now.after(BACKOFF_MAX).min(attempt.deadline());
                    if attempt.request().place == Where::Anywhere && growth::can_help(&why, view) {
                        if now < attempt.deadline() {
                            let missing = "a node that the autoscaler has to add".to_owned();
                            return Ok(Next::WaitForGrowth(until, missing));
                        }
                    } else if !is_lenient {
                        self.pending.table().failed(now, &why);
                    } else if why.missing.needs_a_node() && now < attempt.deadline() {
                        return Ok(Next::Wait(until, explained(&why.missing, &why.demand, view)));
                    }
                    Err(SpawnError::NoCapacity(match barred.first() {
                        Some(node) => format!("{why}; {}", receiver_denied(*node)),
                        None => explained(&why, &why.demand, view),
                    }))
                }
            }
        })
    }

    /// Returns the members that offer the kind of a request, but may not be given its code (CR-2).
    fn barred_hosts(
        &self,
        request: &mobula_decisions::placement::Request<NodeId>,
        view: &[Candidate<'_, NodeId>],
    ) -> Vec<NodeId> {
        if !is_code_kind(&request.kind) {
            return Vec::new();
        }
        let offers = view.iter().filter(|candidate| candidate.kinds.contains(&request.kind));
        offers.map(|it| it.node).filter(|node| self.peers.lacks_code_right(*node)).collect()
    }

    pub(crate) async fn reserve(
        &self,
        node: NodeId,
        reservation: u128,
        request: &Request,
    ) -> Result<Result<Verdict, Unreserved>, CallError> {
        let (actor, epoch) = (request.order.id, request.order.epoch);
        let kind = request.seed.kind();
        let demand = &request.settings.demand;
        if node == self.peers.id {
            return Ok(self.hosting.reserve(reservation, actor, epoch, kind, demand));
        }
        if is_code_kind(kind) && self.peers.lacks_code_right(node) {
            return Ok(Err(Unreserved::Unfit(receiver_denied(node))));
        }
        // A node that has not confirmed the succession would take the request for a violation (HE-2).
        if self.routing.successors.is_successor(self.peers.id, actor)
            && !self.routing.announce_successions(node).await
        {
            return Err(CallError::Rejected(Why::Unreachable));
        }
        let service = self.peers.module(node).ok_or(CallError::Rejected(Why::NoRoute))?;
        let (kind, demand) = (kind.to_owned(), Box::new(demand.clone()));
        service
            .call(|verdict| HostingMsg::Reserve {
                reservation,
                actor,
                epoch,
                kind,
                demand,
                verdict,
            })
            .timeout(RESERVE_TIMEOUT)
            .await
    }
}

/// Whether `view` has two nodes with room to choose from, or the one node that was requested.
fn has_choice(
    request: &mobula_decisions::placement::Request<NodeId>,
    view: &[Candidate<'_, NodeId>],
) -> bool {
    let Ok(feasible) = filter(request, view) else { return false };
    let with_room = feasible.iter().filter(|node| !node.closed && node.free.fits(&request.demand));
    request.place != Where::Anywhere || with_room.count() >= 2
}

/// How long to look for a node with enough capacity.
pub(crate) fn placed_within(request: &Request) -> Duration {
    request.settings.placed_within.unwrap_or(PLACED_WITHIN)
}

/// Prefers a denial over a lack of capacity, because it says more about the cause.
pub(crate) fn or_denied(why: SpawnError, denied: Option<&Denied>) -> SpawnError {
    denied.map_or(why, |denied| SpawnError::Refused(denied.to_string()))
}
