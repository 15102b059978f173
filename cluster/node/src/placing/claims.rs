//! Claims resources for placements that have waited, so that smaller demands do not starve them and
//! actors with a lower priority make room.
//!
//! Equal placements share one claim, which outlasts short gaps between them. It therefore keeps its
//! age if its owner asks in rounds, as the leases of tasks do. A claim is made in two steps: some
//! nodes are asked what they could give, and only if that is enough for all members are the chosen
//! nodes asked to hold it back.
//!
//! An owner that ends an actor to make room for its successor claims that room beforehand, with [`HeldRoom`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::SpawnBoxed;
use mobula_actors::demand::{Demand, Mark};
use mobula_actors::id::NodeId;
use mobula_decisions::placement::{
    BRIEF_FOR, CLAIMS_MAX, Candidate, Capacity, Claimant, Layout, Request, filter, plan_claims,
    sample,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};

use crate::hosting::Hosting;
use crate::hosting::protocol::HostingMsg;
use crate::members::boot::unix_ms;
use crate::placing::{Placer, RESERVE_TIMEOUT};

/// How long a placement waits before it claims resources, unless its priority is above 0.
pub const CLAIM_AFTER: Duration = Duration::from_secs(1);
/// How often a claim is renewed, or planned again.
const RENEW_EVERY: Duration = Duration::from_millis(500);
/// How often a claim checks that a placement still waits.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How many nodes are asked for each plan, beyond two for each member.
const PROBES: usize = 14;

/// What a placement waits for.
#[derive(Clone, PartialEq)]
pub(crate) struct Wanted {
    pub(crate) members: Vec<Request<NodeId>>,
    pub(crate) layout: Layout,
    /// Nodes that must not be used.
    pub(crate) excluded: Vec<NodeId>,
}

/// The claims of this node.
#[derive(Default)]
pub(crate) struct Claims {
    open: Mutex<Vec<Weak<Claim>>>,
    /// When leases with each demand were last granted, within [`BRIEF_FOR`].
    served: Mutex<BTreeMap<Demand, Instant>>,
}

struct Claim {
    wanted: Wanted,
    waiters: AtomicUsize,
    /// Counts the placements that have ever waited.
    arrivals: AtomicUsize,
    granted: Notify,
}

/// A placement that takes part in a claim, until this is dropped.
pub(crate) struct Waiter(Arc<Claim>);

/// Room on a node that is kept for one demand, until this is dropped.
#[derive(Debug)]
pub struct HeldRoom {
    _holder: oneshot::Sender<()>,
}

/// A claim at some nodes, which is withdrawn when this is dropped.
struct Staked {
    hosting: Arc<Hosting>,
    id: u128,
    shares: BTreeMap<NodeId, Vec<Demand>>,
}

impl Placer {
    /// Returns `None` if there is nothing to claim, or if this node has too many claims.
    pub(crate) fn join_claim(&self, mut wanted: Wanted) -> Option<Waiter> {
        wanted.members.iter().any(|member| member.demand.needs_resources()).then_some(())?;
        for member in &mut wanted.members {
            (member.near, member.avoid) = (None, Vec::new());
        }
        let mut claims = self.claims.open.lock();
        claims.retain(|claim| claim.strong_count() > 0);
        let known = claims.iter().filter_map(Weak::upgrade).find(|claim| claim.wanted == wanted);
        let claim = match known {
            Some(claim) => claim,
            None if claims.len() >= CLAIMS_MAX => return None,
            None => {
                let (waiters, arrivals, granted) = Default::default();
                let claim = Arc::new(Claim { wanted, waiters, arrivals, granted });
                claims.push(Arc::downgrade(&claim));
                self.peers.system.runtime().spawn_boxed(self.me.upgrade()?.keep(claim.clone()));
                claim
            }
        };
        claim.waiters.fetch_add(1, SeqCst);
        claim.arrivals.fetch_add(1, SeqCst);
        Some(Waiter(claim))
    }

    /// Claims room on `host` ahead of all that waits with the same priority.
    pub(crate) async fn hold_room(&self, host: NodeId, demand: Demand) -> HeldRoom {
        let id = self.choice().next_reservation(self.peers.id);
        let claimant = Claimant::standing(id, demand.priority_level());
        let shares = BTreeMap::from([(host, vec![demand])]);
        let staked = Staked { hosting: self.hosting.clone(), id, shares };
        staked.renew(claimant).await;
        let (holder, released) = oneshot::channel();
        let renew = async move {
            loop {
                sleep(RENEW_EVERY).await;
                staked.renew(claimant).await;
            }
        };
        self.peers.system.runtime().spawn_boxed(async move {
            tokio::select! {
                () = renew => {}
                _ = released => {}
            }
        });
        HeldRoom { _holder: holder }
    }

    /// Pursues a claim for as long as placements wait. It begins anew after each that succeeds.
    async fn keep(self: Arc<Self>, claim: Arc<Claim>) {
        let is_urgent = claim.wanted.priority() > 0;
        // The request for a lease can outlast the task that needed it, but not by `CLAIM_AFTER`.
        let is_lease = claim.wanted.members.iter().any(|it| it.demand.is_marked(Mark::Brief));
        let mut delay = if is_urgent { Duration::ZERO } else { CLAIM_AFTER };
        loop {
            tokio::select! {
                biased;
                () = claim.granted.notified() => {}
                () = self.abandoned(&claim) => return,
                () = self.pursue(&claim, delay) => {}
            }
            delay = if is_urgent && !is_lease { LOOK_EVERY } else { CLAIM_AFTER };
        }
    }

