//! The arguments of a `#[subscriber]` in a reminder that another version has stored.

use std::time::Duration;

use mobula::prelude::*;
use mobula::testing::{Cluster, Program, eventually};
use mobula_actors::wire::{named, stored};

macro_rules! version {
    ($version:ident, $(#[$mark:meta])* $method:ident($($name:ident: $ty:ty),*), $message:expr) => {
        mod $version {
            use super::*;

            #[derive(Serialize, Deserialize)]
            pub struct Plan(Option<String>);

            #[mobula::actor(kind = "test.reminded_plan")]
            impl Plan {
                fn new(_customer: String) -> Self {
                    Self(None)
                }

                #[stored]
                pub fn order(&mut self, ctx: &mut Context<Self>) {
                    ctx.remind_every("charge", Duration::from_millis(200), $message).unwrap();
                }

                #[subscriber]
                $(#[$mark])*
                fn $method(&mut self, $($name: $ty),*) {
                    self.0 = Some([stringify!($version).into(), $(format!("{}={}", stringify!($name), $name)),*].join(" "));
                }

                pub fn charged(&self) -> Option<String> {
                    self.0.clone()
                }
            }
        }
    };
}

version!(old, charge(cents: u64, seats: u64, code: String), PlanMsg::Charge(4_900, 2, "x".into()));
version!(reordered, #[serde(alias = "Charge")] bill(code: String, seats: u64, cents: u64), PlanMsg::Bill("x".into(), 2, 4_900));
version!(
    renamed,
    charge(price: u64, seats: u64, code: String),
    PlanMsg::Charge(4_900, 2, "x".into())
);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn they_keep_their_values_when_a_deploy_reorders_or_renames_them() {
    let cluster = Cluster::new();
    let node = cluster.add(&Program::new(|node| node.host_keyed::<old::Plan>())).await;
    old::PlanMethods::order(&node.keyed::<old::Plan>("anna")).await.unwrap();

    let node =
        cluster.replace(&node, &Program::new(|node| node.host_keyed::<reordered::Plan>())).await;
    let anna = node.keyed::<reordered::Plan>("anna");
    let charged = async || {
        reordered::PlanMethods::charged(&anna).await.ok()?.filter(|it| it.starts_with("reordered"))
    };
    assert_eq!(eventually(charged).await, "reordered code=x seats=2 cents=4900");

    let node =
        cluster.replace(&node, &Program::new(|node| node.host_keyed::<renamed::Plan>())).await;
    let anna = node.keyed::<renamed::Plan>("anna");
    let charged = async || {
        renamed::PlanMethods::charged(&anna).await.ok()?.filter(|it| it.starts_with("renamed"))
    };
    assert_eq!(eventually(charged).await, "renamed price=4900 seats=2 code=x");
}

/// Release 0.5.0 writes and reads a reminder as any other stored value.
#[tokio::test]
async fn they_are_read_by_their_position_from_and_by_the_previous_release() {
    let engine = mobula_actors::Engine::new(0, tokio::runtime::Handle::current());
    let plain =
        stored::write_value(&engine, &old::PlanMsg::Charge(4_900, 2, "x".into()), Vec::new())
            .unwrap();
    assert_eq!(named::in_own_order::<reordered::PlanMsg>(&plain), plain);

    let ordered = named::with_order::<old::PlanMsg>(plain);
    // The tag of a variant and the hash of the names are stored, so no release may change them.
    assert_eq!(ordered[..6], [41, 201, 164, 163, 176, 13]);
    assert!(matches!(stored::read_value(&engine, &ordered), Ok(old::PlanMsg::Charge(4_900, 2, _))));
}
