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
    /// This and the next are answered with the id of the payment.
    Transfer(Payment, Reply<Result<String, Failure>>),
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
        let id = format!("{}-{}", tx.key(), self.payments);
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
            CardMsg::Transfer(payment, reply) | CardMsg::PayOut(payment, reply)
                if self.is_blocked || self.cents < payment.cents.into() =>
            {
                let refusal = format!("the card {} is blocked or has too little money", tx.key());
                tx.emit("alerts", &refusal)?;
                tx.reply(reply, Err(Failure::new(402, refusal)));
            }
            CardMsg::Transfer(payment, reply) => {
                tx.send::<Self>(&payment.to, CardMsg::Credit(payment.cents))?;
                tx.persist(CardEvent::Debited(payment));
                tx.reply(reply, Ok(id));
            }
            CardMsg::PayOut(payment, reply) => {
                tx.start::<Payout>(&id, (tx.key().to_owned(), payment.clone()))?;
                tx.persist(CardEvent::Debited(payment));
                tx.reply(reply, Ok(id));
            }
        }
        Ok(())
    }
}
