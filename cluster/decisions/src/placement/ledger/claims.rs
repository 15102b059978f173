//! Claims: a placement that has waited keeps later demands away from what becomes free, and takes
//! resources from actors with a lower priority.
//!
//! A claim is accepted only if it can succeed, so a demand that waits for actors that stay does not
//! stop other work. Nobody knows when a run will end. One counts as *passing* if it is the lease of
//! tasks and younger than [`BRIEF_FOR`], or younger than half of the time that the claim has waited.
//! A claim therefore waits for longer runs as it gets older, and still gives up on each of them
//! eventually. That matters because a run may itself be waiting for work that the claim holds back.

use std::cmp::Reverse;
use std::time::Duration;

use mobula_actors::demand::{Demand, Mark, amounts};
use mobula_actors::id::{ActorId, Epoch};
use serde::{Deserialize, Serialize};

use super::bundles::AccountKey;
use super::{Holding, Ledger};
use crate::machine::{SharedSort, Time};
use crate::placement::capacity::Capacity;

/// How long a claim lasts unless it is renewed.
pub const CLAIM_TTL: Duration = Duration::from_secs(5);

/// The most claims that a node accepts, and the most that it makes.
pub const CLAIMS_MAX: usize = 64;

/// How long a claim expects a new lease of tasks to end soon.
pub const BRIEF_FOR: Duration = Duration::from_secs(10);

/// Who claims, and how urgently. All nodes order claims in the same way, so two gangs never wait for
/// each other (P-12).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claimant {
    /// A number like those of reservations, whose upper half names the node that claims.
    pub id: u128,
    /// The priority of its demands.
    pub priority: i32,
    /// When it began to wait, in Unix milliseconds of its own node.
    pub since_ms: u64,
    /// How long it has waited.
    pub waited: Duration,
}

#[derive(Clone, Debug)]
pub(super) struct Claim {
    claimant: Claimant,
    /// The demands that have not started yet.
    demands: Vec<Demand>,
    until: Time,
}

/// How a claim can get what a run holds, in the order of preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    /// The run has already been asked to end.
    Leaving,
    /// The run can be pre-empted. The lowest priority comes first, and then the newest run.
    Victim(i32, Reverse<Time>),
    Passing,
}

impl Claimant {
    /// Returns a claimant that keeps the room of a run which is about to end. It comes before all others of its
    /// priority, counts on the end of every run, and keeps its claim after a start, since that may still fail.
    #[must_use]
    pub fn standing(id: u128, priority: i32) -> Self {
        Self { id, priority, since_ms: 0, waited: Duration::MAX }
    }

    fn is_standing(&self) -> bool {
        self.waited == Duration::MAX
    }

    fn rank(&self) -> impl Ord + use<> {
        (Reverse(self.priority), self.since_ms, self.id)
    }

    fn has_made(&self, reservation: u128) -> bool {
        self.id >> 64 == reservation >> 64
    }
}

impl Ledger {
    /// Lets claims with a higher priority pre-empt this run.
    pub fn allow_preemption(&mut self, actor: ActorId, epoch: Epoch) {
        if let Some(run) = self.running.get_mut(&(actor, epoch)) {
            run.can_move = true;
        }
    }

    /// What a claim could get here: what is free, what passing runs and possible victims hold, less
    /// what earlier claims need.
    #[must_use]
    pub fn attainable(&self, now: Time, claimant: &Claimant) -> Capacity {
        let mut attainable = self.free.clone();
        for (_, run) in self.sources(now, claimant) {
            attainable.put_back_all(&run.demand, &run.devices, &self.total);
        }
        for demand in self.claimed_before(claimant) {
            attainable = attainable.saturating_sub(demand, 1);
        }
        attainable
    }

    /// Makes or renews a claim for [`CLAIM_TTL`], and returns the runs that must be pre-empted now
    /// (P-13). Returns `None`, and keeps no claim, if it cannot succeed or has been satisfied.
    pub fn claim(
        &mut self,
        now: Time,
        claimant: Claimant,
        demands: Vec<Demand>,
    ) -> Option<Vec<(ActorId, Epoch)>> {
        self.expire(now);
        // A renewal may have been sent before some of its demands started.
        let demands = self.claims.remove(&claimant.id).map_or(demands, |known| known.demands);
        if demands.is_empty() || self.claims.len() >= CLAIMS_MAX {
            return None;
        }
        let claim = Claim { claimant, demands, until: now.after(CLAIM_TTL) };
        let victims = self.victims(now, &claim)?;
        self.claims.insert(claimant.id, claim);
        for victim in &victims {
            self.running.entry(*victim).and_modify(|run| run.is_leaving = true);
        }
        Some(victims)
    }

    /// Whether `demand` would take resources that a claim before it waits for (P-12).
    pub(super) fn is_claimed(&self, reservation: u128, demand: &Demand) -> bool {
        if self.claims.is_empty() {
            return false;
        }
        let last = Claimant {
            id: u128::MAX,
            priority: demand.priority_level(),
            since_ms: u64::MAX,
            waited: Duration::ZERO,
        };
        let own = self.claim_of(reservation, demand).map_or(last, |claim| claim.claimant);
        let mut left = self.free.clone();
        left.take(demand).is_ok()
            && self.claimed_before(&own).any(|claimed| {
                // The number of actors is not claimed.
                left.actors = 1;
                left.take(&contested(claimed, demand)).is_err()
            })
    }

