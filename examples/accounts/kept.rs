//! An account under a supervisor, which keeps its book through panics.
//!
//! A payment takes three steps, and each is stored before the next begins: one account withdraws
//! the money, the other adds it, and the first strikes the payment off. After a restart, an account
//! repeats the payments that are under way. The other one remembers them, and adds each only once.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mobula::actors::Retry;
use mobula::prelude::*;

use crate::payer::{Crash, Payment};
use crate::report::{OPENING, Statement};

/// The message of the panics that the example provokes.
pub const PLANNED: &str = "an account panics as planned";
const UNTIL_DONE: Retry = Retry::retries(u32::MAX)
    .idempotent()
    .backoff(Duration::from_millis(1), Duration::from_millis(100));

/// All accounts by their numbers, once they have started.
pub type Directory = Arc<OnceLock<Vec<AccountRef>>>;

pub struct Account {
    book: Book,
    directory: Directory,
}

#[derive(Default, Serialize, Deserialize)]
struct Book {
    balance: u64,
    /// Payments that were withdrawn here, and may not have arrived.
    under_way: Vec<Payment>,
    /// Payments that were added here, and may be repeated.
    added: Vec<u32>,
    /// Payments that were made from here, and whose payer may not know it.
    paid: Vec<u32>,
    messages: u64,
}

#[mobula::actor(state = book)]
impl Account {
    fn new(directory: Directory) -> Self {
        Self { book: Book { balance: OPENING, ..Book::default() }, directory }
    }

    #[on_start]
    fn resume(&mut self, ctx: &mut Context<Self>) {
        for &payment in &self.book.under_way {
            ctx.pipe(deliver(self.directory.clone(), payment, None), AccountMsg::Resumed);
        }
    }

    #[internal]
    fn resumed(&mut self, outcome: Result<(), CallError>) -> Result<(), CallError> {
        outcome
    }

    /// Answers whether the payment was made. The account serves others meanwhile.
    pub fn pay(
        &mut self,
        payment: Payment,
        crash: Option<Crash>,
    ) -> impl Future<Output = Result<bool, CallError>> {
        self.book.messages += 1;
        crash_if(crash, Crash::Withdrawing);
        let is_covered = payment.amount <= self.book.balance;
        if is_covered {
            self.book.balance -= payment.amount;
            self.book.under_way.push(payment);
            crash_if(crash, Crash::Withdrawn);
        }
        let directory = self.directory.clone();
        async move {
            if is_covered {
                deliver(directory, payment, crash).await?;
            }
            Ok(is_covered)
        }
    }

    /// Answers once all earlier changes are stored.
    #[stored]
    pub fn store(&mut self) {
        self.book.messages += 1;
    }

    #[stored]
    pub fn deposit(&mut self, payment: Payment, crash: Option<Crash>) {
        self.book.messages += 1;
        crash_if(crash, Crash::Depositing);
        if !self.book.added.contains(&payment.id) {
            self.book.balance += payment.amount;
            self.book.added.push(payment.id);
        }
        crash_if(crash, Crash::Deposited);
    }

    #[stored]
    pub fn strike_off(&mut self, id: u32, crash: Option<Crash>) {
        self.book.messages += 1;
        crash_if(crash, Crash::StrikingOff);
        if let Some(at) = self.book.under_way.iter().position(|payment| payment.id == id) {
            self.book.under_way.swap_remove(at);
            self.book.paid.push(id);
        }
    }

    /// Drops the record of a payment that nobody will repeat or ask about.
    pub fn forget(&mut self, id: u32) {
        self.book.messages += 1;
        self.book.added.retain(|added| *added != id);
        self.book.paid.retain(|paid| *paid != id);
    }

    /// Answers once all payments from this account have arrived.
    #[when(self.book.under_way.is_empty())]
    pub fn settled(&self) {}

    pub fn statement(&self) -> Statement {
        let Book { balance, messages, .. } = self.book;
        let under_way = self.book.under_way.iter().map(|payment| payment.amount).sum();
        Statement { balance, under_way, paid: self.book.paid.clone(), messages }
    }
}

/// Completes a payment whose money has been withdrawn.
async fn deliver(
    directory: Directory,
    payment: Payment,
    crash: Option<Crash>,
) -> Result<(), CallError> {
    // No payment is ordered before the directory is filled, so this never blocks.
    let [from, to] = [payment.from, payment.to].map(|number| &directory.wait()[number as usize]);
    UNTIL_DONE.run(|| from.store()).await?;
    crash_if(crash, Crash::Stored);
    let mut once = crash;
    UNTIL_DONE.run(|| to.deposit(payment, once.take())).await?;
    UNTIL_DONE.run(|| from.strike_off(payment.id, crash)).await?;
    // If the mailbox is full, the book only keeps a needless line.
    let _ = to.forget(payment.id).cast();
    Ok(())
}

fn crash_if(planned: Option<Crash>, here: Crash) {
    if planned == Some(here) {
        std::panic::panic_any(PLANNED);
    }
}
