//! An actor that orders random payments, one after the other, and notes what it is told.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mobula::machine::Rng;
use mobula::prelude::*;

use crate::kept::{self, AccountMethods as _};
use crate::plain::{self, AccountMethods as _};
use crate::report::{Claims, Statement};

const AMOUNT_MAX: u64 = 100;
/// How long a payment, or all those that are left under way at the end, may take.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Payment {
    pub id: u32,
    pub from: u32,
    pub to: u32,
    pub amount: u64,
}

/// The points of a payment at which an account can be made to panic.
#[derive(Clone, Copy, PartialEq)]
pub enum Crash {
    Withdrawing,
    Withdrawn,
    Stored,
    Depositing,
    Deposited,
    StrikingOff,
}

/// The accounts of one half of the run.
#[derive(Clone)]
pub enum Bank {
    Plain(Arc<Vec<plain::AccountRef>>),
    Kept(kept::Directory),
}

impl Bank {
    async fn pay(&self, payment: Payment, crash: Option<Crash>) -> Result<bool, CallError> {
        let (from, to) = (payment.from as usize, payment.to as usize);
        match self {
            Self::Plain(all) => {
                all[from].pay(all[to].clone(), payment.amount).timeout(PATIENCE).await
            }
            Self::Kept(directory) => {
                let account = &directory.wait()[from];
                let is_paid = account.pay(payment, crash).timeout(PATIENCE).await?;
                // The money is withdrawn by now, so a failure must not count as a refusal.
                let is_paid = is_paid.map_err(|_| CallError::Unknown(Lost::Dropped))?;
                // If the mailbox is full, the book only keeps a needless line.
                let _ = account.forget(payment.id).cast();
                Ok(is_paid)
            }
        }
    }

    /// Waits for the payments that are under way, and asks each account for its statement.
    pub async fn statements(&self) -> Result<Vec<Statement>, CallError> {
        let mut statements = Vec::new();
        match self {
            Self::Plain(all) => {
                for account in all.iter() {
                    statements.push(account.statement().timeout(PATIENCE).await?);
                }
            }
            Self::Kept(directory) => {
                let began = Instant::now();
                for account in directory.wait() {
                    // The audit reports what has not arrived in time.
                    let _ =
                        account.settled().timeout(PATIENCE.saturating_sub(began.elapsed())).await;
                }
                for account in directory.wait() {
                    statements.push(account.statement().timeout(PATIENCE).await?);
                }
            }
        }
        Ok(statements)
    }
}

pub struct Payer {
    pub bank: Bank,
    pub accounts: u32,
    /// The accounts that this payer still has to make panic.
    pub victims: Vec<u32>,
    pub random: Rng,
}

#[mobula::actor]
impl Payer {
    /// Orders a payment for each id.
    pub async fn run(&mut self, mut ids: std::iter::StepBy<std::ops::Range<u32>>) -> Claims {
        let mut claims = Claims::default();
        while let Some(id) = ids.next() {
            // This spreads the victims evenly, and takes the last one in time.
            let is_due = self.random.below(ids.len() as u64 + 1) < self.victims.len() as u64;
            let victim = self.victims.pop_if(|_| is_due);
            let (payment, crash) = self.draw(id, victim);
            match self.bank.pay(payment, crash).await {
                Ok(true) => claims.paid.push(payment),
                Ok(false) | Err(CallError::Rejected(_)) => {
                    claims.refused += 1;
                    self.victims.extend(victim);
                }
                Err(_) => claims.unknown.push(payment),
            }
        }
        claims
    }

    fn draw(&mut self, id: u32, victim: Option<u32>) -> (Payment, Option<Crash>) {
        use Crash::*;
        let points = [Withdrawing, Withdrawn, Stored, Depositing, Deposited, StrikingOff];
        let crash = victim.map(|_| points[self.random.below(points.len() as u64) as usize]);
        let mut below = |bound: u32| self.random.below(bound.into()) as u32;
        let one = victim.unwrap_or_else(|| below(self.accounts));
        let other = (one + 1 + below(self.accounts - 1)) % self.accounts;
        let is_payee = matches!(crash, Some(Depositing | Deposited));
        let (from, to) = if is_payee { (other, one) } else { (one, other) };
        (Payment { id, from, to, amount: 1 + self.random.below(AMOUNT_MAX) }, crash)
    }
}
