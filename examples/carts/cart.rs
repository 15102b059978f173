//! All that a shop has to write, apart from `.host_keyed::<Cart>().provide(prices)` on its nodes.

use std::collections::HashMap;
use std::sync::Arc;

use mobula::prelude::*;

/// The price of each item in cents.
pub struct Prices(pub HashMap<u32, u32>);

/// The items of a cart, each with its price.
pub type Lines = Vec<(u32, u32)>;

pub struct Cart {
    prices: Arc<Prices>,
    lines: Lines,
}

#[mobula::actor(kind = "shop.cart", state = lines)]
impl Cart {
    fn new(_customer: String, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self { prices: ctx.provided()?, lines: Lines::new() })
    }

    /// Returns the contents of the cart, or `None` if the item is not for sale.
    pub fn add(&mut self, item: u32) -> Option<Lines> {
        self.lines.push((item, *self.prices.0.get(&item)?));
        Some(self.lines.clone())
    }
}

/// Adds the item once, however often the request is repeated while nodes fail.
pub async fn add(
    node: &Node,
    customer: &str,
    request: &str,
    item: u32,
) -> Result<Option<Lines>, Fault> {
    Ok(node.keyed::<Cart>(customer).add(item).call_once(request).await?)
}
