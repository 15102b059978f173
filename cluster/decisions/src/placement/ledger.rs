//! The resources of one node: used, reserved and free.

mod bundles;
mod claims;
mod loans;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::RangeInclusive,
    time::Duration,
};

use mobula_actors::{
    demand::{Demand, DeviceShare, Mark, Share},
    id::{ActorId, Epoch},
};
use serde::{Deserialize, Serialize};

use self::bundles::{Account, AccountKey};
use self::claims::Claim;
pub use self::claims::{BRIEF_FOR, CLAIM_TTL, CLAIMS_MAX, Claimant};
use self::loans::Loan;
use super::{
    capacity::Capacity,
    dimension::{Dimension, Shortage},
    tags::{Tags, Unsuited},
};
use crate::machine::{SharedMap, Time};

/// How long a reservation is held for its start.
pub const RESERVATION_TTL: Duration = Duration::from_secs(5);

/// How many reservations are open at once.
pub const RESERVATIONS_MAX: usize = 4_096;

/// How many verdicts are remembered; beyond it the oldest is forgotten.
pub const VERDICTS_MAX: usize = 4 * RESERVATIONS_MAX;

/// Why a node refused a reservation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// There is not enough of this resource.
    #[error("not enough free resources: {0}")]
    NoRoom(Shortage),
    /// The actors on the node rule it out.
    #[error("the actors on the node rule it out: {0}")]
    Unsuited(#[from] Unsuited),
    /// [`RESERVATIONS_MAX`] reservations wait for their start.
    #[error("too many reservations are open: try again later")]
    TooManyOpen,
    /// A demand that has waited longer, or has a higher priority, has claimed the resources.
    #[error("an earlier demand has claimed the free resources")]
    Claimed,
    /// The bundle is not on this node, or has too little free.
    #[error("its bundle has no room on the node")]
    Bundle,
}

/// The answer to a request for a reservation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The demand is held for [`RESERVATION_TTL`].
    Granted {
        /// What is free after it was taken.
        free: Capacity,
        /// The number of the first device that it is held on, if it needs any.
        device: Option<u32>,
    },
    /// Nothing is held.
    Rejected {
        /// Why.
        reason: Refusal,
        /// What is free.
        free: Capacity,
    },
}

/// Why an actor was not started. Its reservation no longer exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotStarted {
    /// The reservation expired, was cancelled or never existed.
    #[error("reservation {0:032x} has expired or was cancelled: reserve again with a larger epoch")]
    NotOpen(u128),
    /// This run of the actor is already started by another reservation.
    #[error("run {epoch} of actor {actor} is already started here")]
    Running {
        /// Which actor.
        actor: ActorId,
        /// Which of its runs.
        epoch: Epoch,
    },
}

/// The ledger of one node. See P-1 to P-3 of the [module](super).
///
/// All maps are bounded: running by the capacity's places for actors, the rest by constants.
#[derive(Clone, Debug)]
pub struct Ledger {
    total: Capacity,
    free: Capacity,
    tags: Tags,
    open: SharedMap<u128, Holding>,
    ends: BTreeSet<(Time, u128)>,
    running: BTreeMap<(ActorId, Epoch), Holding>,
    started: SharedMap<u128, (ActorId, Epoch)>,
    verdicts: Verdicts,
    accounts: BTreeMap<AccountKey, Account>,
    claims: SharedMap<u128, Claim>,
    loans: BTreeMap<(ActorId, Epoch), Loan>,
}

/// What a reservation holds, and after its start the run.
#[derive(Clone, Debug)]
struct Holding {
    id: u128,
    run: (ActorId, Epoch),
    demand: Demand,
    devices: Vec<u32>,
    /// The bundle that it draws on, instead of the node.
    account: Option<AccountKey>,
    /// When it was reserved, or last renewed.
    since: Time,
    can_move: bool,
    /// Whether it has been chosen for pre-emption.
    is_leaving: bool,
}

impl Ledger {
    /// Empty books of a node that has `total`.
    #[must_use]
    pub fn new(total: Capacity) -> Self {
        Self {
            free: total.clone(),
            total,
            tags: Tags::default(),
            open: SharedMap::new(),
            ends: BTreeSet::new(),
            running: BTreeMap::new(),
            started: SharedMap::new(),
            verdicts: Verdicts::default(),
            accounts: BTreeMap::new(),
            claims: SharedMap::new(),
            loans: BTreeMap::new(),
        }
    }

    /// Holds `demand` for a start within [`RESERVATION_TTL`], or says why not.
    ///
    /// A repeat of `id` within the TTL of the first gets the first verdict and changes nothing.
    pub fn reserve(
        &mut self,
        now: Time,
        id: u128,
        actor: ActorId,
        epoch: Epoch,
        demand: &Demand,
    ) -> Verdict {
        self.expire(now);
        let is_claimed = demand.reservation().is_none() && self.is_claimed(id, demand);
        self.decide(now, id, (actor, epoch), demand, is_claimed.then_some(Refusal::Claimed))
    }