    /// Removes the demand of a run that starts from its claim.
    pub(super) fn satisfy_claim(&mut self, run: &Holding) {
        let id = self.claim_of(run.id, &run.demand).map(|claim| claim.claimant.id);
        if let Some(claim) = id.and_then(|id| self.claims.get_mut(&id))
            && !claim.claimant.is_standing()
            && let Some(at) = claim.demands.iter().position(|demand| *demand == run.demand)
        {
            claim.demands.remove(at);
        }
    }

    pub(super) fn expire_claims(&mut self, now: Time) {
        self.claims.retain(|_, claim| claim.until > now);
    }

    fn claim_of(&self, reservation: u128, demand: &Demand) -> Option<&Claim> {
        let own = self.claims.values().filter(|claim| claim.claimant.has_made(reservation));
        own.filter(|claim| claim.demands.contains(demand)).min_by_key(|claim| claim.claimant.rank())
    }

    fn claimed_before(&self, claimant: &Claimant) -> impl Iterator<Item = &Demand> {
        let rank = claimant.rank();
        let earlier = self.claims.values().filter(move |claim| claim.claimant.rank() < rank);
        earlier.flat_map(|claim| self.unreserved(claim))
    }

    /// The demands of a claim for which nothing is reserved yet.
    fn unreserved<'a>(&self, claim: &'a Claim) -> Vec<&'a Demand> {
        let mut demands: Vec<_> = claim.demands.iter().collect();
        for open in self.open.values().filter(|open| claim.claimant.has_made(open.id)) {
            if let Some(at) = demands.iter().position(|demand| **demand == open.demand) {
                demands.remove(at);
            }
        }
        demands
    }

    /// Chooses no more victims than the claim needs; `None` if all of them would not be enough.
    fn victims(&self, now: Time, claim: &Claim) -> Option<Vec<(ActorId, Epoch)>> {
        let mut needed: Vec<_> = self.claimed_before(&claim.claimant).collect();
        needed.extend(self.unreserved(claim));
        needed.shared_sort_by_key(|demand| Reverse((demand.gpu_milli, demand.vram_bytes)));
        let is_enough = |free: &Capacity| {
            let mut free = free.clone();
            needed.iter().all(|demand| free.take(demand).is_ok())
        };
        let (mut free, mut chosen) = (self.free.clone(), Vec::new());
        let mut sources = self.sources(now, &claim.claimant).into_iter();
        while !is_enough(&free) {
            let (source, run) = sources.next()?;
            free.put_back_all(&run.demand, &run.devices, &self.total);
            chosen.push((source, run));
        }
        // Some of the earlier choices may hold nothing that is needed.
        let mut victims = Vec::new();
        for (source, run) in chosen.into_iter().rev() {
            let mut without = free.clone();
            without.debit(&run.demand, &run.devices, 1);
            if is_enough(&without) {
                free = without;
            } else if matches!(source, Source::Victim(..)) {
                victims.push(run.run);
            }
        }
        Some(victims)
    }

    /// What a claim can count on, in the order of preference.
    fn sources(&self, now: Time, claimant: &Claimant) -> Vec<(Source, &Holding)> {
        let source = |run: &Holding| {
            let (age, priority) = (now.since(run.since), run.demand.priority_level());
            let is_brief = run.demand.is_marked(Mark::Brief) && age < BRIEF_FOR;
            if run.is_leaving {
                Some(Source::Leaving)
            } else if priority < claimant.priority && self.can_move(run) {
                Some(Source::Victim(priority, Reverse(run.since)))
            } else {
                // Work with a higher priority would take the place of such a run again.
                let passes = is_brief || age < claimant.waited / 2;
                (passes && priority <= claimant.priority).then_some(Source::Passing)
            }
        };
        let runs = self.running.values().filter(|run| run.account.is_none());
        let runs = runs.filter(|run| run.demand.needs_resources());
        let mut sources: Vec<_> = runs.filter_map(|run| Some((source(run)?, run))).collect();
        let ended = self.accounts.values().filter_map(|account| account.ended.as_ref());
        sources.extend(ended.map(|bundle| (Source::Leaving, bundle)));
        sources.shared_sort_by_key(|(source, _)| *source);
        sources
    }

    /// A bundle can move if all its members have started and can move.
    fn can_move(&self, run: &Holding) -> bool {
        let Some(key) = AccountKey::of(run) else { return run.can_move };
        let movable = self.members_of(key).filter(|member| member.can_move).count();
        self.accounts.get(&key).is_some_and(|account| account.members == movable)
    }
}

/// The part of `claimed` that consists of resources which `other` needs as well.
fn contested(claimed: &Demand, other: &Demand) -> Demand {
    let mut part = claimed.clone();
    if other.cpu_milli == 0 {
        part.cpu_milli = 0;
    }
    if other.memory_bytes == 0 {
        part.memory_bytes = 0;
    }
    if !other.needs_device() {
        (part.gpu_milli, part.vram_bytes) = (0, 0);
    }
    for (name, _) in amounts::each(&claimed.counters) {
        if amounts::get(&other.counters, name) == 0 {
            amounts::set(&mut part.counters, name, 0);
        }
    }
    part
}
