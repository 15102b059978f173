//! The audit, which compares what accounts have with what payers were told, and its report.

use std::collections::{HashMap, HashSet};
use std::fmt;

use serde::Serialize;

use crate::payer::Payment;

/// What each account has at the beginning.
pub const OPENING: u64 = 1_000;

/// What an account says about itself.
#[derive(Default)]
pub struct Statement {
    pub balance: u64,
    pub under_way: u64,
    /// Payments that were made from here, and whose payer may not know it.
    pub paid: Vec<u32>,
    pub messages: u64,
}

/// What payers know about their payments.
#[derive(Default)]
pub struct Claims {
    pub paid: Vec<Payment>,
    /// These got no answer, so only the books can tell whether they were made.
    pub unknown: Vec<Payment>,
    pub refused: u64,
}

#[derive(Default, Serialize)]
pub struct Audit {
    /// All money before and after the payments.
    pub opening: u64,
    pub closing: u64,
    pub under_way: u64,
    pub unknown_made: u64,
    pub wrong_accounts: usize,
    /// Payments in the books that nobody ordered.
    pub strays: u64,
}

impl Audit {
    pub fn of(accounts: &[Statement], claims: &Claims) -> Self {
        let mut audit = Self { opening: OPENING * accounts.len() as u64, ..Self::default() };
        let answered: HashSet<u32> = claims.paid.iter().map(|payment| payment.id).collect();
        let mut unknown: HashMap<_, _> = claims.unknown.iter().map(|it| (it.id, it)).collect();
        let mut found = Vec::new();
        for id in accounts.iter().flat_map(|account| &account.paid) {
            match unknown.remove(id) {
                Some(payment) => found.push(*payment),
                None if answered.contains(id) => {}
                None => audit.strays += 1,
            }
        }
        audit.unknown_made = found.len() as u64;
        let mut expected = vec![i128::from(OPENING); accounts.len()];
        for payment in claims.paid.iter().chain(&found) {
            expected[payment.from as usize] -= i128::from(payment.amount);
            expected[payment.to as usize] += i128::from(payment.amount);
        }
        for (account, expected) in accounts.iter().zip(expected) {
            audit.wrong_accounts += usize::from(i128::from(account.balance) != expected);
            audit.under_way += account.under_way;
            audit.closing += account.balance + account.under_way;
        }
        audit
    }

    pub fn is_exact(&self) -> bool {
        self.opening == self.closing
            && (self.under_way, self.wrong_accounts, self.strays) == (0, 0, 0)
    }
}

#[derive(Serialize)]
pub struct Report {
    pub actors: u32,
    pub payments: u32,
    pub payers: u32,
    pub seed: u64,
    pub halves: [Half; 2],
    pub exact: bool,
}

#[derive(Default, Serialize)]
pub struct Half {
    pub name: &'static str,
    pub start_s: f64,
    pub bytes_per_actor: Option<u64>,
    pub pay_s: f64,
    pub paid: usize,
    pub refused: u64,
    pub unknown: usize,
    pub messages: u64,
    pub messages_per_s: f64,
    pub panics: u64,
    pub restarts: u64,
    pub audit: Audit,
    pub exact: bool,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { actors, payments, payers, seed, .. } = self;
        writeln!(f, "{actors} accounts, {payments} payments by {payers} payers, seed {seed}")?;
        self.halves.iter().try_for_each(|half| write!(f, "\n{half}"))
    }
}

impl fmt::Display for Half {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, start_s, pay_s, messages, messages_per_s: rate, .. } = self;
        let Audit { opening, closing, under_way, unknown_made, wrong_accounts, strays } =
            self.audit;
        let memory = self.bytes_per_actor.map(|bytes| format!("{bytes} B per account"));
        writeln!(f, "{name}\n  started in  {start_s:.1} s")?;
        writeln!(f, "  memory      {}", memory.as_deref().unwrap_or("-"))?;
        writeln!(f, "  payments    {} paid, {} refused", self.paid, self.refused)?;
        writeln!(f, "  unknown     {}, of which {unknown_made} were made", self.unknown)?;
        writeln!(f, "  messages    {messages} in {pay_s:.1} s, {rate:.0} in a second")?;
        writeln!(f, "  panics      {}, {} restarts", self.panics, self.restarts)?;
        writeln!(f, "  money       {opening} before, {closing} after")?;
        if self.exact {
            return writeln!(f, "  accounts    each has exactly what it should");
        }
        write!(f, "  accounts    {wrong_accounts} are wrong, {under_way} is under way, ")?;
        writeln!(f, "{strays} payments were never ordered")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn audit(balances: [u64; 2], booked: &[u32], claims: &Claims) -> Audit {
        let mut accounts = balances.map(|balance| Statement { balance, ..Statement::default() });
        accounts[0].paid = booked.to_vec();
        Audit::of(&accounts, claims)
    }

    fn payment(id: u32, amount: u64) -> Payment {
        Payment { id, from: 0, to: 1, amount }
    }

    #[test]
    fn an_answered_payment_counts_once_and_in_the_right_accounts() {
        let claims = Claims { paid: vec![payment(1, 10)], ..Claims::default() };
        assert!(audit([990, 1_010], &[], &claims).is_exact());
        assert!(audit([990, 1_010], &[1], &claims).is_exact());
        assert_eq!(audit([1_010, 990], &[], &claims).wrong_accounts, 2);
    }

    #[test]
    fn an_unanswered_payment_counts_if_a_book_has_it() {
        let claims = Claims { unknown: vec![payment(1, 10), payment(2, 5)], ..Claims::default() };
        let right = audit([990, 1_010], &[1], &claims);
        assert!(right.is_exact() && right.unknown_made == 1);
        assert!(!audit([985, 1_015], &[1], &claims).is_exact());
    }

    #[test]
    fn money_under_way_and_stray_payments_are_not_exact() {
        let early = Statement { balance: OPENING, under_way: 10, ..Statement::default() };
        let early = Audit::of(&[early], &Claims::default());
        assert!(early.under_way == 10 && !early.is_exact());
        let stray = audit([OPENING; 2], &[9], &Claims::default());
        assert!(stray.strays == 1 && !stray.is_exact());
    }
}