    /// Like [`reserve`](Self::reserve), but ignores claims. It is for actors that cannot wait.
    pub fn reserve_at_once(
        &mut self,
        now: Time,
        id: u128,
        run: (ActorId, Epoch),
        demand: &Demand,
    ) -> Verdict {
        self.expire(now);
        self.decide(now, id, run, demand, None)
    }

    fn decide(
        &mut self,
        now: Time,
        id: u128,
        run: (ActorId, Epoch),
        demand: &Demand,
        refusal: Option<Refusal>,
    ) -> Verdict {
        if let Some(verdict) = self.verdicts.get(id) {
            return verdict;
        }
        if let Some(device) = self.device_of(id) {
            // Its verdict was pushed out of the memory, yet it must not debit twice.
            return Verdict::Granted { free: self.free.clone(), device };
        }
        let until = now.after(RESERVATION_TTL);
        let verdict = match refusal.map_or_else(|| self.admit(demand), Err) {
            Ok((account, devices)) => {
                let device = devices.first().copied();
                let holding = Holding {
                    id,
                    run,
                    demand: demand.clone(),
                    devices,
                    account,
                    since: now,
                    can_move: demand.is_marked(Mark::Interruptible),
                    is_leaving: false,
                };
                self.open.insert(id, holding);
                self.ends.insert((until, id));
                Verdict::Granted { free: self.free.clone(), device }
            }
            Err(reason) => Verdict::Rejected { reason, free: self.free.clone() },
        };
        self.verdicts.remember(id, verdict.clone(), until);
        verdict
    }

    /// Holds an open reservation for [`RESERVATION_TTL`] from now. One that has ended stays ended.
    pub fn renew(&mut self, now: Time, id: u128) {
        self.expire(now);
        if let Some(holding) = self.close(id) {
            self.open.insert(id, Holding { since: now, ..holding });
            self.ends.insert((now.after(RESERVATION_TTL), id));
        }
    }

    /// Turns a reservation into a running actor and says which. A repeat says the same again.
    pub fn start(&mut self, now: Time, id: u128) -> Result<(ActorId, Epoch), NotStarted> {
        self.expire(now);
        let Some(holding) = self.close(id) else {
            return self.started.get(&id).copied().ok_or(NotStarted::NotOpen(id));
        };
        let run = holding.run;
        if self.running.contains_key(&run) {
            self.put_back(&holding);
            return Err(NotStarted::Running { actor: run.0, epoch: run.1 });
        }
        self.started.insert(id, run);
        self.satisfy_claim(&holding);
        self.open_account(&holding);
        self.running.insert(run, holding);
        Ok(run)
    }

    /// The run that an open reservation is for.
    #[must_use]
    pub fn reserved(&self, id: u128) -> Option<(ActorId, Epoch)> {
        self.open.get(&id).map(|reservation| reservation.run)
    }

    /// What those reservations whose numbers lie in `ids` hold, started or not, in the order of
    /// [`Dimension::ALL`]. A member of one of their bundles counts only as an actor.
    #[must_use]
    pub fn held(&self, ids: RangeInclusive<u128>) -> [u64; 5] {
        let open = self.open.range(ids.clone()).map(|(_, holding)| holding);
        let started = self.started.range(ids.clone()).filter_map(|(_, run)| self.running.get(run));
        let ended = self.accounts.values().filter_map(|account| account.ended.as_ref());
        let all = open.chain(started).chain(ended.filter(|bundle| ids.contains(&bundle.id)));
        let nothing = Demand::default();
        let demands = all.map(|holding| match holding.account {
            Some(key) if ids.contains(&key.placement) => &nothing,
            _ => &holding.demand,
        });
        demands.fold([0; 5], |mut held, demand| {
            for (held, dimension) in held.iter_mut().zip(Dimension::ALL) {
                *held = held.saturating_add(dimension.needed(demand));
            }
            held
        })
    }

    /// Gives up a claim, or a reservation that will not be started; false when no reservation with
    /// this number is open.
    pub fn cancel(&mut self, id: u128) -> bool {
        self.claims.remove(&id);
        let Some(holding) = self.close(id) else { return false };
        self.put_back(&holding);
        true
    }

    /// Frees what a run held, once it has ended; false when it does not run here.
    pub fn release(&mut self, actor: ActorId, epoch: Epoch) -> bool {
        let Some(run) = self.running.remove(&(actor, epoch)) else { return false };
        self.started.remove(&run.id);
        self.loans.remove(&(actor, epoch));
        match AccountKey::of(&run) {
            Some(key) => self.end_bundle(key, run),
            None => self.put_back(&run),
        }
        true
    }

