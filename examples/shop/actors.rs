//! The actors of the shop. Their `tracing` events appear in the log of each of them.

use std::time::Duration;

use mobula::prelude::*;

#[derive(Serialize, Deserialize)]
pub(crate) struct Order(pub(crate) u64);
protocol!(Order = "shop.order/1");

/// Keeps its thread busy for a moment.
pub(crate) struct Cart;
kind!(Cart = "shop.cart");

impl Actor for Cart {
    type Args = ();
    type Msg = Order;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self)
    }

    async fn handle(&mut self, Order(number): Order, _: &mut Context<Self>) -> Result<(), Fault> {
        std::hint::black_box(best_discount(number) + shipping_cents(number));
        Ok(())
    }
}

#[inline(never)]
fn best_discount(order: u64) -> u64 {
    (1..=100_000).map(|coupon| order * 7_919 % coupon).max().unwrap_or(0)
}

#[inline(never)]
fn shipping_cents(order: u64) -> u64 {
    (1..=40_000).map(|route| 300 + order % route).min().unwrap_or(0)
}

/// Fails at every 400th order.
pub(crate) struct Payments;
kind!(Payments = "shop.payments");

impl Actor for Payments {
    type Args = ();
    type Msg = Order;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self)
    }

    async fn handle(&mut self, Order(number): Order, _: &mut Context<Self>) -> Result<(), Fault> {
        if number % 400 == 50 {
            tracing::warn!(order = number, "the gateway is slow to answer");
            return Err(Fault::new("the gateway answered <h1>502 Bad Gateway</h1>"));
        }
        if number % 100 == 0 {
            tracing::info!(order = number, "settled a batch of payments");
        }
        Ok(())
    }
}

/// Takes longer for an order than the next order takes to arrive.
pub(crate) struct Mailer;
kind!(Mailer = "shop.mailer");

impl Actor for Mailer {
    type Args = ();
    type Msg = Order;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self)
    }

    async fn handle(&mut self, _: Order, _: &mut Context<Self>) -> Result<(), Fault> {
        tokio::time::sleep(Duration::from_millis(200)).await;
        Ok(())
    }
}

/// Runs only in a cluster with a GPU.
pub(crate) struct Recommender;
kind!(Recommender = "shop.recommender");

impl Actor for Recommender {
    type Args = ();
    type Msg = Order;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self)
    }

    async fn handle(&mut self, Order(number): Order, _: &mut Context<Self>) -> Result<(), Fault> {
        tracing::debug!(order = number, "updated the recommendations");
        Ok(())
    }
}
