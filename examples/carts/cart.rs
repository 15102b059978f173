//! All that a shop has to write, apart from `.host_keyed::<Cart>()` on its nodes.

use mobula::actors::Retry;
use mobula::prelude::*;

#[derive(Serialize, Deserialize)]
pub struct Cart(Vec<u32>);

#[mobula::actor(kind = "shop.cart")]
impl Cart {
    fn new(_customer: String) -> Self {
        Self(Vec::new())
    }

    /// Returns the contents of the cart.
    #[stored]
    pub fn add(&mut self, item: u32) -> Vec<u32> {
        // A caller that got no answer sends the item again.
        if !self.0.contains(&item) {
            self.0.push(item);
        }
        self.0.clone()
    }
}

pub async fn add(node: &Node, customer: &str, item: u32) -> Result<Vec<u32>, CallError> {
    let cart = node.keyed::<Cart>(customer);
    Retry::retries(9).idempotent().run(|| cart.add(item)).await
}
