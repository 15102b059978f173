//! An account without a supervisor, which would lose its money in a panic.

use mobula::prelude::*;

use crate::report::{OPENING, Statement};

pub struct Account {
    balance: u64,
    messages: u64,
}

#[mobula::actor]
impl Account {
    fn new() -> Self {
        Self { balance: OPENING, messages: 0 }
    }

    /// Answers whether the payment was made. The reply travels with the money, so it is the other
    /// account that says yes.
    pub fn pay(&mut self, to: AccountRef, amount: u64, reply: Reply<bool>) {
        self.messages += 1;
        let Some(rest) = self.balance.checked_sub(amount) else { return reply.send(false) };
        match to.cast(AccountMsg::Deposit { amount, reply }) {
            Ok(()) => self.balance = rest,
            // A message that is rejected comes back, and has not run.
            Err(Rejected { message: AccountMsg::Deposit { reply, .. }, .. }) => reply.send(false),
            Err(_) => {}
        }
    }

    pub fn deposit(&mut self, amount: u64) -> bool {
        self.messages += 1;
        self.balance += amount;
        true
    }

    pub fn statement(&self) -> Statement {
        Statement { balance: self.balance, messages: self.messages, ..Statement::default() }
    }
}
