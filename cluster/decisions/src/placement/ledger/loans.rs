//! The cores that runs lend out while they wait for other work.
//!
//! A run that wants them back does not wait for them. It gets them as they become free, before any new
//! demand does (P-14).

use mobula_actors::id::{ActorId, Epoch};

use super::Ledger;
use super::bundles::AccountKey;

/// The part of a run's demand that it does not hold at present.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Loan {
    cpu_milli: u32,
    is_due: bool,
}

impl Ledger {
    /// Frees the cores of a run, for its bundle if it has one. It keeps all its other resources.
    pub fn lend_cores(&mut self, actor: ActorId, epoch: Epoch) {
        let Some(run) = self.running.get_mut(&(actor, epoch)) else { return };
        let (cpu_milli, account) = (std::mem::take(&mut run.demand.cpu_milli), run.account);
        let loan = self.loans.entry((actor, epoch)).or_default();
        *loan = Loan { cpu_milli: loan.cpu_milli + cpu_milli, is_due: false };
        *self.free_cpu_milli(account) += cpu_milli;
        self.collect_loans();
    }

    /// Gives a run the cores that it has lent out, as soon as they are free.
    pub fn reclaim_cores(&mut self, actor: ActorId, epoch: Epoch) {
        if let Some(loan) = self.loans.get_mut(&(actor, epoch)) {
            loan.is_due = true;
            self.collect_loans();
        }
    }

    /// The thousandths of a core that are missing from the [`demand`](Self::demand) of a run, because it
    /// has lent them out.
    #[must_use]
    pub fn lent_cpu_milli(&self, actor: ActorId, epoch: Epoch) -> u32 {
        self.loans.get(&(actor, epoch)).map_or(0, |loan| loan.cpu_milli)
    }

    pub(super) fn collect_loans(&mut self) {
        let mut loans = std::mem::take(&mut self.loans);
        loans.retain(|run, loan| {
            if loan.is_due {
                loan.cpu_milli -= self.return_cores(run, loan.cpu_milli);
            }
            loan.cpu_milli > 0
        });
        self.loans = loans;
    }

    /// Gives a run as much of `cpu_milli` as is free, and returns that amount.
    fn return_cores(&mut self, run: &(ActorId, Epoch), cpu_milli: u32) -> u32 {
        let free = self.free_cpu_milli(self.running.get(run).and_then(|run| run.account));
        let returned = cpu_milli.min(*free);
        *free -= returned;
        self.running.entry(*run).and_modify(|run| run.demand.cpu_milli += returned);
        returned
    }

    fn free_cpu_milli(&mut self, account: Option<AccountKey>) -> &mut u32 {
        match account.and_then(|key| self.accounts.get_mut(&key)) {
            Some(account) => &mut account.free.cpu_milli,
            None => &mut self.free.cpu_milli,
        }
    }
}
