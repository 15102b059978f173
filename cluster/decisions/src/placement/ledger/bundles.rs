//! The inner accounts of a ledger: one for each bundle on the node, on which its members draw.

use mobula_actors::demand::{Demand, Within};
use mobula_actors::id::{ActorId, Epoch};

use super::{Holding, Ledger, Refusal};
use crate::placement::capacity::Capacity;

/// A bundle that is placed again can come to the node on which its former members are still ending,
/// so the number of its placement is part of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AccountKey {
    reservation: u64,
    bundle: u32,
    pub(super) placement: u128,
}

#[derive(Clone, Debug)]
pub(super) struct Account {
    total: Capacity,
    pub(super) free: Capacity,
    /// The members that run or are reserved.
    pub(super) members: usize,
    /// What the bundle holds of the node, from the end of its run until its last member has ended
    /// (P-11).
    pub(super) ended: Option<Holding>,
}

impl AccountKey {
    /// The account that a run opens, if it is a bundle.
    pub(super) fn of(holding: &Holding) -> Option<Self> {
        let (reservation, bundle) = holding.demand.holds()?;
        Some(Self { reservation, bundle, placement: holding.id })
    }
}

impl Ledger {
    /// The runs that draw on a bundle; none if this run is no bundle.
    #[must_use]
    pub fn members(&self, actor: ActorId, epoch: Epoch) -> Vec<(ActorId, Epoch)> {
        let account = self.running.get(&(actor, epoch)).and_then(AccountKey::of);
        account.into_iter().flat_map(|key| self.members_of(key)).map(|member| member.run).collect()
    }

    /// Whether this run is a member of a bundle that has ended.
    #[must_use]
    pub fn has_lost_bundle(&self, actor: ActorId, epoch: Epoch) -> bool {
        let key = self.running.get(&(actor, epoch)).and_then(|member| member.account);
        key.and_then(|key| self.accounts.get(&key)).is_some_and(|account| account.ended.is_some())
    }

    /// Whether all bundles that `demand` may draw on here were placed under numbers for which
    /// `is_own` is true. False if there is none.
    #[must_use]
    pub fn draws_on(&self, demand: &Demand, is_own: impl Fn(u128) -> bool) -> bool {
        let keys = demand.reservation().map_or_default(|within| self.accounts_for(within));
        !keys.is_empty() && keys.iter().all(|key| is_own(key.placement))
    }

    pub(super) fn members_of(&self, key: AccountKey) -> impl Iterator<Item = &Holding> {
        self.running.values().filter(move |member| member.account == Some(key))
    }

    pub(super) fn open_account(&mut self, bundle: &Holding) {
        if let Some(key) = AccountKey::of(bundle) {
            let total = self.total.part(&bundle.demand, &bundle.devices);
            let account = Account { free: total.clone(), total, members: 0, ended: None };
            self.accounts.insert(key, account);
        }
    }

    /// Takes a demand from the first bundle that has room, and returns that and the devices.
    pub(super) fn draw(
        &mut self,
        within: Within,
        demand: &Demand,
    ) -> Result<(AccountKey, Vec<u32>), Refusal> {
        // Each member counts as an actor of the node.
        if let Some(shortage) = self.free.missing(&Demand::default()) {
            return Err(Refusal::NoRoom(shortage));
        }
        for key in self.accounts_for(within) {
            let Some(account) = self.accounts.get_mut(&key) else { continue };
            if let Ok(devices) = account.free.take_all(demand) {
                account.members += 1;
                self.free.actors -= 1;
                return Ok((key, devices));
            }
        }
        Err(Refusal::Bundle)
    }

    /// Returns what a member has drawn.
    pub(super) fn repay(&mut self, key: AccountKey, member: &Holding) {
        self.free.put_back_all(&Demand::default(), &[], &self.total);
        if let Some(account) = self.accounts.get_mut(&key) {
            account.free.put_back_all(&member.demand, &member.devices, &account.total);
            account.members -= 1;
        }
        self.close_if_unused(key);
    }

    /// Ends a bundle. The node gets its resources back when it has no members.
    pub(super) fn end_bundle(&mut self, key: AccountKey, bundle: Holding) {
        let unstarted = self.open.values().filter(|member| member.account == Some(key));
        for id in unstarted.map(|member| member.id).collect::<Vec<_>>() {
            self.cancel(id);
        }
        if let Some(account) = self.accounts.get_mut(&key) {
            account.ended = Some(bundle);
        }
        self.close_if_unused(key);
    }

    fn close_if_unused(&mut self, key: AccountKey) {
        let unused = self.accounts.get_mut(&key).filter(|account| account.members == 0);
        if let Some(bundle) = unused.and_then(|account| account.ended.take()) {
            self.accounts.remove(&key);
            self.put_back(&bundle);
        }
    }

    fn accounts_for(&self, Within { reservation, bundle }: Within) -> Vec<AccountKey> {
        let first = AccountKey { reservation, bundle: bundle.unwrap_or(0), placement: 0 };
        let last = AccountKey { bundle: bundle.unwrap_or(u32::MAX), placement: u128::MAX, ..first };
        let open = self.accounts.range(first..=last).filter(|(_, account)| account.ended.is_none());
        open.map(|(key, _)| *key).collect()
    }
}
