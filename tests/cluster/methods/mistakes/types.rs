//! Mistakes that only the compiler can find.

use mobula::prelude::*;

struct Socket;

struct Gateway {
    is_open: bool,
}

#[mobula::actor(kind = "shop.gateway")] // error: `Socket: serde::
impl Gateway {
    fn new() -> Self { Self { is_open: false } }

    pub fn adopt(&mut self, socket: Socket) {} // error: `Socket: serde::Serialize` is not satisfied
    pub fn lend(&mut self) -> Socket { Socket } // error: `Socket: serde::Serialize` is not satisfied

    #[stored] // error: `Gateway` cannot be stored
    pub fn open(&mut self) {}

    #[when(self.is_opened)] // error: no field `is_opened`
    pub fn pass_on(&mut self) {}

    #[internal]
    fn tick(&mut self) -> u8 { 7 } // error: nobody would get this `u8`
}

async fn caller(gateway: GatewayRef) {
    gateway.open(7).await; // error: takes 0 arguments
}

#[derive(Serialize, Deserialize)]
#[serde(crate = "mobula::actors::expansion::serde")]
struct Cart;

#[mobula::actor(kind = "shop.cart")]
impl Cart {}

fn starts(node: Node) {
    Node::builder().host_keyed::<Cart>(); // error: a keyed actor gets its key as its only argument
    node.supervised(Gateway { is_open: true }); // error: `Gateway` is made by its `fn new`
}
