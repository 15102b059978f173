//! Gangs: actors that start together or not at all, on nodes that satisfy a layout.
//!
//! [`Gang`] makes the plan and selects the nodes to ask. This module asks them, and holds the
//! reservations until every member has started.
//!
//! Invariants:
//! - **GA-1** A gang that fails, or whose spawn is dropped, leaves nothing behind: its reservations
//!   are released at once, and members that have started end.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::try_join_all;
use mobula_actors::carrier::{BoxFuture, Carrier};
use mobula_actors::demand::Place;
use mobula_actors::id::NodeId;
use mobula_actors::spawner::{Request, Started};
use mobula_actors::{Actor, ActorRef, SpawnError, Spec};

use crate::Node;
use crate::hosting::Hosting;
use crate::hosting::protocol::Unreserved;
use crate::placing::claims::{Waiter, Wanted};
use crate::placing::failed_drivers::explained;
use crate::placing::pending_start::PendingStart;
use crate::placing::queue::Queue;
use crate::placing::request::{reference, request};
use crate::placing::search::{or_denied, placed_within};
use crate::placing::{Choice, Placer};
use mobula_decisions::machine::Time;
use mobula_decisions::placement::{
    BUNDLE_KIND, GANG_BACKOFF_MAX, GANG_MEMBERS_MAX, Gang, GangStep, Layout, PLACED_WITHIN,
    Refusal, Verdict,
};
use mobula_net::Denied;

impl Node {
    /// Starts several actors together, or none of them, on nodes of the cluster that satisfy
    /// `layout`. Returns their references in the order of the specs once all of them have started.
    ///
    /// Each spec must permit other nodes, for example with [`anywhere`](Spec::anywhere). Capacity
    /// is sought for [`PLACED_WITHIN`], or for the shortest [`placement_timeout`](Spec::placement_timeout)
    /// of the specs. If another gang is faster, the search is repeated with a back-off. A member
    /// that ends later ends alone; a [`Gang`](crate::Gang) under a supervisor is restarted as a
    /// whole.
    ///
    /// # Errors
    /// Returns [`SpawnError::NoCapacity`] immediately if the layout is impossible even on empty
    /// nodes, and otherwise when the time is up. Returns [`SpawnError::Refused`] without a cluster,
    /// or with more than [`GANG_MEMBERS_MAX`] members. Otherwise returns the error of the first
    /// member that failed to start. Nothing is left of the gang.
    ///
    /// # Cancel safety
    /// If the future is dropped, nothing is left of the gang either.
    pub async fn spawn_gang<A: Actor, R>(
        &self,
        layout: Layout,
        specs: Vec<Spec<A, R>>,
    ) -> Result<Vec<ActorRef<A::Msg>>, SpawnError> {
        let Some(clustered) = &self.0.cluster else {
            let why = "a gang needs a cluster: create the node with `Node::builder`";
            return Err(SpawnError::Refused(why.into()));
        };
        if specs.len() > GANG_MEMBERS_MAX {
            let (members, max) = (specs.len(), GANG_MEMBERS_MAX);
            let why = format!("a gang has at most {max} members, not {members}: start several");
            return Err(SpawnError::Refused(why));
        }
        let placer = &clustered.placer;
        let requests = specs.into_iter().map(|spec| request(&placer.peers, spec)).collect();
        let started = placer.place_gang(layout, requests, &[]).await?;
        started.into_iter().map(reference::<A>).collect()
    }
}

/// The reservations of a gang on this node and on others. They are released on drop (GA-1), which
/// has no effect on members that have started in the meantime.
struct Reserved {
    hosting: Arc<Hosting>,
    /// The node and the reservation number by member.
    held: BTreeMap<usize, (NodeId, u128)>,
}

impl Reserved {
    fn give_back(&mut self, member: usize) {
        if let Some((node, reservation)) = self.held.remove(&member) {
            self.hosting.cancel_at(node, reservation);
        }
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        while let Some((member, _)) = self.held.first_key_value() {
            self.give_back(*member);
        }
    }
}

/// A member that has not started yet.
struct Member {
    request: Request,
    pending_start: PendingStart,
}

enum Next {
    Ask { member: usize, node: NodeId, reservation: u128 },
    Release(Vec<usize>),
    Commit,
    Wait(Time, String),
}

