//! A payments service on PostgreSQL. `docs/reference/examples.md` shows how to run and call it.

mod bank;
mod card;
mod payout;
mod service;

#[tokio::main]
async fn main() -> Result<(), mobula::prelude::Fault> {
    service::run().await
}
