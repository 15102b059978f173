//! An entity for each card.

use mobula::durable::{Entity, Tx};
use mobula::prelude::*;
use mobula::serve::Failure;

use super::payout::{Payment, Payout};

#[derive(Serialize, Deserialize)]
pub(crate) enum CardMsg {
    Show((), Reply<Card>),
    TopUp(u32, Reply<()>),
    Block(bool, Reply<()>),
    Transfer(Payment, Reply<Result<(), Failure>>),
    /// Answered with the id of the payout.
    PayOut(Payment, Reply<Result<String, Failure>>),
    Credit(u32),
}
protocol!(CardMsg = "payments.card/1");

#[derive(Serialize, Deserialize)]
pub(crate) enum CardEvent {
    Credited(u32),
    Debited(Payment),
    Blocked(bool),
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Card {
    cents: u64,
    payments: u64,
    pub(crate) is_blocked: bool,
}

impl Entity for Card {
    const KIND: &'static str = "payments.card";
    type Msg = CardMsg;
    type Event = CardEvent;

    fn apply(&mut self, event: CardEvent) {
        match event {
            CardEvent::Credited(cents) => self.cents += u64::from(cents),
            CardEvent::Debited(payment) => {
                self.cents -= u64::from(payment.cents);
                self.payments += 1;
            }
            CardEvent::Blocked(is_blocked) => self.is_blocked = is_blocked,
        }
    }

    async fn handle(&self, message: CardMsg, tx: &mut Tx<Self>) -> Result<(), Fault> {
        match message {
            CardMsg::Show((), reply) => tx.reply(reply, self.clone()),
            CardMsg::Credit(cents) => tx.persist(CardEvent::Credited(cents)),
            CardMsg::TopUp(cents, reply) => {
                tx.persist(CardEvent::Credited(cents));
                tx.reply(reply, ());
            }
            CardMsg::Block(is_blocked, reply) => {
                tx.persist(CardEvent::Blocked(is_blocked));
                tx.reply(reply, ());
            }
            CardMsg::Transfer(payment, reply) => {
                let debited = self.debit(&payment, tx)?;
                if debited.is_ok() {
                    tx.send::<Self>(&payment.to, CardMsg::Credit(payment.cents))?;
                }
                tx.reply(reply, debited);
            }
            CardMsg::PayOut(payment, reply) => {
                let id = format!("{}-{}", tx.key(), self.payments);
                let debited = self.debit(&payment, tx)?;
                if debited.is_ok() {
                    tx.start::<Payout>(&id, (tx.key().to_owned(), payment))?;
                }
                tx.reply(reply, debited.map(|()| id));
            }
        }
        Ok(())
    }
}

impl Card {
    /// Takes the money, or raises an alert and returns the refusal.
    fn debit(&self, payment: &Payment, tx: &mut Tx<Self>) -> Result<Result<(), Failure>, Fault> {
        if !self.is_blocked && self.cents >= payment.cents.into() {
            tx.persist(CardEvent::Debited(payment.clone()));
            return Ok(Ok(()));
        }
        let reason = if self.is_blocked { "is blocked" } else { "has too little money" };
        let refusal = format!("the card {} {reason}", tx.key());
        tx.emit("alerts", &refusal)?;
        Ok(Err(Failure::new(402, refusal)))
    }
}
