//! Mistakes that earlier releases have compiled, and that are therefore only warnings.

use mobula::actors::expansion::serde;

#[derive(serde::Serialize)]
#[serde(crate = "serde")]
struct Cart(u32);

#[mobula::actor(kind = "shop.cart")] // error: derives `Serialize` without `Deserialize`
impl Cart {
    fn new(_key: String) -> Self { Self(0) }
}

#[derive(serde::Serialize)]
#[serde(crate = "serde")]
struct Report(u32);

#[mobula::actor(kind = "shop.report", no_checkpoints)]
impl Report {
    fn new() -> Self { Self(0) }
}
