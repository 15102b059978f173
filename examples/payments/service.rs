//! What each node runs.

use mobula::durable::{Durable, Journal};
use mobula::prelude::*;
use mobula::serve::Http;
use mobula::serve::axum::{Json, Router, extract::State, http::StatusCode, routing::get};

use super::bank::{self, Bank};
use super::card::{Card, CardMsg};
use super::payout::Payout;

pub(crate) async fn run() -> Result<(), Fault> {
    let url = std::env::var("DATABASE_URL").map_err(|_| Fault::new("set DATABASE_URL"))?;
    let (journal, bank) = (Journal::open(&url).await?, Bank::open(&url).await?);
    let durable = Durable::new(journal).entity::<Card>().workflow::<Payout>();
    let durable = durable.sink("alerts", bank::alert).projection(bank.clone()).state(bank.clone());
    let node = Node::builder().durable(durable).start_from_env().await?;

    // Under `mobula run`, the other nodes take free ports.
    let port = if node.is_first() { "8000" } else { "0" };
    let http = Http::new()
        .entity::<Card>(&node, "/cards/{card}", |card| {
            card.get("", CardMsg::Show)
                .post("/top-ups", CardMsg::TopUp)
                .post("/blocked", CardMsg::Block)
                .try_post("/transfers", CardMsg::Transfer)
                .try_post("/payouts", CardMsg::PayOut)
                .events("/events", Some)
        })
        .workflow::<Payout>(&node, "/payouts/{id}", |payout| {
            payout.status().signal::<()>("approve").signal::<()>("refuse").cancel()
        })
        .merge(Router::new().route("/blocked", get(blocked)).with_state(bank));
    Ok(http.listen(std::env::var("LISTEN").as_deref().unwrap_or(port)).serve(&node).await?)
}

async fn blocked(State(bank): State<Bank>) -> Result<Json<Vec<String>>, StatusCode> {
    bank.blocked().await.map(Json).map_err(|_| StatusCode::SERVICE_UNAVAILABLE)
}
