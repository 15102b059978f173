//! All that a shop has to write, apart from `.host_keyed::<Cart>()` on its nodes.

use bytes::Bytes;
use mobula::actors::Retry;
use mobula::prelude::*;

#[derive(Serialize, Deserialize)]
pub struct Add {
    item: u32,
    /// Gets the contents of the cart.
    reply: Reply<Vec<u32>>,
}
protocol!(Add = "shop.add/1");

pub struct Cart(Vec<u32>);
kind!(Cart = "shop.cart");

impl Actor for Cart {
    type Args = String;
    type Msg = Add;

    async fn start(_customer: String, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(ctx.restored()?.unwrap_or_default()))
    }

    async fn handle(&mut self, add: Add, ctx: &mut Context<Self>) -> Result<(), Fault> {
        // A caller that got no answer sends the item again.
        if !self.0.contains(&add.item) {
            self.0.push(add.item);
        }
        ctx.reply_when_stored(add.reply, self.0.clone());
        Ok(())
    }

    fn checkpoint(&self) -> Option<Result<Bytes, Fault>> {
        Some(postcard::to_allocvec(&self.0).map(Bytes::from).map_err(Fault::from))
    }
}

pub async fn add(node: &Node, customer: &str, item: u32) -> Result<Vec<u32>, CallError> {
    let cart = node.keyed::<Cart>(customer);
    Retry::retries(9).idempotent().run(|| cart.call(|reply| Add { item, reply })).await
}