impl Placer {
    /// Starts all members or none, on nodes other than the `excluded` ones.
    // Boxed, so that it is compiled only in this crate.
    #[inline(never)]
    pub(super) fn place_gang<'a>(
        &'a self,
        layout: Layout,
        requests: Vec<Request>,
        excluded: &'a [NodeId],
    ) -> BoxFuture<'a, Result<Vec<Started>, SpawnError>> {
        Box::pin(async move {
            for request in &requests {
                self.own(request).await?;
            }
            let members = requests.into_iter().map(|request| self.member(request));
            let mut members: Vec<Member> = members.collect::<Result<_, _>>()?;
            let mut reserved = self.reserve_all(layout, &members, excluded).await?;
            let nodes = self.start_all(&mut members, &reserved).await?;
            for (Member { request, .. }, node) in members.iter().zip(&nodes) {
                self.settled(request.order.id, request.order.epoch, *node)?;
            }
            // All members have started, so nothing must be released.
            reserved.held.clear();
            let carrier: Arc<dyn Carrier> = self.routing.clone();
            let started =
                members.into_iter().zip(nodes).map(|(Member { request, pending_start }, node)| {
                    pending_start.finished();
                    self.started(&carrier, &request, node)
                });
            let started = started.collect();
            self.peers.changed.notify_waiters();
            Ok(started)
        })
    }

    fn member(&self, request: Request) -> Result<Member, SpawnError> {
        let carrier: Arc<dyn Carrier> = self.routing.clone();
        if request.settings.place == Place::Here || request.seed.encode(&carrier).is_none() {
            return Err(SpawnError::NotPortable { kind: request.seed.kind().to_owned() });
        }
        if request.settings.demand.reservation().is_some() {
            let why = "a gang cannot be within a reservation: start each member in its bundle";
            return Err(SpawnError::Refused(why.into()));
        }
        let pending_start = PendingStart::ordered(&self.routing, &request.order)?;
        Ok(Member { request, pending_start })
    }

    /// Reserves capacity for each member, following the steps of the gang.
    async fn reserve_all(
        &self,
        layout: Layout,
        members: &[Member],
        excluded: &[NodeId],
    ) -> Result<Reserved, SpawnError> {
        let wanted = members.iter().map(|member| self.wanted(&member.request)).collect();
        let now = self.peers.membership.now();
        let within = members.iter().map(|member| placed_within(&member.request)).min();
        let mut gang = Gang::new(now, wanted, layout, within.unwrap_or(PLACED_WITHIN));
        let mut queue = Queue::new(self);
        let mut reserved = Reserved { hosting: self.hosting.clone(), held: BTreeMap::new() };
        let mut denied: Option<Denied> = None;
        let mut claim = None;
        loop {
            let next = self.next_step(&mut gang, excluded);
            match next.map_err(|why| or_denied(why, denied.as_ref()))? {
                Next::Ask { member, node, reservation } => {
                    // It counts as reserved before the request is sent, because the answer may be
                    // lost.
                    reserved.held.insert(member, (node, reservation));
                    match self.reserve(node, reservation, &members[member].request).await {
                        Ok(Ok(Verdict::Granted { .. })) => gang.granted(),
                        // No record shows when a claim ends, so the node is asked again.
                        Ok(Ok(Verdict::Rejected { reason: Refusal::Claimed, .. })) => {
                            gang.unanswered();
                        }
                        Ok(Ok(Verdict::Rejected { free, .. })) => gang.rejected(free),
                        Ok(Err(Unreserved::Denied(why))) => {
                            denied = Some(why);
                            gang.unanswered();
                        }
                        Ok(Err(Unreserved::Unfit(_))) | Err(_) => gang.unanswered(),
                    }
                }
                Next::Release(those) => those.into_iter().for_each(|at| reserved.give_back(at)),
                Next::Commit => {
                    if let Some(claim) = claim.take() {
                        Waiter::granted(claim);
                    }
                    return Ok(reserved);
                }
                Next::Wait(until, missing) => {
                    claim = claim.or_else(|| {
                        let (members, excluded) = (gang.members().to_vec(), excluded.to_vec());
                        self.join_claim(Wanted { members, layout, excluded })
                    });
                    let missing = denied.as_ref().map_or(missing, Denied::to_string);
                    queue.wait(until, members.iter().map(|m| &m.request), &missing).await?;
                }
            }
        }
    }

    fn next_step(&self, gang: &mut Gang<NodeId>, excluded: &[NodeId]) -> Result<Next, SpawnError> {
        let here = self.hosting.figures();
        self.peers.membership.with_candidates(here, |now, view| {
            let others = view.iter().filter(|candidate| !excluded.contains(&candidate.node));
            let others = (!excluded.is_empty()).then(|| others.cloned().collect::<Vec<_>>());
            let view = others.as_deref().unwrap_or(view);
            let mut choice = self.choice();
            let Choice { debits, rng, .. } = &mut *choice;
            Ok(match gang.next(now, view, debits, rng) {
                GangStep::Ask { member, node } => {
                    let reservation = choice.next_reservation(self.peers.id);
                    Next::Ask { member, node, reservation }
                }
                GangStep::Release(those) => {
                    Next::Release(those.into_iter().map(|(member, _)| member).collect())
                }
                GangStep::Commit(_) => Next::Commit,
                GangStep::Wait { until } => {
                    Next::Wait(until, "capacity for all members at the same time".into())
                }
                // A reservation waits for nodes that are yet to join.
                GangStep::Fail(why) if why.kind == BUNDLE_KIND && !gang.is_late(now) => Next::Wait(
                    now.after(GANG_BACKOFF_MAX / 4),
                    explained(&why.missing, &why.demand, view),
                ),
                GangStep::Fail(why) => {
                    self.pending.table().failed(now, &why);
                    return Err(SpawnError::NoCapacity(explained(&why, &why.demand, view)));
                }
            })
        })
    }

    /// Starts all members concurrently, each with its reservation. Returns their nodes once all
    /// have started.
    async fn start_all(
        &self,
        members: &mut [Member],
        reserved: &Reserved,
    ) -> Result<Vec<NodeId>, SpawnError> {
        let starts = members.iter_mut().zip(reserved.held.values()).map(|(member, held)| async {
            let (node, reservation) = *held;
            member.pending_start.asks(node);
            self.start_at(node, reservation, &member.request).await?;
            member.pending_start.alive();
            Ok(node)
        });
        try_join_all(starts).await
    }
}