    /// Frees every reservation whose time is over and says how many there were.
    pub fn expire(&mut self, now: Time) -> usize {
        self.verdicts.forget(now);
        self.expire_claims(now);
        let mut ended = 0;
        while let Some((_, id)) = self.ends.first().copied().filter(|(until, _)| *until <= now) {
            ended += usize::from(self.cancel(id));
        }
        ended
    }

    /// When the next reservation expires.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        self.ends.first().map(|(until, _)| *until)
    }

    /// What a run has of its first device, if it needed any.
    #[must_use]
    pub fn device(&self, actor: ActorId, epoch: Epoch) -> Option<DeviceShare> {
        self.devices(actor, epoch).first().copied()
    }

    /// What a run has of each of its devices.
    #[must_use]
    pub fn devices(&self, actor: ActorId, epoch: Epoch) -> Vec<DeviceShare> {
        let Some(run) = self.running.get(&(actor, epoch)) else { return Vec::new() };
        let share = |number: &u32| self.total.device_share(*number, &run.demand);
        run.devices.iter().filter_map(share).collect()
    }

    /// What this run has of the processor and the memory.
    #[must_use]
    pub fn share(&self, actor: ActorId, epoch: Epoch) -> Share {
        self.demand(actor, epoch).map_or_else(Share::default, Share::from)
    }

    /// What a run needs that is started here and not released.
    #[must_use]
    pub fn demand(&self, actor: ActorId, epoch: Epoch) -> Option<&Demand> {
        self.running.get(&(actor, epoch)).map(|run| &run.demand)
    }

    /// Whether this run of this actor is started here and not released.
    #[must_use]
    pub fn is_running(&self, actor: ActorId, epoch: Epoch) -> bool {
        self.running.contains_key(&(actor, epoch))
    }

    /// What is neither running nor reserved.
    #[must_use]
    pub fn free(&self) -> &Capacity {
        &self.free
    }

    /// The tags of those that run here or have room reserved.
    #[must_use]
    pub fn tags(&self) -> &Tags {
        &self.tags
    }

    /// All the node has.
    #[must_use]
    pub fn total(&self) -> &Capacity {
        &self.total
    }

    /// How many actors run and how many reservations are open.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        (self.running.len(), self.open.len())
    }

    fn admit(&mut self, demand: &Demand) -> Result<(Option<AccountKey>, Vec<u32>), Refusal> {
        if self.open.len() >= RESERVATIONS_MAX {
            return Err(Refusal::TooManyOpen);
        }
        self.tags.suits(demand)?;
        let taken = match demand.reservation() {
            Some(within) => self.draw(within, demand).map(|(key, devices)| (Some(key), devices))?,
            None => (None, self.free.take_all(demand).map_err(Refusal::NoRoom)?),
        };
        self.tags.enter(demand, 1);
        Ok(taken)
    }

    /// Removes an open reservation, whose resources stay taken.
    fn close(&mut self, id: u128) -> Option<Holding> {
        let holding = self.open.remove(&id)?;
        self.ends.remove(&(holding.since.after(RESERVATION_TTL), id));
        Some(holding)
    }

    /// The device behind a reservation that is open or started, if it has one.
    fn device_of(&self, id: u128) -> Option<Option<u32>> {
        let holding = self.open.get(&id).or_else(|| self.running.get(self.started.get(&id)?))?;
        Some(holding.devices.first().copied())
    }

    fn put_back(&mut self, holding: &Holding) {
        match holding.account {
            Some(key) => self.repay(key, holding),
            None => self.free.put_back_all(&holding.demand, &holding.devices, &self.total),
        }
        self.tags.leave(&holding.demand);
        self.collect_loans();
    }
}

/// The first verdict of every recent id, each kept until its reservation's time is over.
#[derive(Clone, Debug, Default)]
struct Verdicts {
    by_id: SharedMap<u128, Verdict>,
    ends: VecDeque<(Time, u128)>,
}

impl Verdicts {
    fn get(&self, id: u128) -> Option<Verdict> {
        self.by_id.get(&id).cloned()
    }

    fn remember(&mut self, id: u128, verdict: Verdict, until: Time) {
        if self.ends.len() >= VERDICTS_MAX {
            self.pop();
        }
        self.by_id.insert(id, verdict);
        self.ends.push_back((until, id));
    }

    fn forget(&mut self, now: Time) {
        while self.ends.front().is_some_and(|(until, _)| *until <= now) {
            self.pop();
        }
    }

    fn pop(&mut self) {
        if let Some((_, id)) = self.ends.pop_front() {
            self.by_id.remove(&id);
        }
    }
}
