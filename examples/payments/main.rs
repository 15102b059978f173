//! A payments service on PostgreSQL: cards, transfers, alerts, payouts that need an approval, and a list of
//! blocked cards. `docs/examples.md` shows how to run and call it.

mod bank;
mod card;
mod payout;
mod service;

#[tokio::main]
async fn main() -> Result<(), mobula::prelude::Fault> {
    service::run().await
}
