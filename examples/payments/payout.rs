//! A workflow for each payment that leaves the bank.

use std::time::Duration;

use mobula::durable::{Flow, StepError, Workflow};
use mobula::prelude::*;

use super::bank::Bank;
use super::card::{Card, CardMsg};

const APPROVAL_FROM_CENTS: u32 = 10_000;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Payment {
    pub(crate) to: String,
    pub(crate) cents: u32,
}

pub(crate) struct Payout;

impl Workflow for Payout {
    const KIND: &'static str = "payments.payout/1";
    type Input = (String, Payment);
    /// Whether the money has gone out. Otherwise it returns to the card.
    type Output = bool;

    async fn run(flow: &mut Flow, (card, payment): Self::Input) -> Result<bool, Fault> {
        let paid = pay(flow, &payment).await;
        if paid != Ok(true) {
            flow.despite_cancel().send::<Card>(&card, CardMsg::Credit(payment.cents)).await?;
        }
        Ok(paid?)
    }
}

async fn pay(flow: &mut Flow, payment: &Payment) -> Result<bool, StepError> {
    if payment.cents >= APPROVAL_FROM_CENTS {
        let decision = flow.first(Duration::from_hours(72));
        if decision.signal("approve", |()| true).signal("refuse", |()| false).await? != Some(true) {
            return Ok(false);
        }
    }
    let id = &flow.id().to_owned();
    // If a cancellation could end this step while it is in doubt, the card might get money that has gone out.
    let flow = flow.despite_cancel().once();
    flow.step("pay", |run| async move { run.state::<Bank>()?.pay(id, payment).await }).await?;
    Ok(true)
}
