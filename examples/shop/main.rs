//! A small shop to explore in the dashboard: carts, a payment actor that fails now and then, a
//! mailer that cannot keep up, and a recommender for which no node has a GPU.
//!
//! ```sh
//! cargo build --features operate --example shop
//! mobula run -n 3 -- target/debug/examples/shop
//! ```

mod actors;

use std::error::Error;
use std::time::Duration;

use mobula::prelude::*;

use actors::{Cart, Mailer, Order, Payments, Recommender};

const CARTS: u64 = 6;

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let builder = Node::builder().host::<Cart>().host::<Payments>().host::<Mailer>();
    #[cfg(feature = "profiling")]
    let builder = builder.allow_profiling();
    let node = builder.host::<Recommender>().accept_jobs().start_from_env().await?;
    if node.is_first() {
        let tree = node.supervise(shop()).await?;
        tokio::spawn(place_orders(tree));
        tokio::spawn(request_recommender(node.clone()));
    }
    Ok(node.run_until_shutdown().await?)
}

fn shop() -> SupervisorSpec {
    let supervisor =
        || Supervisor::spec(Strategy::OneForOne).intensity(10, Duration::from_secs(10));
    let demand = Demand::cpu(0.1).memory(64 << 20).spread("shop");
    let carts = (0..CARTS).fold(supervisor(), |carts, number| {
        carts.child(format!("cart-{number}"), Cart::spec(()).needs(demand.clone()).anywhere())
    });
    supervisor()
        .named("shop")
        .supervisor("carts", carts)
        .child("payments", Payments::spec(()).needs(demand).anywhere())
        .child("mailer", Mailer::spec(()).mailbox(100))
}

async fn place_orders(shop: Tree) {
    for number in 1..u64::MAX {
        let cart = format!("carts/cart-{}", number % CARTS);
        for child in [&cart, "payments", "mailer"].into_iter().filter_map(|id| shop.child(id)) {
            // An order is dropped if the mailbox is full, as the mailer's soon is.
            let _ = child.cast(Order(number));
        }
        tokio::time::sleep(Duration::from_millis(10 + number / 50 % 20)).await;
    }
}

async fn request_recommender(node: Node) {
    let spec = || Recommender::spec(()).needs(Demand::gpu(0.5).vram(8 << 30)).anywhere();
    while node.spawn(spec()).await.is_err() {
        tokio::time::sleep(Duration::from_secs(30)).await;
    }
}