    async fn abandoned(&self, claim: &Arc<Claim>) {
        loop {
            let (was_idle, before) = (claim.waiters.load(SeqCst) == 0, claim.arrivals.load(SeqCst));
            sleep(LOOK_EVERY).await;
            let mut claims = self.claims.open.lock();
            if was_idle && claim.arrivals.load(SeqCst) == before {
                return claims.retain(|other| other.as_ptr() != Arc::as_ptr(claim));
            }
        }
    }

    /// Returns only if the claim is for leases that are being served.
    async fn pursue(&self, claim: &Claim, delay: Duration) {
        let (began, priority) = (Instant::now(), claim.wanted.priority());
        let since_ms = unix_ms();
        let claimant = |id| Claimant { id, priority, since_ms, waited: began.elapsed() };
        sleep(delay).await;
        while !self.claims.is_served(&claim.wanted) {
            let id = self.choice().next_reservation(self.peers.id);
            let shares = self.plan(&claim.wanted, claimant(id)).await;
            if let Some(shares) = shares.filter(|_| claim.waiters.load(SeqCst) > 0) {
                let staked = Staked { hosting: self.hosting.clone(), id, shares };
                while !self.claims.is_served(&claim.wanted) && staked.renew(claimant(id)).await {
                    sleep(RENEW_EVERY).await;
                }
            }
            sleep(RENEW_EVERY).await;
        }
    }

    /// Returns the demands to claim at each node; `None` if the claim cannot succeed at present.
    async fn plan(
        &self,
        wanted: &Wanted,
        claimant: Claimant,
    ) -> Option<BTreeMap<NodeId, Vec<Demand>>> {
        let membership = &self.peers.membership;
        let nodes = membership.with_candidates(self.hosting.figures(), |_, view| {
            let suitable = view.iter().filter(|candidate| wanted.may_use(candidate)).collect();
            let most = PROBES + 2 * wanted.members.len();
            sample(&mut self.choice().rng, suitable, most, |candidate| Some(candidate.node))
        });
        let probe = async |node| Some((node, self.attainable(node, claimant).await?));
        let attainable = join_all(nodes.into_iter().map(probe)).await;
        let attainable = attainable.into_iter().flatten().collect();
        let nodes = membership.with_candidates(self.hosting.figures(), |_, view| {
            let Wanted { members, layout, .. } = wanted;
            plan_claims(members, *layout, view, &attainable, &mut self.choice().rng)
        })?;
        let mut shares = BTreeMap::<_, Vec<_>>::new();
        for (node, member) in nodes.into_iter().zip(&wanted.members) {
            shares.entry(node).or_default().push(member.demand.clone());
        }
        Some(shares)
    }

    async fn attainable(&self, node: NodeId, claimant: Claimant) -> Option<Capacity> {
        if node == self.peers.id {
            return self.hosting.attainable(&claimant);
        }
        let module = self.peers.module(node)?;
        let call = module.call(|attainable| HostingMsg::Probe { claimant, attainable });
        call.timeout(RESERVE_TIMEOUT).await.ok()?
    }
}

impl Claims {
    /// Records that a placement has succeeded. Endless tasks always wait for more leases, so their
    /// claim would be older than any other although they do not starve.
    pub(crate) fn note_granted(&self, demand: &Demand) {
        if demand.is_marked(Mark::Brief) && demand.priority_level() <= 0 {
            let mut served = self.served.lock();
            served.retain(|_, at| at.elapsed() < BRIEF_FOR);
            served.insert(demand.clone(), Instant::now());
        }
    }

    fn is_served(&self, wanted: &Wanted) -> bool {
        let served = self.served.lock();
        let mut times = wanted.members.iter().filter_map(|member| served.get(&member.demand));
        times.any(|at| at.elapsed() < BRIEF_FOR)
    }
}

impl Wanted {
    fn priority(&self) -> i32 {
        self.members.iter().map(|member| member.demand.priority_level()).min().unwrap_or(0)
    }

    fn may_use(&self, candidate: &Candidate<'_, NodeId>) -> bool {
        let suits = |member: &Request<NodeId>| {
            filter(member, std::slice::from_ref(candidate)).is_ok()
                && candidate.tags.suits(&member.demand).is_ok()
        };
        !candidate.closed
            && !self.excluded.contains(&candidate.node)
            && self.members.iter().any(suits)
    }
}

impl Waiter {
    /// Reports that the placement has its resources.
    pub(crate) fn granted(self) {
        self.0.granted.notify_one();
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(1, SeqCst);
    }
}

impl Staked {
    /// Returns whether all nodes keep the claim.
    async fn renew(&self, claimant: Claimant) -> bool {
        let claim = async |(node, demands): (NodeId, Vec<Demand>)| {
            if node == self.hosting.peers.id {
                return self.hosting.claim(claimant, demands);
            }
            let Some(module) = self.hosting.peers.module(node) else { return false };
            let call = module.call(|kept| HostingMsg::Claim { claimant, demands, kept });
            call.timeout(RESERVE_TIMEOUT).await == Ok(true)
        };
        join_all(self.shares.clone().into_iter().map(claim)).await.into_iter().all(|kept| kept)
    }
}

impl Drop for Staked {
    fn drop(&mut self) {
        self.shares.keys().for_each(|node| self.hosting.cancel_at(*node, self.id));
    }
}
