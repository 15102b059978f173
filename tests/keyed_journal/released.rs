//! Keys and a durable tree go on from the journal that a release has written.

use std::path::Path;
use std::time::Duration;

use mobula::durable::{Durable, Journal};
use mobula::keyed::KeyedOptions;
use mobula::prelude::*;
use mobula::testing::eventually;

/// What a fixture has must not expire.
const CENTURY: Duration = Duration::from_hours(100 * 365 * 24);

/// The two versions have the arguments of a reminder in different orders.
macro_rules! plan {
    ($version:ident, $first:ident, $second:ident) => {
        mod $version {
            use super::*;

            #[derive(Serialize, Deserialize)]
            pub(super) struct Plan {
                orders: u64,
                charges: Vec<String>,
            }

            #[mobula::actor(kind = "test.stored_plan")]
            impl Plan {
                fn new(_customer: String) -> Self {
                    Self { orders: 0, charges: Vec::new() }
                }

                #[stored]
                pub fn order(&mut self) -> u64 {
                    self.orders += 1;
                    self.orders
                }

                #[stored]
                pub fn charge_soon(&mut self, ctx: &mut Context<Self>, $first: u64, $second: u64) {
                    let charge = PlanMsg::Charge($first, $second);
                    ctx.remind_every("charge", Duration::from_secs(1), charge).unwrap();
                }

                #[subscriber]
                fn charge(&mut self, $first: u64, $second: u64) {
                    let (first, second) = (stringify!($first), stringify!($second));
                    self.charges.push(format!("{first}={} {second}={}", $first, $second));
                }

                pub fn last_charge(&self) -> Option<String> {
                    self.charges.last().cloned()
                }
            }
        }
    };
}

plan!(written, cents, seats);
plan!(reordered, seats, cents);

#[derive(Serialize, Deserialize)]
struct Till {
    cents: u64,
}

#[mobula::actor(kind = "test.stored_till")]
impl Till {
    fn new(float: u64) -> Self {
        Self { cents: float }
    }

    #[stored]
    pub fn add(&mut self, cents: u64) -> u64 {
        self.cents += cents;
        self.cents
    }
}

fn options() -> KeyedOptions {
    KeyedOptions::new().journal(true).keep_answers(CENTURY)
}

async fn open_store(node: &Node) -> Tree {
    let spec = Supervisor::spec(Strategy::OneForOne).named("store");
    node.supervise_durable(spec.child("front", Till::spec(100))).await.unwrap().unwrap()
}

async fn add(store: &Tree, till: &str, cents: u64) -> u64 {
    store.child::<TillMsg>(till).unwrap().add(cents).await.unwrap()
}

/// Writes what the fixture contains, and backs it up to `file`.
pub(crate) async fn fill(file: &Path) {
    use written::{Plan, PlanMethods};

    let folder = tempfile::tempdir().unwrap();
    let journal = Journal::open(folder.path().join("shop.sqlite")).await.unwrap();
    let builder = Node::builder().durable(Durable::new(journal.clone())).host::<Till>();
    let node = builder.host_keyed_with::<Plan>(options()).start().await.unwrap();
    eventually(async || node.keyed_status::<Plan>().is_some_and(|keys| keys.is_in_journal)).await;

    let store = open_store(&node).await;
    store.spawn("added", Till::spec(8).anywhere()).await.unwrap();
    add(&store, "front", 1).await;
    add(&store, "added", 2).await;
    let anna = node.keyed::<Plan>("anna");
    anna.order().call_once("first").await.unwrap();
    anna.charge_soon(4_900, 2).await.unwrap();
    node.stop().await;
    journal.backup(file).await.unwrap();
}

async fn verify(file: &Path) {
    use reordered::{Plan, PlanMethods};

    let journal = Journal::open(file).await.unwrap();
    let builder = Node::builder().durable(Durable::new(journal)).host::<Till>();
    let node = builder.host_keyed_with::<Plan>(options()).start().await.unwrap();

    let store = open_store(&node).await;
    assert_eq!((add(&store, "front", 10).await, add(&store, "added", 10).await), (111, 20));
    let anna = node.keyed::<Plan>("anna");
    assert_eq!(anna.order().call_once("first").await.unwrap(), 1);
    assert_eq!(anna.order().call_once("second").await.unwrap(), 2);
    let new_charge =
        async || anna.last_charge().await.unwrap().filter(|charge| charge.starts_with("seats"));
    assert_eq!(eventually(new_charge).await, "seats=2 cents=4900");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_their_reminders_and_a_tree_of_the_sixth_release_continue() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/keyed_journal/fixtures");
    let folder = tempfile::tempdir().unwrap();
    let copy = folder.path().join("shop.sqlite");
    std::fs::copy(fixtures.join("release-0.6.0.sqlite"), &copy).unwrap();
    verify(&copy).await;
}

/// Keeps `fill` working, with which a release writes its fixture.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_their_reminders_and_a_tree_continue_from_a_backup() {
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup.sqlite");
    fill(&backup).await;
    verify(&backup).await;
}
