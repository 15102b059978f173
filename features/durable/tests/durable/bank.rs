//! The entity of the tests. The fixtures contain its events, so they must stay readable.

use std::time::Duration;

use mobula_actors::{CallError, Fault, Reply, protocol};
use mobula_durable::{Durable, DurableNode, Entity, Tx};
use mobula_node::Node;
use serde::{Deserialize, Serialize};

use crate::support::PATIENCE;

#[derive(Serialize, Deserialize)]
pub(crate) enum AccountMsg {
    /// Deposits so many single cents.
    Deposit(usize, Reply<i64>),
    /// Emits a receipt. Fails after that if the balance would be negative.
    Credit(i64),
    Pay(String, i64, Reply<i64>),
    Schedule(String, Duration, i64),
    Panic(Reply<i64>),
    Balance(Reply<i64>),
}
protocol!(AccountMsg = "test.account/1");

#[derive(Serialize, Deserialize)]
pub(crate) struct Booked {
    cents: i64,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) cents: i64,
}

impl Entity for Account {
    const KIND: &'static str = "test.account";
    const RETRY_FOR: Duration = Duration::ZERO;
    /// The fixtures contain answers.
    const KEEP_ANSWERS: Duration = Duration::from_hours(100 * 365 * 24);
    type Msg = AccountMsg;
    type Event = Booked;

    fn apply(&mut self, event: Booked) {
        self.cents += event.cents;
    }

    async fn handle(&self, msg: AccountMsg, tx: &mut Tx<Self>) -> Result<(), Fault> {
        match msg {
            AccountMsg::Deposit(count, reply) => {
                (0..count).for_each(|_| tx.persist(Booked { cents: 1 }));
                tx.reply(reply, self.cents + count as i64);
            }
            AccountMsg::Credit(cents) => {
                tx.persist(Booked { cents });
                tx.emit("receipts", &cents)?;
                if self.cents + cents < 0 {
                    return Err(Fault::new("overdrawn"));
                }
            }
            AccountMsg::Pay(to, cents, reply) => {
                tx.persist(Booked { cents: -cents });
                tx.send::<Self>(&to, AccountMsg::Credit(cents))?;
                tx.reply(reply, self.cents - cents);
            }
            AccountMsg::Schedule(name, delay, cents) => {
                tx.remind(&name, delay, AccountMsg::Credit(cents))?
            }
            AccountMsg::Panic(reply) => {
                tx.persist(Booked { cents: 1_000 });
                tx.reply(reply, 0);
                panic!("as planned");
            }
            AccountMsg::Balance(reply) => tx.reply(reply, self.cents),
        }
        Ok(())
    }
}

pub(crate) fn bank(durable: Durable) -> Durable {
    durable.entity::<Account>()
}

pub(crate) async fn deposit(node: &Node, key: &str, cents: usize) -> Result<i64, CallError> {
    node.entity::<Account>(key)
        .call(|reply| AccountMsg::Deposit(cents, reply))
        .timeout(PATIENCE)
        .await
}

pub(crate) async fn pay(node: &Node, from: &str, to: &str, cents: i64) -> Result<i64, CallError> {
    node.entity::<Account>(from)
        .call(|reply| AccountMsg::Pay(to.into(), cents, reply))
        .timeout(PATIENCE)
        .await
}

pub(crate) async fn balance(node: &Node, key: &str) -> Result<i64, CallError> {
    node.entity::<Account>(key).call(AccountMsg::Balance).timeout(PATIENCE).await
}
