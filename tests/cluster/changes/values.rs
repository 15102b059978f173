//! What users put into messages, arguments and checkpoints arrives as it was, or is refused (EN-1).

use std::collections::HashMap;

use mobula::prelude::*;
use mobula::testing::Cluster;
use serde_json::json;

use super::PATIENCE;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Loose {
    Number(i64),
    Pair { left: String, right: Option<u8> },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Card { last_digits: u16 },
    Cash,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Goods {
    at: chrono::DateTime<chrono::Utc>,
    day: chrono::NaiveDate,
    due: time::OffsetDateTime,
    id: uuid::Uuid,
    page: url::Url,
    price: rust_decimal::Decimal,
    stock: HashMap<(u8, String), Vec<Option<i128>>>,
    json: serde_json::Value,
    loose: Vec<Loose>,
    tagged: [Tagged; 2],
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    #[serde(flatten)]
    rest: Rest,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Rest {
    weight: f32,
}

fn goods() -> Goods {
    Goods {
        at: "2024-02-29T12:00:00.5Z".parse().unwrap(),
        day: "1999-12-31".parse().unwrap(),
        due: time::OffsetDateTime::from_unix_timestamp(1_700_000_000).unwrap(),
        id: uuid::Uuid::from_u128(u128::MAX - 7),
        page: "https://shop.example/a?b=c".parse().unwrap(),
        price: "-10.50".parse().unwrap(),
        stock: [((1, "tea".into()), vec![None, Some(i128::MIN)])].into(),
        json: json!({ "list": [1, -2, 0.5, null, "x"], "empty": {} }),
        loose: vec![Loose::Number(-1), Loose::Pair { left: "l".into(), right: None }],
        tagged: [Tagged::Cash, Tagged::Card { last_digits: 4_242 }],
        note: None,
        rest: Rest { weight: 0.1 },
    }
}

macro_rules! version {
    ($version:ident, $name:ident, $cents:ty, { $($tier:tt)* }, { $($field:tt)* }) => {
        mod $version {
            use super::*;

            #[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
            pub enum Tier { $($tier)* }

            #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
            pub struct Order { pub goods: Goods, pub tier: Tier, $($field)* pub cents: $cents }

            #[derive(Serialize, Deserialize)]
            #[expect(clippy::large_enum_variant, reason = "the size does not matter here")]
            pub enum $name {
                #[serde(skip)]
                #[expect(dead_code, reason = "it only shifts the numbers of the others")]
                Tick,
                /// Answers with the previous order.
                Swap(Order, Reply<Order>),
                Fail,
            }
            protocol!($name = "test.orders/1");

            pub struct Desk(Order);
            kind!(Desk = "test.desk");

            impl Actor for Desk {
                type Args = Order;
                type Msg = $name;

                async fn start(first: Order, ctx: &mut Context<Self>) -> Result<Self, Fault> {
                    Ok(Self(ctx.restored()?.unwrap_or(first)))
                }

                async fn handle(&mut self, msg: $name, ctx: &mut Context<Self>) -> Result<(), Fault> {
                    let $name::Swap(order, reply) = msg else { return Err(Fault::new("as planned")) };
                    ctx.reply_when_stored(reply, std::mem::replace(&mut self.0, order));
                    Ok(())
                }

                fn saved_state(&self) -> Option<&impl Wire> {
                    Some(&self.0)
                }
            }
        }
    };
}

version!(old, OrderMsg, u64, { Silver, Gold }, {});
version!(new, Renamed, i64, { Bronze, Silver, Gold }, { #[serde(default)] pub is_gift: bool, });

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_of_common_libraries_pass_between_two_versions_and_through_a_checkpoint() {
    let nodes = Cluster::new()
        .start(2, |number, node| if number == 0 { node } else { node.host::<new::Desk>() })
        .await;
    let order = |tier, cents| old::Order { goods: goods(), tier, cents };
    let spec = old::Desk::spec(order(old::Tier::Silver, 101)).on(nodes[1].id().unwrap());
    let tree = nodes[0]
        .supervise(Supervisor::spec(Strategy::OneForOne).child("desk", spec))
        .await
        .unwrap();
    let desk = tree.child("desk").unwrap();
    let swap =
        async |next| desk.call(|reply| old::OrderMsg::Swap(next, reply)).timeout(PATIENCE).await;

    assert_eq!(swap(order(old::Tier::Gold, 7)).await, Ok(order(old::Tier::Silver, 101)));
    desk.send(old::OrderMsg::Fail).await.unwrap();
    let refused = swap(order(old::Tier::Gold, u64::MAX)).await.unwrap_err();
    assert!(matches!(refused, CallError::Rejected(Why::Incompatible(_))), "{refused}");
    assert!(refused.to_string().contains("Order.cents"), "{refused}");
    assert_eq!(swap(order(old::Tier::Silver, 0)).await, Ok(order(old::Tier::Gold, 7)));
}
