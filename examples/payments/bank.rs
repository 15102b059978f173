//! The service's own tables. `payouts` stands for another bank, which cannot tell a repeated order.

use mobula::durable::{Change, Effect, Projection};
use mobula::prelude::*;
use tokio_postgres::{Client, Config, NoTls, config::TargetSessionAttrs::ReadWrite};

use super::card::Card;
use super::payout::Payment;

const TABLES: &str = "SELECT pg_advisory_xact_lock(1);
    CREATE TABLE IF NOT EXISTS payouts (id TEXT, account TEXT, cents BIGINT);
    CREATE TABLE IF NOT EXISTS alerts (key TEXT PRIMARY KEY, text TEXT);
    CREATE TABLE IF NOT EXISTS blocked (card TEXT PRIMARY KEY)";

#[derive(Clone)]
pub(crate) struct Bank(Config);

impl Bank {
    pub(crate) async fn open(url: &str) -> Result<Self, Fault> {
        let bank = Self(url.parse::<Config>()?.target_session_attrs(ReadWrite).clone());
        bank.connect().await?.batch_execute(TABLES).await?;
        Ok(bank)
    }

    pub(crate) async fn pay(&self, id: &str, payment: &Payment) -> Result<(), Fault> {
        let (client, cents) = (self.connect().await?, i64::from(payment.cents));
        let insert = "INSERT INTO payouts VALUES ($1, $2, $3)";
        // Once the order has been sent, an error does not prove that it has failed.
        let inserted = client.execute(insert, &[&id, &payment.to, &cents]).await;
        inserted.map(drop).map_err(|error| Fault::unknown(error.to_string()))
    }

    pub(crate) async fn blocked(&self) -> Result<Vec<String>, Fault> {
        let rows = self.connect().await?.query("SELECT card FROM blocked ORDER BY 1", &[]).await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    /// A busy service would keep a pool.
    async fn connect(&self) -> Result<Client, Fault> {
        let (client, connection) = self.0.connect(NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }
}

pub(crate) async fn alert(alert: Effect<String>) -> Result<(), Fault> {
    let insert = "INSERT INTO alerts VALUES ($1, $2) ON CONFLICT DO NOTHING";
    alert.state::<Bank>()?.connect().await?.execute(insert, &[&alert.key, &alert.value]).await?;
    Ok(())
}

impl Projection for Bank {
    const NAME: &'static str = "blocked";
    type Entity = Card;

    async fn update(&self, change: Change<'_, Card>) -> Result<(), Fault> {
        if !change.state.is_blocked {
            return self.remove(change.key).await;
        }
        let insert = "INSERT INTO blocked VALUES ($1) ON CONFLICT DO NOTHING";
        Ok(self.connect().await?.execute(insert, &[&change.key]).await.map(drop)?)
    }

    async fn remove(&self, card: &str) -> Result<(), Fault> {
        let delete = "DELETE FROM blocked WHERE card = $1";
        Ok(self.connect().await?.execute(delete, &[&card]).await.map(drop)?)
    }
}
