//! Actors that are written with `#[mobula::actor]`.

mod changes;
mod compiler;
mod deploys;
mod hosts;
mod one_node;

use std::time::Duration;

use futures::Stream;
use mobula::prelude::*;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Account {
    cents: u64,
    entries: Vec<String>,
    #[serde(skip)]
    reminders: u32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Overdrawn;

#[mobula::actor(kind = "test.account")]
impl Account {
    #[stored]
    pub fn deposit(&mut self, cents: u64, note: &str) -> u64 {
        self.enter(note);
        self.cents += cents;
        self.cents
    }

    pub fn withdraw(&mut self, cents: u64) -> Result<u64, Overdrawn> {
        self.cents = self.cents.checked_sub(cents).ok_or(Overdrawn)?;
        Ok(self.cents)
    }

    #[stored]
    #[when(self.cents >= *cents)]
    pub fn pay_when_covered(&mut self, cents: u64) -> u64 {
        self.cents -= cents;
        self.enter(&format!("paid {cents}"));
        self.cents
    }

    pub async fn balance(&self) -> u64 {
        tokio::task::yield_now().await;
        self.cents
    }

    pub fn statement(&self) -> impl Stream<Item = String> {
        futures::stream::iter(self.entries.clone())
    }

    /// Asks another account, which may be this one, without blocking this one.
    pub fn balance_of(&self, other: AccountRef) -> impl Future<Output = Result<u64, Fault>> {
        async move { Ok(other.balance().await?) }
    }

    #[stored]
    pub fn import(&mut self, amounts: &[String]) -> Result<u64, Fault> {
        for amount in amounts {
            self.cents += amount.parse::<u64>()?;
        }
        Ok(self.cents)
    }

    pub fn remind(&self, reply: Reply<u32>, ctx: &mut Context<Self>) {
        ctx.after(Duration::from_millis(1), AccountMsg::Due(reply));
    }

    #[internal]
    fn due(&mut self, reply: Reply<u32>) {
        self.reminders += 1;
        reply.send(self.reminders);
    }

    pub async fn count_to(&self, last: u32, mut sender: StreamSender<u32>) -> Result<(), Fault> {
        for number in 1..=last {
            sender.send(number).await?;
        }
        sender.finish();
        Ok(())
    }

    #[cfg(any())]
    pub fn absent(&self, argument: NoSuchType) {}

    fn enter(&mut self, note: &str) {
        self.entries.push(note.to_owned());
    }
}

/// Calls each form of method on a new account.
async fn every_form_of_method_works(account: &AccountRef) {
    use futures::TryStreamExt;

    let patience = crate::support::PATIENCE;
    assert_eq!(account.deposit(5, "first").timeout(patience).await, Ok(5));
    account.deposit(2, "cast").cast().unwrap();
    account.deposit(3, "sent").send().await.unwrap();
    assert_eq!(account.withdraw(11).await, Ok(Err(Overdrawn)));
    assert_eq!(account.withdraw(4).await, Ok(Ok(6)));
    assert_eq!(account.import(&["1".into()]).await, Ok(Ok(7)));

    account.pay_when_covered(9).cast().unwrap();
    assert_eq!(account.balance().await, Ok(7));
    assert_eq!(account.deposit(3, "cover").await, Ok(10));
    assert_eq!(account.balance().await, Ok(1));

    assert_eq!(account.remind().await, Ok(1));
    let statement: Vec<_> = account.statement().try_collect().await.unwrap();
    assert_eq!(statement, ["first", "cast", "sent", "cover", "paid 9"]);
    assert_eq!(account.count_to(40).try_collect().await, Ok(Vec::from_iter(1..=40)));
}
