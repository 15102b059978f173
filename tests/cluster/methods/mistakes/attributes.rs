//! Mistakes that the macro finds by itself.

use mobula::prelude::*;

#[mobula::actor] // error: belongs on the `impl` block
struct Misplaced;

struct Generic<T>(T);

#[mobula::actor]
impl<T> Generic<T> {} // error: implement the trait `Actor` by hand

struct Misspelt;

#[mobula::actor(name = "shop.misspelt")] // error: the options are `kind
impl Misspelt {}

struct Shop(String);

#[mobula::actor(no_checkpoints)]
impl Shop {
    pub fn stop(&mut self) {} // error: has a method `stop`, which would hide this one
    pub fn close(self) {} // error: take `&self` or `&mut self`
    pub fn name(&self) -> &str { &self.0 } // error: an answer cannot borrow from the actor
    pub fn letters(&self) -> impl Iterator<Item = u8> { 0..9 } // error: return a concrete type
    pub fn show<T>(&self, item: T) {} // error: cannot be generic
    pub fn print(&self, item: impl ToString) {} // error: needs one concrete type
    pub fn fill(&self, items: &mut Vec<u8>) {} // error: cannot change a value of its caller
    pub fn find(&self, item: Option<&str>) {} // error: use an owned type
    pub fn place(&self, (x, y): (u8, u8)) {} // error: travels under its name
    pub fn comment(&self, reply: String) {} // error: rename the argument
    pub fn order(&self, #[body] item: String) {} // error: without a `kind

    #[stored] // error: nothing can be stored
    pub fn open(&mut self) {}

    #[stored] // error: make the method `pub`
    fn private(&mut self) {}

    #[one_way] // error: has no answer anyway
    #[internal]
    fn tick(&mut self) {}

    #[serde(alias = "add_item")] // error: write `AddItem` for `add_item`
    pub fn add(&mut self) {}

    #[when] // error: expected attribute arguments
    pub fn sell(&mut self) {}

    #[on_start]
    fn begin(&mut self, limit: u8) {} // error: arguments go to `fn new`

    pub fn fine(&self) -> u8 { 7 }
}

struct Fares;

#[mobula::actor(kind = "shop.fares")]
impl Fares {
    fn new(base: u32, #[serde(rename = "km")] rate: u32) -> Self { Self } // error: only `alias` and `default`
}

/// The mistakes above do not spread to the callers of the other methods.
async fn customer(shop: ShopRef) -> Result<u8, CallError> {
    shop.fine().await
}
